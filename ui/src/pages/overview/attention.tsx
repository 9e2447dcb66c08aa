// The list of what needs attention.

import type { VNode } from "preact";
import { useState } from "preact/hooks";

import type { Container } from "#proto/container";
import type { Job } from "#proto/job";
import type { Node } from "#proto/node";
import type { Service } from "#proto/service";
import { api, list } from "../../api";
import { Card } from "../../components/layout";
import { Notice, Status } from "../../components/states";
import { count } from "../../format";
import { groupBy } from "../../group";
import { useQuery, type Query } from "../../live";
import { ALL_STACKS, POLL_MS } from "../lists";
import { concernsOf, type ConcernGroup } from "./concerns";

/** The leader asks every node for findings. */
const FINDINGS_MS = 10_000;
/** Rows of a group that are shown at first, and how many each click adds. */
const [FIRST_ROWS, MORE_ROWS] = [4, 25];

interface AttentionProps {
  nodes: Query<Node[]>;
  services: Query<Service[]>;
  containers: Query<Container[]>;
  jobs: Query<Job[]>;
}

export function Attention({ nodes, services, containers, jobs }: AttentionProps): VNode {
  const health = useQuery(api.cluster.getClusterHealth, {}, POLL_MS);
  const findings = useQuery(api.stats.getFindings, { ...ALL_STACKS, allKinds: true }, FINDINGS_MS);
  const ingresses = useQuery(list.ingresses, ALL_STACKS);
  const certificates = useQuery(list.certificates, ALL_STACKS);
  const snapshot = {
    checks: health.data?.checks,
    nodes: nodes.data,
    services: services.data,
    containers: containers.data,
    findings: findings.data?.services,
    jobs: jobs.data,
    ingresses: ingresses.data,
    certificates: certificates.data,
  };
  const groups = concernsOf(snapshot, Date.now());
  const total = groups.flatMap((it) => it.concerns).length;

  const sources = Object.entries({ health, nodes, services, containers, findings, jobs, ingresses, certificates });
  const isLoading = sources.some(([, query]) => !query.data && !query.error);
  const failures = groupBy(
    sources.filter(([, query]) => query.error),
    ([, query]) => query.error?.rawMessage,
  );
  const unmeasured = findings.data?.gaps.filter((it) => !it.window).length ?? 0;
  return (
    <Card
      title="Needs attention"
      hint={total > 0 && count(total)}
      actions={unmeasured > 0 && <span class="muted small">No measurements from {count(unmeasured, "node")}</span>}
      flush
    >
      {[...failures].map(([message, failed]) => (
        <Notice key={message} tone="warn">
          Could not check {failed.map(([name]) => name).join(", ")}: {message}
        </Notice>
      ))}
      <ul class="concerns" aria-busy={isLoading}>
        {groups.map((group) => (
          <Group key={`${group.kind} ${group.tone}`} {...group} />
        ))}
        {total === 0 && failures.size === 0 && (
          <li>
            {isLoading ? <Status tone="idle">Checking…</Status> : <Status tone="ok">Nothing needs attention</Status>}
          </li>
        )}
      </ul>
    </Card>
  );
}

function Group({ kind, concerns }: ConcernGroup): VNode {
  const [limit, setLimit] = useState(FIRST_ROWS);
  // The last concern takes no more room than the button would.
  const shown = concerns.length > limit + 1 ? concerns.slice(0, limit) : concerns;
  return (
    <>
      {shown.map(({ subject, href, label, tone, detail }) => (
        <li key={`${subject} ${label}`} class="concern">
          <Status tone={tone}>{label}</Status>
          <a href={href}>{subject}</a>
          <span class="muted">{detail}</span>
        </li>
      ))}
      {shown.length < concerns.length && (
        <li>
          <button class="quiet" onClick={() => setLimit(limit + MORE_ROWS)}>
            {count(concerns.length - limit)} more {kind}…
          </button>
        </li>
      )}
    </>
  );
}
