// Checks that an open page preserves the user's input across refreshes and warns when its content is stale.
import assert from "node:assert/strict";

/** Triggers an immediate refresh, as happens when a tab becomes visible again. */
const refresh = (page) => page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));

/** Opens the leader's page. Call the returned function after the leader has been killed. */
export async function watchLeader({ context, examine }, home) {
  const page = await context.newPage();
  await page.goto(`${home}/cluster`);
  const address = await page.getByRole("row", { name: /leader/ }).locator("[data-label=Address]").innerText();
  await page.goto(`http://${address}/ui/cluster`);
  await page.locator("#beat.current", { hasText: /^Live$/ }).waitFor();
  return async () => {
    await page.bringToFront();
    await page.getByRole("alert").filter({ hasText: /No response since \d\d:.*cannot be reached/ }).waitFor();
    assert.match(await page.locator("#beat").innerText(), /^Not live, updated (just now|\d+ \w+ ago)$/);
    assert.equal(await page.locator("#content").evaluate((it) => getComputedStyle(it).filter), "grayscale(1)");
    await examine(page);
    await page.getByRole("link", { name: /^node \d/ }).first().click();
    await page.getByRole("row", { name: /this node/ }).filter({ hasNotText: address }).waitFor();
    await page.close();
  };
}

/** Uses the dashboard on an emulated phone in Tokyo's time zone, without changing the cluster. */
export async function onAPhone({ browser, context, examine }, home) {
  const storageState = await context.storageState();
  const phone = await browser.newContext({ storageState, timezoneId: "Asia/Tokyo", viewport: { width: 360, height: 640 } });
  const page = await phone.newPage();
  await formComesBack(page, home, storageState.cookies);
  await examine(page);
  await page.goto(`${home}/credentials`);
  assert.ok((await page.locator("header").evaluate((it) => it.scrollHeight)) < 60, "the header is one row");
  assert.ok(await page.getByLabel("Mine").isHidden());
  await page.getByText("Filters").click();
  await page.getByLabel("Mine").waitFor();
  await page.goto(`${home}/cluster`);
  await menuOpensByKeyboard(page, examine);
  assert.ok(await page.locator(".scroll").evaluate((it) => it.scrollWidth <= it.clientWidth), "a row is a card");
  await refreshKeepsWhatTheReaderDoes(page);
  await phone.close();
}

async function menuOpensByKeyboard(page, examine) {
  const current = page.locator(".menu [aria-current]");
  assert.ok(await current.isHidden());
  await page.getByRole("button", { name: "Menu" }).press("Enter");
  await current.waitFor();
  await page.keyboard.press("Tab");
  assert.equal(await page.locator(".menu a:focus").getAttribute("href"), "/ui");
  await examine(page);
  await page.keyboard.press("Escape");
  await current.waitFor({ state: "hidden" });
}

async function formComesBack(page, home, cookies) {
  const reason = page.locator("form[action='/ui/do/revoke'] [name=text]");
  await page.goto(`${home}/credentials/demo`);
  await page.getByRole("button", { name: "Revoke" }).click();
  await page.locator("form[action='/ui/do/revoke'] [name=sure]").fill("demo");
  await reason.fill("typed before the end");
  await page.context().clearCookies();
  await reason.press("Enter");
  await page.getByLabel("Token").fill(cookies.find((it) => /^revolve-[0-9a-f]+$/.test(it.name)).value);
  await page.keyboard.press("Enter");
  await page.locator("#draft:not(:has(form))", { hasText: "Nothing was done" }).waitFor();
  assert.equal(page.url(), `${home}/credentials/demo`);
  assert.ok(await reason.isVisible());
  assert.equal(await reason.inputValue(), "typed before the end");
}

/** The responses are mocked, so that only the content around the user's input changes. */
async function refreshKeepsWhatTheReaderDoes(page) {
  const row = (name, tries) => `<li><a id="to-${name}" href="/ui">${name}</a><p>${tries} tries: no space left at ${name}</p>
    <details><summary>Act</summary><form action="/ui/do/pause"><input type="hidden" name="name" value="${name}">
    <input name="text" aria-label="Reason for ${name}"><input type="checkbox" aria-label="Tick ${name}"></form></details></li>`;
  let body = "";
  const headers = { "revolve-now": String(Date.parse("2030-01-01T23:05:00Z")) };
  await page.route("**/ui/cluster", (route) => route.fulfill({ body, headers, contentType: "text/html" }));
  const show = async (names, count) => {
    body = `<span id="count" data-count="${count}">${count}</span><div id="content"><h1>Cluster</h1><div class="live" data-stage="">
      <time datetime="2030-01-01T23:00:00.000Z" title="2030-01-01 23:00:00 UTC"></time>
      <ul>${names.map((name) => row(name, count)).join("")}</ul><div class="scroll"><svg width="2000" height="2000"></svg></div></div></div>`;
    await refresh(page);
    await page.locator("#count", { hasText: String(count) }).waitFor({ state: "attached" });
  };
  await show(["a", "b", "c"], 71);
  await page.locator(".live summary").nth(2).click();
  await page.getByLabel("Tick c").check();
  await page.getByLabel("Reason for c").fill("half typed");
  await page.locator(".scroll").evaluate((it) => it.scrollTo(300, 0));
  await show(["c", "d", "a"], 72);
  await page.keyboard.type(", and on");
  assert.equal(await page.getByLabel("Reason for c").inputValue(), "half typed, and on");
  assert.ok(await page.getByLabel("Tick c").isChecked());
  assert.deepEqual(await page.locator(".live li > a").allInnerTexts(), ["c", "d", "a"]);

  await page.getByText("left at a").evaluate(({ firstChild: text }) => getSelection().setBaseAndExtent(text, 10, text, text.length));
  await page.evaluate(() => scrollTo(0, 900));
  await show(["a", "c", "d"], 73);
  const kept = await page.evaluate(() => [String(getSelection()), scrollY, document.querySelector(".scroll").scrollLeft]);
  assert.deepEqual(kept, ["no space left at a", 900, 300]);
  assert.equal(await page.title(), "(73) Cluster · Revolve");
  const time = page.getByTitle("2030-01-01 23:00:00 UTC");
  assert.equal(await time.innerText(), "5 minutes ago");
  await page.getByRole("button", { name: "Menu" }).click();
  await page.getByRole("button", { name: "Exact times" }).click();
  await show(["a"], 74);
  assert.equal(await time.innerText(), "2030-01-02 08:00:00 GMT+9");
}
