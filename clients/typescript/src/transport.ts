import { RevolveError } from "./error.js";

/** Longest wait for an answer, and for a cluster that is electing a leader. */
export const REQUEST_TIMEOUT_MS = 10_000;
/** Limits `Retry-After`, so that a wrong header cannot delay a revocation for long. */
const MAX_RETRY_AFTER_MS = 60_000;

/** Nothing was sent. */
export const UNREACHABLE = "unreachable";
/** The connection ended after the request was sent. */
export const OUTCOME_UNKNOWN = "outcome_unknown";
/** The client or the server refused the certificate of the other, or does not speak TLS. */
export const TLS = "tls";

/** A JSON object as the cluster sends it. */
export type Document = Record<string, unknown>;

/** What this package needs of `fetch`. */
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** A token, or what reads it for each call, so that it can be replaced. */
export type TokenSource = string | (() => string | Promise<string>);

/** Where the cluster is and how to reach it. */
export interface ClientOptions {
  /** The nodes, such as `https://node-1:7800`. Any one answers for all. */
  addr: string | readonly string[];
  token: TokenSource;
  /** In the place of the global `fetch`, for example with an authority of your own. */
  fetch?: Fetch;
}

/** A request to whichever server is asked next. */
export interface Request {
  method: string;
  path: string;
  query?: Record<string, string>;
  headers?: Record<string, string>;
  body?: unknown;
  /** Whether the call may be repeated when nobody knows whether it was carried out. */
  isIdempotent?: boolean;
  timeoutMs?: number;
  signal?: AbortSignal | undefined;
}

/** Growing waits with jitter, so that many clients do not return at once. */
export class Backoff {
  readonly #shortestMs: number;
  readonly #longestMs: number;
  #nextMs: number;

  constructor(shortestMs = 100, longestMs = 5_000) {
    this.#shortestMs = shortestMs;
    this.#longestMs = longestMs;
    this.#nextMs = shortestMs;
  }

  reset(): void {
    this.#nextMs = this.#shortestMs;
  }

  /** The next wait. */
  waitMs(): number {
    const longest = this.#nextMs;
    this.#nextMs = Math.min(longest * 2, this.#longestMs);
    return longest * (0.5 + Math.random() / 2);
  }
}

/** Sends requests to the servers of a cluster. Any one answers for all; the one that did so last is asked first. */
export class Transport {
  readonly servers: readonly string[];
  readonly #token: TokenSource;
  readonly #fetch: Fetch;
  #index = 0;

  constructor(options: ClientOptions) {
    const addresses = typeof options.addr === "string" ? options.addr.split(",") : options.addr;
    this.servers = addresses.map((address) => checkedAddress(address.trim()));
    if (this.servers.length === 0) {
      throw invalid("no address is given", "name the nodes of the cluster");
    }
    this.#token = options.token;
    // Browsers want the global function to be called without an object.
    this.#fetch = options.fetch ?? ((url, init) => fetch(url, init));
  }

