//! Builds the snapshot for a consumer that has lost its position in the feed.

use api::v1;
use model::{
    State,
    resource::{
        consumer::Subscription,
        credential::{Version, VersionState},
    },
};

use crate::error::CallError;

/// Refuses to say which versions are valid to a reader that may know no better, while a restore may have lost revocations.
pub(super) fn check_revocations_complete(state: &State) -> Result<(), CallError> {
    if state.may_lack_revocations() {
        let reason = "the cluster may have lost revocations in a restore, which is not confirmed yet";
        return Err(CallError::Withheld(reason.to_owned()));
    }
    Ok(())
}

/// Lists the subscribed versions that are valid or may become valid again. All other versions are invalid.
pub fn build_snapshot(state: &State, subscription: &Subscription) -> v1::Snapshot {
    let credentials = state.credentials();
    let covered: Vec<_> = if subscription.all || !subscription.targets.is_empty() {
        credentials
            .values()
            .filter(|credential| subscription.covers_credential(&credential.name, &credential.target))
            .collect()
    } else {
        subscription.credentials.iter().filter_map(|name| credentials.get(name)).collect()
    };
    let versions = covered.into_iter().flat_map(|credential| state.versions_of(&credential.name)).filter_map(
        |version| {
            let status = match version.state {
                // Clients accept a tainted version without using it, which is what a staged key needs.
                VersionState::Prepared if is_in_key_ring(state, version) => VersionState::Tainted.as_str(),
                VersionState::Prepared | VersionState::Revoked | VersionState::Destroyed => return None,
                VersionState::Active | VersionState::Tainted
                    if state.is_held(&version.credential, version.number) =>
                {
                    document::event::HELD
                }
                VersionState::Active | VersionState::Tainted => version.state.as_str(),
            };
            Some(v1::VersionStanding {
                credential: version.credential.to_string(),
                version: version.number,
                state: status.to_owned(),
            })
        },
    );
    v1::Snapshot { revision: state.revision(), versions: versions.collect() }
}

/// The minimum number of revisions that a restore skips if it may have lost events, so that no revision is used twice.
pub const REVISION_GAP: u64 = 1_000_000;

/// Whether an acknowledged range includes the revisions that a restore has skipped, and therefore stands for a snapshot.
/// It then covers the earlier events too: their acknowledgements may have been lost, and the consumer would not repeat them.
pub(super) fn spans_restore(state: &State, first: u64, last: u64) -> bool {
    let oldest_event = state.events().values().next().map_or(u64::MAX, |event| event.revision);
    state.timeline_id() > 0 && first > 0 && oldest_event.min(last).saturating_sub(first) > REVISION_GAP / 2
}

pub(super) fn is_in_key_ring(state: &State, version: &Version) -> bool {
    let credential = state.credentials().get(&version.credential).filter(|row| state.has_key_ring(row));
    credential.is_some_and(|row| state.key_ring(row).iter().any(|key| key.number == version.number))
}
