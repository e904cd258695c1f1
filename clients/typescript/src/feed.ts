import type { Checkpoints } from "./checkpoints.js";
import { describe, RevolveError } from "./error.js";
import { KEY_RING_HEADERS } from "./key-ring.js";
import type { Place } from "./place.js";
import { Backoff, type Document, REQUEST_TIMEOUT_MS, type Request, sleep, TLS, type Transport } from "./transport.js";
import type { Event, Snapshot, Update } from "./update.js";

/** How long a server waits for an event before it says that there is none, at most. */
export const POLL_SECONDS = 10;
/** Most events in one answer. */
const PAGE_EVENTS = 500;
/** Longest time for which acknowledgements are collected while there are events in hand. */
const ACKNOWLEDGE_MS = 1_000;
/** Answers in a row with the same instant, after which the server counts as cut off from the others. */
const REPEATED_INSTANTS = 3;
/** Default of `patienceMs` with `untilCaughtUp`. */
const CAUGHT_UP_PATIENCE_MS = 60_000;

/** How to follow the feed. Everything may be left out. */
export interface FollowOptions {
  /** Where to go on, such as `new FilePlace("place.json")`. Without one, it begins with the first event that is kept. */
  place?: Place;
  /** The name of this instance, when the consumer has several. Call `leave` with it on a clean shutdown. */
  instance?: string;
  /** End after so many. */
  maxEvents?: number;
  /** End when everything so far is handled. */
  untilCaughtUp?: boolean;
  /** Time without any server before giving up; for ever unless given. */
  patienceMs?: number;
  /** Another consumer, or `*` for all events, with a token that may read them. Nothing is acknowledged then. */
  observe?: string;
  /** Use only answers whose checkpoint is good. */
  checkpoints?: Checkpoints;
  /** Confirms that the application reloads its key rings for every update. A consumer of a key ring must set it. */
  keyRings?: boolean;
  /** Ends it. */
  signal?: AbortSignal;
  /** Is told why, each time when the feed is lost and tried again: for your log. */
  onRetry?: (why: RevolveError) => void;
}

/** What a `RevocationSet` or a `Watcher` wants otherwise. */
export interface FeedDefaults {
  acknowledges: boolean;
  needsSnapshot: boolean;
  pollSeconds: number;
  headers?: Record<string, string>;
}

/**
 * A subscription of the feed: it goes on where it stopped, at whichever server answers, and skips nothing. `next` returns an
 * update, which stays the next one until `enforced` is called.
 */
export class Feed {
  /** The revision up to which everything is handled. */
  position = 0;
  /** When the cluster last said something new, by `performance.now()`. */
  heardAt: number | undefined;
  readonly #transport: Transport;
  readonly #options: FollowOptions;
  readonly #patienceMs: number;
  readonly #acknowledges: boolean;
  readonly #pollSeconds: number;
  readonly #whose: Record<string, string>;
  readonly #headers: Record<string, string>;
  readonly #backoff = new Backoff();
  readonly #hurried = new Backoff();
  #waiting: Update[] = [];
  #fetched = 0;
  #needsSnapshot: boolean;
  #handled = 0;
  #unacknowledged: Range | undefined;
  #acknowledgedAt = performance.now();
  #subscription: string | undefined;
  #saved: string | null = null;
  #isCaughtUp = false;
  #gapAt: number | undefined;
  #instant = Number.NEGATIVE_INFINITY;
  #repeatedInstants = 0;
  #delayMs = 0;
  #reachedAt = performance.now();
  #tlsFailures = 0;

  constructor(
    transport: Transport,
    options: FollowOptions,
    defaults: FeedDefaults = { acknowledges: true, needsSnapshot: false, pollSeconds: POLL_SECONDS },
  ) {
    this.#transport = transport;
    this.#options = options;
    const patience = options.untilCaughtUp ? CAUGHT_UP_PATIENCE_MS : Number.POSITIVE_INFINITY;
    this.#patienceMs = options.patienceMs ?? patience;
    this.#acknowledges = defaults.acknowledges && options.observe === undefined;
    this.#needsSnapshot = defaults.needsSnapshot;
    this.#pollSeconds = defaults.pollSeconds;
    this.#whose = whose(options.observe);
    // Rotations wait for an instance that polls under its name, so a run that ends by itself does not.
    const keepsRunning = this.#acknowledges && !options.untilCaughtUp && options.maxEvents === undefined;
    const { instance = "" } = options;
    const named = keepsRunning && /^[ -~]+$/.test(instance) ? { "revolve-instance": instance } : {};
    const keyRings = options.keyRings && KEY_RING_HEADERS;
    this.#headers = { "revolve-renew-token": "1", ...named, ...keyRings, ...defaults.headers };
  }

