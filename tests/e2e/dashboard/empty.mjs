// Signs in to the dashboard of an empty cluster with a token, and checks every page.
// Arguments: the package directory and a node's address. The token is read from stdin.
import { readFileSync } from "node:fs";
import { open } from "./page.mjs";

const [packages, address] = process.argv.slice(2);
const token = readFileSync(0, "utf8").trim();
const PAGES = [
  "", "/timeline", "/credentials", "/targets", "/identities", "/leases", "/consumers", "/schedules", "/rotations", "/revocations", "/grants",
  "/leaks", "/leaks/check", "/findings", "/cluster", "/audit", "/audit?verify=yes", "/manual/reference/kinds",
];

const { page, examine, visit, finish } = await open(packages, 60_000);
await page.goto(`${address}/ui`);
await examine();
await page.getByLabel("Token").fill(token);
await page.keyboard.press("Enter");
await page.getByRole("heading", { name: "Overview", exact: true }).waitFor();
await visit(`${address}/ui`, PAGES);
console.log(`${PAGES.length} pages examined`);
await finish();
