// Uses the dashboard's forms against a real PostgreSQL, which the PG* variables name.
// Arguments: the package directory, a node's address and a directory for screenshots. The admin token is read from stdin.
import assert from "node:assert/strict";
import { execFileSync, spawn, spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { act, open } from "./page.mjs";

const [packages, address, pictures] = process.argv.slice(2);
const { PGHOST, PGPORT, PGUSER, PGPASSWORD, PATH } = process.env;
const password = randomBytes(12).toString("hex");
const { browser, page, examine, visit, finish } = await open(packages, 60_000);

const sql = (...statements) => execFileSync("psql", ["-qd", "postgres", "-v", "ON_ERROR_STOP=1", ...statements.flatMap((it) => ["-c", it])]);
const urlOf = (user, secret) => `postgres://${user}:${secret}@${PGHOST}:${PGPORT}/shop`;
const logsIn = (url) => spawnSync("psql", [url, "-wc", "SELECT 1"], { env: { PATH } }).status === 0;
const press = (name, at = page) => at.getByRole("button", { name, exact: true }).click();
const follow = (name, at = page) => at.getByRole("main").getByRole("link", { name, exact: true }).first().click();
const field = (name, at = page) => at.locator(`[id="${name}"]`);

async function fill(values, at = page) {
  for (const [name, value] of Object.entries(values)) await field(name, at).fill(value);
}

async function copy(block) {
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await page.locator(".copied").evaluate((it) => it.replaceChildren());
  await press("Copy", block);
  await page.getByText("Copied.").waitFor();
  return page.evaluate(() => navigator.clipboard.readText());
}

async function signIn(token, at) {
  await at.goto(`${address}/ui`);
  await at.getByLabel("Token").fill(token);
  await press("Sign in", at);
  await at.getByRole("heading", { name: "Overview", exact: true }).waitFor();
  return at;
}

/** Waits for a page, checks its accessibility and that it shows no password, and takes a screenshot. */
async function check(heading, picture) {
  await page.getByRole("heading", { name: heading, level: 1 }).waitFor();
  const html = await page.content();
  assert(![password, PGPASSWORD].some((secret) => html.includes(secret)), `${heading} shows a password`);
  await examine();
  await page.screenshot({ path: `${pictures}/form-${picture}.png`, fullPage: true });
}

/** Starts an application that queries its table all the time, and prints its URL and the result of each query. */
function startApplication(command) {
  writeFileSync("app.sh", 'while :; do echo "$DATABASE_URL $(psql "$DATABASE_URL" -Atwc "SELECT count(*) FROM orders" 2>&1)"; sleep 0.2; done');
  const script = command.replace("revolve exec", "exec revolve exec").replace("YOUR-APPLICATION", "sh app.sh");
  const child = spawn("sh", ["-c", script], { env: { PATH }, stdio: ["ignore", "pipe", "inherit"] });
  process.on("exit", () => child.kill());
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  /** Returns the URL of the first query as `user`. Every query until then must succeed. */
  async function queryAs(user) {
    for (;;) {
      const { value = "the application exited" } = await lines.next();
      assert.match(value, /^\S+ 0$/);
      if (value.includes(`//${user}:`)) return value.split(" ")[0];
    }
  }
  /** Returns the URL of the first successful query with another login than the revoked one. */
  async function recoverFrom(revoked) {
    for (;;) {
      const { value, done } = await lines.next();
      assert(!done, "the application exited");
      if (/^\S+ 0$/.test(value) && !value.startsWith(revoked)) return value.split(" ")[0];
    }
  }
  return { child, queryAs, recoverFrom };
}

async function takeOver() {
  await follow("Add a credential");
  await check("Add a credential", "adopt");
  await fill({ url: urlOf("app", "wrong"), superuser: PGUSER, superuserPassword: PGPASSWORD });
  await press("Inspect the server");
  await page.locator(".field-error").waitFor();
  await check("Add a credential", "adopt-error");
  await fill({ url: urlOf("app", password) });
  await press("Inspect the server");
  await check("Review credential shop", "adopt-review");
  await press("Run the statements and apply");
  await check("Credential shop is ready", "adopt-done");
  writeFileSync("shop.token", await copy(field("token")), { mode: 0o600 });
  return startApplication(await copy(field("command")));
}

async function editScheduleWithoutScripts(token) {
  const plain = await signIn(token, await (await browser.newContext({ javaScriptEnabled: false })).newPage());
  await plain.goto(`${address}/ui/schedules/shop`);
  await follow("Edit", plain);
  await plain.getByText("Advanced", { exact: true }).click();
  await fill({ "spec.policy.overlapMin": "1s", "spec.policy.overlapQuiet": "1s" }, plain);
  await press("Preview", plain);
  await press("Apply", plain);
  await plain.getByRole("heading", { name: "Schedule shop" }).waitFor();
  await plain.close();
}

async function createResources() {
  await page.goto(`${address}/ui/edit/schedule/shop`);
  await field("spec.timing.every").fill("7d");
  // The refresh that follows a change of tabs must leave the form alone.
  await Promise.all([page.waitForResponse("**/ui/pulse"), page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")))]);
  await check("Edit schedule shop", "schedule");
  await press("Preview");
  await page.locator("ins", { hasText: "every: 7d" }).waitFor();
  await check("Review schedule shop", "schedule-plan");
  await press("Apply");
  await check("Schedule shop", "schedule-applied");
  const target = { "spec.params.host": PGHOST, "spec.params.port": PGPORT, "spec.params.admin_user": PGUSER, "spec.access.password": PGPASSWORD };
  for (const [kind, provider, values] of [
    ["target", "postgres", target],
    ["consumer", "", { "spec.owner": "team-edge", "spec.subscription.targets": "second" }],
    ["notification", "slack", { "spec.owner": "team-edge", "spec.access.url": `${address}/${password}` }],
  ]) {
    await page.goto(`${address}/ui/${kind}s`);
    await follow(`Add a ${kind}`);
    if (kind === "target") {
      assert.equal(await page.locator(".kinds a").first().innerText(), "postgres");
      await page.waitForLoadState();
      await page.getByLabel("Search the kinds").fill("PostgreSQL");
      assert.deepEqual(await page.locator(".kinds a:visible").allInnerTexts(), ["postgres"]);
    }
    if (provider) await follow(provider);
    await fill({ "metadata.name": "second", ...values });
    await check(`Add a ${kind}`, kind);
    await press("Preview");
    await check(`Review ${kind} second`, `${kind}-plan`);
    await press("Apply");
    await page.waitForURL(`**/ui/${kind}s/second`);
  }
}

async function createApproverToken() {
  await page.goto(`${address}/ui/tokens`);
  await follow("Add a token");
  await field("name").fill("second-person");
  await field("role").selectOption("approver");
  await press("Preview");
  await check("Review token", "token-plan");
  await press("Create the token");
  await check("Token second-person", "token");
  return (await page.locator("pre").innerText()).trim();
}

async function breakGlass(approver) {
  sql("CREATE ROLE support", "GRANT support TO revolve WITH ADMIN OPTION");
  await page.goto(`${address}/ui/edit/target/postgres-main`);
  await field("spec.breakGlassRoles").fill("support");
  await press("Preview");
  await press("Apply");
  await page.waitForURL("**/ui/targets/postgres-main");
  await page.goto(`${address}/ui/grants`);
  await page.getByLabel("Ticket").fill("INC-1");
  await page.getByLabel("Reason").fill("orders are stuck");
  await press("Request access");
  await page.waitForURL("**/ui/grants/bg-*");
  const grant = page.url().split("?")[0];
  const reveal = (at) => at.evaluate(async (url) => (await fetch(`${url}/reveal`, { method: "POST" })).status, grant);
  await approver.goto(grant);
  await act(approver, "Approve");
  await page.getByRole("button", { name: "Reveal the login" }).waitFor();
  assert.equal(await reveal(approver), 403);
  await press("Reveal the login");
  await check("Login of grant", "reveal");
  const [user, secret] = await page.locator("#facts code").allInnerTexts();
  assert(logsIn(urlOf(user, secret)));
  assert.equal(await reveal(page), 409);
}

/** Uploads a file with the application's current URL, pastes its first password, and revokes the one that works. */
async function respondToLeak(url) {
  await page.getByRole("navigation").getByRole("link", { name: "Leaks" }).click();
  await follow("Check for leaks");
  await check("Check for leaks", "leak");
  await fill({ text: password, reason: "posted in a chat" });
  await field("file").setInputFiles({ name: "app.env", mimeType: "text/plain", buffer: Buffer.from(`DEBUG=1\nDATABASE_URL=${url}\n`) });
  await press("Check");
  await page.getByRole("row", { name: /app\.env:2/ }).waitFor();
  await check("Review the matches", "leak-matches");
  await press("Revoke now");
  await page.locator(".steps .passed", { hasText: "All consumers acknowledged" }).waitFor();
  await check("Leak", "leak-timeline");
  assert(!logsIn(url));
  await visit(address, ["/ui/leaks", "/ui/leaks/check", new URL(page.url()).pathname, "/ui/leaks"]);
}

sql(`CREATE ROLE app LOGIN PASSWORD '${password}'`, "CREATE DATABASE shop OWNER app");
execFileSync("psql", [urlOf("app", password), "-qc", "CREATE TABLE orders ()"]);
const token = readFileSync(0, "utf8").trim();
await signIn(token, page);
await check("Overview", "empty");
const application = await takeOver();
await application.queryAs("app");
await editScheduleWithoutScripts(token);
await follow("Open the credential");
await check("Credential shop", "credential");
await act(page, "Rotate now");
const rotated = await application.queryAs("app_b");
await page.locator(".badge", { hasText: "completed" }).first().waitFor();
assert(logsIn(rotated) && !logsIn(urlOf("app", password)));
await page.goto(`${address}/ui/credentials/shop`);
await act(page, "Revoke", { "Type shop to confirm": "shop", Reason: "leaked" });
await page.getByRole("heading", { name: /(dead|refused|enforced) (after|in)/i }).waitFor();
assert(!logsIn(rotated));
await respondToLeak(await application.recoverFrom(rotated));
application.child.kill();

await createResources();
await breakGlass(await signIn(await createApproverToken(), await (await browser.newContext()).newPage()));
await page.goto(`${address}/ui/tokens`);
await follow("Revoke second-person");
await field("reason").fill("left the team");
await press("Revoke the token");
await page.getByRole("row", { name: /second-person.*revoked/ }).waitFor();
await check("Tokens", "tokens");

await page.getByRole("navigation").getByRole("link", { name: "Manual" }).click();
await check("Manual", "manual");
await follow("PostgreSQL");
await check("PostgreSQL", "manual-page");
await page.locator('article a[href^="/ui/manual/"]').first().click();
await page.locator("article").waitFor();
const kinds = ["identity", "credential", "template", "policy", "sign-in", "freeze", "target", "store?provider=vault-kv", "target?provider=http"];
await visit(`${address}/ui`, ["/approvals", "/adopt", "/tokens/admin", ...kinds.map((kind) => `/new/${kind}`)]);
await finish();
console.log("all forms work");
