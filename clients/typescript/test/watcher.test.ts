// Tests event orderings that the shared scenarios cannot produce with real servers.
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Client } from "revolve-client";
import { createPool } from "revolve-client/pg";
import { eventually } from "./cluster.js";
import { event, Script } from "./script.js";
import { createTempDir } from "./temp-dir.js";

const OPTIONS = { addr: "https://node.invalid", token: "token" };
const WORKING_POOL = { credential: "orders-db", checkLogin: async () => {}, evictIdle: async () => {} };
const until = (condition: () => boolean) => eventually(async () => condition() || undefined);

/** Watches a node that serves only the latest event. */
async function watch(context: TestContext, revision = 0) {
  const node = { latest: event({ revision }), refusesReads: false, polls: 0, errors: 0, acknowledged: 0, basis: "" };
  const instances: string[] = [];
  const receipts = new Set<string>();
  const fetch = async (url: string, init: RequestInit) => {
    const { latest } = node;
    if (url.endsWith("/secret")) {
      if (latest.reasonCode === "hold") {
        return Response.json({ code: "no_secret", message: "none" }, { status: 409 });
      }
      return Response.json(latest, { status: node.refusesReads ? 500 : 200 });
    }
    if (url.endsWith("/acknowledgements")) {
      const { stage, ranges, detail } = JSON.parse(String(init.body));
      node.basis = detail;
      for (const { first, last } of ranges) {
        receipts.add(`${stage} ${first}-${last}`);
        node.acknowledged = stage === "enforced" ? last : node.acknowledged;
      }
    }
    instances.push(new Headers(init.headers).get("revolve-instance") ?? "");
    node.polls += Number(url.includes("/feed?"));
    return Response.json({ ...latest, events: [latest], versions: [], upTo: latest.revision, at: new Date() });
  };
  const options = { instance: "pod", onError: () => node.errors++ };
  const watcher = await new Client({ ...OPTIONS, fetch }).watch(["orders-db"], options);
  context.after(() => watcher.close());
  await until(() => node.polls > 0);
  return { node, watcher, receipts, instance: instances.find(Boolean) };
}

test("a revocation applies during a drain, even if reads fail", async (context) => {
  const { node, watcher } = await watch(context);
  const first = watcher.acquireLogin("orders-db", () => {});
  node.latest = event({ version: 2 });
  await until(first.isRetired);
  const second = watcher.acquireLogin("orders-db", () => {});
  node.refusesReads = true;
  node.latest = event({ kind: "credential-revoked", revision: 2, version: 2 });
  await until(second.isRetired);
  assert.throws(() => watcher.secret("orders-db"), { code: "no_secret" });
  assert.equal(node.acknowledged, 0);
  first.release();
  second.release();
  await until(() => node.acknowledged === 2);
});

test("holding the new version does not interrupt the old one", async (context) => {
  const { node, watcher, receipts } = await watch(context);
  const interrupted = new Set<number>();
  const first = watcher.acquireLogin("orders-db", () => interrupted.add(1));
  node.latest = event({ version: 2 });
  await until(first.isRetired);
  const second = watcher.acquireLogin("orders-db", () => interrupted.add(2));
  node.latest = event({ kind: "credential-revoked", reasonCode: "hold", revision: 2, version: 2 });
  await until(() => node.errors > 0);
  assert.deepEqual([...interrupted], [2]);
  second.release();
  await until(() => receipts.size > 0);
  assert.deepEqual([...receipts], ["enforced 2-2"]);
});

test("a follower is named by the environment", async (context) => {
  process.env.REVOLVE_INSTANCE = "pod";
  context.after(() => delete process.env.REVOLVE_INSTANCE);
  const names: (string | null)[] = [];
  const fetch = async (_url: string, init: RequestInit) => {
    names.push(new Headers(init.headers).get("revolve-instance"));
    return Response.json({ events: [event({})], upTo: 1, at: new Date() });
  };
  for (const options of [{}, { instance: "own" }]) {
    for await (const _update of new Client({ ...OPTIONS, fetch }).follow(options)) {
      break;
    }
  }
  assert.deepEqual(names, ["pod", "own"]);
});

