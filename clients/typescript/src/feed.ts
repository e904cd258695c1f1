import type { Checkpoints } from "./checkpoints.js";
import { describe, RevolveError } from "./error.js";
import { KEY_RING_HEADERS } from "./key-ring.js";
import type { Place } from "./place.js";
import { Backoff, type Document, type Request, sleep, TLS, type Transport } from "./transport.js";
import type { Event, Snapshot, Update } from "./update.js";

/** The maximum time that a server holds a long poll open. It leaves half of a request's timeout for the response. */
export const POLL_SECONDS = 5;
/** The maximum number of events in one response. */
const PAGE_SIZE = 500;
/** How long acknowledgements are batched while more events are pending. */
const ACK_BATCH_MS = 1_000;
/** The time between two polls, after which the cluster may have dropped the instance and its receipts. */
const REPEAT_RECEIPTS_MS = 60_000;
/**
 * After this many consecutive responses without a newer timestamp, the server is assumed to be partitioned from the
 * cluster.
 */
const MAX_STALE_RESPONSES = 3;
/** How long leaving may delay a shutdown. */
const LEAVE_TIMEOUT_MS = 2_000;
/** The default for `patienceMs` when `untilCaughtUp` is set. */
const CAUGHT_UP_PATIENCE_MS = 60_000;

/** The options of `Client.follow` and `Client.handle`. */
export interface FollowOptions {
  /**
   * Stores the position to resume from, such as `new FilePlace("place.json")`. Without it, the subscription starts at
   * the oldest retained event.
   */
  place?: Place;
  /** Defaults to `REVOLVE_INSTANCE`, or else to a generated name. Call `leave` with your own on a clean shutdown. */
  instance?: string;
  /** Stop after this many updates. */
  maxEvents?: number;
  /** Stop once all existing events are handled. */
  untilCaughtUp?: boolean;
  /**
   * How long to keep retrying while no server is available. Defaults to one minute with `untilCaughtUp`, and to no
   * limit otherwise.
   */
  patienceMs?: number;
  /**
   * Follow another consumer's events, or all events with `*`. The token must be allowed to read them. Nothing is
   * acknowledged in this mode.
   */
  observe?: string;
  /** Accept only responses that have a valid checkpoint. */
  checkpoints?: Checkpoints;
  /** Confirms that the application reloads its key rings for every update. A consumer of a key ring must set it. */
  keyRings?: boolean;
  /** Stops the subscription when aborted. */
  signal?: AbortSignal;
  /** Called with the error before each retry, for logging. */
  onRetry?: (error: RevolveError) => void;
}

/** The internal settings that a `RevocationSet` or a `Watcher` overrides. */
export interface FeedDefaults {
  acknowledges: boolean;
  needsSnapshot: boolean;
  pollSeconds: number;
  headers?: Record<string, string>;
  generatedInstance?: string;
}

/**
 * A subscription to the feed. It resumes from its last position on any available server, and never skips an event.
 * `next` keeps returning the same update until `enforced` is called.
 */
export class Feed {
  /** The revision up to which everything is handled. */
  position = 0;
  /** When the last response with a newer timestamp arrived, on the `performance.now()` clock. */
  syncedAt: number | undefined;
  readonly #transport: Transport;
  readonly #options: FollowOptions;
  readonly #patienceMs: number;
  readonly #acknowledges: boolean;
  readonly #pollSeconds: number;
  readonly #observeQuery: Record<string, string>;
  readonly #headers: Record<string, string>;
  readonly #keepsRunning: boolean;
  readonly #hasOwnName: boolean;
  readonly #backoff = new Backoff();
  readonly #emptyPollBackoff = new Backoff();
  #instance: string;
  #hasFailed = false;
  #pending: Update[] = [];
  #fetchedRevision = 0;
  #needsSnapshot: boolean;
  #handledCount = 0;
  #unacknowledged: Range | undefined;
  #acknowledgedAt = performance.now();
  /** On the wall clock, which advances while the host is suspended. */
  #polledAt = Date.now();
  #mayLackReceipts = false;
  #subscription: string | undefined;
  #saved: string | null = null;
  #isCaughtUp = false;
  #gapAt: number | undefined;
  #latestTimestamp = Number.NEGATIVE_INFINITY;
  #staleResponses = 0;
  #delayMs = 0;
  #lastSuccessAt = performance.now();
  #tlsFailures = 0;

