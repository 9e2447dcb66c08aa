// The rules of an ingress, as `warren ingress ls` writes them.

import { PathType, type Ingress, type IngressBackend, type IngressPath } from "#proto/ingress";
import { word } from "../../format";

export interface Rule {
  /** Like "GET www.example.com/api [x-canary=1 ?v=2]". */
  match: string;
  /** Not set if the rule stands for no single address, as with a wildcard. */
  url?: string;
  /** `service` is not set where the ingress answers by itself. */
  targets: { text: string; service?: string }[];
}

function match(host: string, { path, pathType, methods, headers, query }: IngressPath): string {
  const conditions = [
    ...Object.entries(headers).map(([name, value]) => `${name}=${value}`),
    ...Object.entries(query).map(([name, value]) => `?${name}=${value}`),
  ].join(" ");
  const kind = pathType > PathType.PREFIX && `(${word(PathType, pathType)})`;
  return [methods.join(), (host || "*") + path, kind, conditions && `[${conditions}]`].filter(Boolean).join(" ");
}

/** The API does not tell the ports of the nodes' ingress, so this takes the scheme's own. */
function url(scheme: string, host: string, { path, pathType }: IngressPath): string | undefined {
  const isPattern = host === "" || host.startsWith("*") || pathType === PathType.REGULAR_EXPRESSION;
  return isPattern ? undefined : `${scheme}://${host}${path}`;
}

function shares(backends: IngressBackend[]): Rule["targets"] {
  return backends.map(({ serviceName, port, weight }) => ({
    text: `${serviceName}:${port}${backends.length > 1 ? ` (weight ${weight ?? 1})` : ""}`,
    service: serviceName,
  }));
}

function targets(host: string, { respond, redirect, backend, backends, webUi }: IngressPath): Rule["targets"] {
  if (webUi) return [{ text: "web UI" }];
  if (respond) return [{ text: `status ${respond.status}` }];
  if (redirect) return [{ text: `redirect to ${redirect.scheme && `${redirect.scheme}://`}${redirect.host || host}` }];
  return shares(backend ? [backend] : backends);
}

export function rulesOf({ spec }: Ingress): Rule[] {
  if (spec?.tcp) return [{ match: `${spec.tcp.port}/tcp`, targets: shares(spec.tcp.backends) }];
  const scheme = spec?.tls ? "https" : "http";
  return (spec?.rules ?? []).flatMap(({ host, paths }) =>
    paths.map((path) => ({ match: match(host, path), url: url(scheme, host, path), targets: targets(host, path) })),
  );
}

/** Returns the rules that lead to a service, among the ingresses of its stack. */
export function rulesTo(service: string, ingresses: Ingress[]): Rule[] {
  return ingresses.flatMap(rulesOf).filter(({ targets }) => targets.some((target) => target.service === service));
}
