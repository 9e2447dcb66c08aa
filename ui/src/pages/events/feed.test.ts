import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { EventSchema } from "#proto/event";
import { KEPT, merge } from "./feed";

const event = (revision: number, type = "") => create(EventSchema, { revision: BigInt(revision), type });

test("a new leader's replay neither repeats nor removes events", () => {
  const known = [event(1, "service.created"), event(2, "container.running"), event(3, "service.updated")];
  const missed = [event(3, "deployment.started"), event(4, "node.down")];
  const replay = [event(1, "service.created"), event(3, "service.updated"), ...missed];
  assert.deepEqual(merge(known, replay), [...known, ...missed]);
});

test("older events of a replay do not displace the latest", () => {
  const known = Array.from({ length: KEPT }, (_, index) => event(10 + index));
  assert.deepEqual(merge(known, [event(1), event(5000)]), [...known.slice(1), event(5000)]);
});