  constructor(
    transport: Transport,
    options: FollowOptions,
    defaults: FeedDefaults = { acknowledges: true, needsSnapshot: false, pollSeconds: POLL_SECONDS },
  ) {
    this.#transport = transport;
    const instance = options.instance || globalThis.process?.env.REVOLVE_INSTANCE || "";
    this.#options = options;
    const patience = options.untilCaughtUp ? CAUGHT_UP_PATIENCE_MS : Number.POSITIVE_INFINITY;
    this.#patienceMs = options.patienceMs ?? patience;
    this.#acknowledges = defaults.acknowledges && options.observe === undefined;
    this.#needsSnapshot = defaults.needsSnapshot;
    this.#pollSeconds = defaults.pollSeconds;
    this.#observeQuery = observeQuery(options.observe);
    // Rotations wait for every instance that polls under its name, so a run that stops by itself omits the name.
    this.#keepsRunning = this.#acknowledges && !options.untilCaughtUp && options.maxEvents === undefined;
    this.#hasOwnName = instance !== "";
    // Replicas without names would acknowledge for each other.
    this.#instance = instance || (this.#keepsRunning ? (defaults.generatedInstance ?? crypto.randomUUID()) : "");
    const keyRings = options.keyRings && KEY_RING_HEADERS;
    // Otherwise, a poll without a name counts as a replica that may acknowledge without one.
    const untracked = !this.#keepsRunning && (this.#hasOwnName || !this.#acknowledges) && { "revolve-untracked": "1" };
    this.#headers = { "revolve-renew-token": "1", ...untracked, ...keyRings, ...defaults.headers };
  }

  /** Loads the saved position, if there is one. */
  async open(): Promise<void> {
    this.#saved = (await this.#options.place?.load()) ?? null;
    if (this.#saved !== null) {
      this.#resume(parsePlace(this.#saved));
    }
    if (this.#keepsRunning && !this.#hasOwnName) {
      await this.#save();
    }
  }

  /** Leaves under a generated name that no later process can resume, unless an update has failed. */
  async close(): Promise<void> {
    if (this.#keepsRunning && !this.#hasOwnName && this.#options.place === undefined && !this.#hasFailed) {
      const body = { instance: this.#instance };
      // An instance that fails to leave expires by itself.
      await this.#transport
        .send({ method: "POST", path: "/v1/feed/leave", body, timeoutMs: LEAVE_TIMEOUT_MS })
        .catch(() => {});
    }
  }

  #resume(place: SavedPlace): void {
    // The earlier receipts count only for the name under which they were sent.
    if (!this.#hasOwnName && place.instance) {
      this.#instance = place.instance;
    }
    this.#polledAt = 0;
    this.position = place.revision;
    this.#fetchedRevision = place.revision;
    this.#subscription = place.subscription;
    this.#unacknowledged = place.unacknowledged;
  }

  /** Waits for the next update. Returns `undefined` when the subscription is finished. */
  async next(): Promise<Update | undefined> {
    while (!this.#isFinished()) {
      if (this.#pending.length > 0) {
        return this.#pending[0];
      }
      await this.acknowledge();
      await this.poll();
    }
    while (this.#unacknowledged !== undefined) {
      await this.acknowledge();
    }
    await this.#save();
    return undefined;
  }

