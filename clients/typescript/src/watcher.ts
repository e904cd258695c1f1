import type { Client, Secret } from "./client.js";
import { describe, RevolveError } from "./error.js";
import { Feed, isTransientError, POLL_SECONDS, type Range } from "./feed.js";
import { Backoff, invalid, sleep, type Transport } from "./transport.js";
import type { Update } from "./update.js";

const NO_SECRET = "no_secret";
const MAX_RECEIPT_RANGES = 1_024;
/** How long a new watcher waits for a credential's pool, before it treats the credential as used without one. */
const POOL_WAIT_MS = 60_000;
const openInstances = new Map<string, Watcher>();

/** A range of revisions, with the credentials whose login must work before it is acknowledged. */
type PendingUpdate = { range: Range; needs: string[] };

/** The options of `Client.watch`. */
export interface WatchOptions {
  /** Must be unique in the consumer. Defaults to `REVOLVE_INSTANCE`, or else to a generated name. */
  instance?: string;
  /** Receives the errors after which the watcher continues. Defaults to a warning on the console. */
  onError?: (error: unknown) => void;
}

/** What a watcher needs from a connection pool. */
export interface PoolAdapter {
  readonly credential: string;
  /** Opens and closes a connection. While that fails, the watcher keeps the old login and reports the failure. */
  checkLogin(secret: Secret): Promise<unknown>;
  /** Closes the idle connections, after their login was retired. */
  evictIdle(): Promise<unknown>;
  /** Whether the application has closed the pool. It is then not checked while the credential has an open one. */
  isClosed?(): boolean;
}

/** One connection's use of a login. */
export interface LoginRef {
  readonly credential: string;
  readonly secret: Secret;
  /** Whether the login was replaced or revoked, so that the connection must not be reused. */
  isRetired(): boolean;
  /** Reports that the connection is closed, or failed to open. */
  release(): void;
}

/**
 * Follows the feed, and acknowledges once the current login has worked and old ones are out of use. After any error, it
 * keeps the last logins and retries. Create it with `Client.watch`.
 */
