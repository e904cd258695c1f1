//! The named invariants that every simulation checks.

use std::fmt;

macro_rules! invariants {
    ($($(#[doc = $doc:literal])+ $variant:ident = $name:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Invariant { $($(#[doc = $doc])+ $variant,)* }

        impl Invariant {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }
    };
}

invariants! {
    /// An acknowledged write stays in the history of every node.
    AcknowledgedSurvive = "acknowledged-writes-survive";
    /// A write that was reported as not proposed is never committed.
    RefusedStayOut = "unproposed-writes-stay-out";
    /// A linearizable read shows every write that was acknowledged before it began.
    ReadsAreFresh = "reads-are-fresh";
    /// No term has two leaders.
    OneLeaderPerTerm = "one-leader-per-term";
    /// A leader was elected by a majority of the members.
    MajorityChooses = "a-majority-chooses";
    /// A node id is never reused.
    NumbersNeverReused = "numbers-never-reused";
    /// A removed node never becomes a member or leader again.
    RemovedStayOut = "removed-stay-out";
    /// A node's term never decreases, even across a crash.
    TermsNeverBack = "terms-never-back";
    /// Two logs with the same term at an index have the same entry there, after the same term.
    LogsMatch = "logs-match";
    /// All nodes apply the same entry at the same index.
    SameEntries = "same-entries";
    /// All nodes have the same digest at the same index.
    SameDigests = "same-digests";
    /// A node's applied index never decreases while it runs.
    AppliedNeverBack = "applied-never-back";
    /// No node stops by itself, and every node starts from what its disk holds.
    NodesGoOn = "nodes-go-on";
    /// Model time never goes back.
    TimeNeverBack = "time-never-back";
    /// Revisions are 1, 2, 3 … without a gap.
    DenseRevisions = "dense-revisions";
    /// A consumer's delivered and acknowledged revisions never decrease, and never exceed the latest revision.
    CursorsNeverBack = "cursors-never-back";
    /// A consumer receives every event, once, in order.
    FeedIsWhole = "feed-is-whole";
    /// A job has at most one attempt.
    OneAttempt = "one-attempt";
    /// Every attempt has a higher fence than all before it.
    FencesGrow = "fences-grow";
    /// An outcome is accepted only with the fence of the attempt in flight, or of a cancelled one.
    StaleOutcomesRefused = "stale-outcomes-are-refused";
    /// A credential has at most one rotation under way, besides the follow-up that completes its retirements.
    OneRotation = "one-rotation";
    /// A due instant starts at most one rotation.
    OneEffectPerInstant = "one-effect-per-instant";
    /// A rotation has one candidate: another one only after the first was revoked.
    OneCandidate = "one-candidate";
    /// After a tick nothing is due any more.
    TicksLeaveNothing = "ticks-leave-nothing";
    /// A finished process never changes.
    EndsAreFinal = "ends-are-final";
    /// A revoked version never becomes live again, and no schedule replaces a withdrawn one.
    RevokedStayDead = "revoked-stay-dead";
    /// Unless it is revoked or has expired, a version ends only after its successor was verified, or as a rolled-back candidate.
    RetiredAfterVerified = "retired-after-verified";
    /// No grant is live at or after its end, or comes back.
    GrantsEnd = "grants-end";
    /// No schedule starts a rotation outside its window, or in a freeze.
    StartsWhenAllowed = "starts-when-allowed";
    /// A revocation waits for no window, freeze or job.
    RevocationsNeverWait = "revocations-never-wait";
    /// No replacement or routine step begins at a server while a revoked value there waits for the first attempt to end it.
    EndingsComeFirst = "endings-come-first";
    /// Only a revocation or a rollback ends the login of a running job; with a single user, the end of `jobWait` too.
    JobsKeepLogins = "jobs-keep-logins";
    /// The audit chain verifies.
    AuditVerifies = "audit-verifies";
    /// Every request to the target carries a fence whose intent was committed for that job and step.
    IntentBeforeEffect = "intent-before-effect";
    /// While a credential has a version that consumers should use, some live version logs in at the target.
    SomethingLogsIn = "something-logs-in";
    /// A password that Revolve was never given works until a candidate is installed for its user, or its credential is revoked.
    UnadoptedLoginsWork = "unadopted-logins-work";
    /// With two users, the login of a required consumer that follows the feed works, unless it was revoked, the consumer was
    /// waived, or `onOverlapEnd: retire` ended the overlap.
    ConsumersKeepLogins = "consumers-keep-logins";
    /// No signer uses a key that a required verifier or a cached JWKS lacks, unless the key was revoked or put on hold, or
    /// one of the two consumers was waived. The replacement of a revoked key does not wait for a verifier that is late.
    VerifiersHaveSigningKey = "verifiers-have-the-signing-key";
    /// With the same exceptions, verifiers keep a key until its last token has expired.
    TokensStayValid = "tokens-stay-valid";
    /// No key ends while stored data is encrypted with it.
    DataKeysSurvive = "data-keys-survive";
    /// A key that expires is replaced in time, although its consumer is dead or its issuer fails for a while.
    ValuesAreRenewed = "values-are-renewed";
    /// A healthy host gets the replacement of a revoked key while another host is broken.
    HealthyPlacesAreServed = "healthy-places-are-served";
    /// While an instance is down, the other restarts only if its login was revoked.
    RolloutsKeepCapacity = "rollouts-keep-capacity";
    /// The archived log has no gap, and replaying it gives the state that the cluster had.
    ArchiveReplays = "archive-replays";
    /// Unless a revocation or an abort went ahead of the archive, a restore has every value that the target was given, and
    /// one that logs in.
    RestoresLoseNoValue = "restores-lose-no-value";
    /// A restore has every revocation from before the moment that it reports.
    RestoresKeepRevocations = "restores-keep-revocations";
    /// No step disables the administrative user or cuts its sessions.
    AdminStaysEnabled = "admin-stays-enabled";
    /// A published secret was first verified at the target.
    PublishedWasVerified = "published-was-verified";
    /// A version that was proven refused is never accepted again.
    DestroyedIsRefused = "destroyed-is-refused";
    /// No session remains that was opened with a version that was proven refused.
    SessionsAreCut = "sessions-are-cut";
    /// After faults end, all pending work completes and all nodes agree.
    Settles = "settles";
    /// In the end the target accepts what the model says, and nothing else.
    TargetAgrees = "target-agrees";
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