  /** Returns the updates that were received but are not enforced yet. */
  pendingUpdates(): readonly Update[] {
    return [...this.#pending];
  }

  /** Removes and returns the pending updates, for a caller that sends their receipts itself. */
  takeUpdates(): Update[] {
    return this.#pending.splice(0);
  }

  /**
   * Marks the update that `next` returned as enforced, and saves the position after it. Acknowledgements are batched
   * until the next poll, or for about a second, because a majority of the nodes must write each one.
   */
  async enforced(): Promise<void> {
    const update = this.#pending.shift();
    if (update === undefined) {
      return;
    }
    const { kind, revision } = update;
    this.#hasFailed = false;
    this.position = this.#pending.length > 0 ? revision : this.#fetchedRevision;
    this.#handledCount += 1;
    if (this.#acknowledges && revision > 0) {
      const [first] = this.#unacknowledged ?? [revision];
      this.#unacknowledged = [kind === "snapshot" ? 1 : first, revision];
    }
    await this.#save();
    if (performance.now() - this.#acknowledgedAt > ACK_BATCH_MS) {
      await this.acknowledge();
    }
  }

  /** Makes one attempt to acknowledge the enforced updates, if there are any. */
  async acknowledge(): Promise<void> {
    if (this.#mayLackReceipts && !this.#needsSnapshot) {
      await this.#repeatReceipts();
    }
    if (this.#unacknowledged && (await this.sendReceipt([this.#unacknowledged], { stage: "enforced" }))) {
      this.#unacknowledged = undefined;
      this.#acknowledgedAt = performance.now();
      this.#backoff.reset();
    }
  }

  /**
   * Acknowledges everything again, because an instance that has left, expired or changed its name has no receipts. The
   * cluster accepts receipts only for revisions that it has sent, and a snapshot counts as sending all of them.
   */
  async #repeatReceipts(): Promise<void> {
    const response = await this.#send({ method: "GET", path: "/v1/feed/snapshot" });
    if (response instanceof RevolveError) {
      this.#retryOrThrow(response);
      return;
    }
    this.#mayLackReceipts = false;
    this.#unacknowledged = [1, this.position];
  }

  /** Makes one attempt to report why the update that `next` returned could not be handled. */
  async failed(error: unknown): Promise<void> {
    const revision = this.#pending[0]?.revision ?? 0;
    this.#hasFailed = true;
    if (this.#acknowledges && revision > 0) {
      await this.sendReceipt([[revision, revision]], { stage: "failed", detail: describe(error) });
    }
  }

  /** Sends one request for the next updates. */
  async poll({ wait = true } = {}): Promise<void> {
    if (this.#needsSnapshot) {
      await this.#fetchSnapshot();
      return;
    }
    // The first poll does not wait, so that the cluster's revision is known immediately.
    const skipsLongPoll =
      this.#options.untilCaughtUp || this.syncedAt === undefined || this.#unacknowledged !== undefined;
    const seconds = skipsLongPoll || !wait ? 0 : this.#pollSeconds;
    const query = { after: `${this.#fetchedRevision}`, wait: `${seconds}s`, limit: `${PAGE_SIZE}` };
    const sentAt = performance.now();
    const response = await this.#verifyCheckpoint(await this.#send({ method: "GET", path: "/v1/feed", query }));
    if (response instanceof RevolveError && response.code !== "history_gone") {
      this.#retryOrThrow(response);
      return;
    }
    this.#recordSuccess();
    if (response instanceof RevolveError || this.#hasNewSubscription(response)) {
      this.#needsSnapshot = true;
      return;
    }
    const wasAbsent = Date.now() - this.#polledAt > REPEAT_RECEIPTS_MS;
    this.#mayLackReceipts ||= wasAbsent && this.#keepsRunning && this.position > 0;
    this.#polledAt = Date.now();
    this.#enqueueEvents(response);
    if (this.#pending.length > 0 || performance.now() - sentAt >= seconds * 500) {
      this.#emptyPollBackoff.reset();
    } else {
      // The server returned early without events, so back off to avoid a busy loop.
      this.#delayMs = this.#emptyPollBackoff.waitMs();
    }
    if (this.#pending.length === 0) {
      this.position = this.#fetchedRevision;
      await this.#save();
    }
  }

