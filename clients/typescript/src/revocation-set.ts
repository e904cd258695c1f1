import { RevolveError } from "./error.js";
import { Feed, POLL_SECONDS } from "./feed.js";
import { Backoff, sleep, type Transport } from "./transport.js";
import type { Event, Update } from "./update.js";

/** The minimum and maximum delay after the cluster rejects a request, for example because the token has expired. */
const RETRY_BACKOFF_MS = [1_000, 60_000] as const;

/**
 * The state of a version. It is `unknown` if the feed has not mentioned the version. See `Version.state` for `tainted`
 * and `held`.
 */
export type Standing = "active" | "tainted" | "held" | "revoked" | "unknown";

/** The options of `Client.revocationSet`. */
export interface RevocationSetOptions {
  /** How long after the last sync with the cluster the set becomes stale. Defaults to one minute. */
  staleAfterMs?: number;
  /**
   * What `isRevoked` does while the set is stale. `deny`, the default, treats every version as revoked. `allow` uses
   * the last known state, and so accepts everything before the first sync. `throw` throws a `RevolveError` with the
   * code `stale`.
   */
  whenStale?: "deny" | "allow" | "throw";
  /**
   * Acknowledge every event as enforced as soon as the set has received it. Enable this only if the consumer does
   * nothing but check this set: acknowledging a rotation also asserts that the consumer no longer uses the old version.
   */
  acknowledge?: boolean;
  /** Must be unique in the consumer. Defaults to `REVOLVE_INSTANCE`, or else to a generated name. */
  instance?: string;
}

/** Whether a `RevocationSet` can be relied on. */
export interface Health {
  /** Whether the last sync was within `staleAfterMs`. */
  readonly ready: boolean;
  /** The revision up to which the set is complete. */
  readonly revision: number;
  /** The time since the last sync, or `undefined` before the first. */
  readonly ageMs: number | undefined;
  /** The error that is preventing updates. The next successful sync clears it. */
  readonly problem: string | undefined;
}

/** The state of each version, according to the feed. */
export class RevocationTable {
  #hasSnapshot = false;
  #versions = new Map<string, Map<number, Standing>>();
  /** Holds `credential@version`. Snapshots omit revoked versions, and a restored cluster may list them again. */
  readonly #permanentlyRevoked = new Set<string>();
  readonly #endedGrants = new Set<string>();

  standing(credential: string, version: number): Standing {
    return this.#versions.get(credential)?.get(version) ?? "unknown";
  }

  /** Returns whether the version must be rejected. After the first snapshot, that includes unknown versions. */
  isRevoked(credential: string, version: number): boolean {
    const standing = this.standing(credential, version);
    return standing === "unknown" ? this.#hasSnapshot : standing === "held" || standing === "revoked";
  }

  hasEnded(grant: string): boolean {
    return this.#endedGrants.has(grant);
  }

  observe(update: Update): void {
    if (update.kind === "snapshot") {
      // Revocations are permanent, but a restored cluster may have lost one.
      const listed = update.versions.map((row) => ({ ...row, wasRevoked: this.#wasRevoked(row) }));
      const before = this.#versions;
      this.#hasSnapshot = true;
      this.#versions = new Map();
      for (const { credential, version, state, wasRevoked } of listed) {
        if (wasRevoked) {
          const advice = "so a restore has lost its revocation: revoke it again";
          console.warn(`revolve-client: the cluster lists ${credential}@${version} as valid, ${advice}`);
        }
        // Fail closed on an unknown state from a newer cluster.
        const isKnown = ["active", "tainted", "held"].includes(state);
        this.#versionsOf(credential).set(version, isKnown && !wasRevoked ? state : "revoked");
        this.#remember(credential, version);
      }
      this.#rememberEndedAborts(before);
    } else if (update.kind === "grant-ended") {
      this.#endedGrants.add(update.grant ?? "");
    } else if (update.credential !== null && update.version !== null) {
      // Only a new value makes a revoked number valid again. A restore from a backup file may reuse the number.
      const isNewValue = update.kind === "credential-rotated" || update.kind === "credential-staged";
      if (isNewValue || !this.#permanentlyRevoked.has(`${update.credential}@${update.version}`)) {
        this.#apply(update, this.#versionsOf(update.credential), update.version);
        this.#remember(update.credential, update.version);
      }
    }
  }

  #remember(credential: string, version: number): void {
    if (this.standing(credential, version) === "revoked") {
      this.#permanentlyRevoked.add(`${credential}@${version}`);
    } else {
      this.#permanentlyRevoked.delete(`${credential}@${version}`);
    }
  }

  /**
   * A version above the active one was aborted or only staged, so it has ended if the snapshot omits it. An active
   * version that is omitted may instead have been lost by a restore, and still be in use.
   */
  #rememberEndedAborts(before: Map<string, Map<number, Standing>>): void {
    for (const [credential, listed] of this.#versions) {
      const known = [...(before.get(credential) ?? [])];
      const active = known.filter(([, standing]) => standing === "active");
      for (const [version] of known) {
        if (active.length > 0 && active.every(([number]) => number < version) && !listed.has(version)) {
          this.#permanentlyRevoked.add(`${credential}@${version}`);
        }
      }
    }
  }

  #wasRevoked({ credential, version }: { credential: string; version: number }): boolean {
    if (this.#permanentlyRevoked.has(`${credential}@${version}`)) {
      return true;
    }
    const known = this.#versions.get(credential) ?? new Map<number, Standing>();
    // A snapshot shows a revocation by omitting the version although it lists a newer one.
    return this.#hasSnapshot && !known.has(version) && [...known.keys()].some((number) => number > version);
  }

