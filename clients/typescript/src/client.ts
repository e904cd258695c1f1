import { RevolveError } from "./error.js";
import { Feed, type FollowOptions } from "./feed.js";
import { KEY_RING_HEADERS, KeyRing } from "./key-ring.js";
import { RevocationSet, type RevocationSetOptions } from "./revocation-set.js";
import { Backoff, type ClientOptions, type Document, sleep, Transport } from "./transport.js";
import type { Update } from "./update.js";
import { Watcher, type WatchOptions } from "./watcher.js";

/** The minimum and maximum delay before a failed handler is retried. */
const HANDLER_BACKOFF_MS = [1_000, 60_000] as const;
/** The maximum number of rows requested per page. */
const PAGE_SIZE = "500";

/** A declared resource and its status. */
export interface Resource {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: { readonly name: string };
  readonly spec: Document;
  readonly status?: Document;
}

/** What to revoke, and why. Specify a credential, an identity or a grant. */
export interface RevocationRequest {
  credential?: string;
  /** The version of the credential to revoke. Defaults to all versions. */
  version?: number;
  identity?: string;
  grant?: string;
  /** An RFC 5280 reason code, such as `key-compromise`. */
  reasonCode: string;
  reason: string;
  /** How long consumers have to acknowledge the revocation, such as `15m`. */
  ackWithin?: string;
}

/** An accepted revocation. */
export interface Revocation {
  readonly id: string;
  /** The revisions of the feed events that notify consumers. */
  readonly revisions: readonly number[];
}

/** The current value of a credential. Printing it shows only the version and the username. */
export class Secret {
  readonly version: number;
  readonly username: string | null;
  readonly #response: Document;

  constructor(response: Document) {
    this.version = Number(response.version);
    this.username = (response.username as string | undefined) ?? null;
    this.#response = response;
  }

