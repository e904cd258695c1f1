import { runCommand } from "./command.mjs";
import { takeLease } from "./lease.mjs";
import { failStep, readInput } from "./runner.mjs";

/** The inputs that apply to only some operations. Ignoring one, such as `compare-only` with `apply`, would be unsafe. */
const OPERATION_INPUTS = new Map([
  ["lease", ["lease", "ttl", "task", "step", "env"]],
  ["plan", ["files", "token", "prune", "compare-only"]],
  ["apply", ["files", "token", "prune"]],
  ["leak check", ["files", "token", "allow-empty"]],
]);

async function main() {
  const operation = readInput("command") || (readInput("lease") && "lease");
  const allowed = OPERATION_INPUTS.get(operation);
  if (!allowed) throw new Error("set `lease` to TARGET/ROLE, or `command` to plan, apply or leak check");
  const misplaced = [...OPERATION_INPUTS.values()].flat().find((name) => readInput(name) && !allowed.includes(name));
  if (misplaced) throw new Error(`\`${misplaced}\` cannot be used with \`${operation}\`; remove it from this step`);
  await (operation === "lease" ? takeLease() : runCommand(operation));
}

await main().catch(failStep);
