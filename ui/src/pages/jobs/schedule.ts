import type { JobConfig } from "#proto/service";
import { UNKNOWN } from "../../format";

/** Like "30 2 * * * UTC". It names the default zone too, because all other times on the pages are local. */
export function scheduleText(config: JobConfig | undefined): string {
  const schedule = config?.schedule && `${config.schedule} ${config.timeZone || "UTC"}`;
  return [schedule, config?.suspended && "(suspended)"].filter(Boolean).join(" ") || UNKNOWN;
}
