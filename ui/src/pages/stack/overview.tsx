// The first tab of a stack: its service map, what is wrong with it, its traffic and its services.

import type { VNode } from "preact";

import type { Finding, GetFindingsResponse } from "#proto/findings";
import { api, list } from "../../api";
import { useHistory } from "../../charts/history";
import { Charts, DnsPanel, LatencyPanel, RequestsPanel } from "../../charts/panels";
import { Card } from "../../components/layout";
import { Empty, Loaded } from "../../components/states";
import { count } from "../../format";
import { useQuery, type Query } from "../../live";
import { ServiceMap } from "../../map/service-map";
import { servicePath } from "../../paths";
import { useOutages } from "../../problems";
import { useMarks } from "../marks";
import { OutageCards } from "../outage/cards";
import { ServiceTable } from "../service-table";
import { FindingList, findingsHint, usePastToggle } from "../service/findings";
import "./overview.css";

/** Each request for findings is passed on to every node. */
const FINDINGS_MS = 10_000;
const MAX_SERVICES_WITH_FINDINGS = 8;

export function OverviewTab({ stack, jobs }: { stack: string; jobs: string[] }): VNode {
  const services = useQuery(list.services, { stack });
  const findings = useQuery(api.stats.getFindings, { stack, allKinds: true }, FINDINGS_MS);
  const outages = useOutages();
  return (
    <>
      <OutageCards outages={outages.touching(stack)} />
      <ServiceMap
        stack={stack}
        members={{ services: services.data ?? [], findings: findings.data?.services ?? [], jobs, outages }}
      />
      <Findings stack={stack} query={findings} jobs={jobs} />
      <Traffic stack={stack} />
      <Card title="Services" flush>
        <Loaded query={services}>
          {(all) =>
            all.length > 0 ? (
              <ServiceTable services={all} stack={stack} />
            ) : (
              <Empty title="No services" command="warren apply -f FILE --stack NAME" />
            )
          }
        </Loaded>
      </Card>
    </>
  );
}

function Findings({ stack, query, jobs }: { stack: string; query: Query<GetFindingsResponse>; jobs: string[] }): VNode {
  const services = query.data?.services ?? [];
  const past = usePastToggle(services.flatMap(({ findings }) => findings));
  const isOngoing = (findings: Finding[]) => findings.some(({ overFor }) => !overFor);
  const affected = services
    .map(({ name, findings }) => ({ name, findings: findings.filter(past.isShown) }))
    .filter(({ findings }) => findings.length > 0)
    .sort((a, b) => Number(isOngoing(b.findings)) - Number(isOngoing(a.findings)));
  const hasOutage = useOutages().touching(stack).length > 0;
  const omitted = affected.length - MAX_SERVICES_WITH_FINDINGS;
  return (
    <Card title="Findings" hint={findingsHint(query.data)} actions={past.button}>
      <Loaded query={query}>
        {({ gaps }) => (
          <>
            {affected.length === 0 && gaps.every(({ window }) => window) && (
              <p class="muted">{hasOutage ? "None beside the outage." : "The measurements show no ongoing problem."}</p>
            )}
            <div class="stack-findings">
              {affected.slice(0, MAX_SERVICES_WITH_FINDINGS).map(({ name, findings }) => (
                <div key={name}>
                  <a href={jobs.includes(name) ? "/jobs" : servicePath(stack, name)}>{name}</a>
                  <FindingList findings={findings} />
                </div>
              ))}
            </div>
            {omitted > 0 && <p class="muted">And {count(omitted, "more service")} with findings.</p>}
            <FindingList findings={[]} gaps={gaps} />
          </>
        )}
      </Loaded>
    </Card>
  );
}

function Traffic({ stack }: { stack: string }): VNode {
  const history = useHistory({ stack });
  const marks = useMarks(stack);
  return (
    <Charts history={history} marks={marks}>
      <RequestsPanel history={history} />
      <LatencyPanel history={history} />
      <DnsPanel history={history} />
    </Charts>
  );
}
