//! All limits, defaults and thresholds of the model.

use crate::time::Span;

/// Longest resource name, in bytes.
pub const NAME_BYTES: usize = 63;
/// Longest free text (purpose, reason, ticket, note), in bytes.
pub const TEXT_BYTES: usize = 1_024;
/// Longest parameter value, in bytes. Some parameters describe a whole API.
pub const PARAM_BYTES: usize = 8 * 1_024;
/// Longest value of the parameter `ca_cert`, which may hold a bundle of certificates.
pub const CA_CERT_BYTES: usize = 64 * 1_024;
/// Longest sealed blob, in bytes; a credential bundle is far smaller.
pub const SEALED_BYTES: usize = 16 * 1_024;
/// Most values resealed by one command.
pub const MAX_RESEALED_VALUES: usize = 256;
/// Most root keys that one node holds.
pub const MAX_ROOT_KEYS: usize = 4;
/// Most parameters of one target or store.
pub const MAX_PARAMS: usize = 64;
/// Most names in one list (stores of a credential, credentials of a subscription, roles of a target).
pub const MAX_LIST_ENTRIES: usize = 1_024;

/// How long a failed test login of a store scan counts against its account.
pub const SCAN_FAILURE_WINDOW: Span = Span::days(1);

/// Most failed test logins per account that a scan may be configured to allow.
pub const MAX_SCAN_FAILURES: u32 = 10;

