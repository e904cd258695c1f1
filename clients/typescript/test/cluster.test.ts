// Tests the client against a real cluster.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";
import { buffer } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { Checkpoints, type Client, connect, FilePlace, RevolveError, type Update, Webhooks } from "revolve-client/node";
import { Cluster, eventually, freePorts } from "./cluster.js";
import { createTempDir } from "./temp-dir.js";

const CREDENTIAL = "orders-db";
/** The number of events that are produced during the leader failover test. */
const EVENTS = 40;

const identity = {
  owner: "team-payments",
  purpose: "orders",
  workload: "orders-api",
  environment: "test",
  reviewBy: "2099-01-01",
};
const credential = { identity: "orders", target: "pg-main", usernames: ["orders"], adoptPassword: { env: "PASSWORD" } };
const resources = [
  { kind: "Identity", metadata: { name: "orders" }, spec: identity },
  { kind: "Target", metadata: { name: "pg-main" }, spec: { provider: "manual" } },
  { kind: "Credential", metadata: { name: CREDENTIAL }, spec: credential },
  {
    kind: "Consumer",
    metadata: { name: "partner" },
    spec: { owner: "partner", subscription: { credentials: [CREDENTIAL] } },
  },
].map((resource) => ({ apiVersion: "revolve/v1", ...resource }));

let cluster: Cluster;
/** A consumer that authenticates with only a token. */
let partner: Client;
let tokenFile: string;

before(async () => {
  cluster = await Cluster.start();
  const changes = await cluster.admin.apply(resources, { secrets: { PASSWORD: "canary" } });
  assert.deepEqual(new Set(changes.map(({ action }) => action)), new Set(["created"]));
  tokenFile = cluster.token("partner");
  partner = connect({ addr: cluster.addresses, tokenFile });
});

after(() => cluster.stop());

const newPlace = () => new FilePlace(join(createTempDir(), "place.json"));

const hold = () => cluster.admin.revoke({ credential: CREDENTIAL, version: 1, reasonCode: "hold", reason: "test" });

/** Produces two events per iteration, and returns their consecutive revisions. */
async function holdAndLift(times: number): Promise<number[]> {
  const revisions: number[] = [];
  for (let time = 0; time < times; time += 1) {
    const {
      id,
      revisions: [revision = 0],
    } = await hold();
    await lift(id);
    revisions.push(revision, revision + 1);
  }
  return revisions;
}

/** Lifts a hold, and retries if the node dies before it responds. */
async function lift(id: string): Promise<void> {
  try {
    await cluster.admin.lift(id, "test");
  } catch (error) {
    if (error instanceof RevolveError && error.code === "outcome_unknown") {
      await lift(id);
    } else if (!(error instanceof RevolveError && error.code === "already_lifted")) {
      throw error;
    }
  }
}

test("events arrive once and in order while the leader is killed", { timeout: 60_000 }, async ({ signal }) => {
  const place = newPlace();
  const producing = holdAndLift(EVENTS / 2);
  const leader = await eventually(() => cluster.leader());
  const seen: Update[] = [];
  for await (const update of partner.follow({ place, maxEvents: EVENTS / 2, signal })) {
    seen.push(update);
    if (seen.length === EVENTS / 4) {
      await cluster.kill(leader);
    }
  }
  const produced = await producing;
  // A second client resumes from the saved position. The first node in its list is down.
  const dead = cluster.addresses[leader - 1] ?? "";
  const addr = [dead, ...cluster.addresses.filter((address) => address !== dead)];
  const successor = connect({ addr, tokenFile });
  for await (const update of successor.follow({ place, untilCaughtUp: true, checkpoints: new Checkpoints() })) {
    seen.push(update);
  }
  assert.deepEqual(
    produced,
    Array.from({ length: EVENTS }, (_, index) => index + 1),
  );
  assert.deepEqual(
    seen.map(({ revision }) => revision),
    produced,
  );
  const { status } = await cluster.admin.get("consumers", "partner");
  assert.equal(status?.enforcedUpTo, produced.at(-1));
});

test("a revocation set applies a hold and its lifting", async (context) => {
  const revoked = partner.revocationSet();
  context.after(() => revoked.close());
  await revoked.ready();
  assert.equal(revoked.isRevoked(CREDENTIAL, 1), false);
  const { id } = await hold();
  await eventually(() => revoked.isRevoked(CREDENTIAL, 1) || undefined);
  await lift(id);
  await eventually(() => !revoked.isRevoked(CREDENTIAL, 1) || undefined);
});

