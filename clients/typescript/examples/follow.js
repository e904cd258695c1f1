// Follows the feed, and closes the sessions of each revoked credential.
import { connect, FilePlace } from "revolve-client/node";

/**
 * Replace the logging with your own enforcement logic. The event is acknowledged when this function returns.
 * @param {import("revolve-client").Update} update
 */
function enforce(update) {
  if (update.kind === "snapshot") {
    const valid = update.versions.filter(({ state }) => state === "active" || state === "tainted");
    console.log("accept only these:", valid);
  } else if (update.kind === "credential-revoked") {
    console.log("close the sessions of", update.credential, update.version);
  }
}

await connect().handle(enforce, { place: new FilePlace("place.json") });
