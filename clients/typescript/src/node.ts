/** The entry point for Node and Deno. It adds support for files, environment variables and custom certificates. */
import { open, readFile, rename, stat } from "node:fs/promises";
import process from "node:process";
import { Client } from "./client.js";
import { fetchWith } from "./node-tls.js";
import type { Place } from "./place.js";
import { invalid, type TokenSource } from "./transport.js";

export * from "./index.js";

/** The connection settings. Their names match those of the CLI's options. */
export interface ConnectOptions {
  /** The addresses of the nodes, such as `https://node-1:7800`. Any node can serve any request. */
  addr?: string | readonly string[];
  token?: string;
  /** A file that contains the token. It is read for each request, so that the token can be replaced. */
  tokenFile?: string;
  /** A file with the CA certificate that verifies the servers. Defaults to the system's trusted CAs. */
  cacert?: string;
  clientCert?: string;
  clientKey?: string;
}

/**
 * Creates a client. As in the CLI, omitted options default to `REVOLVE_ADDR`, `REVOLVE_TOKEN` or `REVOLVE_TOKEN_FILE`,
 * `REVOLVE_CACERT`, `REVOLVE_CLIENT_CERT` and `REVOLVE_CLIENT_KEY`.
 */
export function connect(options: ConnectOptions = {}): Client {
  const { env } = process;
  const addr = options.addr ?? (env.REVOLVE_ADDR || "http://127.0.0.1:7800");
  const ca = options.cacert ?? (env.REVOLVE_CACERT || undefined);
  const cert = options.clientCert ?? (env.REVOLVE_CLIENT_CERT || undefined);
  const key = options.clientKey ?? (env.REVOLVE_CLIENT_KEY || undefined);
  const usesDefaultTls = ca === undefined && cert === undefined;
  return new Client({
    addr,
    token: resolveToken(options),
    ...(!usesDefaultTls && { fetch: fetchWith({ ca, cert, key }) }),
  });
}

/** Stores the feed position in a file, which is replaced atomically. */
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

function resolveToken({ token, tokenFile }: ConnectOptions): TokenSource {
  const { env } = process;
  if (token === undefined && tokenFile === undefined && env.REVOLVE_TOKEN) {
    return env.REVOLVE_TOKEN;
  }
  const path = tokenFile ?? env.REVOLVE_TOKEN_FILE;
  if (token === undefined && !path) {
    throw invalid("no token is configured", "set REVOLVE_TOKEN_FILE or REVOLVE_TOKEN");
  }
  return token ?? tokenFromFile(path ?? "");
}

/** The file may be missing or empty while its token is being replaced. The last token is used meanwhile. */
function tokenFromFile(path: string): TokenSource {
  let last = "";
  return async () => {
    try {
      last = (await readSecret(path)).trim() || last;
    } catch (error) {
      if (!last || (error as { code?: string }).code !== "ENOENT") {
        throw error;
      }
    }
    return last;
  };
}

async function readSecret(path: string): Promise<string> {
  if (process.platform !== "win32" && (await stat(path)).mode & 0o007) {
    throw invalid(`\`${path}\` contains a secret but is world-readable`, `chmod 600 ${path}`);
  }
  const content = await readFile(path);
  // PowerShell writes UTF-16 with a byte order mark.
  return new TextDecoder(content[0] === 0xff && content[1] === 0xfe ? "utf-16le" : "utf-8").decode(content);
}