/// Accounts whose failed test logins are remembered. Beyond that, no further account is tested.
pub const MAX_SCAN_ACCOUNTS: usize = 20_000;
/// Most resources declared at once.
pub const MAX_RESOURCES: usize = 10_000;
/// Most ranges in one acknowledgement.
pub const MAX_ACK_RANGES: usize = 1_024;
/// Set in the program number of a sidecar agent, to show that its application can outlive it.
pub const SIDECAR_BIT: u32 = 1 << 31;
/// Most failed receipts kept per consumer; the oldest are dropped first.
pub const MAX_FAILED_RECEIPTS: usize = 1_024;
/// Most history entries of one rotation; the oldest are dropped first.
pub const MAX_ROTATION_HISTORY: usize = 64;
/// Most instances per consumer whose receipts are tracked separately; those furthest behind are dropped first.
pub const MAX_INSTANCES: usize = 1_024;
/// Longest name of an instance, in bytes.
pub const INSTANCE_BYTES: usize = 253;
/// Most credentials that an instance can list. An instance with more is treated as following all of its consumer's.
pub const MAX_INSTANCE_CREDENTIALS: usize = 32;
/// While the old version still works, one in this many instances may switch at a time, but at least one.
pub const INSTANCES_PER_TURN: u32 = 4;
/// An instance that takes longer than this to switch has halted the rollout.
pub const TURN_TIMEOUT: Span = Span::minutes(5);
/// How long an instance counts as running after it was last reported as connected.
pub const INSTANCE_TTL: Span = Span::minutes(5);
/// How often a connected instance is reported again.
pub const INSTANCE_REPORT_INTERVAL: Span = Span::seconds(90);
/// An instance that has missed two reports counts as disconnected.
pub const INSTANCE_GONE_AFTER: Span = Span(2 * INSTANCE_REPORT_INTERVAL.0);
/// How long an instance counts as serving after its node has last confirmed its stream.
pub const STREAM_CONFIRMED_FOR: Span = Span::seconds(30);
/// The default of a schedule's `overlapQuiet`.
pub const OVERLAP_QUIET: Span = Span::minutes(5);
/// How often the target is checked for use of an old version.
pub const WATCH_INTERVAL: Span = Span::seconds(5);
/// How long a target is polled at the highest rate for the first use of a delivered login. Then the polling slows down.
pub const FIRST_USE_SEARCH: Span = Span::seconds(30);
/// The longest time that an early rotation sets aside for its steps, in addition to the overlap.
pub const KEY_EXPIRY_MARGIN: Span = Span::hours(1);
/// Longest `tokenLifetime` of a key ring.
pub const SIGNED_TOKEN_LIFETIME_MAX: Span = Span::days(400);
/// Longest time for which a JWKS may be cached.
pub const JWKS_MAX_AGE_MAX: Span = Span::days(7);
/// The shortest time between a run of a schedule and an early one.
pub const EARLY_RUN_GAP: Span = Span::seconds(10);
/// The longest time until the stopped renewal of an expired value is resumed.
pub const STOPPED_RENEWAL_PAUSE: Span = Span::hours(1);
/// How long before its expiry a key becomes a finding, if no rotation will replace it in time.
pub const KEY_EXPIRY_WARNING: Span = Span::days(14);
/// How long before a key's expiry its finding becomes critical. A quarter of the key's lifetime applies if that is less.
pub const KEY_EXPIRY_CRITICAL: Span = Span::days(7);
/// How long before its expiry Revolve's own access is reported. A person has to replace it.
pub const ACCESS_EXPIRY_WARNING: Span = Span::days(30);
/// Largest size of the recorded rights of a key, in bytes.
pub const RIGHTS_BYTES: usize = 32 << 10;
/// If a target reports a use within this time after Revolve's test login, the use is attributed to that test.
pub const TEST_LOGIN_SKEW: Span = Span::seconds(5);
/// How long the login of an envelope keeps working after its opening was noticed.
pub const ENVELOPE_GRACE: Span = Span::hours(1);
/// Most former servers of one target that may still accept its logins.
pub const MAX_FORMER_SERVERS: usize = 8;
/// Notes kept of one grant.
pub const MAX_GRANT_NOTES: usize = 8;
/// Most users, memberships and privileges recorded when a grant starts. If there are more, none are compared when it ends.
pub const MAX_BASELINE_FACTS: usize = 10_000;
/// Most changes, and most leftovers, that are listed for one grant. The rest are counted.
pub const MAX_GRANT_CHANGES: usize = 30;
/// How often a working active version is checked with a test login.
pub const LOGIN_CHECK_INTERVAL: Span = Span::days(1);
/// How often an active version is checked after the target refused it.
pub const REFUSED_LOGIN_CHECK_INTERVAL: Span = Span::minutes(10);
/// After a key ring's current key is revoked, how long signers wait for the verifiers to accept the new one. Below feature
/// level 5, they keep waiting, and the delay is only reported.
pub const KEYLESS_PATIENCE: Span = Span::seconds(30);
/// Non-transient failures after which a rotation rolls back, if it still can.
pub const MAX_PERMANENT_FAILURES: u32 = 3;
/// Events kept in the feed; a consumer behind them is given a snapshot.
pub const MAX_FEED_EVENTS: u64 = 10_000;
/// Shortest generated secret, in characters.
pub const SECRET_MIN: u16 = 16;
/// Minimum length of a generated secret with a prefix and a checksum, which leaves 125 random bits.
pub const FINDABLE_SECRET_MIN: u16 = 32;
/// Longest generated secret, in characters.
pub const SECRET_MAX: u16 = 256;
/// Longest break-glass grant.
pub const GRANT_MAX: Span = Span::hours(4);
/// Shortest break-glass grant.
pub const GRANT_MIN: Span = Span::seconds(1);
/// How far ahead the start of a break-glass grant may be.
pub const GRANT_LEAD_MAX: Span = Span::days(14);
/// Default limit of a target for a grant without an approver.
pub const UNAPPROVED_GRANT_TTL: Span = Span::minutes(30);
/// Highest limit that a target may set for a grant without an approver.
pub const UNAPPROVED_GRANT_MAX: Span = Span::hours(1);
/// Most grants without an approver that one person may have taken and that are not yet reviewed.
pub const MAX_UNAPPROVED_GRANTS: usize = 3;
/// Most windows of one schedule.
pub const MAX_WINDOWS: usize = 16;
/// Default lifetime of an envelope.
pub const ENVELOPE_TTL: Span = Span::days(730);
/// Longest lifetime of an envelope.
pub const ENVELOPE_MAX: Span = Span::days(1_827);
/// How long before its expiry an envelope is reported as due for replacement.
pub const ENVELOPE_EXPIRY_WARNING: Span = Span::days(30);
/// How long after its printing or its last drill an envelope is due for a drill.
pub const ENVELOPE_DRILL_INTERVAL: Span = Span::days(182);
/// Most envelopes that are not closed.
pub const MAX_ENVELOPES: usize = 256;
/// Most holders of one envelope.
pub const MAX_ENVELOPE_HOLDERS: usize = 9;
/// Longest public key of a holder.
pub const HOLDER_KEY_BYTES: usize = 16 * 1_024;
/// Longest TTL that a template may allow for a lease.
pub const LEASE_MAX: Span = Span::hours(12);
/// Longest total lifetime of a lease, including renewals.
pub const LEASE_LIFETIME_MAX: Span = Span::hours(24);
pub const MAX_TEMPLATES: usize = 10_000;
/// Most objects that a template may read, or write.
pub const MAX_PERMISSION_OBJECTS: usize = 64;
/// Longest object, column or value in a template's permissions (`may`).
pub const PERMISSION_NAME_BYTES: usize = 255;
/// Longest text form of a whole `may` block, in bytes. Each lease keeps a copy.
pub const PERMISSIONS_BYTES: usize = 4 * 1_024;
/// Most steps of one task, and most logins of one step.
pub const MAX_TASK_STEPS: usize = 16;
/// Deepest chain of delegated tasks.
pub const MAX_TASK_DEPTH: usize = 4;
/// Longest duration of a task with steps.
pub const TASK_MAX: Span = LEASE_LIFETIME_MAX;
/// Most tasks kept, including finished ones.
pub const MAX_TASKS: usize = 10_000;
/// Longest name of a task at a gate, so that a review of all its sessions fits into one request.
pub const GATE_TASK_BYTES: usize = 128;
/// Most sessions in one review.
pub const MAX_GATE_SESSIONS: usize = 10_000;
/// Most tasks that one identity has at gates without a lease.
pub const MAX_GATE_CALLERS: usize = 1_024;
/// Storage for the records of pruned tasks and leases, in encoded bytes. Task receipts are built from them.
pub const RECEIPT_BYTES: u64 = 16 << 20;
/// An identity's records move from the state to the audit log whenever this many bytes have been added.
pub const RECEIPT_BATCH_BYTES: u64 = 32 << 10;
/// How long after its end a task's record stays in the state, where late reports of gates are matched with it.
pub const TASK_RECORD_KEPT: Span = Span::days(1);
/// Leases and calls of an undeclared task belong to one run until the task name goes unused for this long.
pub const RUN_IDLE_TIMEOUT: Span = Span::hours(1);
/// Storage for the summaries of calls at gates, in encoded bytes.
pub const CALL_BYTES: u64 = 16 << 20;
/// Most distinct requests that one run lists per category: approved, stopped and other.
pub const MAX_CALL_GROUPS: usize = 32;
/// Most distinct requests that one run lists as stopped by the same rule.
pub const MAX_CALL_GROUPS_PER_RULE: usize = 8;
/// Longest request, reason or approver in a summary, in bytes; longer text is truncated.
pub const CALL_TEXT_BYTES: usize = 256;
/// Most record chains whose heads one run keeps.
pub const MAX_CHAIN_HEADS: usize = 64;
/// Most leases per run that are marked as having all of their calls committed.
pub const MAX_CLOSED_LEASES: usize = 1_000;
/// Most record chains per gate consumer; the one that has been idle longest is dropped first.
pub const MAX_CHAINS_PER_GATE: usize = 1_024;
/// Default time within which a consumer job must be renewed.
pub const JOB_TTL: Span = Span::hours(1);
/// Longest total duration of a consumer job, including renewals.
pub const JOB_MAX: Span = Span::days(7);
/// Default time that a rotation waits for consumer jobs before it begins. Its schedule can override this.
pub const JOB_WAIT: Span = Span::hours(1);
/// A job's expiry timer that fires later than this indicates that the cluster was unavailable.
pub const JOB_TIMER_LATE: Span = Span::seconds(2);
/// After such an outage, a job gets its `ttl` again to renew itself, but at most this long.
pub const JOB_OUTAGE_GRACE: Span = Span::minutes(5);
pub const MAX_JOBS: usize = 10_000;
pub const MAX_JOBS_PER_CREDENTIAL: usize = 100;
/// Longest text of one policy, in bytes.
pub const POLICY_BYTES: usize = 16 * 1_024;
pub const MAX_POLICIES: usize = 10_000;
/// Most evaluated requests kept for testing new policies.
pub const MAX_RECORDED_REQUESTS: usize = 10_000;
/// Longest sign-in session.
pub const SIGN_IN_SESSION_MAX: Span = Span::hours(24);
/// Most names of people kept; the least recently used is dropped first.
pub const MAX_PEOPLE: usize = 50_000;
/// Most addresses with which one account signs in.
pub const MAX_ACCOUNT_ADDRESSES: usize = 32;
/// Most bytes of group names that a person's token keeps for policy evaluation.
pub const GROUP_BYTES: usize = 2 * 1_024;
/// Most recorded findings kept. The oldest of the most frequent kind is dropped first, and a critical one last.
pub const MAX_RECORDED_FINDINGS: usize = 10_000;
/// Most recorded findings kept below feature level 4; the oldest is dropped first.
pub const MAX_RECORDED_FINDINGS_BELOW_LEVEL_4: usize = 1_000;
/// Most names of owners who have left.
pub const MAX_DEPARTURES: usize = 200_000;
pub const MAX_DEPARTURES_BELOW_LEVEL_4: usize = 10_000;
/// Most directory users. Deleted users count until they are evicted to make room.
pub const MAX_DIRECTORY_USERS: usize = 50_000;
/// The longest `userName` or `externalId` of a directory user, in bytes.
pub const DIRECTORY_TEXT_BYTES: usize = 256;
/// Most earlier names kept per directory user.
pub const MAX_EARLIER_NAMES: usize = 16;
/// How long an identity can still get leases after its owner has left.
pub const ORPHANED_IDENTITY_GRACE: Span = Span::days(14);
/// An identity without any sign of use for this long is reported as unused.
pub const UNUSED_AFTER: Span = Span::days(90);
/// A credential without a schedule becomes a finding after this time.
pub const UNSCHEDULED_CREDENTIAL_GRACE: Span = Span::days(7);
/// How long before the exit date of a legacy key its owners are warned.
pub const EXIT_DATE_WARNING: Span = Span::days(30);
/// Most networks, privileges and remembered clients of a legacy key.
pub const MAX_CONTROL_ENTRIES: usize = 64;
/// How often the state records that a target still reports on the controls of a legacy key.
pub const CONTROL_RECORD_INTERVAL: Span = Span::hours(1);
/// How long after the last such record the controls count as unmonitored.
pub const CONTROL_UNSEEN_AFTER: Span = Span::hours(3);
/// Break-glass use of one role is reported as routine above this many grants within [`ROUTINE_GRANT_WINDOW`].
pub const ROUTINE_GRANT_THRESHOLD: usize = 2;
/// The period over which break-glass grants are counted.
pub const ROUTINE_GRANT_WINDOW: Span = Span::days(30);
/// Lifetime of an exchanged workload token.
pub const EXCHANGED_TOKEN_TTL: Span = Span::minutes(10);
/// Exchanged tokens checked for expiry, oldest first, each time a token is issued.
pub const EXCHANGED_TOKEN_SCAN_LIMIT: usize = 1_024;
/// Most claims that a proof can be required to have.
pub const MAX_CLAIMS: usize = 16;
/// Longest name or value of a claim that a task can be bound to, in bytes.
pub const CLAIM_BYTES: usize = 256;
/// Most bytes of a proof's claims that are kept with its token.
pub const KEPT_CLAIMS_BYTES: usize = 3 * 1_024;
/// How long a request waits for an approver before it expires.
pub const GRANT_REQUEST_TTL: Span = Span::hours(1);
/// A schedule that fires later than this after its due time has misfired.
pub const MISFIRE_GRACE: Span = Span::seconds(60);
/// The default of a schedule's `maxDelay`.
pub const MAX_DELAY: Span = Span::days(7);
/// Longest `maxDelay`, and longest time-limited pause.
pub const DEFERRAL_SPAN_MAX: Span = Span::days(366);
/// A rotation that will be late becomes a finding this long before it is due.
pub const DELAY_FORECAST_HORIZON: Span = Span::days(30);
/// Most freezes, and most periods per freeze.
pub const MAX_FREEZES: usize = 100;
pub const MAX_FREEZE_PERIODS: usize = 64;
/// Longest time one attempt of a step may take.
pub const ATTEMPT_MAX: Span = Span::minutes(10);
/// Longest wait between two attempts of a step.
pub const RETRY_MAX: Span = Span::hours(1);
/// The delay after a second lost attempt. It doubles with each further loss.
pub const LOST_ATTEMPT_BACKOFF: Span = Span(500);
/// Longest wait before retiring a still-live version again.
pub const RETIRE_BACKOFF_MAX: Span = Span::minutes(1);
/// Most places (servers, accounts or consumer addresses where a login works) with a recorded status per version.
pub const MAX_PLACES: usize = 64;
/// Most server addresses that are tried for one Redis target. Redis recommends clusters of at most 1,000 members.
pub const MAX_REDIS_SERVERS: usize = 1_024;
/// Longest name of a place, and longest note about it, in bytes.
pub const PLACE_BYTES: usize = 256;
/// Longest wait after an attempt was lost.
pub const LOST_ATTEMPT_BACKOFF_MAX: Span = Span::minutes(5);
/// How long after its deadline an attempt may still be finished before it counts as lost.
pub const ATTEMPT_GRACE: Span = Span::seconds(2);
/// Longest overlap of two versions.
pub const OVERLAP_MAX: Span = Span::days(90);
/// Longest time consumers may be given to enforce an event.
pub const ACK_WITHIN_MAX: Span = Span::days(90);
/// Most attempts of one step.
pub const ATTEMPTS_MAX: u32 = 1_000;
/// Longest user name at a target, in bytes (PostgreSQL truncates at 63).
pub const USERNAME_BYTES: usize = 63;
/// Most finished rotations kept per credential; the oldest is dropped first.
pub const MAX_ENDED_ROTATIONS: usize = 16;
/// How long versions, revocations and tokens are kept after they have ended. It covers a yearly audit.
pub const HISTORY_RETENTION: Span = Span::days(400);
/// The newest versions of a credential that are kept regardless of their age.
pub const MIN_KEPT_VERSIONS: usize = 20;
/// Versions of a credential beyond this many are pruned regardless of their age.
pub const MAX_KEPT_VERSIONS: usize = 1_000;
/// Revocations beyond this many are pruned regardless of their age.
pub const MAX_KEPT_REVOCATIONS: usize = 10_000;
/// Most rows of one table that one command prunes.
pub const MAX_PRUNED_ROWS: usize = 2_000;
/// Most fingerprints of one version, grant or token.
pub const MAX_FINGERPRINTS: usize = 128;
/// Most pruned versions whose fingerprints are kept.
pub const MAX_PRUNED_VERSION_FINGERPRINTS: u64 = 100_000;
/// Most pruned leases whose fingerprints are kept. Grants and tokens each have the same limit.
pub const MAX_PRUNED_FINGERPRINTS: u64 = 10_000;
/// Most digests in one lookup of leaked values.
pub const LEAK_CHECK_BATCH: usize = 5_000;
/// Most values in one leak report.
pub const LEAK_REPORT_BATCH: usize = 100;
/// How long `replace-first` waits before it revokes, unless the credential declares `leakDeadline`.
pub const LEAK_DEADLINE: Span = Span::minutes(5);
/// Longest `leakDeadline`.
pub const LEAK_DEADLINE_MAX: Span = Span::days(7);
/// The source, location and reason of a leak are truncated to this many bytes.
pub const LEAK_TEXT_BYTES: usize = 256;
/// Most dependents listed for a leaked secret.
pub const MAX_LEAK_DEPENDENTS: usize = 100;
/// Closed leak incidents that are kept when another is reported. Open ones are never dropped.
pub const MAX_CLOSED_LEAKS: usize = 5_000;
/// Most ended grants kept; the oldest is dropped first. The audit log keeps them all.
pub const MAX_ENDED_GRANTS: usize = 1_000;
/// Most client certificates kept, including expired ones.
pub const MAX_CERTIFICATES: usize = 10_000;
/// Minimum time that a certificate is kept after it expires.
pub const EXPIRED_CERTIFICATE_RETENTION: Span = Span::days(7);
/// Longest text of one ledger entry, in bytes; longer text is truncated.
pub const LEDGER_TEXT_BYTES: usize = 256;
/// Most login checks in one command.
pub const MAX_LOGIN_CHECKS: usize = 256;
/// Longest note on the result of a probe, in bytes; longer text is truncated.
pub const LOGIN_CHECK_NOTE_BYTES: usize = 256;
/// Wait before repeating an inconclusive login check while a restore is unconfirmed.
pub const LOGIN_RECHECK_DELAY: Span = Span::minutes(1);
/// Most events that a restore accepts from consumers' feed records.
pub const MAX_FEED_RECORD_EVENTS: usize = 1_000_000;
/// Highest revision, grant or revocation number that such a record may contain. No cluster ever issues this many.
pub const MAX_FEED_RECORD_REVISION: u64 = 1 << 48;
/// Highest version number that such a record may contain.
pub const MAX_FEED_RECORD_VERSION: u32 = 1 << 30;
/// Shortest lifetime of a join token.
pub const JOIN_TOKEN_MIN: Span = Span::seconds(1);
/// Longest lifetime of a join token.
pub const JOIN_TOKEN_MAX: Span = Span::hours(24);
/// Most join tokens kept. At the limit, the oldest used, revoked or expired token is dropped.
pub const MAX_JOIN_TOKENS: usize = 256;
/// Longest text field of an audit record, in bytes; longer text is truncated.
pub const AUDIT_TEXT_BYTES: usize = 4 * 1_024;
/// Lifetime of each secret of a token that has a fixed TTL and is renewed.
pub const TOKEN_RENEWAL_WINDOW: Span = Span::days(365);
pub const MAX_LABELS: usize = 32;
/// Longest key or value of a label, in bytes.
pub const LABEL_BYTES: usize = 128;
/// Most pending verifications per stream.
pub const MAX_PENDING_VERIFICATIONS: usize = 16;
/// Most event types that one stream may request.
pub const MAX_STREAM_EVENT_TYPES: usize = 64;
pub const MAX_NOTIFICATIONS: usize = 256;
/// Most findings that one delivery reports as sent, as cleared or as counted. The rest follow in the next one.
pub const MAX_FINDINGS_PER_DELIVERY: usize = 1_000;
/// Most findings that a notification records as sent below feature level 4. Every release accepts this many.
pub const MAX_SENT_FINDINGS_BELOW_LEVEL_4: usize = 2_000;
/// How long a flapping finding is counted instead of sent, and how long it is remembered after it clears.
pub const RECURRENCE_QUIET: Span = Span::days(1);
/// A flapping finding is sent anyway once it has been open for this long.
pub const RECURRENCE_NOTIFY_AFTER: Span = Span::minutes(5);
/// Shortest interval at which a notification repeats an open finding.
pub const REPEAT_MIN: Span = Span::minutes(1);
/// Longest repeat interval.
pub const REPEAT_MAX: Span = Span::days(365);
/// How long a problem that often heals by itself, such as an unreachable node, lasts before it is sent.
pub const SELF_HEALING_DELAY: Span = Span::minutes(1);
/// Tokens, certificates, reviews and exceptions become a finding this long before their date.
pub const EXPIRY_WARNING: Span = Span::days(30);
/// Such a finding is sent a second time this long before its date.
pub const EXPIRY_REMINDER: Span = Span::days(7);
/// A token or certificate that is valid for no longer than this is meant to expire, and raises no finding.
pub const SHORT_LIVED_ACCESS: Span = Span::days(28);
/// How long an expired token or certificate stays a finding if nothing that is declared depends on it.
pub const EXPIRED_ACCESS_REPORTED_FOR: Span = Span::days(30);
/// For this long after an upgrade, findings about what the earlier release allowed are only notices.
pub const UPGRADE_GRACE: Span = Span::days(30);
/// A backup older than this becomes a finding.
pub const BACKUP_OLD_AFTER: Span = Span::days(8);
/// How long a cluster may hold credentials without any backup.
pub const FIRST_BACKUP_WITHIN: Span = Span::days(1);
/// How soon after it ends a grant must be reviewed.
pub const GRANT_REVIEW_DEADLINE: Span = Span::days(1);
/// How long a token without a fixed lifetime stays valid after its last use.
pub const TOKEN_IDLE_TIMEOUT: Span = Span::days(90);
/// How often the use of such a token is recorded.
pub const TOKEN_USE_RECORD_INTERVAL: Span = Span::days(1);
/// Longest lifetime of a token's secret, regardless of use. Only a refresh replaces or extends the secret.
pub const TOKEN_MAX: Span = Span::days(731);
/// Most valid secrets of one token. At the limit, a holder's secret is extended instead of replaced.
pub const MAX_TOKEN_SECRETS: usize = 64;
/// Longest lifetime of a token whose issuer gives an explicit lifetime and a reason.
pub const TOKEN_MAX_WITH_REASON: Span = Span::days(1_827);
/// A token without expiry becomes a finding after this time.
pub const NON_EXPIRING_TOKEN_GRACE: Span = Span::days(7);
/// An exception that expires further ahead than this becomes a finding.
pub const EXCEPTION_MAX: Span = Span::days(367);
/// Most accounts of one target that one command reports.
pub const MAX_REPORTED_ACCOUNTS: usize = 64;
/// Most privileges of one account that are compared individually. Beyond that, only their number is compared.
pub const MAX_ACCOUNT_RIGHTS: usize = 1_024;
/// Most client addresses kept per account.
pub const MAX_ACCOUNT_CLIENTS: usize = 8;
/// An identity's lease rate is unusual at this multiple of its busiest minute.
pub const UNUSUAL_FACTOR: u32 = 10;
/// A count below this is never unusual.
pub const UNUSUAL_MIN_COUNT: u32 = 20;
/// How long a peak, such as the busiest minute, serves as the baseline.
pub const BASELINE_RETENTION: Span = Span::days(35);
/// Most granted, used and refused rights in one measurement. The limit applies to each list.
pub const MAX_MEASURED_RIGHTS: usize = 256;
/// Most rights in the accumulated usage of one identity and template.
pub const MAX_ACCUMULATED_RIGHTS: usize = 512;
/// Usage is compared with earlier usage after this many fully measured runs.
pub const BASELINE_RUNS: u64 = 5;
/// A right is reported as unneeded once it has gone unused for this long, and for [`UNNEEDED_RIGHT_RUNS`].
pub const UNNEEDED_RIGHT_AGE: Span = Span::days(30);
/// The number of fully measured runs without use after which a right can be reported as unneeded.
pub const UNNEEDED_RIGHT_RUNS: u64 = 10;
/// Reads of a credential within this period are attributed to hosts that run concurrently.
pub const CONCURRENT_READ_WINDOW: Span = Span::hours(1);
/// Addresses that are remembered for each reader of a credential.
pub const MAX_READER_ADDRESSES: usize = 64;