  /** Goes on at the saved place. */
  async open(): Promise<void> {
    this.#saved = (await this.#options.place?.load()) ?? null;
    if (this.#saved === null) {
      return;
    }
    const place = parsePlace(this.#saved);
    this.position = place.revision;
    this.#fetched = place.revision;
    this.#subscription = place.subscription;
    this.#unacknowledged = place.unacknowledged;
  }

  /** Waits for the next update; `undefined` at the end. */
  async next(): Promise<Update | undefined> {
    while (!this.#isAtEnd()) {
      if (this.#waiting.length > 0) {
        return this.#waiting[0];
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

  /** The updates that came and are not enforced yet. */
  inHand(): readonly Update[] {
    return [...this.#waiting];
  }

  /** Removes the updates in hand, for a caller that sends their receipts itself. */
  takeUpdates(): Update[] {
    return this.#waiting.splice(0);
  }

  /**
   * Saves the place behind the update that `next` returned. It is acknowledged before the next request for more, or after a
   * second: together with others, because each acknowledgement is written by a majority of the nodes.
   */
  async enforced(): Promise<void> {
    const update = this.#waiting.shift();
    if (update === undefined) {
      return;
    }
    const { kind, revision } = update;
    this.position = this.#waiting.length > 0 ? revision : this.#fetched;
    this.#handled += 1;
    if (this.#acknowledges && revision > 0) {
      const [first] = this.#unacknowledged ?? [revision];
      this.#unacknowledged = [kind === "snapshot" ? 1 : first, revision];
    }
    await this.#save();
    if (performance.now() - this.#acknowledgedAt > ACKNOWLEDGE_MS) {
      await this.acknowledge();
    }
  }

  /** Tries once to tell the cluster what is enforced, if there is anything to tell. */
  async acknowledge(): Promise<void> {
    if (this.#unacknowledged && (await this.sendReceipt([this.#unacknowledged], { stage: "enforced" }))) {
      this.#unacknowledged = undefined;
      this.#acknowledgedAt = performance.now();
      this.#backoff.reset();
    }
  }

  /** Tries once to tell the cluster why the update that `next` returned could not be handled. */
  async failed(error: unknown): Promise<void> {
    const revision = this.#waiting[0]?.revision ?? 0;
    if (this.#acknowledges && revision > 0) {
      await this.sendReceipt([[revision, revision]], { stage: "failed", detail: describe(error) });
    }
  }

  /** Asks once for what comes next. */
  async poll({ wait = true } = {}): Promise<void> {
    if (this.#needsSnapshot) {
      await this.#fetchSnapshot();
      return;
    }
    // The first answer says at once how far the cluster is.
    const isUrgent = this.#options.untilCaughtUp || this.heardAt === undefined || this.#unacknowledged !== undefined;
    const seconds = isUrgent || !wait ? 0 : this.#pollSeconds;
    const query = { after: `${this.#fetched}`, wait: `${seconds}s`, limit: `${PAGE_EVENTS}` };
    const askedAt = performance.now();
    const timeoutMs = seconds * 1_000 + REQUEST_TIMEOUT_MS;
    const answer = await this.#verified(await this.#send({ method: "GET", path: "/v1/feed", query, timeoutMs }));
    if (answer instanceof RevolveError && answer.code !== "history_gone") {
      this.#retryOrThrow(answer);
      return;
    }
    this.#noteSuccess();
    if (answer instanceof RevolveError || this.#hasNewSubscription(answer)) {
      this.#needsSnapshot = true;
      return;
    }
    this.#take(answer);
    if (this.#waiting.length > 0 || performance.now() - askedAt >= seconds * 500) {
      this.#hurried.reset();
    } else {
      // The server did not wait, so that this side must.
      this.#delayMs = this.#hurried.waitMs();
    }
    if (this.#waiting.length === 0) {
      this.position = this.#fetched;
      await this.#save();
    }
  }

  async #fetchSnapshot(): Promise<void> {
    const answer = await this.#send({ method: "GET", path: "/v1/feed/snapshot" });
    if (answer instanceof RevolveError) {
      this.#retryOrThrow(answer);
      return;
    }
    this.#noteSuccess();
    const { revision, versions, subscription } = answer as unknown as SnapshotAnswer;
    if (revision < this.#fetched) {
      this.#moveOn(new RevolveError("the server is behind"));
      return;
    }
    this.#needsSnapshot = false;
    this.#fetched = revision;
    this.#subscription = subscription;
    this.#waiting.push({ kind: "snapshot", revision, versions });
  }

  #take(answer: Document): void {
    const { events, upTo, at, subscription } = answer as unknown as FeedAnswer;
    for (const event of events) {
      if (event.revision <= this.#fetched) {
        continue;
      }
      if (event.previousRevision > this.#fetched) {
        this.#noteGap(event);
        return;
      }
      this.#fetched = event.revision;
      this.#waiting.push(event);
    }
    this.#gapAt = undefined;
    this.#isCaughtUp = events.length === 0;
    this.#subscription = subscription;
    this.#noteInstant(Date.parse(at), upTo);
    this.#fetched = Math.max(this.#fetched, upTo);
  }

  /** Whether the consumer is told of other credentials than before: what happened to them earlier is not in the events. */
  #hasNewSubscription(answer: Document): boolean {
    const { subscription } = answer as unknown as FeedAnswer;
    return this.#subscription !== undefined && subscription !== undefined && subscription !== this.#subscription;
  }

  #noteInstant(instant: number, revision: number): void {
    if (revision >= this.#fetched && instant > this.#instant) {
      this.#instant = instant;
      this.heardAt = performance.now();
      this.#repeatedInstants = 0;
      return;
    }
    this.#repeatedInstants += 1;
    if (this.#repeatedInstants >= REPEATED_INSTANTS) {
      this.#repeatedInstants = 0;
      this.#moveOn(new RevolveError("the server is cut off from the others"));
    }
  }

  #noteGap(event: Event): void {
    const { revision, previousRevision } = event;
    const gap = `event ${revision} follows ${previousRevision}, but only ${this.#fetched} is held`;
    const remedy = "remove the saved place to begin anew";
    const error = new RevolveError(`the feed has a gap: ${gap}`, { code: "gap", remedy });
    if (this.#gapAt === revision) {
      throw error;
    }
    this.#gapAt = revision;
    this.#moveOn(error);
  }