test("the client reads a secret and lists resources", async () => {
  assert.equal((await partner.secret(CREDENTIAL)).password, "canary");
  const names = [];
  for await (const { metadata } of cluster.admin.list("consumers")) {
    names.push(metadata.name);
  }
  assert.deepEqual(names, ["partner"]);
  await assert.rejects(cluster.admin.get("credentials", "nothing"), { code: "unknown_credential", status: 404 });
});

/** The environment for a process that runs as the partner. */
const environment = () => ({
  ...process.env,
  REVOLVE_ADDR: cluster.addresses.join(),
  REVOLVE_TOKEN_FILE: tokenFile,
});

test("the guide's example receives a revocation", async () => {
  const guide = readFileSync(join(import.meta.dirname, "../../../docs/guides/typescript.md"), "utf8");
  const [, program = ""] = /^```js\n(.*?)^```$/ms.exec(guide) ?? [];
  const file = join(import.meta.dirname, "guide.js");
  writeFileSync(file, program);
  const child = spawn(process.execPath, [file], {
    cwd: createTempDir(),
    env: environment(),
  });
  const produced = holdAndLift(1);
  const [line] = await once(createInterface(child.stdout), "line");
  assert.equal(line, `no longer accept ${CREDENTIAL} 1`);
  child.kill();
  await produced;
});

test("the cron example handles each event once", async () => {
  const example = join(import.meta.dirname, "node_modules/revolve-client/examples/cron.js");
  const env = environment();
  const cwd = createTempDir();
  const run = () => execFileSync(process.execPath, [example], { cwd, env, encoding: "utf8" });
  run();
  const [, last] = await holdAndLift(1);
  assert.match(run(), new RegExp(`revision: ${last},`));
  assert.equal(run(), "");
});

test("Ed25519 webhooks are verified with the published keys", async () => {
  const leader = await eventually(() => cluster.leader());
  const webhooks = new Webhooks(`${cluster.addresses[leader - 1]}/.well-known/webhook-keys/hook`);
  const [seen, port] = [new Set<number>(), await freePorts(1)];
  const receiver = createServer(async (request, response) => {
    const result = await webhooks.answer(request.headers, await buffer(request), ({ revision }) => seen.add(revision));
    response.writeHead(result.status).end(result.body);
  }).listen(port, "127.0.0.1");
  const webhook = { url: `http://127.0.0.1:${port}/` };
  const spec = { owner: "partner", subscription: { all: true }, required: false, webhook };
  await cluster.admin.apply([{ apiVersion: "revolve/v1", kind: "Consumer", metadata: { name: "hook" }, spec }]);
  const revisions = await holdAndLift(1);
  await eventually(() => revisions.every((revision) => seen.has(revision)) || undefined);
  receiver.close();
});

test("a key rotates only with a handler that loads the ring", async () => {
  const name = "tokens";
  const specs = {
    Identity: identity,
    Target: { provider: "signing-key", params: { algorithm: "ES256" } },
    Credential: { identity: name, target: name, keyRing: { tokenLifetime: "1s" } },
    Schedule: { credential: name, timing: { every: "30d" } },
    Consumer: { owner: "team", required: true, subscription: { credentials: [name] } },
  };
  await cluster.admin.apply(
    Object.entries(specs).map(([kind, spec]) => ({ apiVersion: "revolve/v1", kind, metadata: { name }, spec })),
  );
  const verifier = connect({ addr: cluster.addresses, tokenFile: cluster.token(name) });
  let ring = await verifier.keyRing(name);
  assert.deepEqual([ring.version, ring.keys, ring.jwks], [null, [], { keys: [] }]);
  const loadKeys = async () => {
    ring = await verifier.keyRing(name);
  };
  await cluster.admin.trigger(name);
  await assert.rejects(verifier.handle(loadKeys, { maxEvents: 1 }), /is a key ring/);
  await verifier.handle(loadKeys, { maxEvents: 2, keyRings: true });
  assert.deepEqual([ring.version, ring.key, ring.jwks.keys[0]?.kid], [1, null, ring.kid]);
  await assert.rejects(verifier.reportReencryption(name, 1), /encrypt/);
});
