//! Deliberate bugs for mutation testing. Tests activate them one at a time to check that other tests catch them. Each
//! is a single line elsewhere that calls [`is_mutated`], which always returns false in a release build.

macro_rules! mutations {
    ($($(#[doc = $doc:literal])+ $variant:ident = $name:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation { $($(#[doc = $doc])+ $variant,)* }

        impl Mutation {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The name that selects this bug in [`MUTATION_ENV_VAR`].
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }
    };
}

mutations! {
    /// An append is acknowledged before it is flushed.
    AckBeforeFlush = "ack-before-flush";
    /// A vote is granted before it is flushed.
    VoteUnflushed = "vote-unflushed";
    /// A wiped node is admitted at once.
    WipedVotes = "wiped-votes";
    /// An admitted node stands for election before its own log lists it as a voter.
    FormerMajority = "former-majority";
    /// A node is admitted although its storage has lost data that it had acknowledged.
    PromiseForgotten = "promise-forgotten";
    /// A leader serves a read without confirming that it is still the leader.
    StaleRead = "stale-read";
    /// A command that this build does not know is skipped.
    UnknownSkipped = "unknown-skipped";
    /// A snapshot frame is accepted without verifying its checksum.
    FrameUnchecked = "frame-unchecked";
    /// An outcome is accepted regardless of its fencing number.
    StaleFence = "stale-fence";
    /// An event takes two revisions.
    RevisionSkipped = "revision-skipped";
    /// A failed acknowledgement resets the consumer's record of enforced events.
    CursorBack = "cursor-back";
    /// The old version is retired before the new one is verified.
    RetiredUnverified = "retired-unverified";
    /// Sessions of the old version are not severed.
    SessionsKept = "sessions-kept";
    /// A revocation does not stop the running rotation, which continues with the revoked candidate.
    RevokedPromoted = "revoked-promoted";
    /// A grant stays active after it expires.
    GrantOutlives = "grant-outlives";
    /// A worker acts before its intent is committed.
    EffectBeforeIntent = "effect-before-intent";
    /// Signers get a key before the verifiers have it.
    KeyUndistributed = "key-undistributed";
    /// A key is dropped while its tokens are still valid.
    TokenLifetimeSkipped = "token-lifetime-skipped";
    /// A renewal waits for an earlier rotation, and gives up like any other.
    RenewalWaits = "renewal-waits";
    /// The replacement of a revoked value waits for a place that is broken.
    PlaceBlocks = "place-blocks";
    /// A failed instance halts only the rollout in which it has failed.
    FailureForgotten = "failure-forgotten";
    /// A step changes its target before its intent is in the archive.
    ArchiveSkipped = "archive-skipped";
}

/// The environment variable that names the bug to activate when the process starts.
pub const MUTATION_ENV_VAR: &str = "REVOLVE_MUTATION";

/// Whether `bug` is active. Always false in this build.
#[cfg(not(debug_assertions))]
#[must_use]
pub const fn is_mutated(_bug: Mutation) -> bool {
    false
}

#[cfg(debug_assertions)]
pub use planting::{activate, is_mutated};

#[cfg(debug_assertions)]
mod planting {
    use std::sync::{LazyLock, Mutex, PoisonError};

    use super::{MUTATION_ENV_VAR, Mutation};

    static ACTIVE_MUTATION: LazyLock<Mutex<Option<Mutation>>> = LazyLock::new(|| {
        let name = std::env::var(MUTATION_ENV_VAR).unwrap_or_default();
        Mutex::new(Mutation::ALL.iter().copied().find(|bug| bug.name() == name))
    });

    /// Activates `bug` in this process, replacing any other. `None` deactivates it.
    pub fn activate(bug: Option<Mutation>) {
        *ACTIVE_MUTATION.lock().unwrap_or_else(PoisonError::into_inner) = bug;
    }

    #[must_use]
    pub fn is_mutated(bug: Mutation) -> bool {
        *ACTIVE_MUTATION.lock().unwrap_or_else(PoisonError::into_inner) == Some(bug)
    }
}
