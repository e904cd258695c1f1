// Opens a page in Chromium and collects the problems found on it.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

/** 640 px is the effective width of a 1280 px screen at 200 % zoom. */
const SCREENS = [1280, 360, 768, 640].flatMap((width) => ["light", "dark"].map((colorScheme) => ({ width, colorScheme })));

/** Opens a page with the modules in `packages`. `examine` checks the current view; `finish` throws if any check failed. */
export async function open(packages, within) {
  const require = createRequire(`${packages}/`);
  const { chromium } = require("playwright-core");
  const axe = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");
  const browser = await chromium.launch({ executablePath: process.env.REVOLVE_TEST_CHROMIUM, args: ["--no-sandbox", "--disable-gpu"] });
  const context = await browser.newContext({ viewport: { width: 1280, height: 800 } });
  context.setDefaultTimeout(within);
  const page = await context.newPage();
  const faults = [];
  page.on("pageerror", (error) => faults.push(`${page.url()}: ${error.message}`));
  page.on("console", (message) => {
    // Requests to a killed node are expected to fail, so those console errors are ignored.
    if (message.type() === "error" && !/Failed to load resource/.test(message.text())) faults.push(`${page.url()}: ${message.text()}`);
  });

  /** Records axe-core violations and horizontal overflow. The page's CSP would block axe-core, so CDP injects it. */
  async function examine(shown = page) {
    const where = `${shown.url()} at ${shown.viewportSize().width} px`;
    const session = await shown.context().newCDPSession(shown);
    await session.send("Runtime.evaluate", { expression: axe });
    // Without `resultTypes`, axe-core also describes every element that passes.
    const expression = "axe.run(document, { resultTypes: ['violations'] }).then((found) => JSON.stringify(found.violations))";
    const { result } = await session.send("Runtime.evaluate", { expression, awaitPromise: true, returnByValue: true });
    for (const { id, nodes } of JSON.parse(result.value)) faults.push(`${where}: ${id}: ${nodes[0].html}`);
    await session.detach();
    if (await shown.evaluate(() => document.documentElement.scrollWidth > innerWidth)) faults.push(`${where}: wider than the screen`);
  }

  async function use({ width, colorScheme }) {
    await page.setViewportSize({ width, height: 800 });
    await page.emulateMedia({ colorScheme });
  }

  /** Opens each path and checks it on the next screen in turn, or on all of them if `REVOLVE_TEST_ALL_SCREENS` is set. */
  async function visit(home, paths) {
    for (const [at, path] of paths.entries()) {
      const answer = await page.goto(home + path);
      if (answer.status() !== 200) faults.push(`${path} answers ${answer.status()}`);
      for (const screen of process.env.REVOLVE_TEST_ALL_SCREENS ? SCREENS : [SCREENS[at % SCREENS.length]]) {
        await use(screen);
        await examine();
      }
    }
    await use(SCREENS[0]);
  }

  async function finish() {
    await browser.close();
    if (faults.length > 0) throw new Error(faults.join("\n"));
  }

  return { browser, context, page, faults, examine, visit, finish };
}

/** Opens the dialog of an action, fills in the fields with these labels, and confirms. */
export async function act(page, name, values = {}) {
  await page.getByRole("button", { name, exact: true }).click();
  const dialog = page.getByRole("dialog");
  for (const [label, value] of Object.entries(values)) await dialog.getByLabel(label, { exact: true }).fill(value);
  await dialog.getByRole("button", { name, exact: true }).click();
}
