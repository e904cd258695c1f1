// A server with everything that the conformance suite requires. It uses the given port, or else stdio.

import { randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { setTimeout as pause } from "node:timers/promises";

import { Server } from "@modelcontextprotocol/sdk/server/index.js";
import { StdioServerTransport } from "@modelcontextprotocol/sdk/server/stdio.js";
import { StreamableHTTPServerTransport } from "@modelcontextprotocol/sdk/server/streamableHttp.js";
import * as mcp from "@modelcontextprotocol/sdk/types.js";

/** @typedef {import("@modelcontextprotocol/sdk/shared/protocol.js").RequestHandlerExtra<mcp.ServerRequest, mcp.ServerNotification>} Call */
/** @typedef {mcp.ElicitRequestFormParams["requestedSchema"]["properties"]} Fields */

const BYTES = Buffer.from("nobody looks at it").toString("base64");
/** @type {mcp.ContentBlock} */
const IMAGE = { type: "image", data: BYTES, mimeType: "image/png" };
/** @type {(words: unknown) => mcp.TextContent} */
const text = (words) => ({ type: "text", text: typeof words === "string" ? words : JSON.stringify(words) });
/** @type {(uri: string) => mcp.ContentBlock} */
const embedded = (uri) => ({ type: "resource", resource: { uri, mimeType: "text/plain", text: "a page" } });
/** @param {string} value */
const titled = (value) => ({ const: value, title: value.toUpperCase() });

/** @type {(call: Call, properties: Fields) => Promise<mcp.ContentBlock[]>} */
async function elicit(call, properties) {
  const params = { message: "Fill this in", requestedSchema: { type: /** @type {const} */ ("object"), properties } };
  return [text(await call.sendRequest({ method: "elicitation/create", params }, mcp.ElicitResultSchema))];
}

/** @type {(call: Call, step: (done: number) => mcp.ServerNotification) => Promise<mcp.ContentBlock[]>} */
async function inSteps(call, step) {
  for (const done of [0, 50, 100]) {
    await call.sendNotification(step(done));
    await pause(50);
  }
  return [text("done")];
}

/** @type {Record<string, (call: Call) => mcp.ContentBlock[] | Promise<mcp.ContentBlock[]>>} */
const TOOLS = {
  test_simple_text: () => [text("some words")],
  test_image_content: () => [IMAGE],
  test_audio_content: () => [{ type: "audio", data: BYTES, mimeType: "audio/wav" }],
  test_embedded_resource: () => [embedded("test://page")],
  test_multiple_content_types: () => [text("three kinds"), IMAGE, embedded("test://page")],
  test_error_handling: () => [text("it has failed")],
  json_schema_2020_12_tool: () => [text("some words")],
  test_tool_with_logging: (call) => inSteps(call, (data) => ({ method: "notifications/message", params: { level: "info", data } })),
  test_tool_with_progress: (call) =>
    inSteps(call, (progress) => ({
      method: "notifications/progress",
      params: { progressToken: call._meta?.progressToken ?? 0, progress, total: 100 },
    })),
  test_sampling: async (call) => {
    const params = { messages: [{ role: /** @type {const} */ ("user"), content: text("Say something") }], maxTokens: 100 };
    return [text(await call.sendRequest({ method: "sampling/createMessage", params }, mcp.CreateMessageResultSchema))];
  },
  test_elicitation: (call) => elicit(call, { username: { type: "string" }, email: { type: "string" } }),
  test_elicitation_sep1034_defaults: (call) =>
    elicit(call, {
      name: { type: "string", default: "John Doe" },
      age: { type: "integer", default: 30 },
      score: { type: "number", default: 95.5 },
      status: { type: "string", enum: ["active", "inactive", "pending"], default: "active" },
      verified: { type: "boolean", default: true },
    }),
  test_elicitation_sep1330_enums: (call) =>
    elicit(call, {
      untitledSingle: { type: "string", enum: ["option1", "option2"] },
      titledSingle: { type: "string", oneOf: ["value1", "value2"].map(titled) },
      legacyEnum: { type: "string", enum: ["opt1", "opt2"], enumNames: ["One", "Two"] },
      untitledMulti: { type: "array", items: { type: "string", enum: ["option1", "option2"] } },
      titledMulti: { type: "array", items: { anyOf: ["value1", "value2"].map(titled) } },
    }),
  test_reconnection: async (call) => {
    call.closeSSEStream?.();
    await pause(100);
    return [text("still here")];
  },
};

/** @type {Record<string, (values: Record<string, string>) => mcp.ContentBlock[]>} */
const PROMPTS = {
  test_simple_prompt: () => [text("Say something")],
  test_prompt_with_arguments: (values) => [text(values)],
  test_prompt_with_embedded_resource: (values) => [embedded(values.resourceUri)],
  test_prompt_with_image: () => [IMAGE, text("What is this?")],
};

/** @type {mcp.Tool["inputSchema"]} */
const SCHEMA = {
  $schema: "https://json-schema.org/draft/2020-12/schema",
  type: "object",
  $defs: { address: { type: "object" } },
  properties: { address: { $ref: "#/$defs/address" } },
  additionalProperties: false,
};

function examinee() {
  const capabilities = { tools: {}, prompts: {}, resources: { subscribe: true }, logging: {}, completions: {} };
  const server = new Server({ name: "examinee", version: "1" }, { capabilities });
  /** @param {string} name */
  const described = (name) => ({ name, description: name });
  server.setRequestHandler(mcp.ListToolsRequestSchema, () => ({
    tools: Object.keys(TOOLS).map((name) => ({
      ...described(name),
      inputSchema: name.startsWith("json_schema") ? SCHEMA : { type: /** @type {const} */ ("object") },
    })),
  }));
  server.setRequestHandler(mcp.CallToolRequestSchema, async ({ params }, call) => ({
    content: await TOOLS[params.name](call),
    isError: params.name === "test_error_handling",
  }));
  server.setRequestHandler(mcp.ListPromptsRequestSchema, () => ({ prompts: Object.keys(PROMPTS).map(described) }));
  server.setRequestHandler(mcp.GetPromptRequestSchema, ({ params }) => ({
    messages: PROMPTS[params.name](params.arguments ?? {}).map((content) => ({ role: /** @type {const} */ ("user"), content })),
  }));
  server.setRequestHandler(mcp.ListResourcesRequestSchema, () => ({
    resources: ["test://static-text", "test://static-binary"].map((uri) => ({ uri, ...described(uri) })),
  }));
  server.setRequestHandler(mcp.ReadResourceRequestSchema, ({ params: { uri } }) => ({
    contents: [uri.endsWith("binary") ? { uri, mimeType: "image/png", blob: BYTES } : { uri, mimeType: "text/plain", text: uri }],
  }));
  server.setRequestHandler(mcp.SubscribeRequestSchema, () => ({}));
  server.setRequestHandler(mcp.UnsubscribeRequestSchema, () => ({}));
  server.setRequestHandler(mcp.CompleteRequestSchema, () => ({ completion: { values: ["paris"] } }));
  return server;
}

/** With it a client can ask for the rest of a stream. @returns {import("@modelcontextprotocol/sdk/server/streamableHttp.js").EventStore} */
function events() {
  /** @type {{ stream: string, message: mcp.JSONRPCMessage }[]} */
  const kept = [];
  return {
    storeEvent: async (stream, message) => String(kept.push({ stream, message }) - 1),
    replayEventsAfter: async (last, { send }) => {
      const { stream } = kept[Number(last)];
      for (const [id, event] of kept.entries()) {
        if (id > Number(last) && event.stream === stream) await send(String(id), event.message);
      }
      return stream;
    },
  };
}

/** @param {number} port */
function listen(port) {
  /** @type {Map<unknown, StreamableHTTPServerTransport>} */
  const sessions = new Map();
  const start = async () => {
    /** @type {StreamableHTTPServerTransport} */
    const transport = new StreamableHTTPServerTransport({
      sessionIdGenerator: randomUUID,
      onsessioninitialized: (id) => void sessions.set(id, transport),
      eventStore: events(),
      retryInterval: 100,
      enableDnsRebindingProtection: true,
      allowedHosts: [`127.0.0.1:${port}`],
    });
    await examinee().connect(transport);
    return transport;
  };
  createServer(async (request, response) => {
    const transport = sessions.get(request.headers["mcp-session-id"]) ?? (await start());
    await transport.handleRequest(request, response);
  }).listen(port, "127.0.0.1");
}

if (process.argv.length > 2) listen(Number(process.argv[2]));
else await examinee().connect(new StdioServerTransport());
