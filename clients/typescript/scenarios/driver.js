// The driver that clients/scenarios/README.md describes.
import { createInterface } from "node:readline";
import { connect, FilePlace, RevolveError, Webhooks } from "revolve-client/node";

const client = connect();
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

async function receive() {
  const { done, value } = await lines.next();
  return done ? process.exit() : JSON.parse(value);
}

/** @param {object} response */
function respond(response) {
  console.log(JSON.stringify(response, ["username", "password", "version", "id", "error"]));
}

/** @param {import("revolve-client").Update} update */
function report(update) {
  console.log(JSON.stringify(update, ["kind", "revision", "credential"]));
}

/** @param {import("revolve-client").Update} update */
async function handle(update) {
  report(update);
  if ((await receive()).op === "reject") {
    throw new Error("rejected by the scenario\r\non purpose");
  }
}

for (;;) {
  const { op, ...request } = await receive();
  try {
    if (op === "read") {
      const secret = await client.secret(request.credential);
      console.error("%O %O %j", client, secret, secret);
      respond(secret);
    } else if (op === "lease") {
      await client.lease(request, async (lease) => {
        console.error("%O %j", lease, lease);
        respond(lease);
        await receive(); // The next request is `release`.
      });
      respond({});
    } else if (op === "verify") {
      const webhooks = new Webhooks(request.secret);
      console.error(webhooks);
      report(await webhooks.verify(request.headers, request.body));
    } else if (op === "follow") {
      const place = new FilePlace(request.place);
      await client.handle(handle, { place, instance: request.instance, onRetry: console.error });
    }
  } catch (error) {
    console.error(error);
    respond({ error: error instanceof RevolveError ? error.code : String(error) });
  }
}
