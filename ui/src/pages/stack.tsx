// The page of one stack.

import { Code } from "@connectrpc/connect";
import type { VNode } from "preact";

import { ObjectKind, type GetStackResponse, type Stack } from "#proto/stack";
import { api } from "../api";
import { WindowPicker } from "../charts/window";
import { Page, Tabs } from "../components/layout";
import { Empty, Loaded, Notice } from "../components/states";
import { count } from "../format";
import { isTransient, useQuery, type Query } from "../live";
import { stackPath } from "../paths";
import { LogView } from "./service/logs";
import { HistoryTab } from "./stack/history";
import { OverviewTab } from "./stack/overview";

const TABS = { "": "Overview", logs: "Logs", history: "History" };

export function StackPage({ stack, tab = "" }: { stack: string; tab?: string }): VNode {
  const query = useQuery(api.stacks.getStack, { stack });
  const { data, error } = query;
  const head = { title: stack, trail: [{ title: "Stacks", href: "/stacks" }] };
  if (error && !isTransient(error)) {
    return (
      <Page {...head}>
        {error.code === Code.NotFound ? (
          <Empty title="There is no such stack" command="warren apply -f FILE --stack NAME" />
        ) : (
          <Notice tone="bad">{error.rawMessage}</Notice>
        )}
      </Page>
    );
  }
  const tabs = Object.entries(TABS).map(([id, title]) => ({ title, href: stackPath(stack, id), current: id === tab }));
  return (
    <Page {...head} summary={data?.stack && summary(data.stack)} actions={tab === "" && <WindowPicker />}>
      <Tabs label="Stack" tabs={tabs} />
      <Tab stack={stack} tab={tab} query={query} />
    </Page>
  );
}

function namesOf(stack: Stack | undefined, kind: ObjectKind): string[] {
  return stack?.objects.filter((object) => object.kind === kind).map(({ name }) => name) ?? [];
}

function summary(stack: Stack): string {
  const services = count(namesOf(stack, ObjectKind.SERVICE).length, "service");
  const { ready = 0, desired = 0, unknown = 0 } = stack.status ?? {};
  if (desired === 0) return services;
  const unreported = unknown > 0 ? `, ${count(unknown)} unknown` : "";
  return `${services} · ${count(ready)} of ${count(desired, "container")} ready${unreported}`;
}

function Tab({ stack, tab, query }: { stack: string; tab: string; query: Query<GetStackResponse> }): VNode {
  switch (tab) {
    case "":
      return <OverviewTab stack={stack} jobs={namesOf(query.data?.stack, ObjectKind.JOB)} />;
    case "logs":
      return <Loaded query={query}>{(data) => data.stack && <Logs name={stack} stack={data.stack} />}</Loaded>;
    case "history":
      return <HistoryTab stack={stack} />;
    default:
      return <Empty title="There is no page at this address" />;
  }
}

function Logs({ name, stack }: { name: string; stack: Stack }): VNode {
  const hasWorkloads = stack.objects.some(({ kind }) => kind === ObjectKind.SERVICE || kind === ObjectKind.JOB);
  if (!hasWorkloads) return <Empty title="No services or jobs" />;
  return <LogView stack={name} replicas={stack.status?.desired} />;
}
