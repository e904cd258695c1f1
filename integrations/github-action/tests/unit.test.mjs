import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { leaseFields, renderTemplate } from "../src/fields.mjs";
import { parseRetryAfterMs, ServerGroup } from "../src/http.mjs";
import { log, mask } from "../src/runner.mjs";

/** @type {[Record<string, string>, string][]} */
const MISTAKES = [
  [{}, "set `lease`"],
  [{ COMMAND: "plan; id" }, "or `command` to plan"],
  [{ COMMAND: "plan", LEASE: "a/b" }, "`lease` cannot be used with `plan`"],
  [{ COMMAND: "apply", "COMPARE-ONLY": "true" }, "`compare-only` cannot be used with `apply`"],
  [{ COMMAND: "plan", FILES: "a", "COMPARE-ONLY": "yes" }, "must be true or false"],
  [{ COMMAND: "apply", FILES: "a", "DRY-RUN": "true" }, "`dry-run` cannot be used with `apply`"],
  [{ COMMAND: "leak-check" }, "unknown command `leak-check`"],
  [{ COMMAND: "plan", FILES: "revolve/*.yaml" }, "are not expanded"],
  [{ LEASE: "a/b", CACERT: "missing.pem" }, "the file of `cacert`"],
  [{ COMMAND: "leak check" }, "set `files`"],
  [{ LEASE: "a" }, "must be TARGET/ROLE"],
  [{ LEASE: "a/b", ENV: "A<<B=password" }, "line 1 of `env`"],
  [{ LEASE: "a/b", ENV: "A=host\nB={{password" }, "line 2 of `env`"],
  [{ LEASE: "a/b", ENV: "A=pasword" }, "no field `pasword`"],
  [{ LEASE: "a/b", ENV: "A={{password|base64}}" }, "unknown filter"],
  [{ LEASE: "a/b", ADDR: "https://user:swordfish@localhost" }, "set `addr`"],
  [{ LEASE: "a/b", "CLIENT-KEY": "-----BEGIN swordfish" }, "the path of a file"],
  [{ LEASE: "a/b", ADDR: "https://localhost" }, "add `id-token: write`"],
];

for (const [inputs, message] of MISTAKES) {
  test(`a mistake is reported before any request: ${message}`, () => {
    const env = Object.fromEntries(Object.entries(inputs).map(([name, value]) => [`INPUT_${name}`, value]));
    const main = fileURLToPath(new URL("../src/main.mjs", import.meta.url));
    const { status, stdout } = spawnSync(process.execPath, [main], { env, encoding: "utf8" });
    assert.equal(status, 1);
    assert.match(stdout, /^::error::.*\n$/);
    assert.ok(stdout.includes(message) && !stdout.includes("swordfish"), stdout);
  });
}

test("plain text is accepted only on loopback", () => {
  assert.equal(new ServerGroup(["http://[::1]:7800/", "http://127.0.0.2", "http://localhost"]).origins.length, 3);
  assert.throws(() => new ServerGroup(["http://127.0.0.1.invalid"]), /plain text/);
});

test("Retry-After is seconds or a date, and at most a minute", () => {
  const headers = ["2", "3600", new Date(5000).toUTCString(), "soon", ""];
  assert.deepEqual(
    headers.map((header) => parseRetryAfterMs(header, 1000)),
    [2000, 60_000, 4000, 0, 0],
  );
});

test("connection URLs escape every part, and exist only for known engines", () => {
  const connection = { engine: "mariadb", host: "::1", port: "3306", dbname: "my db" };
  const fields = leaseFields({ username: "a@b", password: "p/'", connection });
  assert.equal(fields.get("url"), "mysql://a%40b:p%2F%27@[::1]:3306/my%20db");
  assert.equal(fields.get("jdbc_url"), "jdbc:mysql://[::1]:3306/my%20db?user=a%40b&password=p%2F%27");
  assert.throws(() => renderTemplate("{{url}}", leaseFields({ connection: { engine: "aws" } })), /no field `url`/);
});

// Unlike act, GitHub's runner also finds commands that do not start in the first column.
test("commands are stopped around text that contains one anywhere", (context) => {
  const { mock } = context.mock.method(console, "log", () => {});
  for (const text of ["  ::warning::a", "a ##[warning]b"]) {
    mock.resetCalls();
    log(text);
    assert.match(mock.calls.map((call) => call.arguments[0]).join("\n"), /^::stop-commands::(.{36})\n.+\n::\1::$/);
  }
});

test("a mask survives the runner's unescaping", (context) => {
  const { mock } = context.mock.method(console, "log", () => {});
  mask("a%0A\r\nb");
  assert.deepEqual(mock.calls[0]?.arguments, ["::add-mask::a%250A%0D%0Ab"]);
});