test("unnamed followers get names of their own, and leave unless a place keeps the name", async () => {
  const [names, left] = [new Set<string | null>(), new Set<string>()];
  const fetch = async (url: string, init: RequestInit) => {
    if (url.endsWith("/leave")) {
      left.add(JSON.parse(String(init.body)).instance);
    } else {
      names.add(new Headers(init.headers).get("revolve-instance"));
    }
    return Response.json({ events: [event({})], upTo: 1, at: new Date() });
  };
  let saved: string | null = null;
  const save = async (text: string) => {
    saved = text;
  };
  const place = { load: async () => saved, save };
  for (const options of [{}, {}, { place }, { place }]) {
    for await (const _update of new Client({ ...OPTIONS, fetch }).follow(options)) {
      break;
    }
  }
  assert.equal(names.size, 3);
  assert.deepEqual([...left], [...names].slice(0, 2));
});

test("a rotation is not acknowledged until its login is read", async (context) => {
  const { node, watcher } = await watch(context);
  watcher.addPool(WORKING_POOL);
  node.refusesReads = true;
  node.latest = event({ version: 2 });
  await until(() => node.errors > 1);
  assert.deepEqual([watcher.secret("orders-db").version, node.acknowledged], [1, 0]);
  node.refusesReads = false;
  await until(() => node.acknowledged === 1);
});

test("neither a gap nor a failed connection blocks the acknowledgement", async (context) => {
  const { node, watcher } = await watch(context);
  const pool = createPool(watcher, "orders-db", { host: createTempDir() });
  await assert.rejects(pool.connect(), { code: "ENOENT" });
  await pool.end();
  watcher.addPool(WORKING_POOL);
  node.latest = event({ previousRevision: 4, revision: 5, version: 3 });
  await until(() => node.acknowledged === 5);
  assert.equal(watcher.secret("orders-db").version, 3);
});

test("a failing first login is retried, even in a closed pool, and does not block a revocation", async (context) => {
  const { node, watcher, receipts } = await watch(context, 3);
  await createPool(watcher, "orders-db", { host: createTempDir() }).end();
  // The node then serves the version as its own replacement.
  node.latest = event({ kind: "credential-revoked", revision: 4 });
  await until(() => receipts.has("enforced 4-4"));
  assert.deepEqual([...receipts], ["failed 1-3", "enforced 4-4"]);
  watcher.addPool(WORKING_POOL);
  await until(() => receipts.has("enforced 1-3"));
  assert.equal(node.basis, "pool-closed");
});

test("a watcher without a pool acknowledges after waiting", async (context) => {
  const { node, receipts } = await watch(context, 3);
  assert.equal(receipts.size, 0);
  const now = performance.now.bind(performance);
  context.mock.method(performance, "now", () => now() + 60_000);
  await until(() => receipts.has("enforced 1-3"));
  assert.equal(node.basis, "process-alive");
});

test("open watchers do not share an instance name", async (context) => {
  const first = await watch(context);
  assert.deepEqual([first.instance, (await watch(context)).instance], ["pod", "pod:2"]);
  await first.watcher.close();
  assert.equal((await watch(context)).instance, "pod");
});

test("an invalid Retry-After is ignored, and a long one is capped and fails the call", async () => {
  const limited = (header: string) => new Response(null, { status: 429, headers: { "retry-after": header } });
  for (const header of ["3600", "Fri, 01 Jan 2100 00:00:00 GMT"]) {
    const { fetch } = new Script(limited("soon"), limited(header));
    await assert.rejects(new Client({ ...OPTIONS, fetch }).secret("orders-db"), { retryAfterMs: 60_000 });
  }
});
