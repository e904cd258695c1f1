import type { Client, Secret } from "./client.js";
import { RevolveError } from "./error.js";
import { Feed, POLL_SECONDS } from "./feed.js";
import { Backoff, Deadline, invalid, sleep, type Transport } from "./transport.js";
import type { Update } from "./update.js";

const NO_SECRET = "no_secret";
/** How long a revoked login stays in use while its replacement is read. */
const REVOKED_READ_MS = 2_000;

/** The options of `Client.watch`. */
export interface WatchOptions {
  /** Must be unique in the consumer. Defaults to `REVOLVE_INSTANCE`, or else to a generated name. */
  instance?: string;
  /** Receives the errors after which the watcher continues. Defaults to a warning on the console. */
  onError?: (error: unknown) => void;
}

/** One connection's use of a login. */
export interface LoginRef {
  readonly secret: Secret;
  /** Whether the login was replaced or revoked, so that the connection must not be reused. */
  isRetired(): boolean;
  /** Reports that the connection is closed, or failed to open. */
  release(): void;
}

/**
 * Follows the feed, and acknowledges only when every connection with an old login is closed. After any error, it keeps the
 * last logins and retries. Create it with `Client.watch`.
 */
export class Watcher {
  readonly #client: Client;
  readonly #instance: string;
  readonly #onError: (error: unknown) => void;
  readonly #logins = new Map<string, Secret | undefined>();
  /** The credentials to read again, and whether their login is known to be revoked. */
  readonly #outdated = new Map<string, boolean>();
  /** The open connections, each with the `evictIdle` of its pool. */
  readonly #refs = new Map<LoginRef, () => Promise<unknown>>();
  readonly #backoff = new Backoff();
  readonly #stop = new AbortController();
  #following: Promise<void> | undefined;

