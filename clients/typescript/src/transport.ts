import { RevolveError } from "./error.js";

/** The timeout for a response, and for retries while the cluster elects a leader. */
export const REQUEST_TIMEOUT_MS = 10_000;
/** Limits `Retry-After`, so that a wrong header cannot delay a revocation for long. */
const MAX_RETRY_AFTER_MS = 60_000;

/** The request was not sent. */
export const UNREACHABLE = "unreachable";
/** The connection failed after the request was sent, so the request may have taken effect. */
export const OUTCOME_UNKNOWN = "outcome_unknown";
/** One side rejected the other's certificate, or does not speak TLS. */
export const TLS = "tls";

/** A JSON object as the cluster sends it. */
export type Document = Record<string, unknown>;

/** The subset of `fetch` that this package uses. */
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** A token, or a function that is called for each request so that the token can be replaced. */
export type TokenSource = string | (() => string | Promise<string>);

/** The connection settings of a `Client`. */
export interface ClientOptions {
  /** The addresses of the nodes, such as `https://node-1:7800`. Any node can serve any request. */
  addr: string | readonly string[];
  token: TokenSource;
  /** Replaces the global `fetch`, for example to trust a private CA. */
  fetch?: Fetch;
}

/** A request that can be sent to any server. */
export interface Request {
  method: string;
  path: string;
  query?: Record<string, string>;
  headers?: Record<string, string>;
  body?: unknown;
  /** Whether the request is safe to retry when its outcome is unknown. */
  isIdempotent?: boolean;
  timeoutMs?: number;
  signal?: AbortSignal | undefined;
}

/** Exponential backoff with jitter, so that clients do not all retry at the same time. */
export class Backoff {
  readonly #minMs: number;
  readonly #maxMs: number;
  #nextMs: number;

  constructor(minMs = 100, maxMs = 5_000) {
    this.#minMs = minMs;
    this.#maxMs = maxMs;
    this.#nextMs = minMs;
  }

  reset(): void {
    this.#nextMs = this.#minMs;
  }

  /** Returns the next delay. */
  waitMs(): number {
    const ceilingMs = this.#nextMs;
    this.#nextMs = Math.min(ceilingMs * 2, this.#maxMs);
    return ceilingMs * (0.5 + Math.random() / 2);
  }
}

/** Sends requests to a cluster. Any server can serve any request, and the one that responded last is tried first. */
export class Transport {
  readonly servers: readonly string[];
  readonly #token: TokenSource;
  readonly #fetch: Fetch;
  #index = 0;

  constructor(options: ClientOptions) {
    const addresses = typeof options.addr === "string" ? options.addr.split(",") : options.addr;
    this.servers = addresses.map((address) => parseAddress(address.trim()));
    if (this.servers.length === 0) {
      throw invalid("no address is configured", "pass the addresses of the cluster's nodes");
    }
    this.#token = options.token;
    // Browsers reject the global `fetch` when it is called as a method of another object.
    this.#fetch = options.fetch ?? ((url, init) => fetch(url, init));
  }

