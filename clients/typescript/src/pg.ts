/** A pool for node-postgres that follows a credential. Needs the package `pg`. */
import process from "node:process";
import pg from "pg";
import type { Secret } from "./client.js";
import { REQUEST_TIMEOUT_MS } from "./transport.js";
import type { LoginRef, Watcher } from "./watcher.js";

/** Creates a pool that logs in with the watcher's current login, and closes connections with an old one once they are idle. */
export function createPool(watcher: Watcher, credential: string, config: Omit<pg.PoolConfig, "Client"> = {}): pg.Pool {
  const logins = new WeakMap<object, LoginRef>();

  class TrackedClient extends pg.Client {
    // @ts-expect-error The pool uses only the overload with a callback.
    override connect(callback: (error: unknown) => void): void {
      try {
        const login = watcher.acquireLogin(credential, () => interrupt(this));
        logins.set(this, login);
        setLogin(this, login.secret);
        this.once("end", login.release);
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

function interrupt(client: NodeJS.EventEmitter & Pick<pg.Client, "connection">): void {
  // The client's queries report the failure. Without a listener, the event would terminate the process.
  client.on("error", () => {});
  client.connection.stream.destroy();
}
