// Receives webhooks with Express.
import express from "express";
import { Webhooks } from "revolve-client";

const webhooks = new Webhooks(process.env.REVOLVE_WEBHOOK_SECRET ?? "");

/**
 * Replace this with your own enforcement logic.
 * @param {import("revolve-client").Update} update
 */
async function enforce(update) {
  console.log(update);
}

const app = express();

// The signature covers the raw body, so no other body parser may run first.
app.post("/revolve", express.raw({ type: "*/*" }), async (request, response) => {
  const { status, headers, body } = await webhooks.answer(request.headers, request.body, enforce);
  response.status(status).set(headers).send(body);
});

app.listen(Number(process.env.PORT ?? 8080), "127.0.0.1");
