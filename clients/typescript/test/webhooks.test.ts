import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createHmac, generateKeyPairSync, sign as signEd25519 } from "node:crypto";
import { join } from "node:path";
import process from "node:process";
import { test } from "node:test";
import { Webhooks } from "revolve-client";
import { eventually, freePorts } from "./cluster.js";
import { event } from "./script.js";

const SECRET = `whsec_${btoa("a secret of the test")}`;
const OTHER = btoa("another secret of the test");
const BODY = JSON.stringify({ type: "credential-revoked", data: event({ revision: 7, kind: "credential-revoked" }) });

/** Returns headers that are signed according to Standard Webhooks. */
function headers(body: string, secrets: string[], ageSeconds = 0, id = "event-7"): Record<string, string> {
  const sentAt = Math.floor(Date.now() / 1_000) - ageSeconds;
  const sign = (secret: string) => {
    const key = Buffer.from(secret.replace("whsec_", ""), "base64");
    return `v1,${createHmac("sha256", key).update(`${id}.${sentAt}.${body}`).digest("base64")}`;
  };
  return {
    "webhook-id": id,
    "webhook-timestamp": String(sentAt),
    "webhook-signature": secrets.map(sign).join(" "),
  };
}

test("a delivery is accepted while either side rotates the secret", async () => {
  assert.equal((await new Webhooks(SECRET).verify(headers(BODY, [OTHER, SECRET]), BODY)).revision, 7);
  assert.equal((await new Webhooks(OTHER, SECRET).verify(new Headers(headers(BODY, [SECRET])), BODY)).revision, 7);
});

test("header names are case-insensitive", async () => {
  const capitalize = (name: string) => name.replace(/\b\w/g, (letter) => letter.toUpperCase());
  const capitalized = Object.entries(headers(BODY, [SECRET])).map(
    ([name, value]) => [capitalize(name), value] as const,
  );
  assert.equal(capitalized[0]?.[0], "Webhook-Id");
  assert.equal((await new Webhooks(SECRET).verify(Object.fromEntries(capitalized), BODY)).revision, 7);
});

const signed = headers(BODY, [SECRET]);
const forgeries: Record<string, [Record<string, string>, string]> = {
  "signed with another secret": [headers(BODY, [OTHER]), BODY],
  modified: [signed, BODY.replace("7", "8")],
  "too old": [headers(BODY, [SECRET], 400), BODY],
  "from the future": [headers(BODY, [SECRET], -400), BODY],
  "sent with a different ID": [{ ...signed, "webhook-id": "event-8" }, BODY],
  "not signed": [{ ...signed, "webhook-signature": "v1, é" }, BODY],
  "sent with an invalid timestamp": [{ ...signed, "webhook-timestamp": "now" }, BODY],
  "sent without headers": [{}, BODY],
};
for (const [name, [forged, body]] of Object.entries(forgeries)) {
  test(`a delivery is rejected if it is ${name}`, async () => {
    const webhooks = new Webhooks(SECRET);
    await assert.rejects(webhooks.verify(forged, body), { code: "webhook_refused" });
    assert.equal((await webhooks.answer(forged, body, () => assert.fail("handled"))).status, 401);
  });
}

test("an event is acknowledged only when the handler succeeds", async () => {
  const webhooks = new Webhooks(SECRET);
  const fail = () => {
    throw new Error("the cache is unavailable");
  };
  const failed = await webhooks.answer(signed, BODY, fail);
  assert.equal(failed.status, 500);
  assert.deepEqual(JSON.parse(failed.body), { stage: "failed", detail: "Error: the cache is unavailable" });
  const request = new Request("https://partner.example/revolve", { method: "POST", headers: signed, body: BODY });
  const response = await webhooks.respond(request, () => {});
  assert.deepEqual([response.status, await response.json()], [200, { stage: "enforced" }]);
});

test("the Express example accepts only correctly signed requests", async () => {
  const example = join(import.meta.dirname, "node_modules/revolve-client/examples/express.js");
  const port = await freePorts(1);
  const env = { ...process.env, PORT: String(port), REVOLVE_WEBHOOK_SECRET: SECRET };
  const receiver = spawn(process.execPath, [example], { env, stdio: "ignore" });
  const post = async (secret: string) => {
    const request = { method: "POST", headers: headers(BODY, [secret]), body: BODY };
    return (await fetch(`http://127.0.0.1:${port}/revolve`, request).catch(() => undefined))?.status;
  };
  assert.equal(await eventually(() => post(SECRET)), 200);
  assert.equal(await post(OTHER), 401);
  receiver.kill();
});

test("the constructor rejects an invalid secret", () => {
  for (const secret of ["", "whsec_", "not base64!", "whpk_AAAA"]) {
    assert.throws(() => new Webhooks(secret), { code: "invalid_options" });
  }
  assert.throws(() => new Webhooks("http://revolve.example"), { code: "plaintext" });
});

/** Returns a public key, and a function that signs a request with the private key and returns the receiver's status. */
function keyPair(): { whpk: string; status: (webhooks: Webhooks, body?: string) => Promise<number> } {
  const { publicKey, privateKey } = generateKeyPairSync("ed25519");
  const status = async (webhooks: Webhooks, body = BODY) => {
    const signedHeaders = headers(BODY, [OTHER]);
    const signature = signEd25519(
      null,
      Buffer.from(`event-7.${signedHeaders["webhook-timestamp"]}.${BODY}`),
      privateKey,
    );
    signedHeaders["webhook-signature"] += ` v1a,é v1a,AAAA v1a,${signature.toString("base64")}`;
    return (await webhooks.answer(signedHeaders, body, () => {})).status;
  };
  const bytes = Buffer.from(publicKey.export({ format: "jwk" }).x ?? "", "base64url");
  return { whpk: `whpk_${bytes.toString("base64")}`, status };
}

test("a public key verifies only its own signatures", async () => {
  const [key, other] = [keyPair(), keyPair()];
  const webhooks = new Webhooks(SECRET, key.whpk);
  const statuses = [key.status(webhooks), other.status(webhooks), key.status(webhooks, `${BODY} `)];
  assert.deepEqual(await Promise.all(statuses), [200, 401, 401]);
  await assert.rejects(webhooks.verify(headers(BODY, [key.whpk.slice(5)]), BODY), { code: "webhook_refused" });
});

test("published keys are refreshed, and stay cached during an outage", async (context) => {
  const [old, next] = [keyPair(), keyPair()];
  const published = ({ whpk }: { whpk: string }) => Response.json({ keys: [{ whpk }] });
  const responses = [published(old), new Response("", { status: 503 }), published(next)];
  let now = 0;
  context.mock.method(globalThis, "fetch", async () => responses.shift());
  context.mock.method(performance, "now", () => now);
  const webhooks = new Webhooks("https://revolve.example/.well-known/webhook-keys/partner");
  assert.deepEqual(await Promise.all([old.status(webhooks), next.status(webhooks)]), [200, 401]);
  assert.equal(responses.length, 2);
  now += 300_000;
  assert.deepEqual([await old.status(webhooks), responses.length], [200, 1]);
  now += 1_000;
  assert.deepEqual([await next.status(webhooks), await old.status(webhooks)], [200, 401]);
});