  get password(): string | null {
    return (this.#response.password as string | undefined) ?? null;
  }

  /** All secrets by name, for credentials that consist of more than a password. */
  get secrets(): Readonly<Record<string, string>> {
    return (this.#response.secrets ?? {}) as Record<string, string>;
  }

  /** The connection parameters, such as `host`, `port` and `dbname`. */
  get connection(): Readonly<Document> {
    return (this.#response.connection ?? {}) as Document;
  }
}

/** The parameters of a new lease. */
export interface LeaseRequest {
  target: string;
  /** A role that a lease template offers at the target. */
  role: string;
  /** The task that the lease belongs to. Ending the task revokes the lease. */
  task: string;
  /** The step of the task that the lease belongs to. Ending the step revokes the lease. */
  step?: string;
  /** The lease's lifetime, such as `15m`. Defaults to the longest that the template allows. */
  ttl?: string;
  /** Defaults to the token's identity. */
  identity?: string;
}

/** A login that was created for one task. Printing it does not show the password. */
export class Lease {
  readonly id: string;
  readonly username: string;
  /** When the lease expires, unless it is renewed. */
  readonly expires: Date;
  readonly #response: Document;

  constructor(response: Document) {
    this.id = String(response.id);
    this.username = String(response.username);
    this.expires = new Date(String(response.expires));
    this.#response = response;
  }

  get password(): string {
    return String(this.#response.password);
  }

  /** The connection parameters, such as `host`, `port` and `dbname`. */
  get connection(): Readonly<Document> {
    return (this.#response.connection ?? {}) as Document;
  }
}

/** A client for a Revolve cluster. */
export class Client {
  readonly #transport: Transport;

  constructor(options: ClientOptions) {
    this.#transport = new Transport(options);
  }

  /**
   * Yields this consumer's updates as they arrive. By default, it runs indefinitely.
   *
   * An event is acknowledged as enforced, and the position is saved, when the loop requests the next one. If the loop
   * exits before that, through an exception or `break`, the event is delivered again at the next start.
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
    } finally {
      await feed.close();
    }
  }

  /**
   * Calls `handler` with each update as it arrives. By default, it runs indefinitely.
   *
   * An event is acknowledged as enforced when the handler returns. If the handler throws, the client reports the
   * failure and its message to the cluster, and retries the same event with exponential backoff.
   */
  async handle(handler: (update: Update) => unknown, options: FollowOptions = {}): Promise<void> {
    const backoff = new Backoff(...HANDLER_BACKOFF_MS);
    const { signal } = options;
    const feed = new Feed(this.#transport.clone(), options);
    try {
      await feed.open();
      for (let update = await feed.next(); update !== undefined; update = await feed.next()) {
        const failure = await runHandler(handler, update);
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
    } finally {
      await feed.close();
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
    // One transport serves both, so that a login is not requested from a node that the feed has found unresponsive.
    const client = new Client(this.#transport.options);
    return Watcher.start(client, client.#transport, credentials, options, client.#readSecret.bind(client));
  }

  /** Caches this consumer's revocations in memory, so that requests can be checked without a network call. */
  revocationSet(options: RevocationSetOptions = {}): RevocationSet {
    return new RevocationSet(this.#transport, options);
  }

  /** Returns one resource, for example `get("credentials", "orders-db")`. */
  async get(collection: string, name: string): Promise<Resource> {
    return (await this.call("GET", `/v1/${segment(collection)}/${segment(name)}`)) as unknown as Resource;
  }

  /** Yields all resources in a collection such as `credentials`, `consumers` or `targets`, fetching pages as needed. */
  async *list(collection: string): AsyncGenerator<Resource, void, undefined> {
    let after: string | null = null;
    do {
      const query: Record<string, string> = { limit: PAGE_SIZE, ...(after !== null && { after }) };
      const response = await this.call("GET", `/v1/${segment(collection)}`, undefined, { query });
      yield* response.items as Resource[];
      after = (response.next as string | null | undefined) ?? null;
    } while (after !== null);
  }

  /**
   * Applies resources atomically, and returns the changes. `{ env: "NAME" }` in a resource refers to
   * `options.secrets.NAME`.
   */
  async apply(
    resources: readonly object[],
    options: { secrets?: Record<string, string>; dryRun?: boolean } = {},
  ): Promise<Document[]> {
    const { secrets = {}, dryRun = false } = options;
    const body = { resources, secrets, dryRun };
    const response = await this.#transport.call({ method: "POST", path: "/v1/apply", body, isIdempotent: true });
    return response.changes as Document[];
  }

  /** Deletes a resource. Fails if another resource depends on it. */
  async delete(collection: string, name: string): Promise<void> {
    await this.call("DELETE", `/v1/${segment(collection)}/${segment(name)}`);
  }

  /** Returns the current value of a credential. */
  async secret(credential: string, options: { signal?: AbortSignal } = {}): Promise<Secret> {
    return this.#readSecret(credential, {}, options.signal);
  }

  async #readSecret(credential: string, headers: Record<string, string>, signal?: AbortSignal): Promise<Secret> {
    const path = `/v1/credentials/${segment(credential)}/secret`;
    return new Secret(await this.#transport.call({ method: "GET", path, headers, signal }));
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
   * Creates a login for one task, passes it to `use`, and revokes it when `use` returns or throws. If the revocation
   * fails, `onLeft` receives the error, and the login stays valid until the lease expires.
   */
  async lease<T>(
    request: LeaseRequest,
    use: (login: Lease) => T | Promise<T>,
    options: { onLeft?: (error: unknown) => void } = {},
  ): Promise<T> {
    const idempotencyKey = crypto.randomUUID();
    const login = new Lease(await this.call("POST", "/v1/leases", request, { idempotencyKey }));
    try {
      return await use(login);
    } finally {
      const body = { id: login.id, reason: "the task has ended" };
      const revocation = this.#transport.call({ method: "POST", path: "/v1/leases/end", body, isIdempotent: true });
      await revocation.catch((error: unknown) => options.onLeft?.(error));
    }
  }

  /**
   * Revokes a credential, one of its versions, all credentials of an identity, or a grant.
   *
   * Returns once the cluster has recorded the revocation. Use `call("GET", "/v1/revocations/ID")` to check its
   * progress. After an `outcome_unknown` error, it is safe to retry with the same `idempotencyKey`.
   */
  async revoke(request: RevocationRequest, options: { idempotencyKey?: string } = {}): Promise<Revocation> {
    const { idempotencyKey = crypto.randomUUID() } = options;
    return (await this.call("POST", "/v1/revocations", request, { idempotencyKey })) as unknown as Revocation;
  }

  /** Lifts a hold. No other kind of revocation can be lifted. */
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

  /** Calls any other endpoint in the cluster's `/openapi.json`, for example `call("GET", "/v1/status")`. */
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

async function runHandler(
  handler: (update: Update) => unknown,
  update: Update,
): Promise<{ error: unknown } | undefined> {
  try {
    await handler(update);
    return undefined;
  } catch (error) {
    return { error };
  }
}

/** Encodes a name as a path segment. A name that is empty or consists of dots would address a different endpoint. */
function segment(name: string): string {
  if (/^\.*$/.test(name)) {
    throw new RevolveError(`\`${name}\` is not a valid name`, {
      code: "invalid_name",
      remedy: "pass the name of a resource",
    });
  }
  return encodeURIComponent(name);
}
