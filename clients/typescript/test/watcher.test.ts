// Tests event orderings that the shared scenarios cannot produce with real servers.
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Client } from "revolve-client";
import { createPool } from "revolve-client/pg";
import { eventually } from "./cluster.js";
import { event, Script } from "./script.js";
import { createTempDir } from "./temp-dir.js";

const OPTIONS = { addr: "https://node.invalid", token: "token" };
const until = (condition: () => boolean) => eventually(async () => condition() || undefined);

/** Watches a node that serves only the latest event. */
async function watch(context: TestContext) {
  const node = { latest: event({ revision: 0 }), refusesReads: false, polls: 0, errors: 0, acknowledged: 0 };
  const instances: string[] = [];
  const fetch = async (url: string, init: RequestInit) => {
    const { latest } = node;
    if (url.endsWith("/secret")) {
      return Response.json(latest, { status: node.refusesReads ? 500 : 200 });
    }
    if (url.endsWith("/acknowledgements")) {
      node.acknowledged = JSON.parse(String(init.body)).ranges.at(-1).last;
    }
    instances.push(new Headers(init.headers).get("revolve-instance") ?? "");
    node.polls += Number(url.includes("/feed?"));
    return Response.json({ ...latest, events: [latest], versions: [], upTo: latest.revision, at: new Date() });
  };
  const options = { instance: "pod", onError: () => node.errors++ };
  const watcher = await new Client({ ...OPTIONS, fetch }).watch(["orders-db"], options);
  context.after(() => watcher.close());
  await until(() => node.polls > 0);
  return { node, watcher, instance: instances.find(Boolean) };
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

test("a rotation is not acknowledged until its login is read", async (context) => {
  const { node, watcher } = await watch(context);
  node.refusesReads = true;
  node.latest = event({ version: 2 });
  await until(() => node.errors > 1);
  assert.deepEqual([watcher.secret("orders-db").version, node.acknowledged], [1, 0]);
  node.refusesReads = false;
  await until(() => node.acknowledged === 1);
});

test("neither a gap nor a failed connection blocks the acknowledgement", async (context) => {
  const { node, watcher } = await watch(context);
  await assert.rejects(createPool(watcher, "orders-db", { host: createTempDir() }).connect(), { code: "ENOENT" });
  node.latest = event({ previousRevision: 4, revision: 5, version: 3 });
  await until(() => node.acknowledged === 5);
  assert.equal(watcher.secret("orders-db").version, 3);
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