  async #fetchSnapshot(): Promise<void> {
    const response = await this.#send({ method: "GET", path: "/v1/feed/snapshot" });
    if (response instanceof RevolveError) {
      this.#retryOrThrow(response);
      return;
    }
    this.#recordSuccess();
    const { revision, versions, subscription } = response as unknown as SnapshotResponse;
    if (revision < this.#fetchedRevision) {
      this.#failOver(new RevolveError("the server's snapshot is older than the last revision received"));
      return;
    }
    this.#needsSnapshot = false;
    this.#fetchedRevision = revision;
    this.#subscription = subscription;
    this.#pending.push({ kind: "snapshot", revision, versions });
  }

  #enqueueEvents(response: Document): void {
    const { events, upTo, at, subscription } = response as unknown as FeedResponse;
    for (const event of events) {
      if (event.revision <= this.#fetchedRevision) {
        continue;
      }
      if (event.previousRevision > this.#fetchedRevision) {
        this.#handleGap(event);
        return;
      }
      this.#fetchedRevision = event.revision;
      this.#pending.push(event);
    }
    this.#gapAt = undefined;
    this.#isCaughtUp = events.length === 0;
    this.#subscription = subscription;
    this.#recordTimestamp(Date.parse(at), upTo);
    this.#fetchedRevision = Math.max(this.#fetchedRevision, upTo);
  }

  /**
   * Returns whether the consumer's set of credentials has changed. That requires a snapshot, because the events do not
   * cover the history of an added credential.
   */
  #hasNewSubscription(response: Document): boolean {
    const { subscription } = response as unknown as FeedResponse;
    return this.#subscription !== undefined && subscription !== undefined && subscription !== this.#subscription;
  }

  #recordTimestamp(timestamp: number, revision: number): void {
    if (revision >= this.#fetchedRevision && timestamp > this.#latestTimestamp) {
      this.#latestTimestamp = timestamp;
      this.syncedAt = performance.now();
      this.#staleResponses = 0;
      return;
    }
    this.#staleResponses += 1;
    if (this.#staleResponses >= MAX_STALE_RESPONSES) {
      this.#staleResponses = 0;
      this.#failOver(new RevolveError("the server appears to be partitioned from the cluster"));
    }
  }

  #handleGap(event: Event): void {
    const { revision, previousRevision } = event;
    const gap = `event ${revision} follows ${previousRevision}, but the last revision received is ${this.#fetchedRevision}`;
    const remedy = "delete the saved position to start over";
    const error = new RevolveError(`the feed has a gap: ${gap}`, { code: "gap", remedy });
    if (this.#gapAt === revision) {
      throw error;
    }
    this.#gapAt = revision;
    this.#failOver(error);
  }

  /** Returns the response, or an error if its checkpoint is invalid. */
  async #verifyCheckpoint(response: Document | RevolveError): Promise<Document | RevolveError> {
    const { checkpoints } = this.#options;
    if (checkpoints === undefined || response instanceof RevolveError) {
      return response;
    }
    const checkpoint = String(response.checkpoint ?? "");
    if (!checkpoints.knowsKey(checkpoint)) {
      const keys = await this.#send({ method: "GET", path: "/.well-known/jwks.json" });
      if (keys instanceof RevolveError) {
        return keys;
      }
      checkpoints.learnKeys(keys);
    }
    try {
      await checkpoints.verify(checkpoint);
      return response;
    } catch (error) {
      if (error instanceof RevolveError) {
        return error;
      }
      throw error;
    }
  }

  /** Sends a receipt for ranges of events. Returns `false` if it must be sent again. */
  async sendReceipt(ranges: Range[], receipt: { stage: string; detail?: string }): Promise<boolean> {
    const instance = this.#instance;
    const body = {
      ...receipt,
      ranges: ranges.map(([first, last]) => ({ first, last })),
      ...(instance && { instance }),
    };
    const response = await this.#send({ method: "POST", path: "/v1/feed/acknowledgements", body });
    // The subscription may have changed since the event was sent.
    if (response instanceof RevolveError && response.code !== "not_subscribed") {
      this.#retryOrThrow(response);
      return false;
    }
    return true;
  }

  #isFinished(): boolean {
    const { maxEvents, untilCaughtUp } = this.#options;
    return this.#handledCount === maxEvents || Boolean(untilCaughtUp && this.#isCaughtUp && this.#pending.length === 0);
  }

  async #save(): Promise<void> {
    const place: SavedPlace = {
      revision: this.position,
      subscription: this.#subscription,
      unacknowledged: this.#unacknowledged,
      instance: this.#hasOwnName ? undefined : this.#instance || undefined,
    };
    const text = JSON.stringify(place);
    if (text !== this.#saved) {
      await this.#options.place?.save(text);
      this.#saved = text;
    }
  }

  async #send(request: Request): Promise<Document | RevolveError> {
    const { signal } = this.#options;
    const delay = this.#delayMs;
    this.#delayMs = 0;
    if (delay > 0) {
      await sleep(delay, signal);
    }
    const query = { ...request.query, ...this.#observeQuery };
    const isNamed = this.#keepsRunning && /^[ -~]+$/.test(this.#instance);
    const headers = { ...(isNamed && { "revolve-instance": this.#instance }), ...this.#headers };
    return this.#transport.send({ ...request, query, headers, signal });
  }

  #recordSuccess(): void {
    this.#lastSuccessAt = performance.now();
    this.#tlsFailures = 0;
    // While acknowledgements are failing, a successful poll does not show that the cluster has recovered.
    if (this.#unacknowledged === undefined) {
      this.#backoff.reset();
    }
  }

  /** Fails over to the next server, or throws if the error is permanent or `patienceMs` has elapsed. */
  #retryOrThrow(error: RevolveError): void {
    const isTls = error.code === TLS;
    this.#tlsFailures = isTls ? this.#tlsFailures + 1 : 0;
    // A TLS error gets a few retries, because the certificate files are read again and may have been renewed.
    const isTransient = isTls ? this.#tlsFailures <= this.#transport.servers.length : isTransientError(error);
    if (!isTransient || performance.now() - this.#lastSuccessAt >= this.#patienceMs) {
      throw error;
    }
    this.#failOver(error);
  }

  #failOver(error: RevolveError): void {
    this.#options.onRetry?.(error);
    this.#transport.failOver();
    this.#delayMs = Math.max(this.#backoff.waitMs(), error.retryAfterMs);
  }
}

