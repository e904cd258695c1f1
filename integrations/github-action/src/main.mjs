import { runCommand } from "./command.mjs";
import { takeLease } from "./lease.mjs";
import { failStep, providedInputs, readInput } from "./runner.mjs";

const COMMON_INPUTS = ["addr", "cacert", "client-cert", "client-key", "audience", "identity", "command"];
/** The inputs that apply to only some operations. Ignoring one, such as `compare-only` with `apply`, would be unsafe. */
const OPERATION_INPUTS = new Map([
  ["lease", ["lease", "ttl", "task", "step", "env"]],
  ["plan", ["files", "token", "prune", "compare-only"]],
  ["apply", ["files", "token", "prune"]],
  ["leak check", ["files", "token", "allow-empty", "allow-limited-token"]],
]);

async function main() {
  const operation = readInput("command") || (readInput("lease") && "lease");
  const allowed = OPERATION_INPUTS.get(operation);
  if (!allowed) {
    const problem = operation ? `unknown command \`${operation}\`; ` : "";
    throw new Error(`${problem}set \`lease\` to TARGET/ROLE, or \`command\` to plan, apply or leak check`);
  }
  const inputs = [...allowed, ...COMMON_INPUTS];
  const misplaced = providedInputs().find((name) => !inputs.includes(name));
  if (misplaced) {
    throw new Error(`\`${misplaced}\` cannot be used with \`${operation}\`, whose inputs are: ${inputs.join(", ")}`);
  }
  await (operation === "lease" ? takeLease() : runCommand(operation));
}

await main().catch(failStep);