/// The key that signs for partners is replaced at this age.
pub const SIGNING_KEY_LIFETIME: Span = Span::days(90);
/// A new signing key is published for this long before it signs, because partners cache the key set.
pub const SIGNING_KEY_ANNOUNCED_FOR: Span = Span::days(1);
/// The old signing key stays published for this long after the new one was created.
pub const SIGNING_KEY_OVERLAP: Span = Span::days(8);
/// Findings that often clear without intervention are sent only after this delay.
pub const TRANSIENT_FINDING_DELAY: Span = Span::minutes(15);
/// A schedule is overdue when its rotation has not begun this long after its fire time.
pub const SCHEDULE_OVERDUE_AFTER: Span = Span::seconds(10);

/// How long a call at a gate waits for approval, and how long the decision stays valid.
pub const APPROVAL_TTL: Span = Span::hours(1);
/// Longest call that can be shown to an approver, in bytes. Longer calls cannot be approved.
pub const APPROVAL_CALL_BYTES: usize = 8 * 1_024;
/// Most open approvals of one identity.
pub const MAX_APPROVALS_PER_IDENTITY: usize = 16;
/// Most approvals that have not expired.
pub const MAX_APPROVALS: usize = 1_024;

/// How long before its expiry a token with this lifetime is reported. `None` if it is meant to be short-lived.
#[must_use]
pub fn expiry_warning_period(lifetime: Span) -> Option<Span> {
    (lifetime > SHORT_LIVED_ACCESS).then(|| Span(lifetime.0 / 2).min(EXPIRY_WARNING))
}