  /** The same servers for another conversation, which moves on by itself. */
  clone(): Transport {
    return new Transport({ addr: this.servers, token: this.#token, fetch: this.#fetch });
  }

  /** Asks the next server from now on. */
  moveOn(): void {
    this.#index = (this.#index + 1) % this.servers.length;
  }

  /** Sends one request to one server. Returns the document or what is wrong, and throws when `signal` is aborted. */
  async send(request: Request): Promise<Document | RevolveError> {
    const server = this.servers[this.#index] ?? "";
    const query = new URLSearchParams(request.query).toString();
    const headers = new Headers({ ...request.headers, authorization: await this.#authorization() });
    const init: RequestInit = { method: request.method, headers, redirect: "manual" };
    if (request.body !== undefined) {
      headers.set("content-type", "application/json");
      init.body = JSON.stringify(request.body);
    }
    const deadline = new Deadline(request.timeoutMs ?? REQUEST_TIMEOUT_MS, request.signal);
    try {
      const url = `${server}${request.path}${query && `?${query}`}`;
      const response = await this.#fetch(url, { ...init, signal: deadline.signal });
      return read(response, await response.text(), server);
    } catch (error) {
      request.signal?.throwIfAborted();
      if (error instanceof RevolveError) {
        throw error;
      }
      return explain(error, server);
    } finally {
      deadline.clear();
    }
  }

  /**
   * Asks one server after the other, for as long as the call had no effect yet or may be repeated. While the cluster elects a
   * leader, they are asked again. A `Retry-After` beyond the timeout fails the call at once.
   */
  async call(request: Request): Promise<Document> {
    const giveUpAt = performance.now() + REQUEST_TIMEOUT_MS;
    const backoff = new Backoff();
    let lost: RevolveError | undefined;
    for (;;) {
      const errors: RevolveError[] = [];
      for (const _ of this.servers) {
        const answer = await this.send(request);
        if (!(answer instanceof RevolveError)) {
          return answer;
        }
        if (!mayRepeat(answer, request)) {
          throw answer;
        }
        this.moveOn();
        errors.push(answer);
        // A read has no outcome that could matter.
        if (answer.code === OUTCOME_UNKNOWN && request.method !== "GET") {
          lost ??= answer;
        }
        // A rate limit applies to this client, so it must wait before it tries another node.
        if (answer.status === 429) {
          break;
        }
      }
      const retryAfterMs = Math.max(...errors.map((error) => error.retryAfterMs));
      const answered = errors.findLast((error) => error.status !== undefined);
      if (answered === undefined || performance.now() + retryAfterMs > giveUpAt) {
        throw lost ?? answered ?? unanswered(errors);
      }
      await sleep(Math.max(backoff.waitMs(), retryAfterMs), request.signal);
    }
  }

  async #authorization(): Promise<string> {
    const token = (typeof this.#token === "string" ? this.#token : await this.#token()).trim();
    if (!/^[!-~]+$/.test(token)) {
      throw invalid("the token is empty, or holds characters that cannot be sent in a header", "copy it again");
    }
    return `Bearer ${token}`;
  }
}

/** Waits, or throws as soon as `signal` is aborted. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    const abort = () => {
      clearTimeout(timer);
      reject(signal?.reason);
    };
    const timer = setTimeout(() => {
      signal?.removeEventListener("abort", abort);
      resolve();
    }, ms);
    if (signal?.aborted) {
      abort();
    }
    signal?.addEventListener("abort", abort, { once: true });
  });
}

/** The error of a mistake in the options. */
export function invalid(message: string, remedy: string): RevolveError {
  return new RevolveError(message, { code: "invalid_options", remedy });
}

/** A signal that is aborted after a time, or with another signal. */
class Deadline {
  readonly #controller = new AbortController();
  readonly #outer: AbortSignal | undefined;
  readonly #timer: ReturnType<typeof setTimeout>;
  readonly #abort = () => this.#controller.abort(this.#outer?.reason);

  constructor(ms: number, outer: AbortSignal | undefined) {
    this.#outer = outer;
    this.#timer = setTimeout(() => this.#controller.abort(new Error(`no answer within ${ms} ms`)), ms);
    if (outer?.aborted) {
      this.#abort();
    }
    outer?.addEventListener("abort", this.#abort, { once: true });
  }

  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  clear(): void {
    clearTimeout(this.#timer);
    this.#outer?.removeEventListener("abort", this.#abort);
  }
}

export function isLoopback(url: URL): boolean {
  return /^(localhost|127\.\d+\.\d+\.\d+|\[::1\])$/.test(url.hostname);
}

function checkedAddress(address: string): string {
  const url = URL.canParse(address) ? new URL(address) : undefined;
  const extras = url && (url.username || url.password || url.search || url.hash || url.pathname !== "/");
  if (!url?.hostname || extras || !["http:", "https:"].includes(url.protocol)) {
    // The address may hold a password, so it is not repeated.
    throw invalid("an address is not of the form `https://node-1:7800`", "see REVOLVE_ADDR");
  }
  if (url.protocol === "http:" && !isLoopback(url)) {
    const remedy = "write https:// in the place of http://";
    throw new RevolveError(`the token would be sent in plain text to \`${address}\``, { code: "plaintext", remedy });
  }
  return url.origin;
}

function mayRepeat(error: RevolveError, { method, isIdempotent = method === "GET" }: Request): boolean {
  return error.retryable || error.code === TLS || (error.code === OUTCOME_UNKNOWN && isIdempotent);
}

function unanswered(errors: RevolveError[]): RevolveError {
  const causes = errors.map((error) => error.message).join("; ");
  return (
    errors.find((error) => error.code === TLS) ??
    new RevolveError(`no server answers: ${causes}`, { code: UNREACHABLE, remedy: "see REVOLVE_ADDR", retryable: true })
  );
}

function read(response: Response, text: string, server: string): Document | RevolveError {
  const { status } = response;
  const isSuccess = status >= 200 && status < 300;
  const document = parseObject(text || "{}");
  if (isSuccess && document === undefined) {
    const message = `\`${server}\` does not answer as a node of Revolve does`;
    return new RevolveError(message, { code: "unexpected_answer", remedy: "see REVOLVE_ADDR", status });
  }
  return isSuccess && document ? document : problem(document ?? {}, response, server);
}

/** Reads `application/problem+json` (RFC 9457). */
function problem(document: Document, { status, headers }: Response, server: string): RevolveError {
  const text = (name: string) => (typeof document[name] === "string" ? document[name] || undefined : undefined);
  // Without a code, the answer is of a proxy.
  const code = status === 502 || status === 504 ? OUTCOME_UNKNOWN : `http_${status}`;
  const { retryable } = document;
  return new RevolveError(text("detail") ?? text("title") ?? `\`${server}\` answers with status ${status}`, {
    code: text("code") ?? code,
    remedy: text("remedy") ?? "",
    status,
    requestId: text("requestId"),
    retryable: typeof retryable === "boolean" ? retryable : status === 429 || status === 503,
    retryAfterMs: parseRetryAfter(headers.get("retry-after") ?? ""),
  });
}

function parseRetryAfter(header: string): number {
  const ms = /^\d+$/.test(header) ? Number(header) * 1_000 : Date.parse(header) - Date.now();
  return ms > 0 ? Math.min(ms, MAX_RETRY_AFTER_MS) : 0;
}

function parseObject(text: string): Document | undefined {
  try {
    const value: unknown = JSON.parse(text);
    return typeof value === "object" && value !== null && !Array.isArray(value) ? (value as Document) : undefined;
  } catch {
    return undefined;
  }
}

const NEVER_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|EHOSTUNREACH|ENETUNREACH|UND_ERR_CONNECT_TIMEOUT)$/;
const OF_TLS = /CERT|SSL|TLS|SIGNATURE/;

/** Says what went wrong, and whether the server may have carried out the request. */
function explain(error: unknown, server: string): RevolveError {
  const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
  const found = cause instanceof Error && "code" in cause ? String(cause.code) : "";
  const message = `\`${server}\`: ${(cause instanceof Error && cause.message.trim()) || found || String(error)}`;
  if (NEVER_SENT.test(found)) {
    return new RevolveError(message, { code: UNREACHABLE, remedy: "see REVOLVE_ADDR", retryable: true, cause });
  }
  if (OF_TLS.test(found)) {
    return new RevolveError(message, { code: TLS, remedy: "look at the certificates, and see REVOLVE_CACERT", cause });
  }
  return new RevolveError(message, {
    code: OUTCOME_UNKNOWN,
    remedy: "look whether it was done before you repeat it",
    cause,
  });
}
