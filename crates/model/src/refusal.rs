//! The errors of commands. Each has a stable code, a message and a remedy.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::note::Note;

/// Why a command was refused. The state is unchanged, except for the audit record of the refusal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub code: Code,
    /// A human-readable description. It never contains a secret.
    pub message: String,
    /// The message as a code, for the refusals that findings, grants and leaks quote. It is not sent between nodes.
    #[serde(skip)]
    note: Option<Box<Note>>,
}

impl Refusal {
    #[must_use]
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), note: None }
    }

    /// The message is the frozen sentence, because the audit record of the refusal quotes it.
    pub(crate) fn from_note(code: Code, note: Note) -> Self {
        let message = note.frozen_text();
        Self { code, message, note: note.code().is_some().then(|| Box::new(note)) }
    }

    /// The form in which the state quotes this refusal.
    pub(crate) fn as_note(&self) -> Note {
        self.note.as_deref().cloned().unwrap_or_else(|| Note::Text(self.message.clone()))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Refusal {}

/// Whether a remedy suggests a CLI command. Remedies write those in backticks, as in `revolve target list`.
#[must_use]
pub fn names_cli_command(remedy: &str) -> bool {
    remedy.contains("`revolve ")
}

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $remedy:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Code { $($(#[$doc])* $name,)* }

        impl Code {
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The code as it appears in API responses, the audit log and CLI output.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Human-readable advice on what to do next.
            #[must_use]
            pub const fn remedy(self) -> &'static str {
                match self { $(Self::$name => $remedy,)* }
            }
        }
    };
}

codes! {
    TextRequired = "text_required", "provide the missing text and try again";
    TooLong = "too_long", "shorten it; `revolve help limits` lists the limits";
    OutOfRange = "out_of_range", "choose a value inside the range";
    OwnerRequired = "owner_required", "name the one person or team that is responsible for it";
    PurposeRequired = "purpose_required", "state its single purpose";
    WorkloadRequired = "workload_required", "name the one workload that uses this identity";
    EnvironmentRequired = "environment_required", "name where the workload runs, such as `production`";
    ReviewDateRequired = "review_date_required", "set `reviewBy` to the date of its next review";
    SharedExceptionRequired = "shared_exception_required",
        "give each workload its own credential, or declare `shared` with an owner, a reason and an expiry date";
    UnknownIdentity = "unknown_identity", "list them with `revolve identity list`";
    UnknownTarget = "unknown_target", "list them with `revolve target list`";
    UnknownStore = "unknown_store", "list them with `revolve store list`";
    UnknownCredential = "unknown_credential", "list them with `revolve credential list`";
    UnknownVersion = "unknown_version", "see its versions with `revolve credential get`";
    UnknownSchedule = "unknown_schedule", "list them with `revolve schedule list`";
    UnknownRotation = "unknown_rotation", "list them with `revolve rotation list`";
    UnknownRevocation = "unknown_revocation", "list them with `revolve revocation list`";
    UnknownConsumer = "unknown_consumer", "list them with `revolve consumer list`";
    UnknownRevision = "unknown_revision", "follow the feed with `revolve feed watch`";
    UnknownGrant = "unknown_grant", "list them with `revolve breakglass list`";
    UnknownToken = "unknown_token", "list them with `revolve token list`";
    UnknownNode = "unknown_node", "list them with `revolve cluster members`";
    InUse = "in_use", "remove or change what depends on it first";
    AlreadyExists = "already_exists", "choose another name";
    Immutable = "immutable", "declare a new one and remove the old one";
    CredentialHasSchedule = "credential_has_schedule", "change that schedule, or remove it first";
    InvalidTiming = "invalid_timing", "test it with `revolve schedule preview`";
    RotationInFlight = "rotation_in_flight", "run `revolve rotation get` to see what it is waiting for; if it has stopped, fix the cause and use `revolve rotation retry`, or cancel it with `revolve rotation abort`";
    /// Another credential already uses that user name or store path.
    TakenByAnother = "taken_by_another", "give each credential its own user, and its own secret in a format that Revolve can write";
    Conflict = "conflict", "read the current state and try again";
    RotationEnded = "rotation_ended", "start another with `revolve schedule trigger`";
    PastAbort = "past_abort", "let it finish, or revoke the version that must not be used";
    NotQuarantined = "not_quarantined", "nothing needs to be done; the rotation continues automatically";
    WrongStep = "wrong_step", "read the pending work again";
    StaleAttempt = "stale_attempt", "discard the result; a newer attempt has replaced this one";
    AttemptInFlight = "attempt_in_flight", "wait for the current attempt to finish";
    NotYet = "not_yet", "wait until it is due";
    OutcomeMismatch = "outcome_mismatch", "report the outcome of the step that was begun";
    NothingToRevoke = "nothing_to_revoke", "see `revolve revocation list` for what has been revoked";
    NotAHold = "not_a_hold", "create a new version instead; only a hold can be lifted";
    AlreadyLifted = "already_lifted", "nothing needs to be done";
    EmptySubscription = "empty_subscription", "name credentials or targets, or set `all: true`";
    NeverDelivered = "never_delivered", "acknowledge only what the feed has delivered to you";
    NotSubscribed = "not_subscribed", "acknowledge only events of your own stream";
    InvalidRange = "invalid_range", "specify each range by its first and last revision, inclusive";
    DurationOutOfBounds = "duration_out_of_bounds", "request at most 4 hours, and request another grant if you need more time";
    RoleNotAllowed = "role_not_allowed", "request a role listed under `breakGlassRoles` of the target";
    /// A requester cannot approve, deny or review their own grant.
    OwnGrant = "own_grant", "ask someone else";
    WrongStage = "wrong_stage", "check its stage with `revolve breakglass get`, or for a lease with `revolve lease list`";
    NotTheRequester = "not_the_requester", "ask the requester; nobody else can reveal the secret";
    AlreadyRevealed = "already_revealed", "end the grant and request another";
    ConsumerBinding = "consumer_binding", "use `--consumer` with role `consumer`, and with no other role";
    TokenDead = "token_dead", "ask an admin for a new one";
    LastAdmin = "last_admin", "issue another admin token first";
    DataKeyExists = "data_key_exists", "nothing needs to be done";
    Unauthenticated = "unauthenticated", "provide a valid token with `export REVOLVE_TOKEN_FILE=FILE` or in REVOLVE_TOKEN; for a development cluster, copy the `export` line that `revolve dev` printed";
    PermissionDenied = "permission_denied", "ask someone whose role allows it";
    InvalidRequest = "invalid_request", "correct the request and send it again";
    NoSecret = "no_secret", "lift any hold shown by `revolve revocation list`; otherwise start a rotation with `revolve schedule trigger`, or wait for one";
    /// The cluster cannot carry out the request in its current state.
    ClusterCannot = "cluster_cannot", "see `revolve cluster status`, and try again when the cluster is healthy";
    KeyRotationInFlight = "key_rotation_in_flight", "check its progress with `revolve key status`";
    KeyNotHeld = "key_not_held", "give each node the new key as its `next_root_key_file`, and watch `revolve key status`";
    /// The key was retired or destroyed.
    StaleKey = "stale_key", "try again; the retry uses the new key";
    /// The state was restored from a backup and is not confirmed yet, so no schedule fires.
    Observing = "observing",
        "check the restored state, then resume work with `revolve cluster snapshot confirm --reason …`";
    NotObserving = "not_observing", "nothing needs to be done";
    JoinToken = "join_token", "ask an admin for another with `revolve cluster invite`";
    RootKeyDiffers = "root_key_differs", "give the new node the root key of the cluster it is joining";
    NodeRemoved = "node_removed", "join the host again with an empty data directory: `revolve cluster join`";
    UnknownNotification = "unknown_notification", "list them with `revolve notification list`";
    /// The consumer has not enforced an event within the time allowed.
    ConsumerSuspended = "consumer_suspended", "enforce and acknowledge the outstanding events, then try again";
    /// A consumer's owner cannot waive its events.
    OwnWaiver = "own_waiver", "ask someone else";
    UnknownStream = "unknown_stream", "list the existing streams, or create one";
    UnknownTemplate = "unknown_template", "list them with `revolve template list`";
    /// No template allows this lease.
    NotLeased = "not_leased", "see `revolve template list`; ask the target's owner to declare a template";
    LeaseTooLong = "lease_too_long", "request a `ttl` within the limit, and renew the lease as needed; when declaring a template, lower its `maxTtl`";
    TooManyLeases = "too_many_leases", "end the leases that are no longer needed, or wait until one expires";
    ReviewOverdue = "review_overdue", "its owner has to check that the identity is still needed, and run: revolve identity review";
    IdentityLocked = "identity_locked", "see why with `revolve revocation list`; `revolve identity unlock` lifts the lock";
    IdentityBinding = "identity_binding", "use `--identity` with role `workload`, and with no other role";
    /// The target did not create a login in time.
    TargetUnready = "target_unready", "run `revolve target check`, then try again";
    InvalidProof = "invalid_proof", "`revolve identity explain FILE` compares a token with the identities";
    DeniedByPolicy = "denied_by_policy", "see `revolve policy list`; ask the policy's owner what it allows";
    PoliciesChanged = "policies_changed", "send the request again";
    UnknownPolicy = "unknown_policy", "list them with `revolve policy list`";
    UnknownSignIn = "unknown_sign_in", "list them with `revolve sign-in list`";
    UnknownTask = "unknown_task", "list them with `revolve task list`";
    TaskOver = "task_over", "start another task";
    OutsideStep = "outside_step", "see `revolve task list`, and enter the step that needs it";
    /// A subtask requests more access than its parent has.
    BeyondParent = "beyond_parent", "delegate only logins of the parent task's current step";
    UnknownLease = "unknown_lease", "list them with `revolve lease list`";
    UnknownFinding = "unknown_finding", "list them with `revolve finding list`";
    OffSchedule = "off_schedule", "request the lease within the template's `window`";
    LeaseBurst = "lease_burst", "the identity is locked: find out why, then `revolve identity unlock`";
    ExceptionRequired = "exception_required", "declare `exception` with an owner, a reason and an expiry date";
    ReviewIncomplete = "review_incomplete", "provide all five: --permissions, --usage, --expiry, --owner and --last-used";
    NotLocked = "not_locked", "nothing needs to be done";
    /// The requester's last grant is overdue for review.
    ReviewMissing = "review_missing", "ask someone else to run `revolve breakglass review`, or an admin to set the target's `breakGlassRequiresReview` to false";
    UnknownJob = "unknown_job", "list them with `revolve job list`";
    UnknownFreeze = "unknown_freeze", "list them with `revolve freeze list`";
    /// The task is not declared for this identity, or not for this run.
    OutsideTask = "outside_task", "ask a person, or an identity in `tasksFrom`, to declare a task for this work";
    NoSuggestion = "no_suggestion", "see what was measured with `revolve identity reach`";
    UnknownApproval = "unknown_approval", "list them with `revolve approval list`";
    /// The approval was already decided or used, or has expired.
    ApprovalOver = "approval_over", "list the open approvals with `revolve approval list`";
    TooManyApprovals = "too_many_approvals", "retry the approved calls, or wait until others expire";
    /// The target does not allow this grant without an approver.
    ApproverRequired = "approver_required", "stay within the target's `breakGlassWithoutApprover`, or send an ordinary request and ask an approver";
    UnknownLeak = "unknown_leak", "list them with `revolve leak list`";
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn codes_are_unique_and_snake_case() {
        let texts: BTreeSet<_> = Code::ALL.iter().map(|code| code.as_str()).collect();
        assert_eq!(texts.len(), Code::ALL.len());
        assert!(texts.iter().all(|text| text.bytes().all(|b| b.is_ascii_lowercase() || b == b'_')));
    }
}
