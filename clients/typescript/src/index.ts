/**
 * Follow revocations and read credentials from a Revolve cluster, using only `fetch` and Web Crypto.
 * `revolve-client/node` adds support for files, environment variables and certificates.
 */
export { type Checkpoint, Checkpoints } from "./checkpoints.js";
export {
  Client,
  Lease,
  type LeaseRequest,
  type Resource,
  type Revocation,
  type RevocationRequest,
  Secret,
} from "./client.js";
export { RevolveError } from "./error.js";
export type { FollowOptions } from "./feed.js";
export type { KeyRing } from "./key-ring.js";
export type { Place } from "./place.js";
export type { Health, RevocationSet, RevocationSetOptions, Standing } from "./revocation-set.js";
export type { ClientOptions, Document, Fetch, TokenSource } from "./transport.js";
export type { Event, EventKind, Snapshot, Update, Version } from "./update.js";
export type { LoginRef, PoolAdapter, Watcher, WatchOptions } from "./watcher.js";
export { type WebhookAnswer, type WebhookHeaders, Webhooks } from "./webhooks.js";
