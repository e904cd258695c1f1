// Tests a node with the production setup, which uses mutual TLS.
import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { type ConnectOptions, connect, RevolveError } from "revolve-client/node";
import { eventually, freePorts, kill, run, start } from "./cluster.js";
import { createTempDir } from "./temp-dir.js";

test("a node is reachable only with the right certificates", async () => {
  const [directory, port] = [createTempDir(), await freePorts(2)];
  const listen = ["--listen-client", `127.0.0.1:${port}`, "--listen-peer", `127.0.0.1:${port + 1}`];
  run("cluster", "init", "--dir", directory, ...listen);
  const node = start(join(directory, "node-1.toml"));
  const [cacert, clientCert, clientKey, tokenFile] = ["ca.pem", "admin.pem", "admin.key", "admin.token"].map((file) =>
    join(directory, file),
  ) as [string, string, string, string];

  /** Calls the node, and returns the error code or "none". */
  const errorCode = async (certificates: ConnectOptions) => {
    const client = connect({ addr: `https://127.0.0.1:${port}`, tokenFile, ...certificates });
    const error = await client.call("GET", "/v1/status").catch((error: unknown) => error);
    return error instanceof RevolveError ? error.code : "none";
  };
  try {
    await eventually(async () => (await errorCode({ cacert, clientCert, clientKey })) === "none" || undefined);
    assert.equal(await errorCode({ cacert }), "tls", "no client certificate");
    assert.equal(await errorCode({ clientCert, clientKey }), "tls", "the system does not trust the CA");
    assert.equal(await errorCode({ cacert: clientCert, clientCert, clientKey }), "tls", "wrong CA");
  } finally {
    await kill(node);
  }
});
