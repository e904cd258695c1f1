// Handles the events since the last run, and exits. Suitable for a cron job.
import { connect, FilePlace } from "revolve-client/node";

for await (const update of connect().follow({ place: new FilePlace("place.json"), untilCaughtUp: true })) {
  console.log(update);
}