  /** The answer, or what is wrong with its checkpoint. */
  async #verified(answer: Document | RevolveError): Promise<Document | RevolveError> {
    const { checkpoints } = this.#options;
    if (checkpoints === undefined || answer instanceof RevolveError) {
      return answer;
    }
    const checkpoint = String(answer.checkpoint ?? "");
    if (!checkpoints.knowsKey(checkpoint)) {
      const keys = await this.#send({ method: "GET", path: "/.well-known/jwks.json" });
      if (keys instanceof RevolveError) {
        return keys;
      }
      checkpoints.learnKeys(keys);
    }
    try {
      await checkpoints.verify(checkpoint);
      return answer;
    } catch (error) {
      if (error instanceof RevolveError) {
        return error;
      }
      throw error;
    }
  }

  /** Sends a receipt for ranges of events. Returns whether nothing is left to do. */
  async sendReceipt(ranges: Range[], receipt: { stage: string; detail?: string }): Promise<boolean> {
    const { instance } = this.#options;
    const body = {
      ...receipt,
      ranges: ranges.map(([first, last]) => ({ first, last })),
      ...(instance && { instance }),
    };
    const answer = await this.#send({ method: "POST", path: "/v1/feed/acknowledgements", body });
    // The subscription may have changed since the event was sent.
    if (answer instanceof RevolveError && answer.code !== "not_subscribed") {
      this.#retryOrThrow(answer);
      return false;
    }
    return true;
  }

  #isAtEnd(): boolean {
    const { maxEvents, untilCaughtUp } = this.#options;
    return this.#handled === maxEvents || Boolean(untilCaughtUp && this.#isCaughtUp && this.#waiting.length === 0);
  }

  async #save(): Promise<void> {
    const place: SavedPlace = {
      revision: this.position,
      subscription: this.#subscription,
      unacknowledged: this.#unacknowledged,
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
    const query = { ...request.query, ...this.#whose };
    return this.#transport.send({ ...request, query, headers: this.#headers, signal });
  }

  #noteSuccess(): void {
    this.#reachedAt = performance.now();
    this.#tlsFailures = 0;
    // While acknowledgements are refused, only they say when the cluster has recovered.
    if (this.#unacknowledged === undefined) {
      this.#backoff.reset();
    }
  }

  /** Throws what another attempt does not solve. */
  #retryOrThrow(error: RevolveError): void {
    const isTls = error.code === TLS;
    this.#tlsFailures = isTls ? this.#tlsFailures + 1 : 0;
    // The files may hold new certificates, which are read again after a failure.
    const isTransient = isTls ? this.#tlsFailures <= this.#transport.servers.length : mayPass(error);
    if (!isTransient || performance.now() - this.#reachedAt >= this.#patienceMs) {
      throw error;
    }
    this.#moveOn(error);
  }

  #moveOn(why: RevolveError): void {
    this.#options.onRetry?.(why);
    this.#transport.moveOn();
    this.#delayMs = Math.max(this.#backoff.waitMs(), why.retryAfterMs);
  }
}

/** First and last revision, both included. */
export type Range = [number, number];

interface SavedPlace {
  revision: number;
  subscription: string | undefined;
  unacknowledged: Range | undefined;
}

interface FeedAnswer {
  events: Event[];
  upTo: number;
  at: string;
  subscription?: string;
}

interface SnapshotAnswer extends Omit<Snapshot, "kind"> {
  subscription?: string;
}

function whose(observe: string | undefined): Record<string, string> {
  if (observe === undefined) {
    return {};
  }
  return observe === "*" ? { all: "true" } : { consumer: observe };
}

function mayPass(error: RevolveError): boolean {
  return error.retryable || error.status === undefined || error.status >= 500 || error.code === "unexpected_answer";
}

function parsePlace(text: string): SavedPlace {
  try {
    const place = JSON.parse(text);
    if (Number.isSafeInteger(place.revision)) {
      return place;
    }
  } catch {
    // Said below.
  }
  throw new RevolveError("the saved place cannot be read", {
    code: "invalid_place",
    remedy: "remove it to begin anew",
  });
}
