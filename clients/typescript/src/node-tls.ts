/** Connections with certificates from files. The client certificate is renewed while the client follows the feed. */
import { createPrivateKey, randomUUID, X509Certificate } from "node:crypto";
import { open, readFile, realpath, rename, rm, stat } from "node:fs/promises";
import { Agent, request as send } from "node:https";
import process from "node:process";
import { text } from "node:stream/consumers";
import { type Fetch, invalid, REQUEST_TIMEOUT_MS } from "./transport.js";

const RETRY_MS = 30_000;
/**
 * The delay after a rejected renewal. The cluster does not renew certificates from another CA, and older nodes do not
 * support this form of the request.
 */
const REJECTED_RETRY_MS = 3_600_000;
const CERTIFICATE_BLOCK = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/;

/** The files of a TLS connection. */
interface Certificates {
  ca: string | undefined;
  cert: string | undefined;
  key: string | undefined;
}

/** Returns a `fetch` that uses the given certificates, which the global `fetch` does not support. */
export function fetchWith(files: Certificates): Fetch {
  const connections = new TlsConnections(files);
  return async (url, init) => {
    if (url.startsWith("http:")) {
      return fetch(url, init);
    }
    // Every long-running mode polls the feed.
    if (new URL(url).pathname === "/v1/feed") {
      await connections.renewIfDue(url, init);
    }
    return connections.fetch(url, init);
  };
}

class TlsConnections {
  readonly #files: Certificates;
  readonly #agent = new Agent({ keepAlive: true });
  /** The most recently renewed certificate. It overrides the file for as long as the file still contains `replaced`. */
  #renewal: { replaced: string; text: string } | undefined;
  #nextCheck = 0;

  constructor(files: Certificates) {
    this.#files = files;
  }

  async fetch(url: string, init: RequestInit): Promise<Response> {
    // The files are read for each request, because certificates are renewed in place.
    const [ca, saved, key] = await Promise.all([this.#files.ca, this.#files.cert, this.#files.key].map(readPem));
    const cert = this.#renewal !== undefined && this.#renewal.replaced === saved ? this.#renewal.text : saved;
    const headers = Object.fromEntries(new Headers(init.headers));
    const method = init.method ?? "GET";
    return new Promise((resolve, reject) => {
      const options = { agent: this.#agent, ca, cert, key, headers, method };
      const request = send(url, { ...options, ...(init.signal && { signal: init.signal }) }, async (response) => {
        try {
          const status = response.statusCode ?? 0;
          const body = await text(response);
          const retryAfter = response.headers["retry-after"] ?? "";
          resolve(new Response(status === 204 ? null : body, { status, headers: { "retry-after": retryAfter } }));
        } catch (error) {
          reject(error);
        }
      });
      request.on("error", reject);
      request.end(init.body);
    });
  }

  /**
   * Lets the cluster decide whether the certificate needs renewal. The request uses the same node and token as `poll`.
   */
  async renewIfDue(url: string, poll: RequestInit): Promise<void> {
    if (this.#files.cert === undefined || Date.now() < this.#nextCheck) {
      return;
    }
    this.#nextCheck = Date.now() + RETRY_MS;
    const authorization = new Headers(poll.headers).get("authorization") ?? "";
    const response = await this.fetch(new URL("/v1/certificates/renew", url).href, {
      method: "POST",
      headers: { authorization, "content-type": "application/json" },
      body: "{}",
      signal: poll.signal ?? AbortSignal.timeout(REQUEST_TIMEOUT_MS),
    });
    if (!response.ok) {
      this.#nextCheck = Date.now() + (response.status === 429 || response.status >= 500 ? RETRY_MS : REJECTED_RETRY_MS);
      return;
    }
    const renewal = (await response.json()) as { certificate: string; checkAfterSeconds: number };
    this.#nextCheck = Date.now() + renewal.checkAfterSeconds * 1_000;
    if (renewal.certificate) {
      await this.#store(this.#files.cert, renewal.certificate).catch((error: unknown) =>
        process.emitWarning(`failed to save the renewed client certificate; a restart will use the old one: ${error}`),
      );
    }
  }

  async #store(file: string, renewed: string): Promise<void> {
    // The files may have been replaced since the request was sent.
    if (!new X509Certificate(renewed).checkPrivateKey(createPrivateKey(await readFile(this.#files.key ?? file)))) {
      throw new Error("its key was replaced");
    }
    // The file may also contain the private key.
    const replaced = await readFile(file, "utf8");
    this.#renewal = { replaced, text: replaced.replace(CERTIFICATE_BLOCK, renewed.trim()) };
    await replaceFile(await realpath(file), this.#renewal.text);
  }
}

async function replaceFile(path: string, content: string): Promise<void> {
  const temporary = `${path}.${randomUUID()}`;
  const file = await open(temporary, "wx", (await stat(path)).mode);
  try {
    await file.writeFile(content);
    await file.sync();
    await rename(temporary, path);
  } finally {
    await file.close();
    await rm(temporary, { force: true });
  }
}

async function readPem(path: string | undefined): Promise<string | undefined> {
  try {
    return path === undefined ? undefined : await readFile(path, "utf8");
  } catch (error) {
    throw invalid(`failed to read a certificate or key file: ${error}`, "check REVOLVE_CACERT and REVOLVE_CLIENT_CERT");
  }
}
