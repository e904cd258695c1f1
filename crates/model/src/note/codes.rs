//! The codes of notes, each with its frozen sentence.
//!
//! Clusters below feature level 6 store that sentence, and audit records quote it, so changing it would change the digests of
//! a replayed log. To reword a note, add a line to `wording.rs` instead. A note's arguments are in the order in which its
//! frozen sentence first names them.

use serde::{Deserialize, Serialize};

macro_rules! note_codes {
    ($($code:ident $sentence:literal,)*) => {
        /// What a note says. The name is stored, so it must not change.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum NoteCode { $($code,)* }

        impl NoteCode {
            #[cfg(test)]
            pub(super) const ALL: &[Self] = &[$(Self::$code,)*];

            /// The name in JSON, such as `AbortRequested`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$code => stringify!($code),)* }
            }

            pub(crate) const fn frozen_sentence(self) -> &'static str {
                match self { $(Self::$code => $sentence,)* }
            }
        }
    };
}

note_codes! {
    // Any number of notes, separated by semicolons.
    List "",

    // The outcomes of steps.
    Prepared "candidate sealed",
    Reserved "the target will issue a value for `{user}`",
    ReservedBesideOtherKeys "the target will issue a value for `{user}`; Revolve leaves its other keys alone: `{keys}`",
    Issued "issued by the target: `{user}`",
    IssuedAfterDeleting "issued by the target: `{user}`; deleted `{keys}`, which appeared after a request with an \
        unknown outcome",
    Done "done: {result}",
    DoneSoFar "so far: {result}",
    Failed "failed ({class}): {error}",
    HeldUpByStore "failed (unreachable): {error}",
    OutcomeUnknown "outcome unknown: {error}",
    Probed "candidate {candidate}, current {current}",
    StillLive "still live: {result}",
    StillInUse "still in use: {users}",
    Waiting "waiting: {reason}",
    PlaceholderIntended "the target does not delete the last key, so a placeholder is issued first",
    PlaceholderIssued "issued the placeholder `{id}` and discarded its secret",
    OtherRights "warning: the new value has other rights than expected: {difference}",
    StoresConfirmed "the stores that can be read back hold the current version",
    LeftOut "left for an attempt of its own",
    Overwritten "the target refuses the new value, which something else may have replaced, so it is installed again",
    StoreRepaired "repaired {repairs}",
    Irreversible "the target cannot restore the previous value, so the rotation continues",
    BaselineRecorded "recorded what the role can change",
    TargetCompared "compared the target with its state at the start",
    UserKept "the user stays disabled: {reason}",

    // The failures and test results that the state machine records without a worker.
    DeadlinePassed "no outcome before the deadline",
    NodeUnreachable "{node} became unreachable",
    OtherWriterPersists "another writer keeps changing a secret, and has to be stopped first: {repairs}",
    PasswordUnknown "Revolve never had its password, and cannot try it",
    ListedAsEnabled "the target lists `{principal}` as enabled again",

    // The reasons for revocations that no person has requested.
    PasswordChangedInGrant "its password was changed during {grant}",
    KnownFromConsumer "a consumer was told so",
    LeakResponse "{leak}: {reason}",
    ReportedAsLeaked "reported as leaked",
    OnlyGatePasswords "{reason}; only the fixed passwords of gates are revoked",

    // A rotation's history.
    AbortRequested "abort asked for: {reason}",
    RetryRequested "asked to go on",
    OldValueExpiring "the old value is about to expire",
    Forced "it was forced",
    DeliveryCheckSkipped "continues because {reason}, although {obstacle}",
    DeliveryUnconfirmed "{subject} has not confirmed that it can deliver a new value; is its operator or agent running?",
    DeliveryImpossible "{subject} cannot deliver a new value: {problem}",
    ConsumerNamed "consumer `{consumer}`",
    InstanceNamed "instance `{instance}` of consumer `{consumer}`",
    EndingRepeated "ended; this is repeated at {at}, when no earlier attempt can take effect any more",
    GatesClosed "`overlapMax` has passed: gates close the connections that could not move",
    HoldLifted "the hold was lifted, so the overlap restarts",
    JobAwaited "waits for {job}",
    JobWaitOver "`jobWait` is over",
    NoJobAwaited "waits for no job any more",
    Reencrypted "re-encrypted with {report}",
    VerifiersLate "signers have no key, so they do not wait any longer for the verifiers that are late",
    VerifiersHaveKey "every required verifier has the new key or is waived",
    NoVerifierRequired "the new key is in the ring, and no verifier is required to acknowledge it",
    DataReencrypted "the data is reported as re-encrypted",
    SignersSwitched "every required signer has switched or is waived, and the token lifetime has passed",
    NoSignerRequired "no signer is required to acknowledge; `overlapMax` and the token lifetime have passed",
    VerifiersDroppedKey "every required verifier has dropped the old key or is waived",
    UnchangedLoginRefused "`{user}` is refused, although this rotation has not changed it",
    FailurePersists "it does not get better by itself: the version before is put back",
    AllMoved "every required consumer has moved",
    AbortedVersionUnused "no consumer is known to have used the aborted version",
    OverlapOver "the overlap is over",
    AllAcknowledged "every required consumer has acknowledged",
    Acknowledged "{consumer}: {basis}",
    GraceElapsed "its grace period passed, but nothing checked that it uses the new value",
    ProcessAlive "it is running, but nothing checked that it uses the new value",
    UncheckedReplicas "replicas restart without a check, so it is not confirmed that they can use the new value; \
        a session at the target may be another client's",
    PortListening "it listens on its ports again",
    CheckUnstated "it did not report how it checked the switch",
    CheckPassed "its check passed",
    PoolClosed "its pool closed the old connections",
    EndedByNextRotation "the next rotation ends the old version",
    RetiredByPolicy "retired all the same, as its policy says",
    HeldByPolicy "held for a decision, as its policy says",
    HeldForApplications "held for a decision, to keep applications running",
    RolledBackByPolicy "rolled back, as its policy says",
    NewVersionUnseen "overlap over, and no application has been seen with the new version",
    OldVersionInUse "overlap over while the old version is in use ({users})",
    AcknowledgementsMissing "overlap over without {consumers}",
    OverlapExpired "{reason}: {verdict}",
    Overtaken "the next rotation cannot wait, and takes over the old version",
    ReleasedInOverlap "the credential is released: both versions live on",
    RepeatsTests "repeats the tests of {rotation} until they are conclusive",
    FinishesRetirement "what {rotation} could not end everywhere",
    ReleasedUnproven "the credential is released: its end was never seen there",
    Reversed "turned around by a revocation",
    OverlapRestarted "the overlap starts again after a repair: {repairs}",
    Deferred "deferred to {until} by {reason}, because nothing was changed yet; `revolve rotation retry {id}` runs \
        it now",
    DeferralOverridden "asked to go on despite its window or a freeze",
    CandidateDiscarded "the candidate is older than the restore and may have been revoked, so another is prepared",
    StartedByRestore "started by a restore",
    EndedByRestore "ended by a restore: the ledger tells what has become of it",
    SuccessorLost "a restore has lost the successor of version {number}, which applications may still use. A retry ends \
        that version before it creates a new one, so be ready to restart them. Until then, none can start",
    LostValueInUse "applications may still use version {number}, which a restore has lost, and this rotation would replace \
        that password of `{user}`. Retry when none of them logs in as that user, or when you can restart them",
    ReplacementCancelled "nothing is to follow, by a further revocation",
    Unlocked "a new version follows, by the end of a lock",

    // The notes of a grant.
    GrantDenied "denied: {reason}",
    GrantEnded "ended: {reason}",
    EnvelopeReplaced "replaced by {id}",
    PeriodPassed "its period passed before the cluster could start it",
    GrantNotStarted "not started: {reason}",
    DenialMayBeLost "the restore may have lost its denial, so request it again",

    // What a temporary login has changed or left at its target.
    UserNotRemoved "`{user}` is disabled, but not removed: {reason}",
    PasswordChanged "the password of `{user}` was changed. Revolve has revoked `{name}@{number}`, which closes that user's \
        sessions and replaces its password. Restart the applications that read it only once",
    PasswordMayBeChanged "the password of `{user}` may have been changed, because `{name}@{number}` is refused: revoke that version",
    IdlePasswordMayBeSet "the holder may have set a password for `{user}`, the idle user of `{name}`, and Revolve has no \
        value to test. Unless an application uses that user, disable it at the target and close its sessions. \
        Otherwise rotate `{name}`, which replaces that password",
    IdleUserDisabled "the holder could set a password for `{user}`, the idle user of `{name}`, so Revolve disables that \
        user and closes its sessions",
    ManagedAccessChanged "{change}; this concerns only logins that Revolve manages",
    UnmanagedAccessChanged "{change}: {advice}",
    MoreNotListed "{count} more are not listed: check the target's log",

    // Recorded findings.
    ScheduledGrantCancelled "{grant} of {requester} at `{target}` was {note}",
    FindingsDropped "more than {limit} findings are open, so the oldest of kind `{kind}` was dropped: review and close \
        the others",
    ProofReused "one proof of identity `{identity}` was shown from {other} and from {from}",
    AdminRecovered "the root key gave {person} admin access: {reason}",
    LoginRevived "`{principal}` was enabled again at `{target}` after Revolve had ended it, so a former value of \
        `{name}` may have worked. Revolve ends it again. Find out what enabled it, such as a restore or a \
        database operator",
    FormerValuesMayWork "`{target}` has refused the current value of `{name}`. If it was restored, values that Revolve has \
        ended may work again. Revolve cannot see that, and a rotation may not end them. Remove the old passwords or \
        keys of `{account}` at the target.",
    RevokedPasswordMayWork "`{target}` has refused the current value of `{name}`. After a restore or a failover, the revoked \
        version {number} may work there until a rotation completes. Check the target's log for logins of `{user}`.",
    TemporaryUserRevived "User `{user}` of {id} was enabled again at `{target}` after its end, for example by a \
        restore. Revolve disables and removes it. Check that it is gone with its sessions, and find out whether \
        it was used. If it remains, the leader's log says why.",
    TemporaryUserUnknown "User `{user}` could log in at `{target}` and is named like a temporary user of this \
        cluster, but Revolve has no record of it. A restore may have brought it back. Revolve removes it, unless \
        another copy of this cluster may have created it. If it remains and no cluster uses it, remove it and close \
        its sessions.",
    PublishedWithOtherRights "`{credential}@{version}` is published with other rights than expected, because there is no value to \
        return to: {difference}. Later values inherit from it, so declare the rights that it needs, and \
        rotate again",
    EntriesLost "entries {first} to {last} of the {chain} are lost: {reason}",
    JobTooOld "has run for {limit}, the longest that a job may",
    JobNotRenewed "was neither renewed nor ended within {ttl}",
    JobExpired "{job} {reason}: rotations of `{credential}` do not wait for it any more",
    JobInterrupted "{job} has lost its login: {rotation} has replaced the only value of `{credential}`. Raise `jobWait`, \
        or alternate two users",
    GrantLeftover "after {id} at `{target}`, {leftover}",
    InheritedUserLive "`{place}` may still log in at `{target}`, end it there: {note}",
    SecretRepaired "a secret of `{name}` was outdated, and has been repaired: {repairs}",
    CopyNotWritten "A scan of store `{store}` {result}. No rotation writes there, so the readers of that copy lose \
        their login. Add the secret to the credential's `stores`, or remove the copy.",
    EndedInUse "the overlap of `{name}` ended while the old login was in use ({users})",
    CredentialShared "credential `{credential}` is read by consumer `{previous_reader}` and by `{reader}`",
    TooManyReaders "consumer `{reader}` has `instances: {instances}`, and reads `{name}` from {count} addresses: \
        {addresses}",
    AuditRecordsSkipped "audit stream `{stream}` has skipped {records}, which the leader does not hold",
    AuditRecordRange "the audit records {first} to {last}",
    BackupRestarted "the continuous backup began again with a full backup, and earlier moments may be lost: {reason}",
    ConsumerAhead "Consumer `{name}` asked for the events after {position}, but the cluster's last event was {latest}. \
        If the nodes were started from older disks, tokens and values that were revoked since are valid again, so \
        repeat those revocations. Otherwise, the consumer's position is wrong or from another cluster.",
    LostValueMayWork "a value of `{name}` that a restore has lost may still work for `{user}`. Rotate again once \
        applications have switched",
    VersionLost "`{name}@{number}` was lost in a restore. {advice}",
    KeepOnlyCopy "Applications may have the only copy. They keep their keys, and rotations wait, until you close this \
        finding",
    RotateCredential "Rotate the credential",
    RemoveAtTarget "Its target may still accept it for `{principal}`: remove it there",
    IncidentLost "`{subject}` has leaked, and a restore has lost the incident: check that it has ended",
    DeclarationLost "a restore has lost a change of `{resource}`, which may have withdrawn access: apply its current \
        declaration",
    SupplierLost "A restore has lost a change of `{resource}` by `{people}` that may have withdrawn access. Apply its \
        current declaration again. If that change set a new secret, replace it, because a departure no longer \
        reports who supplied it.",
    ReplacementLost "a replacement of `{name}` may have been lost in a restore. {advice}",
    RotateAndRemoveKeys "Rotate the credential, and remove any key at `{target}` that Revolve does not know",
    RotateWhenReady "Applications keep what they have until you rotate the credential",
    TemporaryUsersLost "a restore may have lost leases or grants at `{target}`. If this finding stays, the leader's log \
        names the users `revolve_bg_…` or the cause: remove those that no cluster uses, with their sessions, \
        and close it",
    KeySpared "{id} has spared `{name}`, because stored data needs that key: {next_step}",
    SparedKeyReplaced "{rotation} replaces it for new data, and ends it once the data is re-encrypted",
    RotateAndReencrypt "rotate it and re-encrypt the data",
    SecretRequestedAgain "{person} asked for the secret of {grant} once more",
    GateUsedOffHours "identity `{identity}` came to gate `{gate}` outside its hours",
    FixedPasswordUnverified "listener `{listener}` of gate `{gate}` may still accept the fixed password that it had before {id}. \
        Replace the password unless you have done so since",
    ListenersUnreported "gate `{gate}` has not reported its listeners, so {revocation} cannot end a fixed password there. \
        Replace the password if it has one, and upgrade the gate",
    AdminSecretLeaked "`{secret}` has leaked, and Revolve cannot revoke it: {advice}",
    LeakHasOpenSessions "`{subject}` has leaked, and is refused except at open sessions: close them",
    LeakUntestable "`{subject}` has leaked, and Revolve can no longer test it: check the target",
    RotateRootKey "rotate the root key as `revolve help rotate-keys` describes",
    RotateSigningKey "replace it with `revolve key rotate signing --immediately`",
    ReplaceAtIssuer "replace it where it was issued, and apply `{resource}` with the new value",
    LeaseRefused "{caller} asked for a lease of `{identity}`: {reason}",
    LeaseRenewedElsewhere "{lease} was issued to {address} and renewed from {other_address}",
    OutsideTask "`{identity}` asked outside of its task: {reason}",
    AccountObserved "`{name}` at `{target}` {description}",
    LoginUnmanaged "is a new login that no credential has; `revolve credential import {target}` takes it over",
    RightsGained "has gained {rights}",
    UsedOffHours "was used outside the hours of its identity, from {from}",
    TooManyClients "is used from {count} addresses at once, {expected} expected: {from}",
    GrantUsed "{requester} uses the login of {id} at `{target}` from {from}",
    FromOutsideNetworks "from outside its networks",
    FromNewAddress "from a new address",
    KeyUsed "`{name}` at `{target}` is used {origin}: {clients}",
    LeaseBurst "identity `{identity}` had {count} leases within a minute; its busiest minute before had {usual}",
    LeaseOffHours "identity `{identity}` had a lease at `{target}` outside its hours",
    PersonLeft "{person} has left; tokens ended: {tokens}, break-glass grants ended: {ended_grants}",
    TokensKept "left alone as machine or spare tokens, revoke any that they hold: {tokens}",
    IssuedTokensWork "replace the tokens that they issued, which work on: {tokens}",
    SuppliersUnknown "Revolve does not know who supplied the secrets of these targets and stores, so replace any \
        that the person may know: {systems}",
    ExposedCredentialRemoved "`{person}` has left and knows a secret of `{users}` at `{target}`. Revolve no longer \
        manages it as credential `{name}`, so replace or disable it at the target.",
    ExposedSystemRemoved "`{person}` has left and supplied the secret of `{resource}`, which has been removed \
        from Revolve. Replace or disable that secret.",
    ExposedSecretReplaced "`{person}` has left and supplied an earlier secret of `{resource}`. Revolve has not \
        tested it, so make sure that it no longer works.",
    EarlierSecretsSupplied "the person supplied earlier secrets of these targets and stores, so make sure that \
        those no longer work: {systems}",
    UsageObserved "`{identity}` by {noun} `{name}` {description}",
    UseRefused "was refused by `{target}`: {rights}",
    UseNew "did something new: {new}; baseline of {runs}: {usual}",
    UseBurst "had {volume} uses {unit}; baseline of {runs}: at most {usual}",
    TaskCount "{count} tasks",
    CheckCount "{count} looks",
    PerTask "in one task",
    PerHour "an hour",

    // Declarations that allow more.
    IdentityWidened "{actor} gives identity `{identity}` {widening}",
    BeforeAndAfter "{change} (before: {before}; after: {after})",
    OtherApiAccess "other `apiAccess`",
    LowerAutonomy "longer leases, by a lower `autonomy`",
    OtherProof "another proof",
    OtherKeySource "keys from another place",
    OtherHours "other `hours`",
    MoreTaskAuthors "tasks from more authors",
    FirstProof "a proof with which workloads get its leases",
    OtherAudience "another `audience`",
    OtherKeys "other `keys`",
    OtherAuthorities "other `authorities`",
    PolicyChanged "{actor} changes policy `{name}`, which may allow more (lines before: {removed}; after: {added})",
    BreakGlassRolesAdded "{actor} lets break-glass at `{target}` hand out {roles} too",
    ApprovalRelaxed "{actor} allows {policy} at `{target}`",
    TemplateWidened "{actor} lets template `{template}` lease more at `{target}`: {description}",
    OtherRole "role `{role}` at `{target}` instead of `{old_role}` at `{old_target}`",
    LongerLeases "{ttl} instead of {old_ttl}",
    MoreIdentities "also for {identities}",
    AccessGiven "{access} for {identities}",
    MoreAtOnce "more at once",
    MorePerMinute "more in a minute",
    OtherWindow "at other times",
    HigherAutonomy "for more autonomous identities",
    LongerException "by an exception that ends later",
    WithoutGate "without a gate",
    OtherGates "through {gates} instead of {old_gates}",

    // Refusals that the state quotes.
    TemplateClosed "template `{template}` has no leases at this time",
    TemplateRateExceeded "template `{template}` allows {count} leases in a minute",
    TemplateForOthers "template `{template}` is not for identity `{identity}`",
    NoTemplateForRole "no template leases role `{role}` at target `{target}`",
    TooAutonomous "identity `{name}` is {autonomy}, and the template is not for such",
    ExceptionEnded "the exception of template `{template}` has ended, and its `may` {reason}: narrow it, or \
        declare another `exception`",
    GateNotListed "template `{name}` does not name `{gate}` in `gates`",
    GateRequired "template `{name}` lends only through {gates}: connect there with your own proof",
    GateNamed "gate `{gate}`",
    TaskIsOver "task `{task}` is over",
    TaskOfOtherIdentity "task `{task}` is done by identity `{identity}`",
    TaskInOtherStep "task `{task}` is not in step `{step}`",
    ItsWorkload "its workload",
    RenewedByOther "only {holder} renews {lease}",
    TaskTooDeep "task `{parent}` was handed on {count} times already",
    TaskForOtherPerson "task `{parent}` is not done for `{person}`",
    ParentLacksRole "the present step of task `{parent}` has no role `{role}` at `{target}`",
    StepUnknown "task `{task}` has the steps {steps}",
    StepIsOver "step `{step}` of task `{task}` is over",
    StepLacksRole "step `{step}` of task `{name}` has no role `{role}` at `{target}`",
    NoStepEntered "task `{name}` has not entered a step",
    OwnTaskDeclared "identity `{declarer}` cannot write its own task",
    DeclaresNoTasks "identity `{declarer}` works only in declared tasks, and declares none",
    ProofMatchesBoth "the proof of `{declarer}` is also one of `{identity}`: tell them apart in \
        `authentication`",
    DeclarerNotAllowed "identity `{declarer}` may not declare tasks for `{identity}`: {problem}",
    NotInTasksFrom "it is not in `tasksFrom`",
    DeclarerOnHold "it is on hold",
    DeclarerReviewOverdue "its review is overdue",
    DeclaredTaskRequired "identity `{identity}` works only in declared tasks, and nobody has declared \
        `{task}` for it",
    TaskNotDeclared "nobody has declared `{task}` for identity `{identity}`",
    NoClaim "none",
    ClaimValue "`{value}`",
    ClaimDiffers "task `{task}` is bound to `{name}` `{expected}`, and the proof has {actual}",
    RoleNotOffered "target `{target}` does not hand out the role `{role}`",
    LastAdminToken "`{token}` is the last admin token that does not expire",
    SecretNotRevocable "cannot revoke {subject}: {cause}",
    NothingHonoured "{subject} has no version that is still honoured",
    WouldLockRevolveOut "revoking credential `{name}` would lock Revolve out of its target: replace it with \
        `revolve schedule trigger`, then end the old one with `revolve revocation create version \
        {name}@N`",

    // Phrases and gaps in measurements.
    ItsWindow "its window",
    ItsStagger "its stagger",
    FreezeNamed "freeze `{name}`",
    AnAbortedRotation "an aborted rotation",
    WithoutApprover "break-glass without an approver as {roles} for up to {ttl}",
    RoleNamed "role `{role}`",
    UncomparedRights "other rights",
    Nothing "nothing",
    AndMore "{listed} and {count} more",
    RightCountGrown "rights: {count} instead of {previous_count}",
    AndMoreRights "{listed}; and {count} more",
    RightsUnlisted "only {listed} of the {total} rights used are listed",
    CountersReset "the target has reset its counters",
    TooManyRightsUsed "more than {count} rights are in use",

    // Any number of notes. The sentence is their separator.
    Alternatives " or ",

    // These follow the note with which an overlap ends.
    InstancesLost "it is unknown whether these disconnected instances have switched: {instances}",
    ReplicasUnnamed "it is unknown whether all replicas of {consumers} have switched, because not all send an instance name: give each replica a name, and `revolve exec` the flag `--consumer`",
    AcknowledgedWithoutName "an acknowledgement without an instance name was taken for all replicas of {consumers}",

    RefusedVersionRolledBack "The target refused the new version of `{name}`, so Revolve started a rollback. Once that \
        is done, restart the applications that have read the refused version, and find out what changed it at the \
        target.",
    FailingVersionRolledBack "Consumer `{consumer}` kept failing with the new version of `{name}`, so Revolve started a \
        rollback. Fix the cause, and rotate again. The consumer reported: {detail}",
    AbortedVersionLeftInStore "`{path}` in store `{store}` may hold a version of `{name}` that was aborted and will stop \
        working. Revolve has not written the old version back, because the credential no longer lists that secret. Correct \
        it yourself, or add it to the credential's `stores` again.",
    AutomaticRollbackFailed "The new version of `{name}` does not work for its applications, and Revolve could not roll {id} \
        back, because the old version no longer works either. The new version stays current. Find out \
        what changed the old login at the target. `revolve rotation get` shows what has failed.",
    FailureRecurs "the old login is kept, because consumer `{consumer}` keeps failing after it has started with the new \
        version: {detail}",
    RollbackForced "rollback requested again, so it continues without comparing rights: {reason}",
    AbortedVersionInUse "overlap over while the aborted version is in use ({users})",
    NotAllAcknowledged "the wait for consumers has ended without an acknowledgement from {consumers}",
    RemovedBeforeSwitch "consumer `{consumer}` was removed before it was known to have switched",
    LostUsersUnchecked "Revolve has found temporary users at `{target}` whose grants or leases a restore has lost. It \
        removes them, but cannot check what they have changed. The leader's log names them. Check the target's log \
        for new logins, privileges and functions.",
}
