import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { TLSCertificateSchema } from "#proto/certificate";
import { IngressSchema } from "#proto/ingress";
import { nameOf } from "../../names";
import { certificateState } from "../../status";
import { allCertificates } from "./certificates";

test("a certificate that was issued for an ingress is listed with its hosts and expiry", () => {
  const ingress = create(IngressSchema, {
    spec: {
      name: "www",
      tls: { autoIssue: true, secretName: "www-certificate" },
      rules: [{ host: "a.example" }, { host: "a.example" }],
    },
    hostCertificatesNotAfter: { "a.example": { seconds: 7n } },
  });
  assert.deepEqual(
    allCertificates([], [ingress]).map(({ spec, notAfter }) => [spec?.name, spec?.hosts, notAfter?.seconds]),
    [["www-certificate", ["a.example"], 7n]],
  );
});

test("a certificate is listed once in its stack, and only if the ingress terminates TLS", () => {
  const listed = create(TLSCertificateSchema, { stack: "shop", spec: { name: "tls" }, usedBy: ["a"] });
  const ingresses = [
    { stack: "shop", spec: { name: "a", tls: { secretName: "tls" } } },
    { stack: "blog", spec: { name: "b", tls: { secretName: "tls" } } },
    { stack: "blog", spec: { name: "c", tls: { secretName: "tls" } } },
    { spec: { name: "d", tls: { passthrough: true } } },
    { spec: { name: "e" } },
  ].map((fields) => create(IngressSchema, fields));
  assert.deepEqual(
    allCertificates([listed], ingresses).map((found) => `${found.stack}/${nameOf(found)} ${found.usedBy.join()}`),
    ["shop/tls a", "blog/tls b,c"],
  );
});

test("a certificate that lacks a host of its ingress has a problem", () => {
  const ingress = create(IngressSchema, {
    spec: { name: "www", tls: { secretName: "tls" }, rules: [{ host: "a.example" }, { host: "b.example" }] },
    hostCertificatesNotAfter: { "a.example": { seconds: 7n } },
  });
  const [certificate] = allCertificates([], [ingress]);
  assert.deepEqual(certificate?.validHosts, ["a.example"]);
  assert.deepEqual(certificate.problems, ["no certificate for b.example"]);
  assert.equal(certificateState(certificate, 0).label, "not ok");
});
