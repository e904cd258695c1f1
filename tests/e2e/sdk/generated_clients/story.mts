// Uses the types that openapi-typescript has made. Takes the address of a node; the token comes by its input.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import createClient from "openapi-fetch";
import type { components, paths } from "./generated.mjs";

type Schemas = components["schemas"];

const address = process.argv[2];
const withToken = (token: string) =>
  createClient<paths>({ baseUrl: address, headers: { authorization: `Bearer ${token}` } });
const admin = withToken(readFileSync(0, "utf8").trim());

async function granted<Data>(call: Promise<{ data?: Data; error?: Schemas["Problem"] }>): Promise<Data> {
  const { data, error } = await call;
  assert(data !== undefined, error?.detail);
  return data;
}

// One resource of each kind. Every address in them is that of the node.
const shop = { apiVersion: "revolve/v1", metadata: { name: "shop" } } as const;
const { hostname: host, port } = new URL(address);
const secret = { env: "SECRET" };
const reviewBy = new Date(Date.now() + 30 * 86_400_000).toISOString();
const resources: Schemas["ResourceInput"][] = [
  { ...shop, kind: "Identity", spec: { owner: "team", purpose: "sells", workload: "shop", environment: "test", reviewBy } },
  { ...shop, kind: "Target", spec: { provider: "manual", secrets: { length: 24, alphabet: "symbols" } } },
  { ...shop, kind: "Target", spec: { provider: "demo", params: { host, port } }, metadata: { name: "demo" } },
  { ...shop, kind: "Store", spec: { kind: "vault-kv", params: { url: address }, access: { token: secret } } },
  {
    ...shop,
    kind: "Credential",
    spec: { identity: "shop", target: "shop", strategy: "single-user", usernames: ["shop"], adoptPassword: secret },
  },
  { ...shop, kind: "Schedule", spec: { credential: "shop", timing: { every: "30d" } } },
  { ...shop, kind: "Freeze", spec: { owner: "team", reason: "sale", dates: [{ from: "2099-11-27" }] } },
  { ...shop, kind: "Consumer", spec: { owner: "team", required: true, subscription: { all: true } } },
  { ...shop, kind: "Notification", spec: { owner: "team", kind: "webhook", events: ["grant-waiting"], params: { url: address } } },
  { ...shop, kind: "LeaseTemplate", spec: { target: "demo", role: "reader", maxTtl: "1h", identities: ["shop"] } },
  { ...shop, kind: "Policy", spec: { policy: 'forbid (principal, action == Action::"reveal", resource);' } },
  { ...shop, kind: "SignIn", spec: { issuer: address, clientId: "revolve", roles: { sre: "operator" } } },
];
// @ts-expect-error The kind decides which fields a spec has.
({ ...shop, kind: "Policy", spec: { provider: "manual" } }) satisfies Schemas["ResourceInput"];

const body = { resources, secrets: { SECRET: "only-for-this-story" }, dryRun: false };
const { changes } = await granted(admin.POST("/v1/apply", { body }));
assert.deepEqual(changes.map(({ action }) => action), resources.map(() => "created"));

const named = { params: { path: { name: "shop" } } };
assert.equal((await granted(admin.GET("/v1/identities/{name}", named))).spec.purpose, "sells");
assert.equal((await granted(admin.GET("/v1/targets/{name}", named))).spec.secrets?.length, 24);
assert.equal((await granted(admin.GET("/v1/stores/{name}", named))).spec.kind, "vault-kv");
assert.equal((await granted(admin.GET("/v1/credentials/{name}", named))).status?.currentVersion, 1);
assert.equal((await granted(admin.GET("/v1/schedules/{name}", named))).spec.timing.every, "30d");
assert.equal((await granted(admin.GET("/v1/freezes/{name}", named))).spec.dates[0].from, "2099-11-27");
assert.equal((await granted(admin.GET("/v1/consumers/{name}", named))).spec.subscription.all, true);
assert.equal((await granted(admin.GET("/v1/notifications/{name}", named))).spec.kind, "webhook");
assert.equal((await granted(admin.GET("/v1/templates/{name}", named))).spec.maxTtl, "1h");
assert.match((await granted(admin.GET("/v1/policies/{name}", named))).spec.policy, /forbid/);
assert.equal((await granted(admin.GET("/v1/sign-ins/{name}", named))).spec.roles.sre, "operator");
assert.deepEqual((await granted(admin.GET("/v1/credentials"))).items[0].spec.usernames, ["shop"]);

const issued = await granted(admin.POST("/v1/tokens", { body: { name: "shop", role: "consumer", consumer: "shop" } }));
const consumer = withToken(issued.token);
const leak = { credential: "shop", reasonCode: "key-compromise", reason: "leaked" };
const revoked = await granted(admin.POST("/v1/revocations", { body: leak }));

const page = await granted(consumer.GET("/v1/feed", { params: { query: { after: 0, wait: "30s" } } }));
// The types allow for the event stream too, which is text.
assert(typeof page !== "string");
const event = page.events.find(({ revocation }) => revocation === revoked.id);
assert(event);
assert.deepEqual([event.kind, event.credential, event.version], ["credential-revoked", "shop", 1]);
const ranges = [{ first: page.events[0].revision, last: event.revision }];
const result = await granted(consumer.POST("/v1/feed/acknowledgements", { body: { stage: "enforced", ranges } }));
assert(result.enforcedUpTo >= event.revision);

const missing = await admin.GET("/v1/credentials/{name}", { params: { path: { name: "nothing" } } });
assert.deepEqual([missing.error?.status, missing.error?.code, missing.error?.retryable], [404, "unknown_credential", false]);
assert.equal((await consumer.GET("/v1/credentials/{name}", named)).error?.code, "permission_denied");
