/** What has happened. A later cluster may know more kinds. */
export type EventKind =
  | "credential-staged"
  | "credential-rotated"
  | "credential-revoked"
  | "credential-restored"
  | "hold-lifted"
  | "grant-ended";

/** One entry of the feed. Instants are texts of RFC 3339. */
export interface Event {
  readonly kind: EventKind;
  readonly revision: number;
  /** The event before it that was for this consumer; 0 for the first. */
  readonly previousRevision: number;
  readonly at: string;
  readonly credential: string | null;
  readonly version: number | null;
  readonly grant: string | null;
  readonly target: string | null;
  /** Why, by RFC 5280, such as `key-compromise`. A revocation with `hold` can be lifted. */
  readonly reasonCode: string | null;
  readonly revocation: string | null;
  /** Until when it is to be enforced. */
  readonly deadline: string | null;
}

/** One version of a credential in a snapshot. */
export interface Version {
  readonly credential: string;
  readonly version: number;
  /** `tainted`: accepted, but replaced or only staged. `held`: revoked, and may come back. */
  readonly state: "active" | "tainted" | "held";
}

/** The whole state at a revision, which replaces what was known before. A version that is not listed is not valid. */
export interface Snapshot {
  readonly kind: "snapshot";
  readonly revision: number;
  readonly versions: readonly Version[];
}

/** What the feed tells: events, and a snapshot in the place of events that are no longer kept. */
export type Update = Event | Snapshot;
