/** A real OpenID Connect provider in this process: the package oidc-provider, with a form that asks only for a name. */

import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { IncomingMessage, ServerResponse } from "node:http";
import { createServer } from "node:https";

import Provider from "oidc-provider";
import type { Page } from "playwright-core";

import { cluster } from "./cluster";
import { CERTIFICATE, KEY, ORIGIN } from "./shared";

const PORT = 9443;
export const ISSUER = `https://${cluster.router}:${PORT}`;
export const CLIENT_SECRET = "s3cr3t + /:";

const PEOPLE: Record<string, object> = {
  dana: { email: "dana@example.com", email_verified: true, groups: ["dev"] },
  vera: { email: "vera@example.com", email_verified: true },
  mallory: { email: "dana@example.com", email_verified: false },
};

function create() {
  const [{ privateKey }, kid] = [generateKeyPairSync("rsa", { modulusLength: 2048 }), randomUUID()];
  const provider = new Provider(ISSUER, {
    clients: [
      { client_id: "warren", client_secret: CLIENT_SECRET, redirect_uris: [`${ORIGIN}/signed-in`] },
      {
        client_id: "warren-cli",
        token_endpoint_auth_method: "none",
        redirect_uris: ["http://127.0.0.1:7481/signed-in"],
      },
    ],
    claims: { email: ["email", "email_verified"], profile: ["name"], groups: ["groups"] },
    features: { devInteractions: { enabled: false } },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...PEOPLE[sub] }) }),
    jwks: { keys: [{ ...privateKey.export({ format: "jwk" }), kid }] },
    pkce: { required: () => true },
  });
  return { provider, privateKey, kid };
}

let current = create();

export const userInfo = { isDown: false };

async function interact(request: IncomingMessage, response: ServerResponse): Promise<void> {
  const { provider } = current;
  const accountId = new URL(request.url ?? "", ISSUER).searchParams.get("name");
  if (accountId === null) {
    response.setHeader("Content-Type", "text/html").end('<form><input name="name"></form>');
    return;
  }
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId, clientId: params.client_id as string });
  grant.addOIDCScope(params.scope as string);
  await provider.interactionFinished(request, response, {
    login: { accountId },
    consent: { grantId: await grant.save() },
  });
}

export const server = createServer({ cert: readFileSync(CERTIFICATE), key: readFileSync(KEY) }, (request, response) => {
  if (userInfo.isDown && request.url === "/me") {
    response.writeHead(500).end();
    return;
  }
  void (request.url?.startsWith("/interaction/") ? interact : current.provider.callback())(request, response);
});
await once(server.listen(PORT, cluster.router).unref(), "listening");

/** Replaces the provider's key. */
export function rotateKey(): void {
  current = create();
}

/** Fills in the provider's form. */
export async function enterName(page: Page, name: string): Promise<void> {
  await page.locator("input[name=name]").fill(name);
  await page.keyboard.press("Enter");
}

/** Returns an ID token like those that GitHub Actions gives a pipeline, signed with the provider's key. */
export function pipelineToken(changes: object = {}): string {
  const [iat, jti] = [Math.floor(Date.now() / 1000), randomUUID()];
  const pipeline = { sub: "repo:acme/site:ref:refs/heads/main", repository: "acme/site", ref: "refs/heads/main" };
  const claims = { iss: ISSUER, aud: "pipelines", iat, exp: iat + 300, jti, ...pipeline, ...changes };
  const encoded = [{ alg: "RS256", kid: current.kid }, claims].map((part) =>
    Buffer.from(JSON.stringify(part)).toString("base64url"),
  );
  const signed = encoded.join(".");
  return `${signed}.${sign("sha256", Buffer.from(signed), current.privateKey).toString("base64url")}`;
}
