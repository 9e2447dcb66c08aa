// Addresses of pages.

/** The API leaves the name of the default stack empty. */
export function stackName(stack: string): string {
  return stack || "default";
}

export function stackPath(stack: string, tab?: string): string {
  return `/stacks/${encodeURIComponent(stackName(stack))}${tab ? `/${tab}` : ""}`;
}

export function servicePath(stack: string, name: string, tab?: string): string {
  return `${stackPath(stack)}/services/${encodeURIComponent(name)}${tab ? `/${tab}` : ""}`;
}

/** The seconds of a log that are shown before an onset, and after it. */
const [BEFORE_ONSET, AFTER_ONSET] = [10, 20];

/** The log of a service around a time, in seconds since the Unix epoch. */
export function logPath(stack: string, name: string, onset?: number): string {
  const log = servicePath(stack, name, "logs");
  if (onset === undefined) return log;
  return `${log}?since=${Math.floor(onset) - BEFORE_ONSET}&until=${Math.floor(onset) + AFTER_ONSET}`;
}

export function jobPath(stack: string, name: string): string {
  return `/jobs?job=${encodeURIComponent(`${stackName(stack)}/${name}`)}`;
}

/** An incident has a part for each stack that it has touched. */
export function incidentPath(stack: string, id: string): string {
  return `/incidents/${encodeURIComponent(id)}?stack=${encodeURIComponent(stackName(stack))}`;
}

export function nodePath(id: string): string {
  return `/nodes/${encodeURIComponent(id)}`;
}

/** Returns the decoded segments of a path; `undefined` if its encoding is invalid. */
export function segments(path: string): string[] | undefined {
  try {
    return path.split("/").filter(Boolean).map(decodeURIComponent);
  } catch {
    return undefined;
  }
}
