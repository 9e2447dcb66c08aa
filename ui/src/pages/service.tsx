// The page of one service.

import { Code } from "@connectrpc/connect";
import type { VNode } from "preact";
import { useRef } from "preact/hooks";

import type { Service } from "#proto/service";
import { api } from "../api";
import { useMayDeploy } from "../caller";
import { Page, Tabs } from "../components/layout";
import { useProposal } from "../components/proposal";
import { Empty, Loaded, Notice } from "../components/states";
import { count } from "../format";
import { useQuery } from "../live";
import { servicePath, stackPath } from "../paths";
import { useOutages } from "../problems";
import { deploymentState } from "../status";
import { StateLabel } from "./lists";
import { OutageCards } from "./outage/cards";
import type { Action, Propose } from "./service/actions";
import { ServiceConfirmation } from "./service/confirmation";
import { ContainersTab } from "./service/containers";
import { DeploymentCard } from "./service/deployment";
import { Diagnosis } from "./service/diagnosis";
import { LogView } from "./service/logs";
import { RevisionsTab } from "./service/revisions";
import { SettingsTab } from "./service/settings";
import { Signals } from "./service/signals";

const TABS = { "": "Overview", settings: "Settings", containers: "Containers", logs: "Logs", revisions: "Revisions" };

interface Address {
  stack: string;
  name: string;
  tab?: string;
}

export function ServicePage(address: Address): VNode {
  const { stack, name } = address;
  const query = useQuery(api.services.getService, { service: `${stack}/${name}` });
  // The API also takes a prefix of an id, so the name `db` may find another service.
  const service = query.data?.service?.spec?.name === name ? query.data.service : undefined;
  const hasExisted = useRef(false);
  hasExisted.current ||= service !== undefined;
  if (service) return <Existing key={service.id} service={service} {...address} />;

  const missing = (
    <div class="card" role="status">
      <Empty
        title={hasExisted.current ? "This service was deleted" : "There is no such service"}
        command="warren service ls --all-stacks"
      />
    </div>
  );
  return (
    <Page title={name} trail={[{ title: stack, href: stackPath(stack) }]}>
      {query.error?.code === Code.NotFound ? missing : <Loaded query={query}>{() => missing}</Loaded>}
    </Page>
  );
}

function Existing({ service, stack, name, tab = "" }: Address & { service: Service }): VNode {
  const proposal = useProposal<Action>();
  const propose = useMayDeploy(stack) && !service.spec?.job ? proposal.propose : undefined;
  const tabs = Object.entries(TABS).map(([id, title]) => ({
    title,
    href: servicePath(stack, name, id),
    current: id === tab,
  }));
  return (
    <Page
      title={name}
      trail={[{ title: stack, href: stackPath(stack) }]}
      summary={<Summary service={service} />}
      actions={propose && <Buttons service={service} propose={propose} />}
    >
      <Tabs label="Service" tabs={tabs} />
      {proposal.warnings}
      <Tab {...{ service, stack, name, tab, propose }} />
      {proposal.proposed && (
        <ServiceConfirmation service={service} proposed={proposal.proposed} {...proposal.handlers} />
      )}
    </Page>
  );
}

function Summary({ service }: { service: Service }): VNode {
  const state = useOutages().stateOfService(service);
  const { ready = 0, desired = 0, completed = 0, unknown = 0 } = service.status ?? {};
  const { image, imageDigest } = service.spec?.container ?? {};
  return (
    <>
      {service.spec?.job ? (
        <a href="/jobs">Job</a>
      ) : (
        <>
          <StateLabel {...state} />
          <span>
            {count(ready)} of {count(desired)} ready
            {completed > 0 && `, ${count(completed)} completed`}
            {unknown > 0 && `, ${count(unknown)} unknown`}
          </span>
        </>
      )}
      {service.spec?.mode.case === "global" && <span class="badge">global</span>}
      <span class="badge">revision {String(service.revision)}</span>
      <code class="truncate" title={imageDigest}>
        {image?.replace(/(@sha256:\w{12})\w+/, "$1")}
      </code>
    </>
  );
}

function Buttons({ service, propose }: { service: Service; propose: Propose }): VNode {
  // A sleeping service has 0, and scaling it to that would stop it for good.
  const replicas = String(Math.max(service.status?.desired ?? 0, 1));
  return (
    <>
      {service.spec?.mode.case !== "global" && (
        <button onClick={() => propose({ kind: "scale", replicas })}>Scale</button>
      )}
      <button onClick={() => propose({ kind: "restart" })}>Restart</button>
      {service.deployment && <button onClick={() => propose({ kind: "rollback" })}>Roll back</button>}
    </>
  );
}

function Tab({ service, stack, name, tab, propose }: Address & { service: Service; propose?: Propose }): VNode {
  const { deployment, silentNodes } = service;
  const outages = useOutages().touching(stack, name);
  switch (tab) {
    case "":
      return (
        <>
          <OutageCards outages={outages} />
          {deployment && deploymentState(deployment, Date.now()) && (
            <DeploymentCard service={service} deployment={deployment} propose={propose} />
          )}
          <Diagnosis service={service} />
          <Signals stack={stack} name={name} />
        </>
      );
    case "settings":
      return <SettingsTab service={service} />;
    case "containers":
      return <ContainersTab service={service} />;
    case "logs":
      return (
        <>
          {silentNodes.length > 0 && (
            <Notice tone="warn">
              Waiting for the logs of nodes that do not answer: {silentNodes.map(({ hostname }) => hostname).join(", ")}
              .
            </Notice>
          )}
          <LogView service={service.id} replicas={service.status?.desired} />
        </>
      );
    case "revisions":
      return <RevisionsTab service={service} propose={propose} />;
    default:
      return <Empty title="There is no page at this address" />;
  }
}