export class Watcher {
  readonly #client: Client;
  #instance: string;
  readonly #onError: (error: unknown) => void;
  readonly #logins = new Map<string, Secret | undefined>();
  /** The credentials to read again. */
  readonly #outdated = new Set<string>();
  /** The credentials without an event so far. A halted rollout may have started them with the previous version. */
  readonly #unchanged = new Set<string>();
  /** The versions in use that are newer than all in the last snapshot, until the credential has been read again. */
  readonly #unlisted = new Map<string, number>();
  readonly #verified = new WeakSet<Secret>();
  readonly #startedAt = performance.now();
  /** The open connections, each with the function that interrupts it. */
  readonly #refs = new Map<LoginRef, () => void>();
  readonly #revoked = new WeakSet<LoginRef>();
  readonly #pools: PoolAdapter[] = [];
  #unacknowledged: PendingUpdate[] = [];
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
    read: (credential: string, headers: Record<string, string>) => Promise<Secret>,
  ): Promise<Watcher> {
    if (!Array.isArray(credentials) || credentials.length === 0) {
      throw invalid("there is no credential to watch", "pass an array of names to `watch`");
    }
    const watcher = new Watcher(client, options);
    const headers = { "revolve-starting-instance": watcher.#instance };
    for (const credential of credentials) {
      const secret = await read(credential, headers).catch((error: unknown) => {
        // A suspended consumer must be able to start, because only its acknowledgement ends the suspension.
        if (!(error instanceof RevolveError && [NO_SECRET, "consumer_suspended"].includes(error.code))) {
          throw error;
        }
        watcher.#onError(error);
        return undefined;
      });
      watcher.#logins.set(credential, secret);
      watcher.#unchanged.add(credential);
    }
    watcher.#claimInstance();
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

  /** Registers a pool. Only a pool's adapter needs this. */
  addPool(pool: PoolAdapter): void {
    this.#pools.push(pool);
  }

  /** Returns the login for one new connection, and calls `interrupt` if it is revoked. Only a pool's adapter needs this. */
  acquireLogin(credential: string, interrupt: () => void): LoginRef {
    const ref: LoginRef = {
      credential,
      secret: this.secret(credential),
      isRetired: () => this.#logins.get(credential) !== ref.secret,
      release: () => this.#refs.delete(ref),
    };
    this.#refs.set(ref, interrupt);
    return ref;
  }

  /** Stops following, and leaves the consumer's instances. Close the pools first. */
  async close(): Promise<void> {
    this.#stop.abort();
    await this.#following;
    if (openInstances.get(this.#instance) === this) {
      await this.#client.leave(this.#instance).finally(() => openInstances.delete(this.#instance));
    }
  }

  /** Watchers with one name would acknowledge for each other, so further ones in this process get a number. */
  #claimInstance(): void {
    const base = this.#instance;
    for (let number = 2; openInstances.has(this.#instance); number++) {
      this.#instance = `${base}:${number}`;
    }
    openInstances.set(this.#instance, this);
  }

  async #followUntilClosed(transport: Transport): Promise<void> {
    const { signal } = this.#stop;
    const options = { instance: this.#instance, onRetry: this.#onError, signal };
    const headers = { "revolve-instance-credentials": [...this.#logins.keys()].join(",") };
    // Only the current state matters, so the snapshot after an error also repairs a gap.
    const defaults = { acknowledges: true, needsSnapshot: true, pollSeconds: POLL_SECONDS, headers };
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
      await feed.poll({ wait: this.#unacknowledged.length === 0 && this.#outdated.size === 0 });
      for (const update of feed.takeUpdates()) {
        this.#apply(update);
      }
      const results = await Promise.all([...this.#outdated].map((name) => this.#reread(feed, name)));
      const delaysMs = results.filter((delayMs) => delayMs !== undefined);
      if (await this.#drain()) {
        if (!(await this.#acknowledge(feed, this.#unacknowledged))) {
          delaysMs.push(0);
        }
      } else if (![...this.#refs.keys()].some((ref) => this.#revoked.has(ref))) {
        // A revocation does not wait for the connections of another version.
        const revocations = this.#unacknowledged.filter(({ needs }) => needs.length === 0);
        await this.#acknowledge(feed, revocations);
      }
      if (delaysMs.length > 0) {
        await sleep(Math.max(this.#backoff.waitMs(), ...delaysMs), this.#stop.signal);
      } else if (feed.syncedAt !== undefined) {
        this.#backoff.reset();
      }
    }
  }

  /** Acknowledges the updates that wait for no login, and returns whether none is left. */
  async #acknowledge(feed: Feed, updates: PendingUpdate[]): Promise<boolean> {
    let ready = updates;
    // This is read first, because a pool that is added after the tests has not tried the login.
    const pooled = new Set(this.#pools.map((pool) => pool.credential));
    for (const name of new Set(ready.flatMap(({ needs }) => needs))) {
      if (!(await this.#verifyCurrent(feed, name))) {
        ready = ready.filter(({ needs }) => !needs.includes(name));
      }
    }
    ready = ready.slice(0, MAX_RECEIPT_RANGES);
    const ranges = ready.map(({ range }) => range);
    // The weaker basis makes the cluster look for the login's use at the target.
    const isTested = ready.every(({ needs }) => needs.every((name) => pooled.has(name)));
    const detail = isTested ? "pool-closed" : "process-alive";
    if (ranges.length > 0 && (await feed.sendReceipt(ranges, { stage: "enforced", detail }))) {
      this.#unacknowledged = this.#unacknowledged.filter(({ range }) => !ranges.includes(range));
    }
    return this.#unacknowledged.length === 0;
  }

  /** Returns whether the newest login is in use and has worked, or there is nothing to try. */
  async #verifyCurrent(feed: Feed, credential: string): Promise<boolean> {
    const secret = this.#logins.get(credential);
    if (secret === undefined) {
      return true;
    }
    return !this.#awaitsPool(credential) && !this.#outdated.has(credential) && this.#tryLogin(feed, credential, secret);
  }

  #awaitsPool(credential: string): boolean {
    return this.#poolsOf(credential).length === 0 && performance.now() - this.#startedAt < POOL_WAIT_MS;
  }

  #poolsOf(credential: string): PoolAdapter[] {
    return this.#pools.filter((pool) => pool.credential === credential);
  }

  #apply(update: Update): void {
    const { revision } = update;
    if (update.kind === "snapshot") {
      this.#unlisted.clear();
      for (const [name, secret] of this.#logins) {
        const listed = update.versions.filter(({ credential }) => credential === name);
        const kept = listed.filter(({ state }) => state === "active" || state === "tainted").map((row) => row.version);
        // A restored cluster may lack the only login that works. It then withholds its own with a transient error.
        if (secret && listed.every(({ version }) => version < secret.version)) {
          this.#unlisted.set(name, secret.version);
          kept.push(secret.version);
        }
        this.#outdated.add(name);
        this.#revoke(name, (version) => !kept.includes(version));
      }
      this.#unacknowledged = revision > 0 ? [{ range: [1, revision], needs: [...this.#logins.keys()] }] : [];
      return;
    }
    const needs: string[] = [];
    if (update.credential) {
      if (!this.#logins.has(update.credential)) {
        return;
      }
      this.#outdated.add(update.credential);
      this.#unchanged.delete(update.credential);
      // A version that a rotation or its abort replaces is drained instead.
      if (update.kind === "credential-revoked" && (update.reasonCode !== "superseded" || update.revocation)) {
        this.#revoke(update.credential, (version) => version === update.version);
      } else {
        needs.push(update.credential);
      }
    }
    this.#unacknowledged.push({ range: [revision, revision], needs });
  }

  #revoke(credential: string, matches: (version: number) => boolean): void {
    const current = this.#logins.get(credential);
    if (current && matches(current.version)) {
      this.#replaceLogin(credential, undefined);
    }
    for (const [ref, interrupt] of this.#refs) {
      if (ref.credential === credential && matches(ref.secret.version) && !this.#revoked.has(ref)) {
        this.#revoked.add(ref);
        interrupt();
      }
    }
  }

  #revokeUnlisted(credential: string): void {
    const unlisted = this.#unlisted.get(credential);
    this.#unlisted.delete(credential);
    this.#revoke(credential, (version) => version === unlisted);
  }

  /** Returns the `Retry-After` of a failure, or `undefined` on success. */
  async #reread(feed: Feed, credential: string): Promise<number | undefined> {
    const { signal } = this.#stop;
    try {
      const secret = await this.#client.secret(credential, { signal });
      this.#revokeUnlisted(credential);
      const current = this.#logins.get(credential);
      if (current && current.version !== secret.version) {
        const mustWait = this.#unchanged.has(credential) && this.#awaitsPool(credential);
        if (mustWait || !(await this.#tryLogin(feed, credential, secret))) {
          return 0;
        }
      }
      this.#replaceLogin(credential, secret);
    } catch (error) {
      signal.throwIfAborted();
      this.#onError(error);
      const failure = error instanceof RevolveError ? error : undefined;
      if (failure && !isTransientError(failure)) {
        this.#revokeUnlisted(credential);
      }
      if (failure?.code !== NO_SECRET) {
        return failure?.retryAfterMs ?? 0;
      }
      // An older version may still be valid. Each revoked one has its own event.
      this.#replaceLogin(credential, undefined);
    }
    this.#outdated.delete(credential);
    return undefined;
  }

  /** Returns whether every pool can log in, and reports a failure to the cluster. */
  async #tryLogin(feed: Feed, credential: string, secret: Secret): Promise<boolean> {
    const pools = this.#poolsOf(credential);
    if (pools.length === 0 || this.#verified.has(secret)) {
      return true;
    }
    const open = pools.filter((pool) => !pool.isClosed?.());
    try {
      // A shutdown, which closes every pool, must not make a failing login pass.
      await Promise.all((open.length > 0 ? open : pools.slice(-1)).map((pool) => pool.checkLogin(secret)));
      this.#verified.add(secret);
      return true;
    } catch (error) {
      const failure = new RevolveError(
        `failed to log in with version ${secret.version} of \`${credential}\`: ${error}`,
      );
      this.#onError(failure);
      const ranges = this.#unacknowledged.filter(({ needs }) => needs.includes(credential)).map(({ range }) => range);
      if (ranges.length > 0) {
        await feed.sendReceipt(ranges.slice(-MAX_RECEIPT_RANGES), { stage: "failed", detail: describe(failure) });
      }
      return false;
    }
  }

  #replaceLogin(credential: string, secret: Secret | undefined): void {
    if (secret?.version === this.#logins.get(credential)?.version) {
      return;
    }
    this.#logins.set(credential, secret);
    for (const pool of this.#poolsOf(credential)) {
      pool.evictIdle().catch(this.#onError);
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
