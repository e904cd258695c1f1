/** A pool for node-postgres that follows a credential. Needs the package `pg`. */
import { Buffer } from "node:buffer";
import { connect } from "node:net";
import process from "node:process";
import pg from "pg";
import type { Secret } from "./client.js";
import { REQUEST_TIMEOUT_MS } from "./transport.js";
import type { LoginRef, Watcher } from "./watcher.js";

/** How long a revocation waits for the database to cancel a query. */
const CANCEL_MS = 2_000;
const CANCEL_REQUEST_CODE = 80_877_102;

/** Creates a pool that logs in with the watcher's current login, and closes connections with an old one once they are idle. */
export function createPool(watcher: Watcher, credential: string, config: Omit<pg.PoolConfig, "Client"> = {}): pg.Pool {
  const logins = new WeakMap<object, LoginRef>();

  class TrackedClient extends pg.Client {
    // @ts-expect-error The pool uses only the overload with a callback.
    override connect(callback: (error: unknown) => void): void {
      try {
        let cancelled = Promise.resolve();
        const login = watcher.acquireLogin(credential, () => {
          cancelled = cancelQuery(this);
          interrupt(this);
        });
        logins.set(this, login);
        setLogin(this, login.secret);
        this.once("end", () => cancelled.then(login.release));
        super.connect((error: unknown) => {
          if (error) {
            login.release();
          }
          callback(error);
        });
      } catch (error) {
        logins.get(this)?.release();
        process.nextTick(callback, error);
      }
    }
  }

  const pool = new pg.Pool({ ...config, Client: TrackedClient as unknown as typeof pg.Client });
  pool.on("release", (_error, client) => {
    if (logins.get(client)?.isRetired()) {
      // The pool discards a client that is ending.
      void (client as unknown as pg.Client).end();
    }
  });

  /** Borrows all idle connections at once, so that each passes the listener above. */
  function evictIdle(): Promise<unknown> {
    return Promise.all(Array.from({ length: pool.idleCount }, async () => (await pool.connect()).release()));
  }

  watcher.addPool({
    credential,
    evictIdle,
    isClosed: () => pool.ending,
    checkLogin: (secret) => checkLogin(config, secret),
  });
  return pool;
}

function setLogin(client: object, { username, password }: Secret): void {
  // A `connectionString` would override a login in the constructor's options.
  Object.assign(client, { user: username, password });
  Object.assign(Reflect.get(client, "connectionParameters"), { user: username });
}

async function checkLogin(config: pg.ClientConfig, secret: Secret): Promise<void> {
  const client = new pg.Client({ ...config, connectionTimeoutMillis: REQUEST_TIMEOUT_MS });
  setLogin(client, secret);
  try {
    await new Promise((resolve, reject) => client.on("error", reject).connect().then(resolve, reject));
  } finally {
    await client.end();
  }
}

/** PostgreSQL does not notice a closed socket during a query, which could still commit. */
function cancelQuery(client: Pick<pg.Client, "host" | "port">): Promise<void> {
  const { host, port } = client;
  const words: unknown[] = [
    16,
    CANCEL_REQUEST_CODE,
    Reflect.get(client, "processID"),
    Reflect.get(client, "secretKey"),
  ];
  if (!words.every((word) => typeof word === "number")) {
    return Promise.resolve();
  }
  const request = Buffer.alloc(16);
  for (const [index, word] of words.entries()) {
    request.writeInt32BE(word, 4 * index);
  }
  const socket = host.startsWith("/") ? connect(`${host}/.s.PGSQL.${port}`) : connect(port, host);
  socket.setTimeout(CANCEL_MS, () => socket.destroy(new Error("timed out")));
  socket.on("error", (error) => console.warn(`revolve-client: failed to cancel a revoked login's query: ${error}`));
  socket.resume().write(request);
  // The server closes the socket once it has passed the request on.
  return new Promise((resolve) => socket.once("close", () => resolve()));
}

function interrupt(client: NodeJS.EventEmitter & Pick<pg.Client, "connection">): void {
  // The client's queries report the failure. Without a listener, the event would terminate the process.
  client.on("error", () => {});
  client.connection.stream.destroy();
}
