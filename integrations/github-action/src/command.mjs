// Runs `plan`, `apply` or `leak check` with the `revolve` binary, without a shell.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { createInterface } from "node:readline";
import { ClusterClient, readSettings } from "./cluster.mjs";
import { log, mask, nonEmptyLines, readInput, writeValue } from "./runner.mjs";

/** The exit code with which `plan` reports changes, and `leak check` a leak. */
const EXIT_FOUND = 2;

/** @param {string} command */
export async function runCommand(command) {
  const args = commandArguments(command);
  const client = new ClusterClient(readSettings());
  // A resource file can name any variable as a secret, so the runner's own tokens are withheld.
  const inherited = Object.entries(process.env).filter(([name]) => !/^(ACTIONS|INPUT)_/.test(name));
  mask(readInput("token"));
  const { status, stdout, hasWarning } = await runBinary(args, {
    ...Object.fromEntries(inherited),
    REVOLVE_ADDR: client.nodes.origins.join(","),
    REVOLVE_CACERT: client.settings.caFile,
    REVOLVE_CLIENT_CERT: client.settings.certFile,
    REVOLVE_CLIENT_KEY: client.settings.keyFile,
    REVOLVE_CONTEXT: undefined,
    REVOLVE_TOKEN: readInput("token") || (await client.signIn("revolve.manage")),
  });
  writeValue("GITHUB_OUTPUT", "stdout", stdout);
  if (command === "leak check")
    writeValue("GITHUB_OUTPUT", "complete", String(!hasWarning && (status === 0 || status === EXIT_FOUND)));
  if (command === "plan" && (status === 0 || status === EXIT_FOUND)) {
    writeValue("GITHUB_OUTPUT", "changes", String(status === EXIT_FOUND));
  } else if (command === "leak check" && status === EXIT_FOUND) {
    throw new Error("a leaked value may still work; revoke it with `revolve leak revoke`");
  } else if (command === "leak check" && hasWarning) {
    throw new Error("the check is incomplete, so a leak may have been missed; see the warnings above");
  } else if (status !== 0) {
    throw new Error(`\`revolve ${command}\` exited with ${status}; see its output above`);
  }
}

/** @param {string} command */
function commandArguments(command) {
  const files = nonEmptyLines(readInput("files"));
  if (files.length === 0 || files.includes("-"))
    throw new Error(`set \`files\` to the paths that \`${command}\` reads`);
  const pattern = files.find((file) => file.includes("*") && !existsSync(file));
  if (pattern) throw new Error(`wildcards such as \`${pattern}\` are not expanded; list each path in \`files\``);
  if (command === "leak check")
    return ["leak", "check", ...["allow-empty", "allow-limited-token"].flatMap(booleanFlag), "--", ...files];
  const args = [command, ...booleanFlag("compare-only"), ...files.map((file) => `--file=${file}`)];
  const selector = readInput("prune");
  if (selector) args.push("--prune", `--selector=${selector}`);
  if (selector && command === "apply") args.push("--yes");
  return args;
}

/** @param {string} name */
function booleanFlag(name) {
  const value = readInput(name).toLowerCase();
  if (!["", "true", "false"].includes(value)) throw new Error(`\`${name}\` must be true or false`);
  return value === "true" ? [`--${name}`] : [];
}

/**
 * @param {string[]} args
 * @param {NodeJS.ProcessEnv} env
 */
async function runBinary(args, env) {
  const child = spawn("revolve", args, { env, stdio: ["ignore", "pipe", "pipe"] });
  /** @type {string[]} */
  const lines = [];
  let hasWarning = false;
  createInterface(child.stderr).on("line", (line) => {
    log(line);
    hasWarning ||= line.startsWith("warning: ");
  });
  createInterface(child.stdout).on("line", (line) => {
    log(line);
    lines.push(line);
  });
  // A cancelled job signals only this process.
  for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => child.kill());
  try {
    const [code, signal] = await once(child, "close");
    return { status: code ?? signal, stdout: lines.join("\n"), hasWarning };
  } catch (cause) {
    throw new Error("failed to start `revolve`; install it on the runner's PATH", { cause });
  }
}
