// The rules of an ingress, as `warren ingress ls` writes them.

import { PathType, type Ingress, type IngressBackend, type IngressPath } from "#proto/ingress";
import { word } from "../../format";

export interface Rule {
  /** Like "GET www.example.com/api [x-canary=1 ?v=2]". */
  match: string;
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

function shares(backends: IngressBackend[]): Rule["targets"] {
  return backends.map(({ serviceName, port, weight }) => ({
    text: `${serviceName}:${port}${backends.length > 1 ? ` (weight ${weight ?? 1})` : ""}`,
    service: serviceName,
  }));
}

function targets(host: string, { respond, redirect, backend, backends }: IngressPath): Rule["targets"] {
  if (respond) return [{ text: `status ${respond.status}` }];
  if (redirect) return [{ text: `redirect to ${redirect.scheme && `${redirect.scheme}://`}${redirect.host || host}` }];
  return shares(backend ? [backend] : backends);
}

export function rulesOf({ spec }: Ingress): Rule[] {
  if (spec?.tcp) return [{ match: `${spec.tcp.port}/tcp`, targets: shares(spec.tcp.backends) }];
  return (spec?.rules ?? []).flatMap(({ host, paths }) =>
    paths.map((path) => ({ match: match(host, path), targets: targets(host, path) })),
  );
}
