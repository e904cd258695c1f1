import assert from "node:assert/strict";
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { appendFileSync, openSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import process from "node:process";
import { type Client, connect } from "revolve-client/node";
import { createTempDir } from "./temp-dir.js";

const BINARY = process.env.REVOLVE_BIN ?? "revolve";
/** How long `eventually` waits. It is long enough for a cluster to form. */
const TIMEOUT_MS = 60_000;

/** Polls until `probe` returns a value. */
export async function eventually<T>(probe: () => Promise<T | undefined> | T | undefined): Promise<T> {
  const deadline = performance.now() + TIMEOUT_MS;
  while (performance.now() < deadline) {
    const found = await probe();
    if (found !== undefined) {
      return found;
    }
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
  return assert.fail(`the condition was not met within ${TIMEOUT_MS} ms`);
}

/** A real three-node cluster on loopback, which stops when this process exits. */
export class Cluster {
  readonly directory = createTempDir();
  readonly addresses: string[];
  readonly admin: Client;
  readonly #nodes: Map<number, ChildProcess>;

  private constructor(port: number) {
    this.addresses = [0, 2, 4].map((offset) => `http://127.0.0.1:${port + offset}`);
    run("server", "init", "--dir", this.directory, "--nodes", "3", "--port", String(port));
    for (const number of [1, 2, 3]) {
      appendFileSync(join(this.directory, `node-${number}.toml`), '\n[webhooks]\nallow = ["127.0.0.0/8"]\n');
    }
    this.#nodes = new Map([1, 2, 3].map((number) => [number, start(join(this.directory, `node-${number}.toml`))]));
    this.admin = connect({ addr: this.addresses, tokenFile: join(this.directory, "admin.token") });
  }

  static async start(): Promise<Cluster> {
    const cluster = new Cluster(await freePorts(6));
    await eventually(() => cluster.leader());
    return cluster;
  }

  /** Returns the leader's node number, once all nodes have the newest feature level. */
  async leader(): Promise<number | undefined> {
    const response = await this.admin.call("GET", "/v1/cluster").catch(() => undefined);
    return Number(response?.level) >= 3 ? Number(response?.leader) || undefined : undefined;
  }

  /** Kills a node without a graceful shutdown. */
  async kill(number: number): Promise<void> {
    const node = this.#nodes.get(number);
    await (node && kill(node));
  }

  /** Issues a token for a consumer, and returns the path of the token file. */
  token(consumer: string): string {
    const path = join(this.directory, `${consumer}.token`);
    const access = ["--addr", this.addresses.join(","), "--token-file", join(this.directory, "admin.token")];
    run(...access, "token", "issue", consumer, "--role", "consumer", "--consumer", consumer, "--out", path);
    return path;
  }

  async stop(): Promise<void> {
    await Promise.all([...this.#nodes.values()].map(kill));
  }
}

/** Starts a node, which exits when its standard input closes. */
export function start(configuration: string): ChildProcess {
  const log = openSync(`${configuration}.log`, "a");
  const args = ["server", "--config", configuration, "--until-stdin-closes"];
  return spawn(BINARY, args, { stdio: ["pipe", log, log] });
}

/** Kills a node without a graceful shutdown. */
export async function kill(node: ChildProcess): Promise<void> {
  if (node.exitCode === null && node.signalCode === null) {
    node.kill("SIGKILL");
    await once(node, "exit");
  }
}

/** Runs a `revolve` command to completion. */
export function run(...args: string[]): void {
  execFileSync(BINARY, args, { stdio: "pipe", timeout: 60_000 });
}

/** Finds `count` consecutive free ports below the ephemeral range, and returns the first. */
export async function freePorts(count: number): Promise<number> {
  return eventually(async () => {
    const first = 20_000 + Math.floor(Math.random() * 12_000);
    const free = await Promise.all(Array.from({ length: count }, (_, index) => isFree(first + index)));
    return free.every(Boolean) ? first : undefined;
  });
}

async function isFree(port: number): Promise<boolean> {
  const server = createServer();
  try {
    server.listen(port, "127.0.0.1");
    await once(server, "listening");
    return true;
  } catch {
    return false;
  } finally {
    server.close();
  }
}
