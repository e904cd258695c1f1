import { RevolveError } from "./error.js";
import { Feed, type FollowOptions } from "./feed.js";
import { KEY_RING_HEADERS, KeyRing } from "./key-ring.js";
import { RevocationSet, type RevocationSetOptions } from "./revocation-set.js";
import { Backoff, type ClientOptions, type Document, sleep, Transport } from "./transport.js";
import type { Update } from "./update.js";
import { Watcher, type WatchOptions } from "./watcher.js";

/** Shortest and longest wait before a handler that has failed is called again. */
const HANDLER_BACKOFF_MS = [1_000, 60_000] as const;
/** Most rows that are asked for at once. */
const PAGE_ROWS = "500";

/** A declared resource, with what the cluster says of it. */
export interface Resource {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: { readonly name: string };
  readonly spec: Document;
  readonly status?: Document;
}

/** What to revoke, and why. Name a credential, an identity or a grant. */
export interface RevocationRequest {
  credential?: string;
  /** One version of the credential; all of them unless given. */
  version?: number;
  identity?: string;
  grant?: string;
  /** By RFC 5280, such as `key-compromise`. */
  reasonCode: string;
  reason: string;
  /** Time that consumers have, such as `15m`. */
  ackWithin?: string;
}

/** An accepted revocation. */
export interface Revocation {
  readonly id: string;
  /** The events by which consumers learn of it. */
  readonly revisions: readonly number[];
}

/** The current value of a credential. Only its version and user are shown when it is printed. */
export class Secret {
  readonly version: number;
  readonly username: string | null;
  readonly #answer: Document;

  constructor(answer: Document) {
    this.version = Number(answer.version);
    this.username = (answer.username as string | undefined) ?? null;
    this.#answer = answer;
  }

