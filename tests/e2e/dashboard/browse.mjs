// Drives the dashboard of `revolve dev --nodes 3` in Chromium as a user would, and throws if it finds any problem. Arguments: the
// package directory, a sign-in link, a follower's address, the leader's process id, and a screenshot directory.
import { onAPhone, watchLeader } from "./live.mjs";
import { act, open } from "./page.mjs";
import { takePictures } from "./pictures.mjs";

const [packages, link, follower, leader, pictures] = process.argv.slice(2);

const WITHIN = 60_000;
const PAGES = [
  "", "/timeline", "/timeline?span=week", "/evidence", "/timeline?span=month&by=owner", "/credentials", "/credentials/demo", "/targets", "/targets/demo", "/identities",
  "/identities/demo-app", "/leases", "/consumers", "/consumers/demo-reports", "/schedules/demo", "/rotations", "/revocations", "/grants",
  "/findings", "/cluster", "/audit", "/audit?verify=yes", "/search?q=demo",
];

const { browser, context, page, faults, examine, visit, finish } = await open(packages, WITHIN);
const seen = (text) => page.locator("main", { hasText: text }).waitFor();
const step = (text) => console.log(text);

await page.goto(link);
await page.getByRole("heading", { name: "Overview", exact: true }).waitFor();
const home = `${follower}/ui`;
await page.goto(home);
await seen("Waiting for demo-reports");
await takePictures({ page, examine }, home, pictures);
step("pictures taken");

await page.goto(home);
await page.keyboard.press("/");
await page.keyboard.insertText("demo-reports");
await page.locator("#suggestions a").first().waitFor();
await examine();
await page.keyboard.press("ArrowDown");
await page.keyboard.press("Enter");
await page.waitForURL("**/ui/credentials/demo-reports");
await page.locator(".lane.is-tainted .holders", { hasText: "Has not confirmed the switch" }).waitFor();
step("credential found with the keyboard");

await visit(home, PAGES);
step(`${PAGES.length} pages examined`);

// Another site must not be able to submit a change with the user's cookie (CSRF).
const forged = await context.request.post(`${home}/do/pause`, {
  form: { name: "demo", text: "forged" },
  headers: { origin: "https://elsewhere.example" },
});
if (forged.status() !== 403) faults.push(`a forged request is answered with ${forged.status()}`);

await page.goto(home);
await page.getByRole("link", { name: /^Review request/ }).click();
await act(page, "Approve");
await seen("active");
step("grant approved");

await page.goto(home);
await page.getByRole("link", { name: /rot-\d+ of demo-reports/ }).click();
await seen("to confirm that the new secret is in use");
const rotation = page.url();
await onAPhone({ browser, context, examine }, home);
const turnsGrey = await watchLeader({ context, examine }, home);
process.kill(Number(leader), "SIGKILL");
await turnsGrey();
step("leader killed");
await page.locator(`main a[href="/ui/consumers/demo-reports"]`).first().click();
await seen("Unacknowledged events");
// Until a new leader is elected, the change is refused with a reason. Retry, as a user would.
for (const until = Date.now() + WITHIN; ; ) {
  await act(page, "Resend events");
  await page.waitForLoadState();
  if (page.url().includes("done=wake")) break;
  if (Date.now() > until) throw new Error(`nothing was posted again: ${await page.locator("main").innerText()}`);
  await page.goto(`${home}/consumers/demo-reports`);
}
await page.goto(rotation);
await page.locator(".badge", { hasText: "completed" }).waitFor();
step("rotation followed to its end");

await page.goto(`${home}/credentials/demo`);
await act(page, "Revoke", { "Type demo to confirm": "demo", Reason: "seen in a log" });
await seen("Enforcement by consumers");
await page.getByText("enforced").first().waitFor();
await examine();
await page.goto(home);
await seen(/Median of \d+ recent revocation/);
step("credential revoked");

const plain = await browser.newContext({ javaScriptEnabled: false, storageState: await context.storageState() });
const read = await plain.newPage();
await read.goto(home);
await read.getByRole("heading", { name: /needs? attention/ }).waitFor();
await read.goto(`${home}/schedules/demo`);
await act(read, "Pause", { Reason: "no scripts" });
await read.waitForURL(/done=pause/);
step("read without scripts");

await finish();
