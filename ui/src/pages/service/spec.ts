// The parts of a service's spec as text. Defaults are those that service.proto states.

import { Protocol, PublishMode, type Port } from "#proto/network";
import { MountType, type HealthCheck, type Mount, type ResourceAmounts, type SecretMount } from "#proto/service";
import { bytes, count, seconds, word } from "../../format";

/** What a viewer gets in place of a value, and of all words of a command. */
export const HIDDEN = "(hidden)";

/** Quotes as a shell needs it, so that it shows where each word ends. */
export function commandLine(words: string[]): string {
  if (words.length === 1 && words[0] === HIDDEN) return HIDDEN;
  return words.map((text) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`)).join(" ");
}

export function portText({ name, containerPort, protocol, hostPort, hostIp, publishMode }: Port): string {
  const port = `${containerPort}/${word(Protocol, protocol || Protocol.TCP)}${name && ` (${name})`}`;
  if (hostPort === 0) return port;
  const nodes = publishMode === PublishMode.HOST ? "the nodes that run it" : "every node";
  return `${port}, published as ${hostIp && `${hostIp}:`}${hostPort} on ${nodes}`;
}

export function mountSource({ type, source, readOnly }: Mount): string {
  return [word(MountType, type), source, readOnly && "(read-only)"].filter(Boolean).join(" ");
}

/** Returns where a container finds a secret or config. `directory` is the default for its kind. */
export function secretTarget({ source, target, env }: SecretMount, directory: string): string {
  if (env) return `$${env}`;
  return target.startsWith("/") ? target : `${directory}/${target || source}`;
}

/** Empty if neither amount is set. */
export function amountsText(amounts: ResourceAmounts | undefined): string {
  const cores = Number(amounts?.cpuMillis ?? 0) / 1000;
  const memory = Number(amounts?.memoryBytes ?? 0);
  return [cores > 0 && `${cores} ${cores === 1 ? "core" : "cores"}`, memory > 0 && bytes(memory)]
    .filter(Boolean)
    .join(", ");
}

/** Returns how a container is checked, and the path, command or name that the check uses. */
export function checkMethod({ check }: HealthCheck): { method: string; detail?: string } {
  switch (check.case) {
    case "http":
      return {
        method: `${check.value.tls ? "HTTPS" : "HTTP"} on port ${check.value.port}`,
        detail: check.value.path || "/",
      };
    case "tcp":
      return { method: `TCP on port ${check.value.port}` };
    case "grpc":
      return { method: `gRPC on port ${check.value.port}`, detail: check.value.service };
    case "exec":
      return { method: "command", detail: commandLine(check.value.command) };
    case "image": {
      const detail = commandLine(check.value.command);
      return { method: detail ? "command" : "the image's, if it has one", detail };
    }
    default:
      return { method: "unknown" };
  }
}

export function checkTiming({ check, interval, timeout, retries, startPeriod }: HealthCheck): string {
  // The defaults of an image's check are in the image, which the pages cannot read.
  const defaults = check.case === "image" ? undefined : { interval: 10, timeout: 5, retries: 3 };
  const every = (interval && seconds(interval)) || defaults?.interval;
  const limit = (timeout && seconds(timeout)) || defaults?.timeout;
  const failures = retries || defaults?.retries;
  const grace = startPeriod && seconds(startPeriod);
  const parts = [
    every && `every ${every} s`,
    limit && `timeout ${limit} s`,
    failures && `unhealthy after ${count(failures, "failure")}`,
    grace && `start period ${grace} s`,
  ];
  return parts.filter(Boolean).join(", ");
}
