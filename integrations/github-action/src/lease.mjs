// Takes a lease in the main step, and ends it in the post step.

import { randomBytes } from "node:crypto";
import { ClusterClient, readSettings } from "./cluster.mjs";
import { leaseFields, parseVariables, renderTemplate, secretEncodings } from "./fields.mjs";
import { ResponseError, requireString } from "./http.mjs";
import { log, mask, readInput, writeValue } from "./runner.mjs";

export async function takeLease() {
  const [, target, role] = /^([^/]+)\/(.+)$/.exec(readInput("lease")) ?? [];
  if (!target) throw new Error("`lease` must be TARGET/ROLE, such as pg-main/readonly");
  const variables = parseVariables(readInput("env"));
  const client = new ClusterClient(readSettings());
  await client.signIn();

  // Later steps may change the variables that the settings come from.
  writeValue("GITHUB_STATE", "settings", JSON.stringify(client.settings));
  let task = readInput("task");
  if (!task) {
    task = `github-${process.env.GITHUB_RUN_ID}-${randomBytes(6).toString("hex")}`;
    // No other job shares this task, so the post step can end it if the lease's id never arrives.
    writeValue("GITHUB_STATE", "task", task);
  }
  const request = { target, role, task, step: readInput("step") || null, ttl: readInput("ttl") || null };
  const lease = await client.post("/v1/leases", request);
  writeValue("GITHUB_STATE", "id", requireString(lease, "id"));
  mask(...secretEncodings(requireString(lease, "password")));

  const fields = leaseFields(lease);
  for (const { name, template } of variables) writeValue("GITHUB_ENV", name, renderTemplate(template, fields));
  for (const [name, value] of fields) writeValue("GITHUB_OUTPUT", name, value);
  log(`Issued ${lease.id} for ${target}/${role}, valid until ${lease.expires}`);
}

export async function endLease() {
  const { STATE_settings: settings, STATE_id: id, STATE_task: task } = process.env;
  if (!settings || !(id || task)) return;
  try {
    const client = new ClusterClient(JSON.parse(settings));
    // The token of the main step is valid for only ten minutes.
    await client.signIn();
    await client.post("/v1/leases/end", { ...(id ? { id } : { task }), reason: "the GitHub Actions job has ended" });
    log(`Ended ${id || task}`);
  } catch (cause) {
    if (cause instanceof ResponseError && cause.code === "unknown_lease") {
      log("There is no lease to end");
      return;
    }
    const command = `revolve lease end ${id || `--task ${task}`}`;
    throw new Error(`failed to end the lease, which may work until it expires or you run \`${command}\``, { cause });
  }
}
