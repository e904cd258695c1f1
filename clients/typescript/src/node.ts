/** What Node and Deno add: files, environment variables, and certificates of your own. */
import { open, readFile, rename, stat } from "node:fs/promises";
import process from "node:process";
import { Client } from "./client.js";
import { fetchWith } from "./node-tls.js";
import type { Place } from "./place.js";
import { invalid, type TokenSource } from "./transport.js";

export * from "./index.js";

/** Where the cluster is and how to reach it, by the names of the command line's settings. */
export interface ConnectOptions {
  /** The nodes, such as `https://node-1:7800`. Any one answers for all. */
  addr?: string | readonly string[];
  token?: string;
  /** Read again for each call, because the token is replaced there. */
  tokenFile?: string;
  /** The authority of the servers' certificates; those of the system unless given. */
  cacert?: string;
  clientCert?: string;
  clientKey?: string;
}

/**
 * Makes a client. What is not given is taken from `REVOLVE_ADDR`, `REVOLVE_TOKEN` or `REVOLVE_TOKEN_FILE`, `REVOLVE_CACERT`,
 * `REVOLVE_CLIENT_CERT` and `REVOLVE_CLIENT_KEY`, as on the command line.
 */
export function connect(options: ConnectOptions = {}): Client {
  const { env } = process;
  const addr = options.addr ?? (env.REVOLVE_ADDR || "http://127.0.0.1:7800");
  const ca = options.cacert ?? (env.REVOLVE_CACERT || undefined);
  const cert = options.clientCert ?? (env.REVOLVE_CLIENT_CERT || undefined);
  const key = options.clientKey ?? (env.REVOLVE_CLIENT_KEY || undefined);
  const isPlain = ca === undefined && cert === undefined;
  return new Client({ addr, token: tokenOf(options), ...(!isPlain && { fetch: fetchWith({ ca, cert, key }) }) });
}

/** A place in a file, which is replaced as a whole. */
export class FilePlace implements Place {
  readonly #path: string;

  constructor(path: string) {
    this.#path = path;
  }

  async load(): Promise<string | null> {
    try {
      return await readFile(this.#path, "utf8");
    } catch (error) {
      if (error instanceof Error && "code" in error && error.code === "ENOENT") {
        return null;
      }
      throw error;
    }
  }

  async save(text: string): Promise<void> {
    const path = `${this.#path}.new`;
    const file = await open(path, "w");
    try {
      await file.writeFile(text);
      await file.sync();
    } finally {
      await file.close();
    }
    await rename(path, this.#path);
  }
}

function tokenOf({ token, tokenFile }: ConnectOptions): TokenSource {
  const { env } = process;
  if (token === undefined && tokenFile === undefined && env.REVOLVE_TOKEN) {
    return env.REVOLVE_TOKEN;
  }
  const path = tokenFile ?? env.REVOLVE_TOKEN_FILE;
  if (token === undefined && !path) {
    throw invalid("there is no token", "set REVOLVE_TOKEN_FILE or REVOLVE_TOKEN");
  }
  return token ?? (() => readSecret(path ?? ""));
}

async function readSecret(path: string): Promise<string> {
  if (process.platform !== "win32" && (await stat(path)).mode & 0o007) {
    throw invalid(`\`${path}\` holds a secret, and everyone on this machine may read it`, `chmod 600 ${path}`);
  }
  const content = await readFile(path);
  // PowerShell writes UTF-16 with a byte order mark.
  return new TextDecoder(content[0] === 0xff && content[1] === 0xfe ? "utf-16le" : "utf-8").decode(content);
}
