// JSON over HTTP with failover. Every request that the action sends is safe to repeat.

import http from "node:http";
import https from "node:https";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const REQUEST_TIMEOUT_MS = 10_000;
/** How long to retry while servers respond, which is also the longest `Retry-After` that is honoured. */
const RETRY_WINDOW_MS = 60_000;
/** How often to try each server if none responds. */
const UNREACHABLE_ROUNDS = 3;

/** @typedef {Record<string, unknown>} JsonObject */
/** @typedef {https.RequestOptions & { body?: string }} RequestOptions */

/** An error response, in the format of RFC 9457 or of OAuth. */
export class ResponseError extends Error {
  /**
   * @param {http.IncomingMessage} response
   * @param {JsonObject} problem
   */
  constructor({ statusCode = 0, headers }, problem) {
    const detail = problem.detail ?? problem.error_description ?? `unexpected response with status ${statusCode}`;
    super([detail, problem.remedy].filter(Boolean).join("; ") + (problem.code ? ` (${problem.code})` : ""));
    this.status = statusCode;
    this.code = problem.code;
    this.retryable =
      this.code === "outcome_unknown" || (problem.retryable ?? [429, 500, 502, 503, 504].includes(statusCode));
    this.retryAfterMs = parseRetryAfterMs(headers["retry-after"] ?? "", Date.now());
  }
}

/** Equivalent servers, of which the one that responded last is tried first. */
export class ServerGroup {
  #index = 0;

  /**
   * @param {string[]} addresses
   * @param {https.RequestOptions} tls
   */
  constructor(addresses, tls = {}) {
    this.origins = addresses.map(parseOrigin);
    this.tls = tls;
  }

  /** @param {RequestOptions} request */
  async call(request) {
    const deadline = performance.now() + RETRY_WINDOW_MS;
    for (let round = 1; ; round++) {
      const errors = [];
      const waitsMs = [];
      for (const _ of this.origins) {
        const origin = this.origins[this.#index] ?? "";
        try {
          return await send(origin, { ...this.tls, ...request });
        } catch (cause) {
          errors.push(new Error(origin, { cause }));
          if (cause instanceof ResponseError) {
            if (!cause.retryable) throw cause;
            waitsMs.push(cause.retryAfterMs);
            // Trying another node would evade the rate limit.
            if (cause.status === 429) break;
          }
          this.#index = (this.#index + 1) % this.origins.length;
        }
      }
      if (performance.now() > deadline || (waitsMs.length === 0 && round >= UNREACHABLE_ROUNDS)) {
        throw new AggregateError(errors);
      }
      const backoffMs = Math.min(250 * 2 ** round, 5_000) * (0.5 + Math.random() / 2);
      await sleep(Math.max(backoffMs, ...waitsMs));
    }
  }
}

/**
 * @param {string} header seconds or an HTTP date
 * @param {number} nowMs
 */
export function parseRetryAfterMs(header, nowMs) {
  const waitMs = /^\d+$/.test(header) ? Number(header) * 1000 : Date.parse(header) - nowMs;
  return waitMs > 0 ? Math.min(waitMs, RETRY_WINDOW_MS) : 0;
}

/**
 * @param {JsonObject} response
 * @param {string} field
 */
export function requireString(response, field) {
  const value = response[field];
  if (typeof value !== "string" || !value) throw new Error(`the response has no \`${field}\`; check the address`);
  return value;
}

/** @param {string} address */
function parseOrigin(address) {
  const url = URL.canParse(address) ? new URL(address) : undefined;
  if (!url || !/^https?:$/.test(url.protocol) || url.href !== `${url.origin}/`) {
    // The address may contain a password, so the error does not repeat it.
    throw new Error("set `addr` to addresses such as https://node-1:7800, separated by commas");
  }
  if (url.protocol === "http:" && !/^(localhost|127(\.\d+){3}|\[::1\])$/.test(url.hostname)) {
    throw new Error(`refusing to send a token in plain text to \`${url.origin}\`; use https://`);
  }
  return url.origin;
}

/**
 * @param {string} origin
 * @param {RequestOptions} request
 */
async function send(origin, { body, ...options }) {
  /** @type {http.IncomingMessage} */
  const response = await new Promise((resolve, reject) => {
    const transport = origin.startsWith("https:") ? https : http;
    const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
    transport
      .request(origin, { ...options, signal }, resolve)
      .on("error", reject)
      .end(body);
  });
  const document = parseObject((await text(response)) || "{}");
  if (!document || Number(response.statusCode) >= 300) throw new ResponseError(response, document ?? {});
  return document;
}

/**
 * @param {string} json
 * @returns {JsonObject | undefined}
 */
function parseObject(json) {
  try {
    return Object(JSON.parse(json));
  } catch {
    // The parser's message quotes the body, which may contain a secret.
    return undefined;
  }
}
