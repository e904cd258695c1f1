//! The simulation catches bugs: each of these is planted alone, and some world violates the invariant named beside it.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod worlds;

use std::sync::{Mutex, PoisonError};

use model::mutations::{Mutation, activate};
use sim::Invariant;
use worlds::{BACKUP_SEEDS, FIRST_SEEDS, MISHAP_SEEDS};

/// Worlds that are tried before a bug counts as missed.
const SEEDS: u64 = 200;

/// A planted bug affects the whole process, so only one test may run at a time.
static MUTATION_LOCK: Mutex<()> = Mutex::new(());

/// Defines a test for each bug, given the invariant that it must violate and a seed that is known to show it. Later
/// seeds are tried in case the simulation has changed.
macro_rules! caught {
    ($($name:ident: $bug:ident breaks $invariant:ident from $seed:literal;)*) => {
        $(#[test]
        fn $name() {
            assert_caught(Mutation::$bug, Invariant::$invariant, $seed);
        })*
    };
}

caught! {
    an_append_acknowledged_before_its_flush_is_caught: AckBeforeFlush breaks SameEntries from 156;
    a_vote_given_before_its_flush_is_caught: VoteUnflushed breaks TermsNeverBack from 5;
    an_election_by_an_outdated_majority_is_caught: FormerMajority breaks MajorityChooses from 7;
    a_stale_read_is_caught: StaleRead breaks ReadsAreFresh from 7;
    a_stale_fence_is_caught: StaleFence breaks StaleOutcomesRefused from 28;
    a_skipped_revision_is_caught: RevisionSkipped breaks DenseRevisions from 0;
    a_cursor_that_goes_back_is_caught: CursorBack breaks CursorsNeverBack from 0;
    a_version_retired_before_the_next_is_verified_is_caught: RetiredUnverified breaks RetiredAfterVerified from 0;
    a_session_that_stays_open_is_caught: SessionsKept breaks SessionsAreCut from 0;
    a_revoked_version_that_is_promoted_is_caught: RevokedPromoted breaks RevokedStayDead from 25;
    a_grant_that_outlives_its_end_is_caught: GrantOutlives breaks GrantsEnd from 1;
    an_effect_before_its_intent_is_caught: EffectBeforeIntent breaks IntentBeforeEffect from 0;
    a_step_that_goes_ahead_of_an_ending_is_caught: EndingWaits breaks EndingsComeFirst from 0;
    a_key_that_signs_before_verifiers_have_it_is_caught: KeyUndistributed breaks VerifiersHaveSigningKey from 2_000_000_000;
    a_key_that_is_dropped_before_its_tokens_expire_is_caught: TokenLifetimeSkipped breaks TokensStayValid from 2_000_000_001;
    a_renewal_that_waits_for_a_dead_consumer_is_caught: RenewalWaits breaks ValuesAreRenewed from 3_000_000_000;
    a_replacement_that_waits_for_a_broken_host_is_caught: PlaceBlocks breaks HealthyPlacesAreServed from 3_000_000_000;
    a_restart_of_the_last_healthy_instance_is_caught: FailureForgotten breaks RolloutsKeepCapacity from 3_000_000_000;
    a_value_that_is_installed_before_it_is_archived_is_caught: ArchiveSkipped breaks RestoresLoseNoValue from 4_000_000_000;
}

fn assert_caught(bug: Mutation, invariant: Invariant, first_seed: u64) {
    let _guard = MUTATION_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    activate(Some(bug));
    let caught = find_violation(invariant, first_seed);
    activate(None);
    let (seed, detail) =
        caught.unwrap_or_else(|| panic!("`{bug:?}` did not break `{invariant}` in {SEEDS} worlds"));
    println!("`{bug:?}` breaks `{invariant}` in world {seed}: {detail}");
    if ![FIRST_SEEDS, MISHAP_SEEDS, BACKUP_SEEDS].iter().any(|seeds| seeds.contains(&seed)) {
        assert_eq!(sim::run(seed, false).violation, None, "seed {seed} must pass without the bug");
    }
}

/// Returns the first seed, from `first_seed` on, that violates the invariant, with the violation's detail.
fn find_violation(invariant: Invariant, first_seed: u64) -> Option<(u64, String)> {
    (first_seed..first_seed + SEEDS).find_map(|seed| {
        let violation = sim::run(seed, false).violation?;
        (violation.invariant == invariant).then_some((seed, violation.detail))
    })
}
