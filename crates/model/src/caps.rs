//! Every limit of the domain, in one place.

use crate::time::Span;

/// Longest name of anything an operator names, in bytes.
pub const NAME_BYTES: usize = 63;
/// Longest free text (purpose, reason, ticket, note), in bytes.
pub const TEXT_BYTES: usize = 1_024;
/// Longest value of a parameter: some describe a whole interface.
pub const PARAM_BYTES: usize = 8 * 1_024;
/// Longest value of the parameter `ca_cert`, which may hold a bundle of certificates.
pub const CA_CERT_BYTES: usize = 64 * 1_024;
/// Longest sealed blob, in bytes; a credential bundle is far smaller.
pub const SEALED_BYTES: usize = 16 * 1_024;
/// Most values resealed by one command.
pub const RESEALED: usize = 256;
/// Most root keys that one node holds.
pub const ROOT_KEYS: usize = 4;
/// Most parameters of one target or store.
pub const PARAMS: usize = 64;
/// Most names in one list (stores of a credential, credentials of a subscription, roles of a target).
pub const LIST: usize = 1_024;
/// Most resources declared at once.
pub const RESOURCES: usize = 10_000;
/// Most ranges in one acknowledgement.
pub const ACK_RANGES: usize = 1_024;
/// Most failed receipts kept per consumer; older ones are forgotten first.
pub const FAILED_RECEIPTS: usize = 1_024;
/// Most history entries of one rotation; the oldest go first.
pub const PASSAGES: usize = 64;
/// Instances of one consumer whose receipts are kept apart; those furthest behind go first.
pub const INSTANCES: usize = 1_024;
/// Longest name of an instance, in bytes.
pub const INSTANCE_BYTES: usize = 253;
/// The credentials that an instance can name. One that follows more counts for all of its consumer's.
pub const INSTANCE_CREDENTIALS: usize = 32;
/// One in so many instances moves to a new version at a time, as long as the old one works; at least one does.
pub const INSTANCES_TO_ONE_TURN: u32 = 4;
/// An instance that takes longer than this to switch has halted the rollout.
pub const TURN: Span = Span::minutes(5);
/// How long an instance counts as running after it was last reported as connected.
pub const INSTANCE_TTL: Span = Span::minutes(5);
/// How often a connected instance is reported again.
pub const INSTANCE_REPORT_INTERVAL: Span = Span::seconds(90);
/// The default of a schedule's `overlapQuiet`.
pub const OVERLAP_QUIET: Span = Span::minutes(5);
/// How often the target is checked for use of an old version.
pub const WATCH_INTERVAL: Span = Span::seconds(5);
/// How long the login of an envelope keeps working after its opening was noticed.
pub const ENVELOPE_GRACE: Span = Span::hours(1);
/// Most former servers of one target that may still accept its logins.
pub const FORMER_SERVERS: usize = 8;
/// Notes kept of one grant.
pub const GRANT_NOTES: usize = 8;
/// How long after it was last seen to log in an active version is tried again.
pub const LOGIN_CHECKED_EVERY: Span = Span::days(1);
/// How long after it was refused an active version is tried again.
pub const REFUSED_CHECKED_EVERY: Span = Span::minutes(10);
/// Non-transient failures after which a rotation rolls back, if it still can.
pub const LASTING_FAILURES: u32 = 3;
/// Events kept in the feed; a consumer behind them is given a snapshot.
pub const FEED_EVENTS: u64 = 10_000;
/// Shortest generated secret, in characters.
pub const SECRET_MIN: u16 = 16;
/// Longest generated secret, in characters.
pub const SECRET_MAX: u16 = 256;
/// Longest break-glass grant.
pub const GRANT_MAX: Span = Span::hours(4);
/// Shortest break-glass grant.
pub const GRANT_MIN: Span = Span::seconds(1);
/// Lifetime of an envelope, unless another is asked for.
pub const ENVELOPE_TTL: Span = Span::days(730);
/// Longest lifetime of an envelope.
pub const ENVELOPE_MAX: Span = Span::days(1_827);
/// How long before its end an envelope asks for a successor.
pub const ENVELOPE_ENDS_SOON: Span = Span::days(30);
/// How long after its printing or its last drill an envelope asks for a drill.
pub const ENVELOPE_DRILL_EVERY: Span = Span::days(182);
/// Most envelopes that are not closed.
pub const ENVELOPES: usize = 256;
/// Most holders of one envelope.
pub const ENVELOPE_HOLDERS: usize = 9;
/// Longest public key of a holder.
pub const HOLDER_KEY_BYTES: usize = 16 * 1_024;
/// Longest time that a template may allow a lease until it is renewed.
pub const LEASE_MAX: Span = Span::hours(12);
/// Longest time from the issue of a lease to its end, however often it is renewed.
pub const LEASE_IN_ALL: Span = Span::hours(24);
pub const TEMPLATES: usize = 10_000;
/// Most objects that a template may read, or write.
pub const MAY_OBJECTS: usize = 64;
/// Longest object, column or value in `may`.
pub const MAY_NAME_BYTES: usize = 255;
/// All of `may` in words. Each lease keeps a copy.
pub const MAY_BYTES: usize = 4 * 1_024;
/// Most steps of one task, and most logins of one step.
pub const TASK_STEPS: usize = 16;
/// Deepest chain of delegated tasks.
pub const TASK_DEPTH: usize = 4;
/// Longest time that a task with steps lasts.
pub const TASK_MAX: Span = LEASE_IN_ALL;
/// Most tasks that are kept, those that have ended included.
pub const TASKS: usize = 10_000;
/// Longest name of a task at a gate, so that a review of all its sessions fits into one request.
pub const GATE_TASK_BYTES: usize = 128;
/// Most sessions in one review.
pub const GATE_SESSIONS: usize = 10_000;
/// Most tasks that one identity has at gates without a lease.
pub const GATE_CALLERS: usize = 1_024;
/// Room for the records of forgotten tasks and leases, from which receipts are made, in encoded bytes.
pub const RECEIPT_BYTES: u64 = 16 << 20;
/// Leases and calls that only name a task are one run until the name was not in use for this long.
pub const RUN_PAUSE: Span = Span::hours(1);
/// Room for the summaries of calls at gates, in encoded bytes.
pub const CALL_BYTES: u64 = 16 << 20;
/// Most distinct requests that one run lists of each sort: approved, stopped, and others …
pub const CALL_GROUPS: usize = 32;
/// … and most of them that one rule has stopped.
pub const CALL_GROUPS_OF_RULE: usize = 8;
/// Longest request, reason or approver in a summary, in bytes; what is longer is cut.
pub const CALL_TEXT_BYTES: usize = 256;
/// Most chains of records whose heads one run keeps.
pub const CALL_HEADS: usize = 64;
/// Most leases of one run whose last calls are known to be committed.
pub const CALL_LEASES: usize = 1_000;
/// Most chains of records of one gate's consumer; the one that was silent for longest is forgotten.
pub const CHAINS: usize = 1_024;
/// How long a consumer job may be silent, unless it says otherwise.
pub const JOB_TTL: Span = Span::hours(1);
/// Longest time from the start of a consumer job to its end, however often it is renewed.
pub const JOB_MAX: Span = Span::days(7);
/// How long a rotation waits for jobs before it begins, unless its schedule says otherwise.
pub const JOB_WAIT: Span = Span::hours(1);
/// When the end of a job's `ttl` is noticed later than this, the cluster was away …
pub const JOB_TIMER_LATE: Span = Span::seconds(2);
/// … and the job has its `ttl` again, but at most this long, to be heard.
pub const JOB_OUTAGE_GRACE: Span = Span::minutes(5);
pub const JOBS: usize = 10_000;
pub const JOBS_OF_CREDENTIAL: usize = 100;
/// Longest text of one policy, in bytes.
pub const POLICY_BYTES: usize = 16 * 1_024;
pub const POLICIES: usize = 10_000;
/// Requests that are kept to try other policies with.
pub const ASKED: usize = 10_000;
/// Longest sign-in session.
pub const SIGNED_IN_MAX: Span = Span::hours(24);
/// Names of people that are kept; of more, the one unused for longest is forgotten.
pub const PEOPLE: usize = 50_000;
/// Most addresses with which one account signs in.
pub const ADDRESSES: usize = 32;
/// How much of a person's groups their token keeps for policies.
pub const GROUP_BYTES: usize = 2 * 1_024;
/// Findings that are kept; of more, the oldest is forgotten.
pub const FINDINGS: usize = 1_000;
/// Names of owners who have left.
pub const DEPARTURES: usize = 200_000;
pub const DEPARTURES_BELOW_LEVEL_4: usize = 10_000;
/// Users that a directory reports, including deleted ones until their room is needed.
pub const DIRECTORY_USERS: usize = 50_000;
/// The longest `userName` or `externalId` of a directory user, in bytes.
pub const DIRECTORY_TEXT_BYTES: usize = 256;
/// Earlier names that are kept of one directory user.
pub const EARLIER_NAMES: usize = 16;
/// How long after its owner has left an identity still has leases.
pub const ORPHANED_FOR: Span = Span::days(14);
/// After this time without a sign of use, an identity is found to be unused.
pub const UNUSED_AFTER: Span = Span::days(90);
/// A credential without a schedule becomes a finding after this time.
pub const UNROTATED_FOR: Span = Span::days(7);
/// How long before the exit date of a legacy key its owners are warned.
pub const EXIT_WARNED_AHEAD: Span = Span::days(30);
/// Most networks, privileges and remembered clients of a legacy key.
pub const CONTROL_ENTRIES: usize = 64;
/// How often it is recorded that a target still shows the controls of a legacy key …
pub const CONTROL_SEEN_EVERY: Span = Span::hours(1);
/// … and how long after the last record they count as unseen.
pub const CONTROL_UNSEEN_AFTER: Span = Span::hours(3);
/// Break-glass for one role becomes routine when it is had more often than this …
pub const ROUTINE_FROM: usize = 2;
/// … within this time.
pub const ROUTINE_WITHIN: Span = Span::days(30);
/// Lifetime of an exchanged workload token.
pub const EXCHANGED_TOKEN: Span = Span::minutes(10);
/// Exchanged tokens checked for expiry, oldest first, each time a token is issued.
pub const EXCHANGED_LOOKED_AT: usize = 1_024;
/// Most claims that a proof must have.
pub const CLAIMS: usize = 16;
/// Longest name or value of a claim that a task can be bound to, in bytes.
pub const CLAIM_BYTES: usize = 256;
/// Most bytes of a proof's claims that are kept with its token.
pub const KEPT_CLAIMS_BYTES: usize = 3 * 1_024;
/// How long a request waits for an approver before it lapses.
pub const REQUEST_LAPSES_AFTER: Span = Span::hours(1);
/// A due instant reached later than this is a misfire.
pub const MISFIRE_GRACE: Span = Span::seconds(60);
/// The default of a schedule's `maxDelay`.
pub const MAX_DELAY: Span = Span::days(7);
/// Longest `maxDelay`, and longest pause with an end.
pub const DEFERRAL_SPAN_MAX: Span = Span::days(366);
/// A rotation that will be late is a finding from this long before it is due.
pub const DELAY_FORESEEN: Span = Span::days(30);
/// Most freezes, and most periods of one.
pub const FREEZES: usize = 100;
pub const FREEZE_DATES: usize = 64;
/// Longest time one attempt of a step may take.
pub const ATTEMPT_MAX: Span = Span::minutes(10);
/// Longest wait between two attempts of a step.
pub const RETRY_MAX: Span = Span::hours(1);
/// The wait after an attempt was lost for the second time; it doubles from then on.
pub const LOST_WAIT: Span = Span(500);
/// Longest wait before retiring a still-live version again.
pub const ROUND_WAIT_MAX: Span = Span::minutes(1);
/// Most places with a recorded status per version.
pub const PLACES: usize = 64;
/// Longest name of a place, and longest reason beside it, in bytes.
pub const PLACE_BYTES: usize = 256;
/// Longest wait after an attempt was lost.
pub const LOST_WAIT_MAX: Span = Span::minutes(5);
/// How long after its deadline an attempt may still be finished before it counts as lost.
pub const ATTEMPT_GRACE: Span = Span::seconds(2);
/// Longest overlap of two versions.
pub const OVERLAP_MAX: Span = Span::days(90);
/// Longest time consumers may be given to enforce an event.
pub const ACK_WITHIN_MAX: Span = Span::days(90);
/// Most attempts of one step.
pub const ATTEMPTS_MAX: u32 = 1_000;
/// Longest user name at a target, in bytes (PostgreSQL cuts at 63).
pub const USERNAME_BYTES: usize = 63;
/// Ended rotations kept of one credential; when another one ends, the oldest is forgotten.
pub const ENDED_ROTATIONS: usize = 16;
/// Grants kept after their end; when another one ends, the oldest is forgotten. The audit log keeps them all.
pub const ENDED_GRANTS: usize = 1_000;
/// Most certificates of clients kept, those that have ended included.
pub const CERTIFICATES: usize = 10_000;
/// How long a certificate is kept after its end, at least.
pub const CERTIFICATE_KEPT_AFTER_END: Span = Span::days(7);
/// Longest text of one ledger entry, in bytes; what is longer is cut.
pub const LEDGER_TEXT_BYTES: usize = 256;
/// Most login checks in one command.
pub const LOGIN_CHECKS: usize = 256;
/// Longest note on what a probe has found, in bytes; what is longer is cut.
pub const LOGIN_CHECK_NOTE_BYTES: usize = 256;
/// Wait before repeating an inconclusive login check while a restore is unconfirmed.
pub const LOOK_AGAIN_AFTER: Span = Span::minutes(1);
/// Most events that are accepted from the records of consumers when a cluster is restored.
pub const SEEN_EVENTS: usize = 1_000_000;
/// Highest revision, grant or revocation that such a record may name: more than a cluster gives out in a lifetime.
pub const SEEN_REVISION: u64 = 1 << 48;
/// Highest version that such a record may name.
pub const SEEN_VERSION: u32 = 1 << 30;
/// Shortest life of a join token.
pub const JOIN_TOKEN_MIN: Span = Span::seconds(1);
/// Longest life of a join token.
pub const JOIN_TOKEN_MAX: Span = Span::hours(24);
/// Join tokens kept; when another one is made, the oldest dead one is forgotten.
pub const JOIN_TOKENS: usize = 256;
/// Longest text of one audit record, in bytes; what is longer is cut.
pub const AUDIT_TEXT_BYTES: usize = 4 * 1_024;
/// For how long after its issue a token of a consumer is renewed; then a person decides.
pub const TOKEN_RENEWED_FOR: Span = Span::days(365);
pub const LABELS: usize = 32;
/// Longest key or value of a label, in bytes.
pub const LABEL_BYTES: usize = 128;
/// Verifications of one stream that wait for an answer.
pub const VERIFICATIONS: usize = 16;
/// Most types of events that one stream asks for.
pub const STREAM_EVENTS: usize = 64;
pub const NOTIFICATIONS: usize = 256;
/// Most findings of one kind that a notification lists. It summarises the rest.
pub const CONDITIONS: usize = 50;
/// Most findings that a notification remembers as sent.
pub const TOLD: usize = 2 * (CONDITIONS + 1) * crate::finding::Kind::ALL.len();
/// How long a finding that comes and goes is counted instead of sent, and how long it is remembered once it is gone.
pub const RECURRENCE_QUIET: Span = Span::days(1);
/// A finding that comes and goes is sent nevertheless when it lasts this long.
pub const RECURRENCE_TOLD_AFTER: Span = Span::minutes(5);
/// Shortest interval at which a notification repeats an open finding.
pub const REPEAT_MIN: Span = Span::minutes(1);
/// Longest repeat interval.
pub const REPEAT_MAX: Span = Span::days(365);
/// How long a node must be unreachable before a notification is sent.
pub const NODE_AWAY_TOLD_AFTER: Span = Span::minutes(1);
/// Tokens and certificates become a finding this long before they expire.
pub const ACCESS_ENDS_SOON: Span = Span::days(14);
/// After this time a backup should have been followed by another one.
pub const BACKUP_OLD_AFTER: Span = Span::days(8);
/// How long a cluster may hold credentials without any backup.
pub const FIRST_BACKUP_WITHIN: Span = Span::days(1);
/// How long after its end a grant should have been reviewed.
pub const GRANT_REVIEWED_WITHIN: Span = Span::days(1);
/// How long a token without a lifetime of its own works after its last use.
pub const TOKEN_IDLE: Span = Span::days(90);
/// How often its use is noted.
pub const TOKEN_USE_NOTED_EVERY: Span = Span::days(1);
/// Longest lifetime of a token, however much it is used.
pub const TOKEN_MAX: Span = Span::days(731);
/// The same for a token whose issuer gives a lifetime and a reason.
pub const TOKEN_EXCEPTED_MAX: Span = Span::days(1_827);
/// A token without expiry becomes a finding after this time.
pub const UNENDING_TOKEN_FOR: Span = Span::days(7);
/// A longer exception becomes a finding.
pub const EXCEPTION_MAX: Span = Span::days(367);
/// Most accounts of one target that one command reports.
pub const ACCOUNTS_REPORTED: usize = 64;
/// Most rights of one account that are compared one by one; of more, the count is.
pub const ACCOUNT_RIGHTS: usize = 1_024;
/// Most addresses that are kept of the sessions of one account.
pub const ACCOUNT_CLIENTS: usize = 8;
/// An identity is unusually busy with this many times the leases of its busiest minute …
pub const UNUSUAL_FACTOR: u32 = 10;
/// … and at least this many.
pub const UNUSUAL_FROM: u32 = 20;
/// How long the busiest minute counts.
pub const HABIT_LASTS: Span = Span::days(35);
/// Most granted rights, most used ones and most refused ones of one measurement.
pub const RIGHTS_MEASURED: usize = 256;
/// Most rights in the sum of one identity and template.
pub const RIGHTS_SUMMED: usize = 512;
/// Use is compared with earlier use after so many wholly measured runs.
pub const BASELINE_RUNS: u64 = 5;
/// A right is needless when it went unused for so long …
pub const NEEDLESS_AFTER: Span = Span::days(30);
/// … and in so many wholly measured runs.
pub const NEEDLESS_AFTER_RUNS: u64 = 10;
/// Reads of a credential within this time count as coming from machines that run side by side.
pub const READS_SIDE_BY_SIDE: Span = Span::hours(1);
/// Addresses that are remembered for each reader of a credential.
pub const READER_ADDRESSES: usize = 64;

/// The key that signs for partners is replaced at this age.
pub const SIGNING_KEY_LIFETIME: Span = Span::days(90);
/// A new signing key is published for this long before it signs, because partners cache the key set.
pub const SIGNING_KEY_ANNOUNCED_FOR: Span = Span::days(1);
/// The old signing key stays published for this long after the new one was made.
pub const SIGNING_KEY_OVERLAP: Span = Span::days(8);
/// Findings that often end by themselves are sent after this long.
pub const TRANSIENT_FINDING_DELAY: Span = Span::minutes(15);
/// A schedule is overdue when its rotation has not begun this long after its fire time.
pub const SCHEDULE_OVERDUE_AFTER: Span = Span::seconds(10);

/// How long a call at a gate waits for a person, and how long their decision stands.
pub const APPROVAL_TTL: Span = Span::hours(1);
/// Longest call that a person is shown, and so the longest that can be approved.
pub const APPROVAL_CALL_BYTES: usize = 8 * 1_024;
/// Most open approvals of one identity.
pub const APPROVALS_OF_IDENTITY: usize = 16;
/// Most approvals that have not expired.
pub const APPROVALS: usize = 1_024;
