import assert from "node:assert/strict";
import { once } from "node:events";
import { chmod, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { inspect } from "node:util";
import { Client, connect, RevolveError } from "revolve-client/node";
import { Script } from "./script.js";
import { createTempDir } from "./temp-dir.js";

const TOKEN = "rvlt_canary";
const { fetch } = new Script();

test("plain HTTP is allowed only on loopback", () => {
  for (const loopback of ["http://127.0.0.1:7800", "http://localhost:7800", "http://[::1]:7800"]) {
    new Client({ addr: loopback, token: TOKEN, fetch });
    assert.throws(() => new Client({ addr: [loopback, "http://node-1.example:7800"], token: TOKEN }), {
      code: "plaintext",
    });
  }
});

test("an invalid address is rejected and left out of the error", () => {
  for (const addr of ["node-1:7800", "ftp://node-1", "https://", "https://me:canary@node-1", "https://n/?t=canary"]) {
    assert.throws(
      () => new Client({ addr, token: TOKEN, fetch }),
      (error) => error instanceof RevolveError && error.code === "invalid_options" && !error.message.includes("canary"),
    );
  }
});

test("a world-readable token file is rejected on first use", async () => {
  const tokenFile = join(createTempDir(), "token");
  await writeFile(tokenFile, `${TOKEN}\n`);
  await chmod(tokenFile, 0o644);
  const server = createServer(() => assert.fail("unexpected request")).listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  const client = connect({ addr: `http://127.0.0.1:${port}`, tokenFile });
  await assert.rejects(client.get("credentials", "orders-db"), /is world-readable/);
  server.close();
});

test("the token is not shown when a client is printed", () => {
  const client = new Client({ addr: "https://node-1", token: TOKEN, fetch });
  assert.ok(!`${inspect(client, { depth: 9, showHidden: true })}${JSON.stringify(client)}`.includes(TOKEN));
});

test("a printed secret shows only its version and username", async () => {
  const response = {
    version: 3,
    username: "orders",
    password: "canary",
    secrets: { password: "canary" },
    connection: {},
  };
  const client = new Client({ addr: "https://node-1", token: TOKEN, fetch: new Script(Response.json(response)).fetch });
  const secret = await client.secret("orders-db");
  assert.equal(secret.password, "canary");
  assert.ok(!`${inspect(secret)}${JSON.stringify(secret)}`.includes("canary"));
});

test("a name that is empty or consists of dots is rejected", async () => {
  const client = new Client({ addr: "https://node-1", token: TOKEN, fetch });
  for (const name of ["", ".", ".."]) {
    await assert.rejects(client.delete("credentials", name), { code: "invalid_name" });
  }
});

test("a write is retried with the same idempotency key, and not retried without one", async () => {
  const connectionReset = () =>
    new TypeError("fetch failed", { cause: Object.assign(new Error(), { code: "UND_ERR_SOCKET" }) });
  const created = Response.json({ id: "rev-1", revisions: [7] });
  const keys: (string | null)[] = [];
  const script = new Script(connectionReset(), created, connectionReset());
  const recordingFetch = (url: string, init: RequestInit) => {
    keys.push(new Headers(init.headers).get("idempotency-key"));
    return script.fetch(url, init);
  };
  const client = new Client({ addr: ["https://node-1", "https://node-2"], token: TOKEN, fetch: recordingFetch });
  await client.revoke({ credential: "orders-db", reasonCode: "hold", reason: "test" });
  assert.ok(keys[0] && keys[0] === keys[1]);
  await assert.rejects(client.delete("credentials", "orders-db"), { code: "outcome_unknown", retryable: false });
});

test("a lease is revoked when its callback throws, and hides its password", async () => {
  const response = {
    id: "lease-7",
    username: "u",
    password: "canary",
    expires: "2026-01-01T00:00:00Z",
    connection: {},
  };
  const script = new Script(Response.json(response), new Error("reset"), new Response(null, { status: 204 }));
  const client = new Client({ addr: ["https://node-1", "https://node-2"], token: TOKEN, fetch: script.fetch });
  const leasing = client.lease({ target: "pg-main", role: "readonly", task: "t" }, (login) => {
    assert.equal(login.password, "canary");
    assert.ok(!inspect(login, { depth: 9, showHidden: true }).includes("canary"));
    throw new Error("no report");
  });
  await assert.rejects(leasing, /no report/);
  const revokedIds = script.requests.slice(1).map(({ body }) => (body as { id: string }).id);
  assert.deepEqual(revokedIds, ["lease-7", "lease-7"]);
});