  private constructor(client: Client, options: WatchOptions) {
    this.#client = client;
    this.#instance = options.instance || globalThis.process?.env.REVOLVE_INSTANCE || crypto.randomUUID();
    this.#onError = options.onError ?? ((error) => console.warn(`revolve-client: ${error}`));
    if (!/^[!-~]{1,253}$/.test(this.#instance)) {
      throw invalid("an instance name has at most 253 visible ASCII characters", "use a name such as `pod-1`");
    }
  }

  static async start(
    client: Client,
    transport: Transport,
    credentials: readonly string[],
    options: WatchOptions,
  ): Promise<Watcher> {
    if (!Array.isArray(credentials) || credentials.length === 0) {
      throw invalid("there is no credential to watch", "pass an array of names to `watch`");
    }
    const watcher = new Watcher(client, options);
    for (const credential of credentials) {
      const secret = await client.secret(credential).catch((error: unknown) => {
        // A suspended consumer must be able to start, because only its acknowledgement ends the suspension.
        if (!(error instanceof RevolveError && [NO_SECRET, "consumer_suspended"].includes(error.code))) {
          throw error;
        }
        watcher.#onError(error);
        return undefined;
      });
      watcher.#logins.set(credential, secret);
    }
    watcher.#following = watcher.#followUntilClosed(transport);
    return watcher;
  }

  /** Returns the current login from memory, or throws `no_secret` while there is no valid one. */
  secret(credential: string): Secret {
    if (this.#stop.signal.aborted) {
      throw invalid("the watcher is closed", "close the pool before its watcher");
    }
    if (!this.#logins.has(credential)) {
      throw invalid(`credential \`${credential}\` is not watched`, "pass its name to `watch`");
    }
    const secret = this.#logins.get(credential);
    if (secret === undefined) {
      const remedy = "check `revolve status`";
      throw new RevolveError(`no valid login of \`${credential}\` is available`, { code: NO_SECRET, remedy });
    }
    return secret;
  }

  /**
   * Returns the login for one new connection. Only an adapter for a connection pool needs this. When the login is retired, each
   * distinct `evictIdle` is called once, to close the pool's idle connections.
   */
  acquireLogin(credential: string, evictIdle: () => Promise<unknown>): LoginRef {
    const ref: LoginRef = {
      secret: this.secret(credential),
      isRetired: () => this.#logins.get(credential) !== ref.secret,
      release: () => this.#refs.delete(ref),
    };
    this.#refs.set(ref, evictIdle);
    return ref;
  }

  /** Stops following, and leaves the consumer's instances. Close the pools first. */
  async close(): Promise<void> {
    this.#stop.abort();
    await this.#following;
    await this.#client.leave(this.#instance);
  }

  async #followUntilClosed(transport: Transport): Promise<void> {
    const { signal } = this.#stop;
    const options = { instance: this.#instance, onRetry: this.#onError, signal };
    const credentials = [...this.#logins.keys()];
    // Only the current state matters, so the snapshot after an error also repairs a gap.
    const defaults = { acknowledges: true, needsSnapshot: true, pollSeconds: POLL_SECONDS, credentials };
    for (let delayMs = 0; ; delayMs = this.#backoff.waitMs()) {
      try {
        await sleep(delayMs, signal);
        await this.#follow(new Feed(transport, options, defaults));
      } catch (error) {
        if (signal.aborted) {
          return;
        }
        this.#onError(error);
      }
    }
  }

  async #follow(feed: Feed): Promise<never> {
    for (;;) {
      // Polling continues during a drain, so that a long transaction does not delay a revocation.
      const pending = feed.inHand().length;
      await feed.poll({ wait: pending === 0 && this.#outdated.size === 0 });
      for (const update of feed.inHand().slice(pending)) {
        this.#markOutdated(update);
      }
      const delaysMs = await Promise.all([...this.#outdated.keys()].map((name) => this.#reread(name)));
      if ((await this.#drain()) && ![...this.#outdated.keys()].some((name) => this.#logins.get(name))) {
        for (const _ of feed.inHand()) {
          await feed.enforced();
        }
      }
      await feed.acknowledge();
      if (this.#outdated.size > 0) {
        await sleep(Math.max(this.#backoff.waitMs(), ...delaysMs), this.#stop.signal);
      } else if (feed.heardAt !== undefined) {
        this.#backoff.reset();
      }
    }
  }

  #markOutdated(update: Update): void {
    for (const [credential, secret] of this.#logins) {
      if (update.kind === "snapshot") {
        const row = update.versions.find((row) => row.credential === credential && row.version === secret?.version);
        this.#outdated.set(credential, row?.state !== "active" && row?.state !== "tainted");
      } else if (update.credential === credential) {
        const isRevoked = update.kind === "credential-revoked" && update.version === secret?.version;
        this.#outdated.set(credential, this.#outdated.get(credential) || isRevoked);
      }
    }
  }

  /** Returns the `Retry-After` of a failure, or 0. */
  async #reread(credential: string): Promise<number> {
    const isRevoked = this.#outdated.get(credential) && this.#logins.get(credential) !== undefined;
    const deadline = isRevoked ? new Deadline(REVOKED_READ_MS, this.#stop.signal) : undefined;
    const { signal } = deadline ?? this.#stop;
    try {
      this.#replaceLogin(credential, await this.#client.secret(credential, { signal }));
    } catch (error) {
      this.#stop.signal.throwIfAborted();
      const failure = error instanceof RevolveError ? error : undefined;
      if (isRevoked || failure?.code === NO_SECRET) {
        this.#replaceLogin(credential, undefined);
      }
      this.#onError(error);
      if (failure?.code !== NO_SECRET) {
        return failure?.retryAfterMs ?? 0;
      }
    } finally {
      deadline?.clear();
    }
    this.#outdated.delete(credential);
    return 0;
  }

  #replaceLogin(credential: string, secret: Secret | undefined): void {
    if (secret?.version === this.#logins.get(credential)?.version) {
      return;
    }
    this.#logins.set(credential, secret);
    const old = [...this.#refs].filter(([ref]) => ref.isRetired());
    for (const evictIdle of new Set(old.map(([, evictIdle]) => evictIdle))) {
      evictIdle().catch(this.#onError);
    }
  }

  /** Returns whether all old connections are closed, and waits up to a second for that. */
  async #drain(): Promise<boolean> {
    for (let attempt = 0; attempt < 10; attempt++) {
      if (![...this.#refs.keys()].some((ref) => ref.isRetired())) {
        return true;
      }
      await sleep(100, this.#stop.signal);
    }
    return false;
  }
}
