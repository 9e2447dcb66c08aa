import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { JobConfigSchema } from "#proto/service";
import { scheduleText } from "./schedule";

test("a schedule has a time zone, and a job without a schedule has none", () => {
  const configs = [{ schedule: "@daily" }, { schedule: "@daily", timeZone: "Asia/Tokyo" }, { suspended: true }, {}];
  assert.deepEqual(
    configs.map((config) => scheduleText(create(JobConfigSchema, config))),
    ["@daily UTC", "@daily Asia/Tokyo", "(suspended)", "–"],
  );
});
