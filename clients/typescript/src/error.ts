/** The details of a `RevolveError`. */
export interface ErrorDetails {
  code?: string;
  remedy?: string;
  status?: number | undefined;
  requestId?: string | undefined;
  retryable?: boolean;
  retryAfterMs?: number;
  cause?: unknown;
}

/** Longest reason of a failure that the cluster takes, in bytes. */
const REASON_BYTES = 1024;

/** Why something did not work. Everything in this package throws it alone. */
export class RevolveError extends Error {
  override readonly name = "RevolveError";
  /** Stable, for programs: the cluster's, such as `unknown_credential`, or this package's, such as `unreachable`. */
  readonly code: string;
  /** What to do next; may be empty. */
  readonly remedy: string;
  /** The HTTP status, if a server has answered. */
  readonly status: number | undefined;
  /** By which the cluster's log names the call. */
  readonly requestId: string | undefined;
  /** Whether the same call may succeed later and cannot take effect twice. */
  readonly retryable: boolean;
  /** The server's `Retry-After`, or 0. */
  readonly retryAfterMs: number;

  constructor(message: string, details: ErrorDetails = {}) {
    super(message, { cause: details.cause });
    this.code = details.code ?? "failed";
    this.remedy = details.remedy ?? "";
    this.status = details.status;
    this.requestId = details.requestId;
    this.retryable = details.retryable ?? false;
    this.retryAfterMs = details.retryAfterMs ?? 0;
  }
}

/** The reason of a failure, as long as the cluster takes it. */
export function describe(error: unknown): string {
  const bytes = new TextEncoder().encode(String(error)).slice(0, REASON_BYTES);
  return new TextDecoder().decode(bytes).replace(/\uFFFD$/, "");
}
