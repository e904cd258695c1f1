//! Turns notes into the text that people read. No transition uses it, so a change here changes nothing that is stored.

use super::{Note, NoteCode};

/// The notes that are shown in other words than their frozen sentence. Each has the same arguments.
pub(super) const WORDING: &[(NoteCode, &str)] = &[
    (NoteCode::Prepared, "the new value was generated and stored encrypted"),
    (NoteCode::HeldUpByStore, "held up by {error}"),
    (NoteCode::AbortRequested, "rollback requested: {reason}"),
    (NoteCode::RetryRequested, "resumed on request"),
    (NoteCode::DeferralOverridden, "resumed on request despite its window or a freeze"),
    (NoteCode::NoJobAwaited, "no longer waits for a job"),
    (NoteCode::Reversed, "a version was revoked, so this rotation ends that version first"),
    (NoteCode::AcknowledgementsMissing, "the overlap ended without an acknowledgement from {consumers}"),
    (NoteCode::RetiredByPolicy, "the rotation continues anyway, as its policy says"),
    (NoteCode::FailurePersists, "the failure persists, so the rotation rolls back"),
    (NoteCode::EndedByRestore, "ended by a restore, which took its result from the ledger"),
    (NoteCode::ReplacementCancelled, "a further revocation has cancelled the replacement"),
    (NoteCode::Unlocked, "the identity was unlocked, so a new version follows"),
    (NoteCode::FinishesRetirement, "retires what {rotation} could not end everywhere"),
    // What a temporary login has changed or left. A grant lists these, and `grant-leftover` quotes them.
    (
        NoteCode::UserNotRemoved,
        "user `{user}` is disabled, but could not be removed. Fix the cause, and remove it at the target. \
         The error was: {reason}",
    ),
    (
        NoteCode::PasswordChanged,
        "the password of `{user}` was changed. Revolve has therefore revoked version {number} of `{name}`, \
         which closes that user's sessions and replaces its password. Restart the applications that read \
         the password only at startup",
    ),
    (
        NoteCode::PasswordMayBeChanged,
        "the password of `{user}` may have been changed, because the target refuses version {number} of \
         `{name}`. Revoke that version to get a new password",
    ),
    (NoteCode::ManagedAccessChanged, "{change} (this affects only logins that Revolve manages)"),
    (NoteCode::UnmanagedAccessChanged, "{change}. What to do: {advice}"),
    (NoteCode::MoreNotListed, "this list omits {count} more, so check the target's log for the rest"),
    // Recorded findings. Their next step only closes them, so each says what to do before that.
    (
        NoteCode::ScheduledGrantCancelled,
        "Grant {grant} of `{requester}` at `{target}` must be requested again if it is still needed. It \
         was {note}",
    ),
    (
        NoteCode::FindingsDropped,
        "More than {limit} findings are open, so the oldest one of kind `{kind}` was dropped. Review and \
         close the others.",
    ),
    (
        NoteCode::ProofReused,
        "Identity `{identity}` authenticated with the same proof, such as a JWT, from {other} and from \
         {from}. If one of these addresses is not the workload's, lock the identity with \
         `revolve identity lock {identity} --reason REASON`.",
    ),
    (
        NoteCode::AdminRecovered,
        "The root key was used to give `{person}` admin access. If you did not expect this, revoke that \
         token and rotate the root key. The reason given is: {reason}",
    ),
    (
        NoteCode::LoginRevived,
        "User `{principal}` was enabled again at `{target}` after Revolve had disabled it, so an old value \
         of `{name}` may have worked. Revolve disables it again. Find out what enabled it, such as a \
         restore or a database operator.",
    ),
    (
        NoteCode::PublishedWithOtherRights,
        "Version {version} of `{credential}` has other rights than expected, but was published because \
         there is no older value to return to. Later versions inherit its rights, so declare the ones that \
         it needs, and rotate again. The difference is: {difference}",
    ),
    (
        NoteCode::EntriesLost,
        "Entries {first} to {last} of the {chain} are lost. Find out what happened to them, and keep any \
         copy that you have. The cause was: {reason}",
    ),
    (NoteCode::JobTooOld, "has reached the maximum run time of {limit}"),
    (
        NoteCode::JobExpired,
        "The {job} {reason}, so rotations of `{credential}` no longer wait for it. Check whether the job \
         is still running.",
    ),
    (
        NoteCode::JobInterrupted,
        "The {job} has lost its login, because rotation {rotation} replaced the only value of \
         `{credential}`. Check whether the job must run again. To prevent this, raise `jobWait` or \
         alternate between two users.",
    ),
    (
        NoteCode::GrantLeftover,
        "The temporary login of {id} has left something behind at `{target}`. Revolve found: {leftover}",
    ),
    (
        NoteCode::InheritedUserLive,
        "`{place}` may still be able to log in at `{target}`, so disable it there. Revolve found: {note}",
    ),
    (
        NoteCode::SecretRepaired,
        "A store held an outdated secret of `{name}`, and Revolve has repaired it. Unless you have just \
         added that secret to the credential, or the store was down during an abort, find out what else \
         writes to it. The repair was: {repairs}",
    ),
    (
        NoteCode::EndedInUse,
        "The overlap of `{name}` ended while a client still used the login that was being replaced. That client \
         may be locked out, so restart it with the current login. The target reported: {users}",
    ),
    (
        NoteCode::CredentialShared,
        "Credential `{credential}` is read by both consumer `{previous_reader}` and consumer `{reader}`. \
         Give each its own login with `revolve credential split {credential}`.",
    ),
    (
        NoteCode::TooManyReaders,
        "Consumer `{reader}` reads `{name}` from {count} addresses ({addresses}), but its number of instances \
         is {instances}. If all of them are yours, as after a redeployment, close this finding or raise \
         `instances`. Otherwise, replace its token and revoke the credential.",
    ),
    (
        NoteCode::AuditRecordsSkipped,
        "Audit stream `{stream}` has skipped {records}, because the leader does not have them. If your SIEM \
         needs them, export them from the archive with `revolve audit list --after SEQUENCE -o json`.",
    ),
    (
        NoteCode::BackupRestarted,
        "The continuous backup started again with a full backup, so you may be unable to restore to an \
         earlier time. Find out what happened to the archive. The cause was: {reason}",
    ),
    (
        NoteCode::LostValueMayWork,
        "A restore has lost a value of `{name}` that may still work for user `{user}`. Rotate the \
         credential again once its applications have switched.",
    ),
    (NoteCode::VersionLost, "Version {number} of `{name}` was lost in a restore. {advice}"),
    (
        NoteCode::KeepOnlyCopy,
        "Applications may have the only copy of that key, so save it before you close this finding. Until \
         then, they keep their keys and rotations wait.",
    ),
    (
        NoteCode::RemoveAtTarget,
        "Its target may still accept it for `{principal}`, so disable that user or key there once no \
         application uses the value.",
    ),
    (
        NoteCode::IncidentLost,
        "The secret `{subject}` has leaked, and a restore has lost the record of that incident. Check that \
         the secret no longer works.",
    ),
    (
        NoteCode::DeclarationLost,
        "A restore has lost a change of `{resource}` that may have withdrawn access. Apply its current \
         declaration again.",
    ),
    (NoteCode::ReplacementLost, "A restore may have lost a newer value of `{name}`. {advice}"),
    (
        NoteCode::RotateWhenReady,
        "Rotate the credential now. Until then, applications keep what they have, but the connection pools of \
         client libraries before 0.6 may refuse to connect",
    ),
    (
        NoteCode::TemporaryUsersLost,
        "A restore may have lost leases or grants at `{target}`, so their users may still exist. If this \
         finding does not clear by itself, look in the leader's log for the cause or for users named \
         `revolve_bg_…`. Remove those that no cluster uses, and close their sessions.",
    ),
    (
        NoteCode::KeySpared,
        "Revocation {id} did not revoke `{name}`, because stored data needs that key. {next_step}",
    ),
    (
        NoteCode::SparedKeyReplaced,
        "Rotation {rotation} replaces the key for new data, and ends it once you have re-encrypted the \
         stored data.",
    ),
    (NoteCode::RotateAndReencrypt, "Rotate the key, and re-encrypt the data."),
    (
        NoteCode::SecretRequestedAgain,
        "`{person}` asked again for the secret of grant {grant}, which is shown only once. Check with \
         them, and end the grant if someone else made that request.",
    ),
    (
        NoteCode::GateUsedOffHours,
        "Identity `{identity}` used gate `{gate}` outside its declared hours. Ask its owner why, and lock \
         the identity with `revolve identity lock {identity} --reason REASON` if nobody expected it.",
    ),
    (
        NoteCode::FixedPasswordUnverified,
        "Listener `{listener}` of gate `{gate}` may still accept the fixed password that it had before \
         revocation {id}. Replace the password unless you have already done so.",
    ),
    (
        NoteCode::ListenersUnreported,
        "Gate `{gate}` has not reported its listeners, so revocation {revocation} cannot end a fixed \
         password there. Replace the password if the gate has one, and upgrade the gate.",
    ),
    (
        NoteCode::AdminSecretLeaked,
        "The secret `{secret}` has leaked, and Revolve cannot revoke it. You must {advice}.",
    ),
    (
        NoteCode::LeakHasOpenSessions,
        "The secret `{subject}` has leaked. New logins with it are refused, but sessions may still be open, \
         so close them at the target.",
    ),
    (
        NoteCode::LeakUntestable,
        "The secret `{subject}` has leaked, and Revolve can no longer test it. Check at the target that it \
         no longer works.",
    ),
    (
        NoteCode::LeaseRefused,
        "Revolve refused a lease that `{caller}` requested for identity `{identity}`. Ask the identity's \
         owner why, and run `revolve identity lock {identity} --reason REASON` if nobody expected it. \
         The refusal was: {reason}",
    ),
    (
        NoteCode::LeaseRenewedElsewhere,
        "The login of {lease} was issued to {address}, but the lease was renewed from {other_address}. If \
         the workload has not moved, lock its identity with \
         `revolve identity lock IDENTITY --reason REASON`.",
    ),
    (
        NoteCode::OutsideTask,
        "Identity `{identity}` requested access outside its task. Ask its owner why, and lock the identity \
         with `revolve identity lock {identity} --reason REASON` if nobody expected it. \
         The refusal was: {reason}",
    ),
    (
        NoteCode::LoginUnmanaged,
        "is a new login that Revolve does not manage. Take it over with `revolve credential import \
         {target}`, or remove it at the target.",
    ),
    (
        NoteCode::UsedOffHours,
        "was used from {from} outside the declared hours of its identity. Ask its owner why, and revoke \
         the credential if nobody expected it.",
    ),
    (
        NoteCode::TooManyClients,
        "is used from {count} addresses at once ({from}), but Revolve expects {expected}. If you do not \
         know one of them, revoke the login.",
    ),
    (
        NoteCode::GrantUsed,
        "`{requester}` is using the emergency login of grant {id} at `{target}` from {from}. If you did \
         not expect this, stop it with `revolve breakglass end {id} --reason REASON`.",
    ),
    (NoteCode::FromOutsideNetworks, "from outside its declared networks"),
    (
        NoteCode::KeyUsed,
        "Legacy key `{name}` is used at `{target}` {origin} ({clients}). If you do not know that client, \
         revoke the key with `revolve revoke {name}`.",
    ),
    (
        NoteCode::LeaseBurst,
        "Identity `{identity}` took {count} leases within a minute, and its previous maximum was {usual}. \
         Ask its owner why, and lock the identity with \
         `revolve identity lock {identity} --reason REASON` if nobody expected it.",
    ),
    (
        NoteCode::LeaseOffHours,
        "Identity `{identity}` took a lease at `{target}` outside its declared hours. Ask its owner why, \
         and lock the identity with `revolve identity lock {identity} --reason REASON` if nobody expected it.",
    ),
    (
        NoteCode::PersonLeft,
        "`{person}` has left, so Revolve has revoked their personal or team tokens and begun to end their \
         break-glass grants (tokens: {tokens}, grants: {ended_grants}). Check what other access they had.",
    ),
    (
        NoteCode::TokensKept,
        "These machine or spare tokens were kept, so revoke any that the person has a copy of: {tokens}",
    ),
    (
        NoteCode::IssuedTokensWork,
        "Replace these tokens, which the person issued and which still work: {tokens}",
    ),
    (
        NoteCode::UsageObserved,
        "Identity `{identity}`, using {noun} `{name}`, {description}. Ask its owner why, and lock the \
         identity with `revolve identity lock {identity} --reason REASON` if nobody expected it.",
    ),
    (NoteCode::UseRefused, "was denied access at `{target}`. It tried to: {rights}"),
    (
        NoteCode::UseNew,
        "used rights that it had not used before ({new}). In the previous {runs}, it used only these: \
         {usual}",
    ),
    (
        NoteCode::UseBurst,
        "used its rights {volume} times {unit}. In the previous {runs}, the maximum was {usual}",
    ),
    (NoteCode::CheckCount, "{count} checks"),
    (NoteCode::PerHour, "in an hour"),
    // Declarations that allow more. A finding lists as many as fit by their frozen length, so these must stay
    // about as short.
    (NoteCode::IdentityWidened, "`{actor}` gave identity `{identity}` {widening}"),
    (NoteCode::LowerAutonomy, "a lower `autonomy`, and so longer leases"),
    (NoteCode::OtherProof, "another way to authenticate"),
    (NoteCode::OtherKeySource, "another source of trusted keys"),
    (NoteCode::FirstProof, "a way for workloads to get its leases"),
    (
        NoteCode::PolicyChanged,
        "`{actor}` changed policy `{name}`, which may now allow more (removed {removed}, added {added})",
    ),
    (NoteCode::BreakGlassRolesAdded, "`{actor}` added {roles} to the break-glass roles of `{target}`"),
    (NoteCode::ApprovalRelaxed, "`{actor}` allowed {policy} at `{target}`"),
    (
        NoteCode::TemplateWidened,
        "`{actor}` added access to template `{template}` at `{target}`: {description}",
    ),
    (NoteCode::LongerLeases, "leases of {ttl} instead of {old_ttl}"),
    (NoteCode::MoreIdentities, "leases for {identities} too"),
    (NoteCode::MoreAtOnce, "more leases at once"),
    (NoteCode::MorePerMinute, "more leases a minute"),
    (NoteCode::OtherWindow, "leases at other times"),
    (NoteCode::HigherAutonomy, "leases for more autonomous identities"),
    (NoteCode::LongerException, "an exception that ends later"),
    (NoteCode::WithoutGate, "leases without a gate"),
];

#[cfg(test)]
thread_local! {
    /// Lets a test reword every note.
    pub(crate) static IS_REWORDED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

impl Note {
    #[must_use]
    pub fn describe(&self) -> String {
        self.fill(NoteCode::sentence)
    }
}

impl NoteCode {
    /// The current sentence, with the names of its arguments in braces.
    #[must_use]
    pub fn sentence(self) -> &'static str {
        #[cfg(test)]
        if IS_REWORDED.get() {
            return "reworded";
        }
        WORDING
            .iter()
            .find(|(code, _)| *code == self)
            .map_or(self.frozen_sentence(), |(_, sentence)| sentence)
    }
}
