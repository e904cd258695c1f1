import { describe, RevolveError } from "./error.js";
import { invalid } from "./transport.js";
import type { Event, Snapshot, Update } from "./update.js";
import { decode, MAX_AGE_MS, MIN_AGE_MS, PREFIX, PublishedKeys, publicKey } from "./webhook-keys.js";

/** The maximum clock skew. An older delivery is rejected, because it may be a replay. */
const TOLERANCE_SECONDS = 300;
/** The maximum number of signatures that are checked per request. */
const MAX_SIGNATURES = 16;

/** Request headers, in the form of either `fetch` or Node. */
export type WebhookHeaders = Headers | Record<string, string | string[] | undefined>;

/** The HTTP response to send to the cluster. */
export interface WebhookAnswer {
  readonly status: number;
  readonly headers: Record<string, string>;
  readonly body: string;
}

/** Receives the cluster's webhooks, which are signed according to Standard Webhooks 1.0. */
export class Webhooks {
  readonly #keys: Promise<CryptoKey[]>;
  readonly #published: PublishedKeys[];

  /**
   * Each of `secrets` is a shared secret, a public key (`whpk_…`), or the address of the consumer's public keys
   * (`https://…/.well-known/webhook-keys/NAME`). A request must be signed with one of them.
   */
  constructor(...secrets: string[]) {
    if (secrets.length === 0) {
      throw invalid("a webhook secret is missing", "copy it from the signing credential");
    }
    const texts = secrets.map((text) => text.trim());
    const keys = texts.filter((text) => !text.includes("://"));
    this.#published = texts.filter((text) => text.includes("://")).map((address) => new PublishedKeys(address));
    this.#keys = Promise.all(keys.map((text) => (text.startsWith(PREFIX) ? publicKey(text) : secretKey(text))));
  }

  /**
   * Returns the delivered update, or throws a `RevolveError` with the code `webhook_refused`. `body` must be exactly as
   * received, because parsing and serializing it would invalidate the signature.
   */
  async verify(headers: WebhookHeaders, body: string | Uint8Array): Promise<Update> {
    const [id, sentAt, signatures] = ["webhook-id", "webhook-timestamp", "webhook-signature"].map((name) =>
      readHeader(headers, name),
    ) as [string, string, string];
    if (!/^\d{1,12}$/.test(sentAt) || Math.abs(Date.now() / 1_000 - Number(sentAt)) > TOLERANCE_SECONDS) {
      throw webhookError("its timestamp is not within five minutes of this host's clock");
    }
    const text = typeof body === "string" ? body : new TextDecoder().decode(body);
    if (!(await this.#isSigned(`${id}.${sentAt}.${text}`, signatures.split(" ", MAX_SIGNATURES)))) {
      const failure = this.#published.find((published) => published.failure)?.failure;
      throw webhookError(failure ? `failed to fetch the public keys: ${failure}` : "its signature is wrong");
    }
    const delivery: { type: string; data: Event | Omit<Snapshot, "kind"> } = JSON.parse(text);
    if (delivery.type === "notification") {
      throw webhookError("it is a notification, not an event or a snapshot");
    }
    return delivery.type === "snapshot"
      ? { ...(delivery.data as Snapshot), kind: "snapshot" }
      : (delivery.data as Event);
  }

  /**
   * Verifies the request, calls `handler`, and returns the response to send. If the handler succeeds, the response
   * acknowledges the event as enforced. Otherwise the cluster redelivers the event before it sends the next one.
   */
  async answer(
    headers: WebhookHeaders,
    body: string | Uint8Array,
    handler: (update: Update) => unknown,
  ): Promise<WebhookAnswer> {
    let update: Update;
    try {
      update = await this.verify(headers, body);
    } catch (error) {
      if (error instanceof RevolveError) {
        return json(401, { detail: error.message });
      }
      throw error;
    }
    try {
      await handler(update);
    } catch (error) {
      // The cluster would not redeliver the event after a 2xx status.
      return json(500, { stage: "failed", detail: describe(error) });
    }
    return json(200, { stage: "enforced" });
  }

  /** Like `answer`, for servers that use the Fetch API's `Request` and `Response`. */
  async respond(request: Request, handler: (update: Update) => unknown): Promise<Response> {
    const { status, headers, body } = await this.answer(request.headers, await request.text(), handler);
    return new Response(body, { status, headers });
  }

  async #isSigned(text: string, signatures: string[]): Promise<boolean> {
    const signed = new TextEncoder().encode(text);
    if (await isSignedBy(await this.#keys, signed, signatures)) {
      return true;
    }
    // The second attempt finds a new key that is not cached yet.
    for (const maxAgeMs of [MAX_AGE_MS, MIN_AGE_MS]) {
      for (const published of this.#published) {
        if (await isSignedBy(await published.get(maxAgeMs), signed, signatures)) {
          return true;
        }
      }
    }
    return false;
  }
}

async function isSignedBy(keys: CryptoKey[], signed: Uint8Array<ArrayBuffer>, signatures: string[]): Promise<boolean> {
  for (const key of keys) {
    const prefix = key.algorithm.name === "HMAC" ? "v1," : "v1a,";
    for (const text of signatures.filter((signature) => signature.startsWith(prefix))) {
      const signature = decode(text.slice(prefix.length));
      // Compares in constant time.
      if (signature && (await crypto.subtle.verify(key.algorithm.name, key, signature, signed))) {
        return true;
      }
    }
  }
  return false;
}

function readHeader(headers: WebhookHeaders, name: string): string {
  if (headers instanceof Headers) {
    return headers.get(name) ?? "";
  }
  const value = Object.entries(headers).find(([key]) => key.toLowerCase() === name)?.[1];
  return (Array.isArray(value) ? value.join(" ") : value) ?? "";
}

function json(status: number, document: Record<string, string>): WebhookAnswer {
  return { status, headers: { "content-type": "application/json" }, body: JSON.stringify(document) };
}

function secretKey(secret: string): Promise<CryptoKey> {
  const key = decode(secret.replace(/^whsec_/, ""));
  if (!key?.length) {
    throw invalid("a webhook secret is missing or is not base64", "copy it from the signing credential");
  }
  return crypto.subtle.importKey("raw", key, { name: "HMAC", hash: "SHA-256" }, false, ["verify"]);
}

function webhookError(reason: string): RevolveError {
  return new RevolveError(`the webhook is refused: ${reason}`, { code: "webhook_refused" });
}
