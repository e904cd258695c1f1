/** The type of an event. A newer cluster may send additional kinds. */
export type EventKind =
  | "credential-staged"
  | "credential-rotated"
  | "credential-revoked"
  | "credential-restored"
  | "hold-lifted"
  | "grant-ended";

/** One entry in the feed. Timestamps are RFC 3339 strings. */
export interface Event {
  readonly kind: EventKind;
  readonly revision: number;
  /** The revision of this consumer's previous event, or 0 for its first event. */
  readonly previousRevision: number;
  readonly at: string;
  readonly credential: string | null;
  readonly version: number | null;
  readonly grant: string | null;
  readonly target: string | null;
  /** An RFC 5280 reason code, such as `key-compromise`. A revocation with the code `hold` can be lifted. */
  readonly reasonCode: string | null;
  readonly revocation: string | null;
  /** The time by which the event must be enforced. */
  readonly deadline: string | null;
}

/** One version of a credential in a snapshot. */
export interface Version {
  readonly credential: string;
  readonly version: number;
  /**
   * A `tainted` version is still accepted, but has been replaced or is only staged. A `held` version is revoked, but
   * the hold can be lifted.
   */
  readonly state: "active" | "tainted" | "held";
}

/**
 * The complete state at a revision. It replaces all earlier state: a version is valid only if it is listed as `active`
 * or `tainted`.
 */
export interface Snapshot {
  readonly kind: "snapshot";
  readonly revision: number;
  readonly versions: readonly Version[];
}

/** An item that the feed delivers: an event, or a snapshot that replaces events that are no longer retained. */
export type Update = Event | Snapshot;
