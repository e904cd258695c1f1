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
    (NoteCode::Reversed, "reversed by a revocation"),
    (NoteCode::AcknowledgementsMissing, "the overlap ended without an acknowledgement from {consumers}"),
    (NoteCode::RetiredByPolicy, "the rotation continues anyway, as its policy says"),
    (NoteCode::FailurePersists, "the failure persists, so the rotation rolls back"),
    (NoteCode::EndedByRestore, "ended by a restore, which took its result from the ledger"),
    (NoteCode::ReplacementCancelled, "a further revocation has cancelled the replacement"),
    (NoteCode::Unlocked, "the identity was unlocked, so a new version follows"),
    (NoteCode::FinishesRetirement, "retires what {rotation} could not end everywhere"),
    (NoteCode::TemplateWidened, "{actor} added access to template `{template}` at `{target}`: {description}"),
    (
        NoteCode::ProofReused,
        "the same proof of identity `{identity}` was presented from {other} and from {from}",
    ),
    (NoteCode::GateUsedOffHours, "identity `{identity}` used gate `{gate}` outside its hours"),
    (NoteCode::OutsideTask, "`{identity}` requested access outside its task: {reason}"),
    (NoteCode::UsageObserved, "`{identity}` with {noun} `{name}` {description}"),
    (NoteCode::KeySpared, "{id} did not revoke `{name}`, because stored data needs that key: {next_step}"),
    (
        NoteCode::InheritedUserLive,
        "`{place}` may still log in at `{target}` and must be disabled there: {note}",
    ),
    (NoteCode::TokensKept, "machine or spare tokens to revoke if they hold them: {tokens}"),
    (NoteCode::IssuedTokensWork, "replace the tokens that they issued, which still work: {tokens}"),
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
