// The same rules as those of the Rust client's `RevocationSet`.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, type Event, type RevocationSetOptions } from "revolve-client";
import { event, Script } from "./script.js";

/** Returns a set that starts with version 1 and then receives `events`. */
async function setAfter(events: Partial<Event>[], options: RevocationSetOptions = {}) {
  const versions = [{ credential: "orders-db", version: 1, state: "active" }];
  const list = events.map((fields, index) => event({ previousRevision: index, revision: index + 1, ...fields }));
  const script = new Script(
    Response.json({ revision: 0, versions }),
    Response.json({ events: list, upTo: list.length, at: "2026-01-01T00:00:00.000Z" }),
  );
  const revoked = new Client({ addr: "https://node-1", token: "canary", fetch: script.fetch }).revocationSet(options);
  await revoked.ready();
  revoked.close();
  return revoked;
}

test("a rotation leaves the old version valid until it is revoked", async () => {
  const rotated = { kind: "credential-rotated", version: 2 } as const;
  const set = await setAfter([rotated]);
  assert.equal(set.standing("orders-db", 1), "tainted");
  assert.equal(set.isRevoked("orders-db", 1), false);
  const later = await setAfter([rotated, { kind: "credential-revoked", version: 1, reasonCode: "superseded" }]);
  assert.deepEqual([later.isRevoked("orders-db", 1), later.isRevoked("orders-db", 2)], [true, false]);
});

test("an abort taints the version that it replaces", async () => {
  const rotated = { kind: "credential-rotated", version: 2 } as const;
  const set = await setAfter([rotated, { kind: "credential-restored", version: 1 }]);
  assert.deepEqual([set.standing("orders-db", 1), set.standing("orders-db", 2)], ["active", "tainted"]);
});

test("a hold can be lifted", async () => {
  const hold = { kind: "credential-revoked", version: 1, reasonCode: "hold" } as const;
  assert.equal((await setAfter([hold])).standing("orders-db", 1), "held");
  assert.equal((await setAfter([hold, { kind: "hold-lifted", version: 1 }])).isRevoked("orders-db", 1), false);
});

test("a snapshot does not bring back a revoked version", async () => {
  const row = (version: number) => ({ credential: "orders-db", version, state: "active" });
  const script = new Script(
    Response.json({ revision: 1, versions: [row(2)] }),
    Response.json({ code: "history_gone" }, { status: 410, headers: { "content-type": "application/problem+json" } }),
    Response.json({ revision: 9, versions: [row(1), row(3)] }),
    Response.json({ events: [], upTo: 9, at: "2026-01-01T00:00:00.000Z" }),
  );
  const set = new Client({ addr: "https://node-1", token: "canary", fetch: script.fetch }).revocationSet();
  await set.ready();
  set.close();
  assert.deepEqual([set.isRevoked("orders-db", 1), set.isRevoked("orders-db", 3)], [true, false]);
});

test("a snapshot does not bring back an aborted version, but one that was lost", async () => {
  const row = (version: number, state = "active") => ({ credential: "orders-db", version, state });
  const headers = { "content-type": "application/problem+json" };
  const gone = () => Response.json({ code: "history_gone" }, { status: 410, headers });
  for (const isAborted of [true, false]) {
    const versions = isAborted ? [row(1), row(2, "tainted")] : [row(1, "tainted"), row(2)];
    const script = new Script(
      Response.json({ revision: 1, versions }),
      gone(),
      Response.json({ revision: 2, versions: [row(1)] }),
      gone(),
      Response.json({ revision: 9, versions: [row(2)] }),
      Response.json({ events: [], upTo: 9, at: "2026-01-01T00:00:00.000Z" }),
    );
    const set = new Client({ addr: "https://node-1", token: "canary", fetch: script.fetch }).revocationSet();
    await set.ready();
    set.close();
    assert.deepEqual([set.health().revision, set.isRevoked("orders-db", 2)], [9, isAborted]);
  }
});

test("only a new value makes a revoked number valid again", async () => {
  const revoked = { kind: "credential-revoked", version: 1, reasonCode: "key-compromise" } as const;
  for (const kind of ["credential-restored", "hold-lifted", "credential-rotated"] as const) {
    const set = await setAfter([revoked, { kind, version: 1 }]);
    assert.equal(set.isRevoked("orders-db", 1), kind !== "credential-rotated", kind);
  }
});

test("a revocation outlasts a snapshot that omits its credential", async () => {
  const versions = [{ credential: "orders-db", version: 1, state: "active" }];
  const headers = { "content-type": "application/problem+json" };
  const gone = () => Response.json({ code: "history_gone" }, { status: 410, headers });
  const script = new Script(
    Response.json({ revision: 1, versions: [{ ...versions[0], state: "revoked" }] }),
    gone(),
    Response.json({ revision: 2, versions: [] }),
    gone(),
    Response.json({ revision: 9, versions }),
    Response.json({ events: [], upTo: 9, at: "2026-01-01T00:00:00.000Z" }),
  );
  const set = new Client({ addr: "https://node-1", token: "canary", fetch: script.fetch }).revocationSet();
  await set.ready();
  set.close();
  assert.deepEqual([set.health().revision, set.isRevoked("orders-db", 1)], [9, true]);
});

test("an unlisted version and one with an unknown event kind count as revoked", async () => {
  const set = await setAfter([{ kind: "credential-quarantined" as Event["kind"], version: 1 }]);
  assert.deepEqual([set.isRevoked("orders-db", 7), set.isRevoked("orders-db", 1)], [true, true]);
});

test("a stale set follows the whenStale policy", async () => {
  const fresh = await setAfter([]);
  assert.deepEqual([fresh.health().ready, fresh.isRevoked("orders-db", 1)], [true, false]);
  const staleAfterMs = 0;
  const [deny, allow, raise] = [
    await setAfter([], { staleAfterMs }),
    await setAfter([], { staleAfterMs, whenStale: "allow" }),
    await setAfter([], { staleAfterMs, whenStale: "throw" }),
  ];
  await new Promise((resolve) => setTimeout(resolve, 5));
  assert.deepEqual([deny.health().ready, deny.isRevoked("orders-db", 1)], [false, true]);
  assert.equal(allow.isRevoked("orders-db", 1), false);
  assert.throws(() => raise.isRevoked("orders-db", 1), { code: "stale" });
});