  #apply(event: Event, versions: Map<number, Standing>, version: number): void {
    switch (event.kind) {
      case "credential-rotated":
      case "credential-restored":
        for (const [number, standing] of versions) {
          versions.set(number, standing === "active" ? "tainted" : standing);
        }
        versions.set(version, "active");
        break;
      case "credential-staged":
        versions.set(version, "tainted");
        break;
      case "hold-lifted":
        versions.set(version, "active");
        break;
      case "credential-revoked":
        versions.set(version, event.reasonCode === "hold" ? "held" : "revoked");
        break;
      default:
        // Fail closed on an unknown event kind from a newer cluster.
        versions.set(version, "revoked");
    }
  }

  #versionsOf(credential: string): Map<number, Standing> {
    const versions = this.#versions.get(credential) ?? new Map<number, Standing>();
    this.#versions.set(credential, versions);
    return versions;
  }
}

/** An in-memory view of which versions are revoked. It is updated in the background until it is closed. */
export class RevocationSet {
  readonly #transport: Transport;
  readonly #options: RevocationSetOptions;
  readonly #staleAfterMs: number;
  readonly #table = new RevocationTable();
  readonly #generatedInstance = crypto.randomUUID();
  readonly #closed = new AbortController();
  readonly #firstSync: Promise<void>;
  #resolveFirstSync: () => void = () => {};
  #revision = 0;
  #syncedAt: number | undefined;
  #problem: string | undefined;

  constructor(transport: Transport, options: RevocationSetOptions) {
    this.#transport = transport;
    this.#options = options;
    this.#staleAfterMs = options.staleAfterMs ?? 60_000;
    this.#firstSync = new Promise((resolve) => {
      this.#resolveFirstSync = resolve;
    });
    void this.#followUntilClosed();
  }

  /** Returns whether the version must be rejected because it is revoked, held, or unknown to the cluster. */
  isRevoked(credential: string, version: number): boolean {
    const whenStale = this.#options.whenStale ?? "deny";
    if (whenStale !== "allow" && !this.health().ready) {
      if (whenStale === "throw") {
        const message = `the revocation set has not synced with the cluster in the last ${this.#staleAfterMs} ms`;
        const remedy = "check that the cluster is reachable";
        throw new RevolveError(message, { code: "stale", remedy, retryable: true });
      }
      return true;
    }
    return this.#table.isRevoked(credential, version);
  }

  /** Returns the last known state of a version, even if the set is stale. */
  standing(credential: string, version: number): Standing {
    return this.#table.standing(credential, version);
  }

  /** Returns whether a break-glass grant has ended since this set was created. */
  hasEnded(grant: string): boolean {
    return this.#table.hasEnded(grant);
  }

  /** Reports how fresh the set is, for a readiness probe. */
  health(): Health {
    const ageMs = this.#syncedAt === undefined ? undefined : performance.now() - this.#syncedAt;
    const ready = ageMs !== undefined && ageMs <= this.#staleAfterMs;
    return { ready, revision: this.#revision, ageMs, problem: this.#problem };
  }

  /** Waits for the first sync with the cluster. */
  ready(): Promise<void> {
    return this.#firstSync;
  }

  /** Stops the background updates, which otherwise keep the process running. */
  close(): void {
    this.#closed.abort();
  }

  async #followUntilClosed(): Promise<void> {
    const { signal } = this.#closed;
    const backoff = new Backoff(...RETRY_BACKOFF_MS);
    while (!signal.aborted) {
      try {
        await this.#follow(signal);
      } catch (error) {
        // Keep retrying, because the cause may be fixed externally, for example by replacing the token file.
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
    const feed = new Feed(this.#transport.clone(), options, {
      ...defaults,
      generatedInstance: this.#generatedInstance,
    });
    try {
      await this.#applyUpdates(feed);
    } finally {
      if (signal.aborted) {
        await feed.close();
      }
    }
  }

  async #applyUpdates(feed: Feed): Promise<void> {
    for (;;) {
      await feed.poll();
      const updates = feed.pendingUpdates();
      // Apply all updates first, so that a failing acknowledgement cannot delay any of them.
      for (const update of updates) {
        this.#table.observe(update);
      }
      for (const _ of updates) {
        await feed.enforced();
      }
      await feed.acknowledge();
      this.#recordSync(feed);
    }
  }

  #recordSync(feed: Feed): void {
    if (feed.syncedAt !== undefined) {
      this.#revision = feed.position;
      this.#syncedAt = feed.syncedAt;
      this.#problem = undefined;
      this.#resolveFirstSync();
    }
  }
}
