// Clients of the cluster's API.

import { createClient, type CallOptions } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";

import { Backups } from "#proto/backup";
import { Certificates } from "#proto/certificate";
import { Cluster } from "#proto/cluster";
import { Containers } from "#proto/container";
import { Events } from "#proto/event";
import { History } from "#proto/history";
import { Incidents } from "#proto/incident";
import { Ingresses } from "#proto/ingress";
import { Jobs } from "#proto/job";
import { Logs } from "#proto/logs";
import { Nodes } from "#proto/node";
import { Operators } from "#proto/operator";
import { Problems } from "#proto/problem";
import { Deployments } from "#proto/rollout";
import { Services } from "#proto/service";
import { Stacks } from "#proto/stack";
import { Stats } from "#proto/stats";
import { Volumes } from "#proto/volume";
import { fetchInSession } from "./session";

const transport = createGrpcWebTransport({ baseUrl: "/", fetch: fetchInSession });

export const api = {
  backups: createClient(Backups, transport),
  certificates: createClient(Certificates, transport),
  cluster: createClient(Cluster, transport),
  containers: createClient(Containers, transport),
  deployments: createClient(Deployments, transport),
  events: createClient(Events, transport),
  history: createClient(History, transport),
  incidents: createClient(Incidents, transport),
  ingresses: createClient(Ingresses, transport),
  jobs: createClient(Jobs, transport),
  logs: createClient(Logs, transport),
  nodes: createClient(Nodes, transport),
  operators: createClient(Operators, transport),
  problems: createClient(Problems, transport),
  services: createClient(Services, transport),
  stacks: createClient(Stacks, transport),
  stats: createClient(Stats, transport),
  volumes: createClient(Volumes, transport),
};

export type Call<Request, Response> = (request: Request, options: CallOptions) => Promise<Response>;

function allPages<Request, Page extends { nextPageToken: string }, Item>(
  call: Call<Request, Page>,
  itemsOf: (page: Page) => Item[],
): Call<Request, Item[]> {
  return async (request, options) => {
    const items: Item[] = [];
    let pageToken = "";
    do {
      const page = await call({ ...request, pageToken }, options);
      items.push(...itemsOf(page));
      pageToken = page.nextPageToken;
    } while (pageToken !== "");
    return items;
  };
}

/** Calls that return the items of all pages. */
export const list = {
  certificates: allPages(api.certificates.listTLSCertificates, (page) => page.certificates),
  containers: allPages(api.containers.listContainers, (page) => page.containers),
  ingresses: allPages(api.ingresses.listIngresses, (page) => page.ingresses),
  jobs: allPages(api.jobs.listJobs, (page) => page.jobs),
  nodes: allPages(api.nodes.listNodes, (page) => page.nodes),
  services: allPages(api.services.listServices, (page) => page.services),
  stacks: allPages(api.stacks.listStacks, (page) => page.stacks),
  volumes: allPages(api.volumes.listVolumes, (page) => page.volumes),
};
