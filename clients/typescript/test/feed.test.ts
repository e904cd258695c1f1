// Tests how a subscription handles responses that a healthy cluster does not send.
import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Client, FilePlace, type FollowOptions, RevolveError } from "revolve-client/node";
import { acknowledged, page, Script } from "./script.js";
import { createTempDir } from "./temp-dir.js";

const NODES = ["https://node-1:7800", "https://node-2:7800"];

async function follow(script: Script, options: FollowOptions): Promise<number[]> {
  const client = new Client({ addr: NODES, token: "canary", fetch: script.fetch });
  const revisions = [];
  for await (const update of client.follow(options)) {
    revisions.push(update.revision);
  }
  return revisions;
}

const requestedOrigins = (script: Script) => script.requests.map(({ url }) => url.origin);

test("a gap is retried on another server and never skipped", async () => {
  const complete = page(
    [
      [0, 4],
      [4, 5],
    ],
    5,
  );
  const script = new Script(page([[4, 5]], 5), complete, acknowledged(), acknowledged());
  assert.deepEqual(await follow(script, { maxEvents: 2 }), [4, 5]);
  assert.deepEqual(requestedOrigins(script).slice(0, 2), NODES);
});

test("a persistent gap is an error", async () => {
  const script = new Script(page([[4, 5]], 5), page([[4, 5]], 5));
  await assert.rejects(follow(script, {}), { code: "gap" });
});

test("expired history is replaced by a snapshot, which is acknowledged as one range", async () => {
  const script = new Script(
    Response.json({ code: "history_gone", snapshot: "/v1/feed/snapshot" }, { status: 410 }),
    Response.json({ revision: 9, versions: [{ credential: "orders-db", version: 2, state: "active" }] }),
    acknowledged(),
    page([[9, 10]], 10),
    acknowledged(),
  );
  assert.deepEqual(await follow(script, { maxEvents: 2 }), [9, 10]);
  assert.deepEqual(script.requests[2]?.body, { stage: "enforced", ranges: [{ first: 1, last: 9 }] });
  assert.equal(script.requests[3]?.url.searchParams.get("after"), "9");
});

test("a changed subscription triggers a snapshot", async () => {
  const script = new Script(
    page([], 3, { subscription: "one" }),
    page([], 3, { subscription: "two", second: 1 }),
    Response.json({ revision: 3, versions: [], subscription: "two" }),
    acknowledged(),
  );
  assert.deepEqual(await follow(script, { maxEvents: 1 }), [3]);
});

test("a transient error is retried on the next server", async () => {
  const refused = new TypeError("fetch failed", { cause: Object.assign(new Error(), { code: "ECONNREFUSED" }) });
  const script = new Script(
    refused,
    Response.json({ code: "no_leader", retryable: true }, { status: 503 }),
    new Response("<html>bad gateway</html>", { status: 502 }),
    page([[0, 1]], 1),
    acknowledged(),
  );
  assert.deepEqual(await follow(script, { maxEvents: 1 }), [1]);
  assert.deepEqual(requestedOrigins(script).slice(0, 4), [...NODES, ...NODES]);
});

test("a permanent error stops the subscription", async () => {
  const refusal = { code: "unauthenticated", detail: "the token has expired", remedy: "request a new one" };
  const script = new Script(Response.json(refusal, { status: 401 }));
  await assert.rejects(follow(script, {}), (error) => {
    assert.ok(error instanceof RevolveError);
    assert.deepEqual([error.message, error.code, error.remedy], [refusal.detail, refusal.code, refusal.remedy]);
    return true;
  });
});

