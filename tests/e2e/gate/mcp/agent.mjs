// An agent that runs each line of its input as a command and prints the result. Takes a URL and a task, or a command.

import { createInterface } from "node:readline";

import { Client } from "@modelcontextprotocol/sdk/client/index.js";
import { StdioClientTransport } from "@modelcontextprotocol/sdk/client/stdio.js";
import { StreamableHTTPClientTransport } from "@modelcontextprotocol/sdk/client/streamableHttp.js";
import { CallToolResultSchema, ToolListChangedNotificationSchema } from "@modelcontextprotocol/sdk/types.js";

/** @param {object} fields */
const say = (fields) => console.log(JSON.stringify(fields));

const [target, ...args] = process.argv.slice(2);
const headers = { Authorization: `Bearer ${process.env.TOKEN}`, "Revolve-Task": args[0] };
const transport = target.startsWith("http:")
  ? new StreamableHTTPClientTransport(new URL(target), { requestInit: { headers } })
  : new StdioClientTransport({ command: target, args });
const client = new Client({ name: "agent", version: "1" });
client.setNotificationHandler(ToolListChangedNotificationSchema, () => say({ changed: true }));
await client.connect(transport);
say({ version: client.getServerVersion()?.name });

// `[]` asks for the list of tools, and `[tool, arguments]` calls one.
for await (const line of createInterface({ input: process.stdin })) {
  const [name, values] = JSON.parse(line);
  if (name === undefined) {
    say({ tools: (await client.listTools()).tools.map((tool) => tool.name) });
    continue;
  }
  const result = await client.callTool({ name, arguments: values }, undefined, { onprogress: (progress) => say({ progress }) });
  const { content, isError = false } = CallToolResultSchema.parse(result);
  say({ result: { text: content.map((part) => (part.type === "text" ? part.text : "")).join(""), isError } });
}
if (transport instanceof StreamableHTTPClientTransport) await transport.terminateSession();
await client.close();
