//! The simulation catches bugs: each of these is planted alone, and some world breaks the promise named beside it.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::sync::{Mutex, PoisonError};

use model::mutations::{Mutation, activate};
use sim::Invariant;

/// Worlds that are tried before a bug counts as missed.
const SEEDS: u64 = 200;

/// A bug is planted in the whole process: one at a time.
static ALONE: Mutex<()> = Mutex::new(());

/// A test for each bug: the promise that it must break, and the world to begin with, which was seen to show it. The
/// later ones are tried in case the worlds have changed.
macro_rules! caught {
    ($($name:ident: $bug:ident breaks $promise:ident from $seed:literal;)*) => {
        $(#[test]
        fn $name() {
            catch(Mutation::$bug, Invariant::$promise, $seed);
        })*
    };
}

caught! {
    an_append_acknowledged_before_its_flush_is_caught: AckBeforeFlush breaks SameEntries from 311;
    a_vote_given_before_its_flush_is_caught: VoteUnflushed breaks TermsNeverBack from 5;
    a_node_that_counts_as_a_majority_of_former_days_is_caught: FormerMajority breaks MajorityChooses from 9;
    a_stale_read_is_caught: StaleRead breaks ReadsAreFresh from 7;
    a_stale_fence_is_caught: StaleFence breaks StaleOutcomesRefused from 347;
    a_revision_left_out_is_caught: RevisionSkipped breaks DenseRevisions from 0;
    a_cursor_that_goes_back_is_caught: CursorBack breaks CursorsNeverBack from 0;
    a_version_retired_before_the_next_is_verified_is_caught: RetiredUnverified breaks RetiredAfterVerified from 0;
    a_session_that_goes_on_is_caught: SessionsKept breaks SessionsAreCut from 0;
    a_revoked_version_that_is_promoted_is_caught: RevokedPromoted breaks RevokedStayDead from 25;
    a_grant_that_outlives_its_end_is_caught: GrantOutlives breaks GrantsEnd from 1;
    an_effect_before_its_intent_is_caught: EffectBeforeIntent breaks IntentBeforeEffect from 0;
}

fn catch(bug: Mutation, promise: Invariant, first: u64) {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    activate(Some(bug));
    let caught = first_caught(promise, first);
    activate(None);
    let (seed, detail) =
        caught.unwrap_or_else(|| panic!("`{}` did not break `{promise}` in {SEEDS} worlds", bug.name()));
    println!("`{}` breaks `{promise}` in world {seed}: {detail}", bug.name());
    assert_eq!(sim::run(seed, false).violation, None, "and without it world {seed} is whole");
}

/// The first world found, from `first` on, that breaks the promise.
fn first_caught(promise: Invariant, first: u64) -> Option<(u64, String)> {
    (first..first + SEEDS).find_map(|seed| {
        let violation = sim::run(seed, false).violation?;
        (violation.invariant == promise).then_some((seed, violation.detail))
    })
}