  get password(): string | null {
    return (this.#answer.password as string | undefined) ?? null;
  }

  /** All secrets by name, for credentials that are more than a password. */
  get secrets(): Readonly<Record<string, string>> {
    return (this.#answer.secrets ?? {}) as Record<string, string>;
  }

  /** Where to log in, such as `host`, `port` and `dbname`. */
  get connection(): Readonly<Document> {
    return (this.#answer.connection ?? {}) as Document;
  }
}

/** What a lease is for. */
export interface LeaseRequest {
  target: string;
  /** One that a lease template offers at the target. */
  role: string;
  /** The task with which it ends. */
  task: string;
  /** The part of the task with which it ends. */
  step?: string;
  /** For how long, such as `15m`; as long as the template allows unless given. */
  ttl?: string;
  /** That of the token unless given. */
  identity?: string;
}

/** A login that was made for one task. Its password is not shown when it is printed. */
export class Lease {
  readonly id: string;
  readonly username: string;
  /** When it ends unless it is renewed. */
  readonly expires: Date;
  readonly #answer: Document;

  constructor(answer: Document) {
    this.id = String(answer.id);
    this.username = String(answer.username);
    this.expires = new Date(String(answer.expires));
    this.#answer = answer;
  }

  get password(): string {
    return String(this.#answer.password);
  }

  /** Where to log in, such as `host`, `port` and `dbname`. */
  get connection(): Readonly<Document> {
    return (this.#answer.connection ?? {}) as Document;
  }
}

/** A client of a cluster. */
export class Client {
  readonly #transport: Transport;

  constructor(options: ClientOptions) {
    this.#transport = new Transport(options);
  }

  /**
   * Yields the events for this consumer as they come, for ever.
   *
   * An event is acknowledged as enforced when the loop asks for the next one, and then the place is saved. If the loop ends
   * before, by an exception or `break`, the event comes again at the next start.
   */
  async *follow(options: FollowOptions = {}): AsyncGenerator<Update, void, undefined> {
    const feed = new Feed(this.#transport.clone(), options);
    try {
      await feed.open();
      for (let update = await feed.next(); update !== undefined; update = await feed.next()) {
        yield update;
        await feed.enforced();
      }
    } catch (error) {
      if (!options.signal?.aborted) {
        throw error;
      }
    }
  }

  /**
   * Calls `handler` with each event as it comes, for ever.
   *
   * An event is acknowledged as enforced when the handler has returned. When it throws, the cluster is told that it failed, with
   * the text of the error, and the handler is called again with the same event after a growing wait.
   */
  async handle(handler: (update: Update) => unknown, options: FollowOptions = {}): Promise<void> {
    const backoff = new Backoff(...HANDLER_BACKOFF_MS);
    const { signal } = options;
    const feed = new Feed(this.#transport.clone(), options);
    try {
      await feed.open();
      for (let update = await feed.next(); update !== undefined; update = await feed.next()) {
        const failure = await attempt(handler, update);
        if (failure === undefined) {
          backoff.reset();
          await feed.enforced();
        } else {
          await feed.failed(failure.error);
          await sleep(backoff.waitMs(), signal);
        }
      }
    } catch (error) {
      if (!signal?.aborted) {
        throw error;
      }
    }
  }

  /**
   * Reports that an instance has shut down cleanly, so that rotations stop waiting for it. Stop following the feed first. Do not
   * call it after a failure: the rollout should stay halted then.
   */
  async leave(instance: string): Promise<void> {
    try {
      await this.#transport.call({ method: "POST", path: "/v1/feed/leave", body: { instance }, isIdempotent: true });
    } catch (error) {
      // An older server does not track instances.
      if (!(error instanceof RevolveError && (error.status === 404 || error.status === 501))) {
        throw error;
      }
    }
  }

  /** Reads the logins of `credentials`, and keeps them current for connection pools. */
  watch(credentials: readonly string[], options: WatchOptions = {}): Promise<Watcher> {
    return Watcher.start(this, this.#transport.clone(), credentials, options);
  }

  /** Keeps the revocations of this consumer here, so that each request can be checked without a call. */
  revocationSet(options: RevocationSetOptions = {}): RevocationSet {
    return new RevocationSet(this.#transport, options);
  }

  /** One resource: `get("credentials", "orders-db")`. */
  async get(collection: string, name: string): Promise<Resource> {
    return (await this.call("GET", `/v1/${segment(collection)}/${segment(name)}`)) as unknown as Resource;
  }

  /** All resources of `credentials`, `consumers`, `targets` and so on, page by page. */
  async *list(collection: string): AsyncGenerator<Resource, void, undefined> {
    let after: string | null = null;
    do {
      const query: Record<string, string> = { limit: PAGE_ROWS, ...(after !== null && { after }) };
      const answer = await this.call("GET", `/v1/${segment(collection)}`, undefined, { query });
      yield* answer.items as Resource[];
      after = (answer.next as string | null | undefined) ?? null;
    } while (after !== null);
  }

  /**
   * Declares resources, all or none, and returns what changed. `{ env: "NAME" }` in them stands for `secrets.NAME`.
   */
  async apply(
    resources: readonly object[],
    options: { secrets?: Record<string, string>; dryRun?: boolean } = {},
  ): Promise<Document[]> {
    const { secrets = {}, dryRun = false } = options;
    const body = { resources, secrets, dryRun };
    const answer = await this.#transport.call({ method: "POST", path: "/v1/apply", body, isIdempotent: true });
    return answer.changes as Document[];
  }

  /** Removes a resource that nothing depends on. */
  async delete(collection: string, name: string): Promise<void> {
    await this.call("DELETE", `/v1/${segment(collection)}/${segment(name)}`);
  }

  /** The current value of a credential. */
  async secret(credential: string, options: { signal?: AbortSignal } = {}): Promise<Secret> {
    const path = `/v1/credentials/${segment(credential)}/secret`;
    return new Secret(await this.#transport.call({ method: "GET", path, signal: options.signal }));
  }

  /** Reads a key ring. Read it at startup and for every update, and follow the feed with `keyRings: true`. */
  async keyRing(credential: string): Promise<KeyRing> {
    const path = `/v1/credentials/${segment(credential)}/secret`;
    return new KeyRing(credential, await this.#transport.call({ method: "GET", path, headers: KEY_RING_HEADERS }));
  }

  /** Reports that all of this consumer's data is encrypted with `version`, so that the old key can be destroyed. */
  async reportReencryption(credential: string, version: number): Promise<void> {
    const path = `/v1/credentials/${segment(credential)}/reencrypted`;
    await this.#transport.call({ method: "POST", path, body: { version }, isIdempotent: true });
  }

  /**
   * Has a login made for one task, hands it to `use`, and ends it when that has returned or thrown. Where it cannot be ended, it ends at
   * its time, and `onLeft` is told why.
   */
  async lease<T>(
    request: LeaseRequest,
    use: (login: Lease) => T | Promise<T>,
    options: { onLeft?: (why: unknown) => void } = {},
  ): Promise<T> {
    const idempotencyKey = crypto.randomUUID();
    const login = new Lease(await this.call("POST", "/v1/leases", request, { idempotencyKey }));
    try {
      return await use(login);
    } finally {
      const body = { id: login.id, reason: "the task has ended" };
      const ending = this.#transport.call({ method: "POST", path: "/v1/leases/end", body, isIdempotent: true });
      await ending.catch((error: unknown) => options.onLeft?.(error));
    }
  }

  /**
   * Revokes a credential, one version of it, all of an identity, or a grant.
   *
   * Returns when the cluster has recorded it; `call("GET", "/v1/revocations/ID")` tells how far it is. After the error
   * `outcome_unknown`, the same call with the same `idempotencyKey` cannot take effect twice.
   */
  async revoke(request: RevocationRequest, options: { idempotencyKey?: string } = {}): Promise<Revocation> {
    const { idempotencyKey = crypto.randomUUID() } = options;
    return (await this.call("POST", "/v1/revocations", request, { idempotencyKey })) as unknown as Revocation;
  }

  /** Lifts a hold, the one revocation that can be lifted. */
  async lift(revocation: string, reason: string): Promise<Revocation> {
    return (await this.call("POST", `/v1/revocations/${segment(revocation)}/lift`, {
      reason,
    })) as unknown as Revocation;
  }

  /** Starts a rotation now, without waiting for it. */
  async trigger(schedule: string): Promise<Document> {
    return this.call("POST", `/v1/schedules/${segment(schedule)}/trigger`, undefined, {
      idempotencyKey: crypto.randomUUID(),
    });
  }

  /** Makes any other call of the cluster's `/openapi.json`, such as `call("GET", "/v1/status")`. */
  async call(
    method: string,
    path: string,
    body?: unknown,
    options: { query?: Record<string, string>; idempotencyKey?: string } = {},
  ): Promise<Document> {
    const { query = {}, idempotencyKey } = options;
    const request = { method, path, query, body };
    return this.#transport.call(
      idempotencyKey === undefined
        ? request
        : { ...request, headers: { "idempotency-key": idempotencyKey }, isIdempotent: true },
    );
  }
}

async function attempt(handler: (update: Update) => unknown, update: Update): Promise<{ error: unknown } | undefined> {
  try {
    await handler(update);
    return undefined;
  } catch (error) {
    return { error };
  }
}

/** A name as a part of a path. An empty one or dots would name something else. */
function segment(name: string): string {
  if (/^\.*$/.test(name)) {
    throw new RevolveError(`\`${name}\` is not a name`, { code: "invalid_name", remedy: "name one resource" });
  }
  return encodeURIComponent(name);
}
