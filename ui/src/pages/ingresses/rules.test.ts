import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { IngressSchema, PathType } from "#proto/ingress";
import { rulesOf, rulesTo } from "./rules";

test("rules read as in the CLI", () => {
  const [web, next] = [
    { serviceName: "web", port: 80 },
    { serviceName: "next", port: 80, weight: 0 },
  ];
  const paths = [
    { path: "/api", pathType: PathType.EXACT, methods: ["GET"], query: { v: "2" }, backends: [web, next] },
    { path: "/old", redirect: { scheme: "https" } },
  ];
  const rules = [{ host: "a.example", paths }, { paths: [{ path: "/", respond: { status: 410 } }] }];
  const ingresses = [{ rules }, { tcp: { port: 8080, backends: [web] } }].map((spec) =>
    create(IngressSchema, { spec }),
  );
  assert.deepEqual(
    ingresses.flatMap(rulesOf).map(({ match, targets }) => `${match} -> ${targets.map((it) => it.text).join(" + ")}`),
    [
      "GET a.example/api (exact) [?v=2] -> web:80 (weight 1) + next:80 (weight 0)",
      "a.example/old -> redirect to https://a.example",
      "*/ -> status 410",
      "8080/tcp -> web:80",
    ],
  );
});

test("the rules of a service have an address unless they are patterns", () => {
  const path = { path: "/a", backend: { serviceName: "web" } };
  const ingresses = [
    { rules: [{ host: "a.example", paths: [path, { path: "/b", backend: { serviceName: "other" } }] }] },
    { rules: [{ host: "b.example", paths: [path, { ...path, pathType: PathType.REGULAR_EXPRESSION }] }], tls: {} },
    { rules: [{ host: "*.example", paths: [path] }, { paths: [path] }] },
  ].map((spec) => create(IngressSchema, { spec }));
  assert.deepEqual(
    rulesTo("web", ingresses).map(({ url }) => url),
    ["http://a.example/a", "https://b.example/a", undefined, undefined, undefined],
  );
});
