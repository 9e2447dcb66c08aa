// uPlot passes the browser's language to `Intl` when it is imported, which throws for one like `en-US@posix`.

try {
  Intl.getCanonicalLocales(navigator.language);
} catch {
  Object.defineProperty(navigator, "language", { value: "en-US" });
}
