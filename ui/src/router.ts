// Navigation without page loads. Links are plain `<a href="/…">`.

import { Store, useStore } from "./store";

const path = new Store(location.pathname);
const search = new Store(location.search);

function readLocation(): void {
  path.set(location.pathname);
  search.set(location.search);
}

function followLink(event: MouseEvent): void {
  if (event.defaultPrevented || event.button !== 0) return;
  if (event.metaKey || event.ctrlKey || event.shiftKey || event.altKey) return;
  const href = event.target instanceof Element ? event.target.closest("a")?.getAttribute("href") : undefined;
  if (!href?.startsWith("/") || href.startsWith("//")) return;
  event.preventDefault();
  if (href !== location.pathname + location.search) history.pushState(null, "", href);
  if (location.pathname !== path.value) scrollTo(0, 0);
  readLocation();
}

export function startRouter(): void {
  addEventListener("popstate", readLocation);
  addEventListener("click", followLink);
}

export function usePath(): string {
  return useStore(path);
}

/** State in the address's query, which survives a reload and the back button. Empty if it is not set. */
export function useParameter(name: string): [string, (value: string) => void] {
  const set = (value: string) => {
    const url = new URL(location.href);
    if (value === "") url.searchParams.delete(name);
    else url.searchParams.set(name, value);
    history.replaceState(null, "", url);
    readLocation();
  };
  return [new URLSearchParams(useStore(search)).get(name) ?? "", set];
}
