import type { Event } from "revolve-client";

/** A fake cluster that returns scripted responses and records the requests. */
export class Script {
  readonly requests: { url: URL; headers: Headers; body: unknown }[] = [];
  readonly #responses: (Response | Error)[];

  constructor(...responses: (Response | Error)[]) {
    this.#responses = responses;
  }

  readonly fetch = async (url: string, init: RequestInit): Promise<Response> => {
    init.signal?.throwIfAborted();
    const body = init.body ? JSON.parse(String(init.body)) : undefined;
    this.requests.push({ url: new URL(url), headers: new Headers(init.headers), body });
    const response = this.#responses.shift();
    if (response === undefined) {
      return new Promise((_, reject) => {
        init.signal?.addEventListener("abort", () => reject(init.signal?.reason));
      });
    }
    if (response instanceof Error) {
      throw response;
    }
    return response;
  };
}

/** The response to an acknowledgement. */
export const acknowledged = () => Response.json({ enforcedUpTo: 0 });

/** Builds a feed response from pairs of previous revision and revision. */
export function page(pairs: [number, number][], upTo: number, more: { second?: number; subscription?: string } = {}) {
  const { second = 0, ...rest } = more;
  const events = pairs.map(([previousRevision, revision]) => event({ previousRevision, revision }));
  const at = `2026-01-01T00:00:${String(second).padStart(2, "0")}.000Z`;
  return Response.json({ events, upTo, at, ...rest });
}

export function event(fields: Partial<Event>): Event {
  return {
    kind: "credential-rotated",
    revision: 1,
    previousRevision: 0,
    at: "2026-01-01T00:00:00.000Z",
    credential: "orders-db",
    version: 1,
    grant: null,
    target: "pg-main",
    reasonCode: null,
    revocation: null,
    deadline: null,
    ...fields,
  };
}
