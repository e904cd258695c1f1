import { RevolveError } from "./error.js";
import type { Document } from "./transport.js";

/** Declares that the application loads a key ring before it acknowledges an event. */
export const KEY_RING_HEADERS = { "revolve-key-rings": "1" };

/** The keys that verifiers accept, and the one that signers use. Printing it does not show any key. */
export class KeyRing {
  /** The version of the current key; `null` before the first rotation, and just after a revocation. */
  readonly version: number | null;
  readonly versions: readonly number[];
  readonly kid: string | null;
  readonly alg: string | null;
  readonly #fields: Record<string, string>;

  constructor(credential: string, response: Document) {
    const connection = response.connection as Record<string, string>;
    if (connection.ring === undefined) {
      const remedy = "read it with `secret`";
      throw new RevolveError(`\`${credential}\` is not a key ring`, { code: "not_a_key_ring", remedy });
    }
    this.#fields = { ...connection, ...(response.secrets as Record<string, string> | undefined) };
    this.version = Number(response.version) || null;
    this.versions = splitList(connection.ring).map(Number);
    this.kid = connection.kid ?? null;
    this.alg = connection.alg ?? null;
  }

  /** The shared secret or PKCS#8 PEM to sign with; `null` without a current key, and for verifiers of a key pair. */
  get key(): string | null {
    return this.#fields.key ?? null;
  }

  /** The shared secrets to accept, with the current one first. */
  get keys(): string[] {
    return splitList(this.#fields.keys);
  }

  /** The keys to accept, as a JSON Web Key Set. If they are shared secrets, the set must be kept secret too. */
  get jwks(): { keys: Record<string, string>[] } {
    return JSON.parse(this.#fields.jwks ?? '{"keys": []}');
  }

  /** The public keys to accept, or the certificates of a trust bundle. */
  get pem(): string {
    return this.#fields.public_keys ?? this.#fields.ca_bundle ?? "";
  }
}

function splitList(text: string | undefined): string[] {
  return text ? text.split(",") : [];
}