  get options(): ClientOptions {
    return { addr: this.servers, token: this.#token, fetch: this.#fetch };
  }

  /** Returns a transport for the same servers that fails over independently of this one. */
  clone(): Transport {
    return new Transport(this.options);
  }

  /** Switches to the next server for subsequent requests. */
  failOver(): void {
    this.#index = (this.#index + 1) % this.servers.length;
  }

  /** Sends one request to one server. Returns the response body or an error, and throws if `signal` is aborted. */
  async send(request: Request): Promise<Document | RevolveError> {
    const sent = await this.#authorization();
    const result = await this.#sendWith(sent, request);
    if (!(result instanceof RevolveError && result.status === 401)) {
      return result;
    }
    // A long poll can outlast its token, which is revoked once it has been replaced.
    const current = await this.#authorization();
    return current === sent ? result : this.#sendWith(current, request);
  }

  async #sendWith(authorization: string, request: Request): Promise<Document | RevolveError> {
    const server = this.servers[this.#index] ?? "";
    const query = new URLSearchParams(request.query).toString();
    const headers = new Headers({ ...request.headers, authorization });
    const init: RequestInit = { method: request.method, headers, redirect: "manual" };
    if (request.body !== undefined) {
      headers.set("content-type", "application/json");
      init.body = JSON.stringify(request.body);
    }
    const deadline = new Deadline(request.timeoutMs ?? REQUEST_TIMEOUT_MS, request.signal);
    try {
      const url = `${server}${request.path}${query && `?${query}`}`;
      const response = await this.#fetch(url, { ...init, signal: deadline.signal });
      return parseResponse(response, await response.text(), server);
    } catch (error) {
      request.signal?.throwIfAborted();
      if (error instanceof RevolveError) {
        throw error;
      }
      return connectionError(error, server);
    } finally {
      deadline.clear();
    }
  }

  /**
   * Tries each server in turn, as long as the request has had no effect or is safe to retry. While the cluster elects a
   * leader, it tries them all again. A `Retry-After` beyond the timeout fails the call immediately.
   */
  async call(request: Request): Promise<Document> {
    const giveUpAt = performance.now() + REQUEST_TIMEOUT_MS;
    const backoff = new Backoff();
    let unknownOutcome: RevolveError | undefined;
    for (;;) {
      const errors: RevolveError[] = [];
      for (const _ of this.servers) {
        const result = await this.send(request);
        if (!(result instanceof RevolveError)) {
          return result;
        }
        if (!canRetry(result, request)) {
          throw result;
        }
        this.failOver();
        errors.push(result);
        // A read has no side effects, so its unknown outcome does not need to be reported.
        if (result.code === OUTCOME_UNKNOWN && request.method !== "GET") {
          unknownOutcome ??= result;
        }
        // A rate limit applies to this client, so it must wait before it tries another node.
        if (result.status === 429) {
          break;
        }
      }
      const retryAfterMs = Math.max(...errors.map((error) => error.retryAfterMs));
      const lastHttpError = errors.findLast((error) => error.status !== undefined);
      if (lastHttpError === undefined || performance.now() + retryAfterMs > giveUpAt) {
        throw unknownOutcome ?? lastHttpError ?? unreachableError(errors);
      }
      await sleep(Math.max(backoff.waitMs(), retryAfterMs), request.signal);
    }
  }

  async #authorization(): Promise<string> {
    const token = (typeof this.#token === "string" ? this.#token : await this.#token()).trim();
    if (!/^[!-~]+$/.test(token)) {
      throw invalid("the token is empty, or contains characters that cannot be sent in a header", "copy it again");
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

/** Creates the error for an invalid option. */
export function invalid(message: string, remedy: string): RevolveError {
  return new RevolveError(message, { code: "invalid_options", remedy });
}

/** A signal that is aborted after a timeout, or when another signal is aborted. */
class Deadline {
  readonly #controller = new AbortController();
  readonly #outer: AbortSignal | undefined;
  readonly #timer: ReturnType<typeof setTimeout>;
  readonly #abort = () => this.#controller.abort(this.#outer?.reason);

  constructor(ms: number, outer: AbortSignal | undefined) {
    this.#outer = outer;
    this.#timer = setTimeout(() => this.#controller.abort(new Error(`no response within ${ms} ms`)), ms);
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

function parseAddress(address: string): string {
  const url = URL.canParse(address) ? new URL(address) : undefined;
  const extras = url && (url.username || url.password || url.search || url.hash || url.pathname !== "/");
  if (!url?.hostname || extras || !["http:", "https:"].includes(url.protocol)) {
    // The error omits the address, because it may contain a password.
    throw invalid("an address is not of the form `https://node-1:7800`", "check REVOLVE_ADDR");
  }
  if (url.protocol === "http:" && !isLoopback(url)) {
    const remedy = "use https:// instead of http://";
    throw new RevolveError(`the token would be sent in plain text to \`${address}\``, { code: "plaintext", remedy });
  }
  return url.origin;
}

function canRetry(error: RevolveError, { method, isIdempotent = method === "GET" }: Request): boolean {
  return error.retryable || error.code === TLS || (error.code === OUTCOME_UNKNOWN && isIdempotent);
}

function unreachableError(errors: RevolveError[]): RevolveError {
  const causes = errors.map((error) => error.message).join("; ");
  return (
    errors.find((error) => error.code === TLS) ??
    new RevolveError(`no server is reachable: ${causes}`, {
      code: UNREACHABLE,
      remedy: "check REVOLVE_ADDR",
      retryable: true,
    })
  );
}

function parseResponse(response: Response, text: string, server: string): Document | RevolveError {
  const { status } = response;
  const isSuccess = status >= 200 && status < 300;
  const document = parseObject(text || "{}");
  if (isSuccess && document === undefined) {
    const message = `the response from \`${server}\` is not that of a Revolve node`;
    return new RevolveError(message, { code: "unexpected_answer", remedy: "check REVOLVE_ADDR", status });
  }
  return isSuccess && document ? document : parseProblem(document ?? {}, response, server);
}

/** Parses an `application/problem+json` response (RFC 9457). */
function parseProblem(document: Document, { status, headers }: Response, server: string): RevolveError {
  const text = (name: string) => (typeof document[name] === "string" ? document[name] || undefined : undefined);
  // A response without a code comes from a proxy.
  const code = status === 502 || status === 504 ? OUTCOME_UNKNOWN : `http_${status}`;
  const { retryable } = document;
  return new RevolveError(text("detail") ?? text("title") ?? `\`${server}\` responded with status ${status}`, {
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

const NOT_SENT_CODES = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|EHOSTUNREACH|ENETUNREACH|UND_ERR_CONNECT_TIMEOUT)$/;
const TLS_ERROR_CODES = /CERT|SSL|TLS|SIGNATURE/;

/** Classifies a connection failure by whether the server may have executed the request. */
function connectionError(error: unknown, server: string): RevolveError {
  const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
  const causeCode = cause instanceof Error && "code" in cause ? String(cause.code) : "";
  const message = `\`${server}\`: ${(cause instanceof Error && cause.message.trim()) || causeCode || String(error)}`;
  if (NOT_SENT_CODES.test(causeCode)) {
    return new RevolveError(message, { code: UNREACHABLE, remedy: "check REVOLVE_ADDR", retryable: true, cause });
  }
  if (TLS_ERROR_CODES.test(causeCode)) {
    return new RevolveError(message, { code: TLS, remedy: "check REVOLVE_CACERT and REVOLVE_CLIENT_CERT", cause });
  }
  return new RevolveError(message, {
    code: OUTCOME_UNKNOWN,
    remedy: "check whether the request took effect before you retry it",
    cause,
  });
}
