// The API lists only certificates that are objects. An ingress can also have one issued, or take it from a secret.

import { create } from "@bufbuild/protobuf";

import { TLSCertificateSchema, type TLSCertificate } from "#proto/certificate";
import type { Ingress } from "#proto/ingress";
import { groupBy } from "../../group";
import { nameOf, qualified } from "../../names";

function secretName(ingress: Ingress): string {
  return ingress.spec?.tls?.secretName ?? "";
}

/** Describes a certificate by the ingresses that share its secret. Its other problems are listed with those. */
function describe(id: string, users: Ingress[]): TLSCertificate {
  const [first] = users;
  const hosts = [...new Set(users.flatMap(({ spec }) => spec?.rules.map(({ host }) => host) ?? []))].filter(Boolean);
  const validHosts = hosts.filter((host) => users.some((user) => Object.hasOwn(user.hostCertificatesNotAfter, host)));
  const expiries = users.flatMap((user) => Object.values(user.hostCertificatesNotAfter));
  const [earliest] = expiries.sort((a, b) => Number(a.seconds - b.seconds));
  const isAutomatic = users.some(({ spec }) => spec?.tls?.autoIssue);
  return create(TLSCertificateSchema, {
    id,
    stack: first?.stack,
    spec: { name: first && secretName(first), hosts: isAutomatic ? hosts : [] },
    validHosts,
    problems: hosts.filter((host) => !validHosts.includes(host)).map((host) => `no certificate for ${host}`),
    notAfter: earliest,
    retryAt: users.map(({ certificateRetryAt }) => certificateRetryAt).find(Boolean),
    usedBy: users.map(nameOf),
  });
}

/** Returns the listed certificates, and then those that only ingresses have. */
export function allCertificates(listed: TLSCertificate[], ingresses: Ingress[]): TLSCertificate[] {
  const terminating = ingresses.filter(({ spec }) => spec?.tls && !spec.tls.passthrough);
  const bySecret = groupBy(terminating, (ingress) => qualified(ingress.stack, secretName(ingress)));
  for (const certificate of listed) bySecret.delete(qualified(certificate.stack, nameOf(certificate)));
  return [...listed, ...[...bySecret].map(([id, users]) => describe(id, users))];
}
