import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { PortSchema, Protocol, PublishMode } from "#proto/network";
import { HealthCheckSchema, ResourceAmountsSchema, SecretMountSchema } from "#proto/service";
import { amountsText, checkTiming, commandLine, HIDDEN, portText, secretTarget } from "./spec";

test("a command keeps its words apart, and a hidden one is not quoted", () => {
  assert.equal(commandLine(["sh", "-c", "echo it's", ""]), String.raw`sh -c 'echo it'\''s' ''`);
  assert.equal(commandLine([HIDDEN]), HIDDEN);
});

test("a port says where it is published", () => {
  const ports = [
    { containerPort: 80, name: "http" },
    { containerPort: 80, hostPort: 8080, hostIp: "127.0.0.1" },
    { containerPort: 53, hostPort: 53, protocol: Protocol.UDP, publishMode: PublishMode.HOST },
  ];
  assert.deepEqual(
    ports.map((port) => portText(create(PortSchema, port))),
    [
      "80/tcp (http)",
      "80/tcp, published as 127.0.0.1:8080 on every node",
      "53/udp, published as 53 on the nodes that run it",
    ],
  );
});

test("a secret is in a file or a variable", () => {
  const mounts = [{}, { target: "other" }, { target: "/etc/key" }, { env: "KEY" }];
  assert.deepEqual(
    mounts.map((mount) => secretTarget(create(SecretMountSchema, { source: "key", ...mount }), "/run/secrets")),
    ["/run/secrets/key", "/run/secrets/other", "/etc/key", "$KEY"],
  );
});

test("an amount of 0 is no limit", () => {
  assert.equal(amountsText(create(ResourceAmountsSchema, { cpuMillis: 250n })), "0.25 cores");
  assert.equal(amountsText(undefined), "");
});

test("an image's health check does not get the defaults of the others", () => {
  const timing = (kind: "tcp" | "image") =>
    checkTiming(create(HealthCheckSchema, { check: { case: kind, value: {} }, interval: { seconds: 2n } }));
  assert.equal(timing("tcp"), "every 2 s, timeout 5 s, unhealthy after 3 failures");
  assert.equal(timing("image"), "every 2 s");
});
