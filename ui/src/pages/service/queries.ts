// Calls that the API answers in several parts.

import type { CallOptions } from "@connectrpc/connect";

import type { Container } from "#proto/container";
import { api } from "../../api";
import { LogBuffer, plainText } from "./log-buffer";

/** A service may have 100,000 pending containers, which all wait for the same reason. */
const MAX_PENDING = 10;
const LAST_LINES = 10;

export interface Listing {
  containers: Container[];
  /** Number of pending containers that are left out. */
  omitted: number;
}

export async function listContainers(service: string, options: CallOptions): Promise<Listing> {
  const listing: Listing = { containers: [], omitted: 0 };
  let pageToken = "";
  do {
    const page = await api.containers.listContainers({ service, maxPending: MAX_PENDING, pageToken }, options);
    listing.containers.push(...page.containers);
    listing.omitted ||= page.omitted;
    pageToken = page.nextPageToken;
  } while (pageToken !== "");
  return listing;
}

export async function lastOutput(container: string, options: CallOptions): Promise<string> {
  const buffer = new LogBuffer();
  const request = { container, tail: LAST_LINES, masked: true };
  for await (const response of api.logs.streamLogs(request, options)) buffer.add(response);
  return buffer.lines().map(plainText).join("\n");
}
