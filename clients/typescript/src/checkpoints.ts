import { RevolveError } from "./error.js";
import type { Document } from "./transport.js";

const TYPE = "revolve-checkpoint+jwt";

/** The cluster's signed statement of the feed's current revision. */
export interface Checkpoint {
  /** The feed is complete up to this revision. */
  readonly revision: number;
  /** The head of the hash chain that all nodes maintain. */
  readonly hash: string;
  readonly issuedAt: Date;
}

/**
 * Verifies successive checkpoints. It rejects one that is too old, or whose revision is lower than the previous one's.
 */
export class Checkpoints {
  /** The most recent valid checkpoint. */
  latest: Checkpoint | undefined;
  readonly #maxAgeMs: number;
  readonly #isPinned: boolean;
  #keys: Document[];

  /**
   * `keys` is a copy of the cluster's `/.well-known/jwks.json`, obtained through a trusted channel. Without it, a
   * subscription fetches the keys from the cluster.
   */
  constructor(options: { keys?: Document; maxAgeMs?: number } = {}) {
    this.#maxAgeMs = options.maxAgeMs ?? 300_000;
    this.#isPinned = options.keys !== undefined;
    this.#keys = ed25519Keys(options.keys);
  }

  /** Returns whether `verify` can be called without fetching the keys first. */
  knowsKey(token: string): boolean {
    return this.#isPinned || this.#keyFor(header(token)) !== undefined;
  }

  /** Replaces the keys with those in a `jwks.json`, unless keys were passed to the constructor. */
  learnKeys(keys: Document): void {
    if (!this.#isPinned) {
      this.#keys = ed25519Keys(keys);
    }
  }

  /** Returns the verified checkpoint, or throws a `RevolveError` with the code `checkpoint_refused`. */
  async verify(token: string): Promise<Checkpoint> {
    const { typ, alg, kid } = header(token);
    const key = this.#keyFor({ kid });
    if (typ !== TYPE || alg !== "EdDSA" || key === undefined) {
      throw checkpointError("it is not signed with one of the cluster's keys");
    }
    const end = token.lastIndexOf(".");
    if (!(await isSigned(key, token.slice(0, end), token.slice(end + 1)))) {
      throw checkpointError("its signature is wrong");
    }
    const claims = parse(token.split(".")[1] ?? "");
    const revision = Number(claims.revision);
    const checkpoint = { revision, hash: String(claims.hash), issuedAt: new Date(Number(claims.iat) * 1_000) };
    // A timestamp in the future is rejected too, because it would extend the checkpoint's validity.
    if (!(Math.abs(Date.now() - checkpoint.issuedAt.getTime()) <= this.#maxAgeMs)) {
      throw checkpointError(`its timestamp ${claims.iat} is too far from this host's clock`);
    }
    if (this.latest && revision < this.latest.revision) {
      throw checkpointError(`its revision ${revision} is lower than the previous revision ${this.latest.revision}`);
    }
    this.latest = checkpoint;
    return checkpoint;
  }

  #keyFor({ kid }: Document): Document | undefined {
    return this.#keys.find((key) => key.kid === kid);
  }
}

function ed25519Keys(jwks: Document | undefined): Document[] {
  const keys = Array.isArray(jwks?.keys) ? (jwks.keys as Document[]) : [];
  return keys.filter((key) => key.crv === "Ed25519");
}

async function isSigned(key: Document, signed: string, signature: string): Promise<boolean> {
  const jwk = { kty: "OKP", crv: "Ed25519", x: String(key.x) };
  const imported = await crypto.subtle.importKey("jwk", jwk, { name: "Ed25519" }, false, ["verify"]);
  return crypto.subtle.verify("Ed25519", imported, decode(signature), new TextEncoder().encode(signed));
}

function header(token: string): Document {
  return parse(token.split(".")[0] ?? "");
}

/** Decodes one segment of a JWT. Returns an empty object if the segment is malformed. */
function parse(part: string): Document {
  try {
    const value: unknown = JSON.parse(new TextDecoder().decode(decode(part)));
    return typeof value === "object" && value !== null ? (value as Document) : {};
  } catch {
    return {};
  }
}

function decode(part: string): Uint8Array<ArrayBuffer> {
  const text = atob(part.replaceAll("-", "+").replaceAll("_", "/"));
  return Uint8Array.from(text, (character) => character.charCodeAt(0));
}

function checkpointError(reason: string): RevolveError {
  return new RevolveError(`the checkpoint is refused: ${reason}`, { code: "checkpoint_refused" });
}
