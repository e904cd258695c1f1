import assert from "node:assert/strict";
import { generateKeyPairSync, sign } from "node:crypto";
import { test } from "node:test";
import { Checkpoints } from "revolve-client";

const encode = (part: object) => Buffer.from(JSON.stringify(part)).toString("base64url");

/** Signs checkpoints the way the cluster does. */
class Signer {
  readonly keys: { keys: object[] };
  readonly #kid: string;
  readonly #pair = generateKeyPairSync("ed25519");

  constructor(kid = "one") {
    this.#kid = kid;
    this.keys = { keys: [{ ...this.#pair.publicKey.export({ format: "jwk" }), kid }] };
  }

  sign(revision: number, ageSeconds = 0, header: object = {}): string {
    const head = { typ: "revolve-checkpoint+jwt", alg: "EdDSA", kid: this.#kid, ...header };
    const claims = { revision, hash: "00", iat: Math.floor(Date.now() / 1_000) - ageSeconds };
    const signed = `${encode(head)}.${encode(claims)}`;
    return `${signed}.${sign(null, Buffer.from(signed), this.#pair.privateKey).toString("base64url")}`;
  }
}

test("successive valid checkpoints are accepted, and invalid ones are rejected", async () => {
  const signer = new Signer();
  const checkpoints = new Checkpoints({ keys: signer.keys });
  for (const revision of [3, 3, 5]) {
    assert.equal((await checkpoints.verify(signer.sign(revision))).revision, revision);
  }
  const [head, claims, signature] = signer.sign(9).split(".");
  const bad = {
    "lower revision": signer.sign(2),
    "too old": signer.sign(9, 400),
    "from the future": signer.sign(9, -400),
    "another key": new Signer().sign(9),
    "unknown key": new Signer("two").sign(9),
    "another algorithm": signer.sign(9, 0, { alg: "none" }),
    "another kind of token": signer.sign(9, 0, { typ: "JWT" }),
    "changed claims": `${head}.${signer.sign(10).split(".")[1]}.${signature}`,
    "no signature": `${head}.${claims}.`,
    empty: "",
  };
  for (const [name, token] of Object.entries(bad)) {
    await assert.rejects(checkpoints.verify(token), { code: "checkpoint_refused" }, name);
  }
});

test("fetched keys are used unless keys are pinned", async () => {
  const [old, fresh] = [new Signer("old"), new Signer("new")];
  const [checkpoints, pinned] = [new Checkpoints(), new Checkpoints({ keys: old.keys })];
  assert.equal(checkpoints.knowsKey(fresh.sign(1)), false);
  checkpoints.learnKeys(fresh.keys);
  pinned.learnKeys(fresh.keys);
  assert.equal((await checkpoints.verify(fresh.sign(1))).revision, 1);
  await assert.rejects(pinned.verify(fresh.sign(1)), { code: "checkpoint_refused" });
});