test("the position is saved after the last handled event", async () => {
  const file = join(createTempDir(), "place.json");
  const place = new FilePlace(file);
  const first = new Script(
    page(
      [
        [0, 3],
        [3, 5],
      ],
      8,
    ),
    acknowledged(),
  );
  assert.deepEqual(await follow(first, { place, maxEvents: 1, instance: "pod-1" }), [3]);
  assert.deepEqual(first.requests[1]?.body, { stage: "enforced", ranges: [{ first: 3, last: 3 }], instance: "pod-1" });

  const second = new Script(page([[3, 5]], 8), acknowledged(), page([], 8, { second: 1 }));
  assert.deepEqual(await follow(second, { place, untilCaughtUp: true }), [5]);
  assert.equal(second.requests[0]?.url.searchParams.get("after"), "3");
  assert.equal(JSON.parse(await readFile(file, "utf8")).revision, 8);

  await writeFile(file, "");
  await assert.rejects(follow(new Script(), { place }), { code: "invalid_place" });
});

test("a follower that resumes repeats its acknowledgements", async () => {
  const file = join(createTempDir(), "place.json");
  await writeFile(file, '{"revision": 8}');
  const snapshot = Response.json({ revision: 9, versions: [] });
  const script = new Script(page([], 8), snapshot, acknowledged(), page([[8, 9]], 9, { second: 1 }));
  const client = new Client({ addr: NODES, token: "canary", fetch: script.fetch });
  await client.follow({ place: new FilePlace(file), instance: "pod-1" }).next();
  assert.deepEqual(script.requests[2]?.body, { stage: "enforced", ranges: [{ first: 1, last: 8 }], instance: "pod-1" });
});

test("only a long-running instance polls under its name, and it can leave", async () => {
  const script = new Script(page([[0, 3]], 3), Response.json({}, { status: 404 }), Response.json({}, { status: 403 }));
  const client = new Client({ addr: NODES, token: "canary", fetch: script.fetch });
  await client.follow({ instance: "pod-1" }).next();
  assert.equal(script.requests[0]?.headers.get("revolve-instance"), "pod-1");
  // An older server does not have this endpoint.
  await client.leave("pod-1");
  assert.equal(script.requests[1]?.url.pathname, "/v1/feed/leave");
  assert.deepEqual(script.requests[1]?.body, { instance: "pod-1" });
  await assert.rejects(client.leave("pod-1"), { status: 403 });

  const once = new Script(page([], 3));
  await follow(once, { instance: "pod-1", untilCaughtUp: true });
  assert.equal(once.requests[0]?.headers.has("revolve-instance"), false);
  assert.equal(once.requests[0]?.headers.has("revolve-untracked"), true);
  assert.equal(script.requests[0]?.headers.has("revolve-untracked"), false);
});

test("an event is not acknowledged when the loop exits before it is handled", async () => {
  const script = new Script(page([[0, 1]], 1));
  const client = new Client({ addr: NODES, token: "canary", fetch: script.fetch });
  const handling = async () => {
    for await (const update of client.follow({ instance: "pod-1" })) {
      throw new Error(`${update.revision} failed`);
    }
  };
  await assert.rejects(handling(), { message: "1 failed" });
  assert.equal(script.requests.length, 1);
});

test("a failed handler is retried, and its error is reported to the cluster", async () => {
  const script = new Script(page([[0, 1]], 1), acknowledged(), acknowledged());
  const client = new Client({ addr: NODES, token: "canary", fetch: script.fetch });
  let calls = 0;
  const handler = () => {
    calls += 1;
    if (calls === 1) {
      throw new Error("the cache is unavailable");
    }
  };
  await client.handle(handler, { maxEvents: 1 });
  const ranges = [{ first: 1, last: 1 }];
  assert.deepEqual(
    script.requests.slice(1).map(({ body }) => body),
    [
      { stage: "failed", detail: "Error: the cache is unavailable", ranges },
      { stage: "enforced", ranges },
    ],
  );
});

test("an abort signal stops the loop during a poll", async () => {
  const closed = new AbortController();
  setTimeout(() => closed.abort(), 50);
  assert.deepEqual(await follow(new Script(), { signal: closed.signal }), []);
});
