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

/** The maximum length of a failure detail that the cluster accepts, in bytes. */
const MAX_DETAIL_BYTES = 1024;

/** The error type for all failures that this package reports. */
export class RevolveError extends Error {
  override readonly name = "RevolveError";
  /**
   * A stable, machine-readable code. It comes from the cluster, such as `unknown_credential`, or from this package,
   * such as `unreachable`.
   */
  readonly code: string;
  /** What to do next; may be empty. */
  readonly remedy: string;
  /** The HTTP status, if a response arrived. */
  readonly status: number | undefined;
  /** The ID of the request in the cluster's log. */
  readonly requestId: string | undefined;
  /** Whether a retry may succeed and cannot take effect twice. */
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

/** Formats an error, with only the length and characters that the cluster accepts. */
export function describe(error: unknown): string {
  const bytes = new TextEncoder().encode(String(error).replace(/\p{Cc}/gu, " ")).slice(0, MAX_DETAIL_BYTES);
  return new TextDecoder().decode(bytes).replace(/\uFFFD$/, "");
}
