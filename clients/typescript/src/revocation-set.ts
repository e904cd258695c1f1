import { RevolveError } from "./error.js";
import { Feed, POLL_SECONDS } from "./feed.js";
import { Backoff, sleep, type Transport } from "./transport.js";
import type { Event, Update } from "./update.js";

/** Shortest and longest wait after the cluster has refused, for example an expired token. */
const REFUSED_BACKOFF_MS = [1_000, 60_000] as const;

/** The state of a version; `unknown` when nobody mentioned it. */
export type Standing = "active" | "tainted" | "held" | "revoked" | "unknown";

/** How to keep a `RevocationSet`. Everything may be left out. */
export interface RevocationSetOptions {
  /** Time without news after which the set counts as stale; a minute unless given. */
  staleAfterMs?: number;
  /**
   * What `isRevoked` does then: everything counts as revoked (`deny`, the default), the last state counts (`allow`, which
   * accepts everything before the first news), or a `RevolveError` is thrown with the code `stale`.
   */
  whenStale?: "deny" | "allow" | "throw";
  /**
   * Acknowledge every event as enforced as soon as it is known here. Say so only where checking this set is all that the
   * consumer does: after a rotation it also means that nobody uses the old version any more.
   */
  acknowledge?: boolean;
  /** The name of this running copy, when the consumer has several. */
  instance?: string;
}

/** Whether a `RevocationSet` can be relied on. */
export interface Health {
  /** Whether its last news is young enough. */
  readonly ready: boolean;
  /** The revision up to which everything is known. */
  readonly revision: number;
  /** Time since the last news; `undefined` before the first. */
  readonly ageMs: number | undefined;
  /** What the cluster refuses, until it answers again. */
  readonly problem: string | undefined;
}

/** What the feed has said of each version. */
export class RevocationTable {
  #hasSnapshot = false;
  #versions = new Map<string, Map<number, Standing>>();
  readonly #endedGrants = new Set<string>();

  standing(credential: string, version: number): Standing {
    return this.#versions.get(credential)?.get(version) ?? "unknown";
  }

  /** Whether the version must not be accepted. Once there was a snapshot, one that nobody mentioned must not. */
  isRevoked(credential: string, version: number): boolean {
    const standing = this.standing(credential, version);
    return standing === "unknown" ? this.#hasSnapshot : standing === "held" || standing === "revoked";
  }

  hasEnded(grant: string): boolean {
    return this.#endedGrants.has(grant);
  }

  observe(update: Update): void {
    if (update.kind === "snapshot") {
      this.#hasSnapshot = true;
      this.#versions = new Map();
      for (const { credential, version, state } of update.versions) {
        // A state of a later cluster: refuse to be safe.
        const isKnown = ["active", "tainted", "held"].includes(state);
        this.#of(credential).set(version, isKnown ? state : "revoked");
      }
    } else if (update.kind === "grant-ended") {
      this.#endedGrants.add(update.grant ?? "");
    } else if (update.credential !== null && update.version !== null) {
      this.#apply(update, this.#of(update.credential), update.version);
    }
  }

  #apply(event: Event, versions: Map<number, Standing>, version: number): void {
    switch (event.kind) {
      case "credential-rotated":
        for (const [number, standing] of versions) {
          versions.set(number, standing === "active" ? "tainted" : standing);
        }
        versions.set(version, "active");
        break;
      case "credential-staged":
        versions.set(version, "tainted");
        break;
      case "credential-restored":
      case "hold-lifted":
        versions.set(version, "active");
        break;
      default:
        // Also a kind of a later cluster: refuse to be safe.
        versions.set(version, event.reasonCode === "hold" ? "held" : "revoked");
    }
  }

  #of(credential: string): Map<number, Standing> {
    const versions = this.#versions.get(credential) ?? new Map<number, Standing>();
    this.#versions.set(credential, versions);
    return versions;
  }
}

/** Answers locally which versions are revoked, and is kept up to date in the background until it is closed. */
export class RevocationSet {
  readonly #transport: Transport;
  readonly #options: RevocationSetOptions;
  readonly #staleAfterMs: number;
  readonly #table = new RevocationTable();
  readonly #closed = new AbortController();
  readonly #firstNews: Promise<void>;
  #noteFirstNews: () => void = () => {};
  #revision = 0;
  #heardAt: number | undefined;
  #problem: string | undefined;

  constructor(transport: Transport, options: RevocationSetOptions) {
    this.#transport = transport;
    this.#options = options;
    this.#staleAfterMs = options.staleAfterMs ?? 60_000;
    this.#firstNews = new Promise((resolve) => {
      this.#noteFirstNews = resolve;
    });
    void this.#keepUp();
  }

  /** Whether the version must not be accepted: revoked, held, or not known to the cluster. */
  isRevoked(credential: string, version: number): boolean {
    const whenStale = this.#options.whenStale ?? "deny";
    if (whenStale !== "allow" && !this.health().ready) {
      if (whenStale === "throw") {
        const message = `no news of revocations for ${this.#staleAfterMs} ms`;
        const remedy = "see whether the cluster is reachable";
        throw new RevolveError(message, { code: "stale", remedy, retryable: true });
      }
      return true;
    }
    return this.#table.isRevoked(credential, version);
  }

  /** The last known state of a version, however old. */
  standing(credential: string, version: number): Standing {
    return this.#table.standing(credential, version);
  }

  /** Whether a break-glass grant has ended since this set was made. */
  hasEnded(grant: string): boolean {
    return this.#table.hasEnded(grant);
  }

  /** How fresh the set is, for a readiness probe. */
  health(): Health {
    const ageMs = this.#heardAt === undefined ? undefined : performance.now() - this.#heardAt;
    const ready = ageMs !== undefined && ageMs <= this.#staleAfterMs;
    return { ready, revision: this.#revision, ageMs, problem: this.#problem };
  }

  /** Waits for the first news. */
  ready(): Promise<void> {
    return this.#firstNews;
  }

  /** Stops the updates; without this, they keep the program running. */
  close(): void {
    this.#closed.abort();
  }

  async #keepUp(): Promise<void> {
    const { signal } = this.#closed;
    const backoff = new Backoff(...REFUSED_BACKOFF_MS);
    while (!signal.aborted) {
      try {
        await this.#follow(signal);
      } catch (error) {
        // What was refused may be mended meanwhile, such as the token in its file.
        this.#problem = String(error);
        await sleep(backoff.waitMs(), signal).catch(() => {});
      }
    }
  }

  async #follow(signal: AbortSignal): Promise<void> {
    const { acknowledge = false, instance } = this.#options;
    const options = { signal, keyRings: acknowledge, ...(instance !== undefined && { instance }) };
    // Three polls may fail before the set is stale.
    const pollSeconds = Math.max(1, Math.min(POLL_SECONDS, Math.floor(this.#staleAfterMs / 3_000)));
    const defaults = { acknowledges: acknowledge, needsSnapshot: true, pollSeconds };
    const feed = new Feed(this.#transport.clone(), options, defaults);
    for (;;) {
      await feed.poll();
      const updates = feed.inHand();
      // All of them count at once, also while an acknowledgement does not get through.
      for (const update of updates) {
        this.#table.observe(update);
      }
      for (const _ of updates) {
        await feed.enforced();
      }
      await feed.acknowledge();
      this.#noteNews(feed);
    }
  }

  #noteNews(feed: Feed): void {
    if (feed.heardAt !== undefined) {
      this.#revision = feed.position;
      this.#heardAt = feed.heardAt;
      this.#problem = undefined;
      this.#noteFirstNews();
    }
  }
}
