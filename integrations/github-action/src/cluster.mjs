// Connects to the cluster, and signs in with the job's OIDC token.

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { ResponseError, requireString, ServerGroup } from "./http.mjs";
import { mask, readInput } from "./runner.mjs";

/** @typedef {ReturnType<typeof readSettings>} ClusterSettings */

/** The settings contain no secret, so they can be saved for the post step. */
export function readSettings() {
  const { env } = process;
  return {
    addresses: (readInput("addr") || env.REVOLVE_ADDR || "").trim().split(/[\s,]+/),
    caFile: readInput("cacert") || env.REVOLVE_CACERT,
    certFile: readInput("client-cert") || env.REVOLVE_CLIENT_CERT,
    keyFile: readInput("client-key") || env.REVOLVE_CLIENT_KEY,
    audience: readInput("audience") || "revolve",
    identity: readInput("identity"),
  };
}

export class ClusterClient {
  #token = "";

  /** @param {ClusterSettings} settings */
  constructor(settings) {
    const files = [settings.caFile, settings.certFile, settings.keyFile];
    if (files.some((file) => file?.includes("-----BEGIN"))) {
      throw new Error("`cacert`, `client-cert` and `client-key` take the path of a file, not its content");
    }
    const [ca, cert, key] = files.map((file) => (file ? readPemFile(file) : undefined));
    if (!cert !== !key) throw new Error("set both `client-cert` and `client-key`");
    this.nodes = new ServerGroup(settings.addresses, { ca, cert, key });
    this.settings = settings;
  }

  /** Exchanges the OIDC token for a Revolve token (RFC 8693). Without a scope, that token is for leases. */
  async signIn(scope = "") {
    const form = new URLSearchParams({
      grant_type: "urn:ietf:params:oauth:grant-type:token-exchange",
      subject_token_type: "urn:ietf:params:oauth:token-type:jwt",
      subject_token: await requestOidcToken(this.settings.audience),
      audience: this.settings.identity,
      scope,
    });
    const headers = { "content-type": "application/x-www-form-urlencoded" };
    try {
      const response = await this.nodes.call({ method: "POST", path: "/oauth/token", headers, body: String(form) });
      this.#token = requireString(response, "access_token");
    } catch (cause) {
      const suspects = cause instanceof ResponseError ? "`audience` and the identity" : "`addr` and the certificates";
      throw new Error(`failed to sign in (check ${suspects})`, { cause });
    }
    mask(this.#token);
    return this.#token;
  }

  /**
   * @param {string} path
   * @param {object} body
   */
  post(path, body) {
    const headers = {
      authorization: `Bearer ${this.#token}`,
      "content-type": "application/json",
      "idempotency-key": randomUUID(),
    };
    return this.nodes.call({ method: "POST", path, headers, body: JSON.stringify(body) });
  }
}

/** @param {string} path */
function readPemFile(path) {
  try {
    return readFileSync(path);
  } catch (cause) {
    throw new Error("failed to read the file of `cacert`, `client-cert` or `client-key`", { cause });
  }
}

/** @param {string} audience */
async function requestOidcToken(audience) {
  const { ACTIONS_ID_TOKEN_REQUEST_URL: address, ACTIONS_ID_TOKEN_REQUEST_TOKEN: bearer } = process.env;
  if (!address || !bearer) {
    throw new Error("the job has no OIDC token; add `id-token: write` to its `permissions`");
  }
  try {
    const url = new URL(address);
    url.searchParams.set("audience", audience);
    const request = { path: url.pathname + url.search, headers: { authorization: `Bearer ${bearer}` } };
    const token = requireString(await new ServerGroup([url.origin]).call(request), "value");
    mask(token);
    return token;
  } catch (cause) {
    throw new Error("failed to get the job's OIDC token from GitHub", { cause });
  }
}
