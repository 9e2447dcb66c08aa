// Ingresses and certificates.

import type { VNode } from "preact";

import type { TLSCertificate } from "#proto/certificate";
import type { Ingress } from "#proto/ingress";
import { list } from "../api";
import { useFilter } from "../components/filter";
import { Card, Page } from "../components/layout";
import { Empty } from "../components/states";
import { Table, type Column } from "../components/table";
import { UNKNOWN } from "../format";
import { useQuery } from "../live";
import { nameOf, qualified } from "../names";
import { servicePath, stackName } from "../paths";
import { certificateState, ingressState } from "../status";
import { allCertificates } from "./ingresses/certificates";
import { RuleMatch } from "./ingresses/rule-match";
import { rulesOf } from "./ingresses/rules";
import { ALL_STACKS, Filtered, idOf, nameColumn, sizeOf, STACK_COLUMN, stateColumn, timeColumn } from "./lists";

function rules(ingress: Ingress): VNode[] {
  return rulesOf(ingress).map((rule) => (
    <div class="list-rule row">
      <RuleMatch rule={rule} />
      <span class="muted">→</span>
      {rule.targets.map(({ text, service }) =>
        service ? <a href={servicePath(ingress.stack, service)}>{text}</a> : text,
      )}
    </div>
  ));
}

function tls({ spec }: Ingress): string {
  if (!spec?.tls) return UNKNOWN;
  if (spec.tls.passthrough) return "passthrough";
  return spec.tls.autoIssue ? "automatic" : spec.tls.secretName;
}

function hosts({ spec, validHosts }: TLSCertificate): string {
  return (spec?.hosts.length ? spec.hosts : validHosts).join(", ");
}

function issuer({ spec, issuer }: TLSCertificate): string {
  if (!spec?.hosts.length) return issuer || UNKNOWN;
  return issuer ? `${issuer} (automatic)` : "automatic";
}

const INGRESS_COLUMNS: Column<Ingress>[] = [
  nameColumn(nameOf),
  { ...STACK_COLUMN, minor: true },
  stateColumn(ingressState, (it) => it.problems),
  { title: "Rules", cell: rules },
  { title: "TLS", cell: tls, minor: true },
  timeColumn("Certificate expires", (it) => it.certificateNotAfter),
];

const CERTIFICATE_COLUMNS: Column<TLSCertificate>[] = [
  nameColumn(nameOf),
  { ...STACK_COLUMN, minor: true },
  stateColumn(
    (it) => certificateState(it, Date.now()),
    (it) => it.problems,
  ),
  { title: "Hosts", cell: (it) => <code>{hosts(it)}</code>, minor: true },
  { title: "Issuer", cell: issuer, minor: true },
  { title: "Used by", cell: (it) => it.usedBy.join(", ") || UNKNOWN, minor: true },
  { ...timeColumn<TLSCertificate>("Expires", (it) => it.notAfter), minor: false },
];

export function IngressesPage(): VNode {
  const ingresses = useQuery(list.ingresses, ALL_STACKS);
  const listed = useQuery(list.certificates, ALL_STACKS);
  const certificates = {
    data: listed.data && ingresses.data && allCertificates(listed.data, ingresses.data),
    error: listed.error ?? ingresses.error,
  };
  const filter = useFilter("Filter by name or host");
  return (
    <Page title="Ingresses" summary={sizeOf(ingresses)} actions={filter.input}>
      <div class="card">
        <Filtered
          query={ingresses}
          filter={filter}
          texts={(it) => [qualified(stackName(it.stack), nameOf(it)), ...rulesOf(it).map((rule) => rule.match)]}
          empty={
            <Empty
              title="No ingresses"
              command="warren ingress create web --host www.example.com --service web --port 80"
            />
          }
        >
          {(rows) => <Table label="Ingresses" columns={INGRESS_COLUMNS} rows={rows} rowKey={idOf} />}
        </Filtered>
      </div>
      <Card title="Certificates" flush>
        <Filtered
          query={certificates}
          filter={filter}
          texts={(it) => [qualified(stackName(it.stack), nameOf(it)), hosts(it)]}
          empty={<Empty title="No certificates" command="warren certificate create www --host www.example.com" />}
        >
          {(rows) => <Table label="Certificates" columns={CERTIFICATE_COLUMNS} rows={rows} rowKey={idOf} />}
        </Filtered>
      </Card>
    </Page>
  );
}
