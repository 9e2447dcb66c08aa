/** The addresses of all pages. */

import assert from "node:assert/strict";

import { json } from "./cluster";

/** Returns the name and path of each page, with this stack and service and some node as examples. */
export async function allPages(stack: string, service: string): Promise<[string, string][]> {
  const [node] = await json<{ id: string }[]>("node ls");
  assert(node);
  const base = `/stacks/${stack}/services/${service}`;
  return Object.entries({
    overview: "/",
    stacks: "/stacks",
    stack: `/stacks/${stack}`,
    "stack-logs": `/stacks/${stack}/logs`,
    "stack-history": `/stacks/${stack}/history`,
    services: "/services",
    service: base,
    settings: `${base}/settings`,
    containers: `${base}/containers`,
    logs: `${base}/logs`,
    revisions: `${base}/revisions`,
    nodes: "/nodes",
    node: `/nodes/${node.id}`,
    ingresses: "/ingresses",
    jobs: "/jobs",
    volumes: "/volumes",
    backups: "/backups",
    incidents: "/incidents",
    events: "/events",
  });
}
