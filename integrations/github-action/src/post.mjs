import { endLease } from "./lease.mjs";
import { failStep } from "./runner.mjs";

await endLease().catch(failStep);
