import { describe, RevolveError } from "./error.js";
import { invalid, isLoopback } from "./transport.js";

export const PREFIX = "whpk_";
/** How long a withdrawn key may still be accepted. */
export const MAX_AGE_MS = 300_000;
/** The minimum interval between fetches. It limits the load that forged requests can cause. */
export const MIN_AGE_MS = 1_000;
const TIMEOUT_MS = 5_000;

/** Caches the public keys at a URL, and keeps them while that URL is unavailable. */
export class PublishedKeys {
  /** The error of the last fetch, if it failed. */
  failure: string | undefined;
  readonly #url: URL;
  #keys: CryptoKey[] = [];
  #reading: Promise<void> | undefined;
  #readAt = Number.NEGATIVE_INFINITY;

  constructor(address: string) {
    const url = URL.canParse(address) ? new URL(address) : undefined;
    if (url === undefined || !(url.protocol === "https:" || (url.protocol === "http:" && isLoopback(url)))) {
      const remedy = "use an https:// URL";
      throw new RevolveError("the webhook keys would be fetched without TLS", { code: "plaintext", remedy });
    }
    this.#url = url;
  }

  /** Returns the keys, and fetches them again first if the last attempt is older than `maxAgeMs`. */
  async get(maxAgeMs: number): Promise<CryptoKey[]> {
    if (performance.now() - this.#readAt >= maxAgeMs) {
      this.#reading ??= this.#read().finally(() => {
        this.#readAt = performance.now();
        this.#reading = undefined;
      });
      await this.#reading;
    }
    return this.#keys;
  }

  async #read(): Promise<void> {
    try {
      const response = await fetch(this.#url, { redirect: "manual", signal: AbortSignal.timeout(TIMEOUT_MS) });
      if (!response.ok) {
        throw new Error(`HTTP ${response.status}`);
      }
      const { keys } = (await response.json()) as { keys: { whpk: string }[] };
      this.#keys = await Promise.all(keys.map((key) => publicKey(key.whpk)));
      this.failure = undefined;
    } catch (error) {
      this.failure = describe(error);
    }
  }
}

/** Parses a public key in the Standard Webhooks format. */
export function publicKey(text: string): Promise<CryptoKey> {
  const key = decode(text.slice(PREFIX.length));
  if (key?.length !== 32) {
    throw invalid(`a public webhook key must be \`${PREFIX}\` and 32 bytes in base64`, "copy it from the cluster");
  }
  return crypto.subtle.importKey("raw", key, { name: "Ed25519" }, false, ["verify"]);
}

export function decode(text: string): Uint8Array<ArrayBuffer> | undefined {
  try {
    return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
  } catch {
    return undefined;
  }
}
