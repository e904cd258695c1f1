// Runs the conformance suite against a port. The suite cannot send a token, so with one it goes through a forwarder that adds it.

import { once } from "node:events";
import { createServer, request } from "node:http";
import { register } from "node:module";

const [port, ...options] = process.argv.slice(2);

/** @param {string} token */
async function forwarder(token) {
  const server = createServer((incoming, outgoing) => {
    const headers = { ...incoming.headers, authorization: `Bearer ${token}` };
    const passed = request({ host: "127.0.0.1", port, path: incoming.url, method: incoming.method, headers }, (answer) => {
      outgoing.writeHead(answer.statusCode ?? 502, answer.headers).flushHeaders();
      answer.pipe(outgoing);
    });
    passed.on("error", () => outgoing.destroy());
    outgoing.on("close", () => passed.destroy());
    incoming.pipe(passed);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return /** @type {import("node:net").AddressInfo} */ (server.address()).port;
}

// The suite imports `globSync`, which Node.js has from 22 on, for a command that is not run here.
/** @param {string} source */
const inline = (source) => `data:text/javascript,${encodeURIComponent(source)}`;
const fs = inline(`export * from "node:fs"; export { default } from "node:fs"; export const globSync = undefined;`);
register(
  inline(`export const resolve = (name, context, next) =>
    next(name === "fs" && context.parentURL.includes("/conformance/") ? ${JSON.stringify(fs)} : name, context);`),
);

const url = `http://127.0.0.1:${process.env.TOKEN ? await forwarder(process.env.TOKEN) : port}/mcp`;
process.argv.splice(2, Infinity, "server", "--url", url, ...options);
const suite = "@modelcontextprotocol/conformance/dist/index.js";
await import(suite);
