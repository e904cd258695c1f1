// Runs the manual's event stream example on a cross-origin page in Chromium, and checks which other endpoints that page can read.
// Arguments: the package directory, a node's address and the path of the manual page. The token is read from stdin.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";

const [packages, address, manual] = process.argv.slice(2);
const token = readFileSync(0, "utf8").trim();
const [, example] = readFileSync(manual, "utf8").match(/```js\n(.*?)```/s);

const site = createServer((_, response) => response.end("another origin")).listen(0, "127.0.0.1");
await once(site, "listening");
const { chromium } = createRequire(`${packages}/`)("playwright-core");
const browser = await chromium.launch({ executablePath: process.env.REVOLVE_TEST_CHROMIUM, args: ["--no-sandbox"] });
try {
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${site.address().port}`);

  const streamed = await page.evaluate(`new Promise((resolve, reject) => {
    const [address, token] = ${JSON.stringify([address, token])};
    const revision = 0;
    let received = "";
    const write = (text) => (received += text).includes("event: heartbeat") && resolve(received);
    (async () => { ${example} })().then(() => reject(new Error(received)), reject);
  })`);
  assert.match(streamed, /^id: 0$/m);

  const authorization = `Bearer ${token}`;
  const status = (path, request = { headers: { authorization } }) =>
    page.evaluate(([url, request]) => fetch(url, request).then((answer) => answer.status, () => "blocked"), [address + path, request]);
  assert.equal(await status("/.well-known/jwks.json", {}), 200);
  assert.equal(await status("/v1/status-lists"), 200);
  assert.equal(await status("/v1/status-lists/nothing", { headers: { authorization, "if-none-match": '"0"' } }), 404);
  const acknowledgement = { method: "POST", headers: { authorization, "content-type": "application/json" }, body: "{}" };
  assert.equal(await status("/v1/feed/acknowledgements", acknowledgement), 400);
  assert.equal(await status("/v1/feed", {}), 401);

  assert.equal(await status("/.well-known/jwks.json", { credentials: "include" }), "blocked");
  assert.equal(await status("/v1/credentials/nothing/secret"), "blocked");
  assert.equal(await status("/ui/enter", {}), "blocked");
} finally {
  await browser.close();
  site.close();
}