/** An inclusive range of revisions. */
export type Range = [number, number];

interface SavedPlace {
  revision: number;
  subscription: string | undefined;
  unacknowledged: Range | undefined;
  instance: string | undefined;
}

interface FeedResponse {
  events: Event[];
  upTo: number;
  at: string;
  subscription?: string;
}

interface SnapshotResponse extends Omit<Snapshot, "kind"> {
  subscription?: string;
}

function observeQuery(observe: string | undefined): Record<string, string> {
  if (observe === undefined) {
    return {};
  }
  return observe === "*" ? { all: "true" } : { consumer: observe };
}

export function isTransientError(error: RevolveError): boolean {
  // Only the cluster can refuse permanently. A proxy may respond with any status while it is being reconfigured.
  const isFromProxy = error.code === "unexpected_answer" || error.code === `http_${error.status}`;
  return error.retryable || error.status === undefined || error.status >= 500 || isFromProxy;
}

function parsePlace(text: string): SavedPlace {
  try {
    const place = JSON.parse(text);
    if (Number.isSafeInteger(place.revision)) {
      return place;
    }
  } catch {
    // Malformed JSON gets the same error as an invalid revision.
  }
  throw new RevolveError("failed to parse the saved feed position", {
    code: "invalid_place",
    remedy: "delete it to start over",
  });
}
