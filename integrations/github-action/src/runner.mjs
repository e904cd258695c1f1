// The interface to the Actions runner. Only this module writes to the log.

import { randomUUID } from "node:crypto";
import { appendFileSync } from "node:fs";

/** @param {string} name */
export function readInput(name) {
  return (process.env[`INPUT_${name.toUpperCase()}`] ?? "").trim();
}

/** The names of the inputs that have a value, including those that action.yml does not declare. */
export function providedInputs() {
  const variables = Object.keys(process.env).filter((variable) => variable.startsWith("INPUT_"));
  return variables.map((variable) => variable.slice("INPUT_".length).toLowerCase()).filter(readInput);
}

/** @param {string} text */
export function nonEmptyLines(text) {
  return text
    .split(/[\r\n]/)
    .map((line) => line.trim())
    .filter(Boolean);
}

/**
 * Sets a variable for later steps, an output, or state for the post step.
 * @param {"GITHUB_ENV" | "GITHUB_OUTPUT" | "GITHUB_STATE"} file
 * @param {string} name
 * @param {string} value
 */
export function writeValue(file, name, value) {
  const path = process.env[file];
  if (!path) throw new Error(`${file} is not set; run this action in a workflow`);
  const delimiter = randomUUID();
  appendFileSync(path, `${name}<<${delimiter}\n${value}\n${delimiter}\n`);
}

/** @param {string[]} secrets */
export function mask(...secrets) {
  // The runner act ends a command's name at the last `::`, and would print such a secret instead of masking it.
  const parts = secrets.flatMap((secret) => secret.split(/^:+|::+/)).filter((part) => part.trim());
  // It also applies masks in order, so a short one would keep a longer one that contains it from matching.
  for (const part of parts.sort((a, b) => b.length - a.length)) sendCommand("add-mask", part);
}

/**
 * Logs text without letting the runner interpret workflow commands in it.
 * @param {string} text
 */
export function log(text) {
  if (!text.includes("::") && !text.includes("##[")) {
    console.log(text);
    return;
  }
  const resumeToken = randomUUID();
  sendCommand("stop-commands", resumeToken);
  console.log(text);
  sendCommand(resumeToken, "");
}

/** @param {unknown} error */
export function failStep(error) {
  sendCommand("error", describeError(error));
  process.exitCode = 1;
}

/**
 * @param {unknown} error
 * @returns {string}
 */
function describeError(error) {
  if (error instanceof AggregateError) return error.errors.map(describeError).join("; ");
  if (!(error instanceof Error)) return String(error);
  return error.cause ? `${error.message}: ${describeError(error.cause)}` : error.message;
}

/**
 * @param {string} name
 * @param {string} data
 */
function sendCommand(name, data) {
  console.log(`::${name}::${data.replace(/[%\r\n]/g, encodeURIComponent)}`);
}
