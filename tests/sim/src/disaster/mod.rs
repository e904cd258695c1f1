//! Loses every disk in every combination of circumstances, and restores the cluster from its archive.
//!
//! The model, the steps, the archive's files, the takeover and the replay are the product's own. Each cluster is one state
//! with a log, and takes one action at a time, so that the disks can be lost between any two. These invariants must hold:
//!
//! - At most one cluster acts.
//! - The application never trades a value that works for one that does not, or for an older one.
//! - The restored cluster ends the application's value only to finish a revocation, or where there is no overlap.
//! - A revoked value never works again, and does not go on working if the archive had its revocation.
//! - The restored cluster rotates again, and the application gets the new value.

mod copy;
mod site;

use archive::HistoryError;
use copy::ClusterCopy;
use model::{
    command::{CreateRevocation, Tick, TriggerSchedule},
    feed::event::{ReasonCode, RevocationSubject},
    time::Span,
};
use site::{ArchiveCondition, DisasterSite};

use crate::setup::parsed;

/// The archive fails this many actions before the disks are lost.
const OUTAGE_LENGTHS: [usize; 2] = [3, 9];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FormerNode {
    Gone,
    ReturnsBeforeConfirmation,
    ReturnsAfterConfirmation,
}

#[derive(Clone, Copy, Debug)]
struct Disaster {
    /// The number of actions before the disks are lost.
    lost_after: usize,
    archive: ArchiveCondition,
    outage_length: usize,
    is_target_reachable: bool,
    former_node: FormerNode,
    has_second_restore: bool,
}

const UNDISTURBED: Disaster = Disaster {
    lost_after: 1_000,
    archive: ArchiveCondition::Healthy,
    outage_length: 0,
    is_target_reachable: true,
    former_node: FormerNode::Gone,
    has_second_restore: false,
};

/// Runs a rotation and then a revocation, and returns the number of actions before the disks were lost.
async fn run_until_loss(site: &mut DisasterSite, original: &mut ClusterCopy, disaster: Disaster) -> usize {
    let revocation = CreateRevocation {
        subject: RevocationSubject::Credential(site.credential.clone()),
        code: ReasonCode::KeyCompromise,
        reason: "leaked".into(),
        ack_within: Span::minutes(1),
    };
    original.accept(site, trigger(site.number));
    let mut revocation = Some(revocation);
    for action in 0..disaster.lost_after {
        if action + disaster.outage_length >= disaster.lost_after {
            site.archive_condition = disaster.archive;
        }
        if !original.act(site).await {
            let Some(revocation) = revocation.take() else { return action };
            site.revoked = Some(site.application.clone());
            original.accept(site, revocation);
        }
    }
    disaster.lost_after
}

fn trigger(number: u64) -> TriggerSchedule {
    TriggerSchedule { name: parsed(&format!("schedule-{number}")) }
}

/// Restores, lets the application fetch its value before and after the test logins, and confirms.
async fn restore_and_confirm(
    site: &mut DisasterSite,
    former: &mut ClusterCopy,
    disaster: Disaster,
) -> ClusterCopy {
    site.set_target_reachable(disaster.is_target_reachable);
    let mut restored = ClusterCopy::restore(site).await;
    restored.settle(site).await;
    site.archive_condition = ArchiveCondition::Healthy;
    if disaster.former_node == FormerNode::ReturnsBeforeConfirmation {
        former.restart(site).await.expect("the former cluster is still the writer");
        former.settle(site).await;
        let refusal = restored.confirm(site).await;
        assert!(matches!(refusal, Err(HistoryError::LaterChanges { .. })), "two clusters act: {refusal:?}");
        restored = ClusterCopy::restore(site).await;
        restored.settle(site).await;
    }
    restored.confirm(site).await.expect("the former cluster has stopped");
    if disaster.former_node != FormerNode::Gone {
        assert_superseded(site, former).await;
    }
    restored
}

/// The former cluster must notice the takeover both when it starts and when it has kept running.
async fn assert_superseded(site: &mut DisasterSite, former: &mut ClusterCopy) {
    for result in [former.upload(site).await, former.restart(site).await] {
        assert!(matches!(result, Err(HistoryError::Superseded { .. })), "two clusters act: {result:?}");
    }
}

async fn simulate(number: u64, disaster: Disaster) {
    let mut site = DisasterSite::new(number, format!("{disaster:?}"));
    let mut original = ClusterCopy::found(&mut site).await;
    run_until_loss(&mut site, &mut original, disaster).await;
    let mut restored = restore_and_confirm(&mut site, &mut original, disaster).await;
    if disaster.archive == ArchiveCondition::Full {
        site.archive_condition = ArchiveCondition::Full;
        for _ in 0..disaster.outage_length {
            restored.act(&mut site).await;
        }
    }
    if disaster.has_second_restore {
        for _ in 0..disaster.lost_after % 5 {
            restored.act(&mut site).await;
        }
        let mut first = restored;
        let second = Disaster { former_node: FormerNode::ReturnsAfterConfirmation, ..disaster };
        restored = restore_and_confirm(&mut site, &mut first, second).await;
    }
    site.archive_condition = ArchiveCondition::Healthy;
    if !disaster.is_target_reachable {
        for _ in 0..6 {
            restored.act(&mut site).await;
        }
        site.set_target_reachable(true);
    }
    restored.settle(&mut site).await;
    let is_revocation_known = !restored.state.revocations().is_empty();
    assert!(!(is_revocation_known && site.revoked_works()), "the revoked value works");
    let before = site.application.version;
    restored.accept(&mut site, trigger(number));
    restored.settle(&mut site).await;
    assert!(
        site.application.version > before && site.works(&site.application),
        "no rotation reaches the application"
    );
    // An inconclusive proof is repeated with growing pauses, which can be longer than `settle` waits.
    site.now = site.now.plus(Span::days(1));
    restored.accept(&mut site, Tick {});
    restored.settle(&mut site).await;
    let open = Vec::from_iter(restored.state.open_jobs());
    assert!(
        open.is_empty(),
        "{open:?} never ends: {:?}",
        Vec::from_iter(restored.state.rotations().values())
    );
}

/// How many actions the rotation and the revocation take.
async fn count_actions(number: u64) -> usize {
    let mut site = DisasterSite::new(number, String::new());
    let mut original = ClusterCopy::found(&mut site).await;
    let actions = run_until_loss(&mut site, &mut original, UNDISTURBED).await;
    assert!((20..100).contains(&actions), "the rotation and the revocation take {actions} actions");
    actions
}

/// Simulates one in `stride` of the disasters. `number` selects the strategy.
async fn simulate_all(number: u64, stride: usize) {
    use FormerNode::{Gone, ReturnsAfterConfirmation, ReturnsBeforeConfirmation};
    let actions = count_actions(number).await;
    let outages = [ArchiveCondition::Unreachable, ArchiveCondition::Full].into_iter();
    let outages = outages.flat_map(|condition| OUTAGE_LENGTHS.map(|length| (condition, length)));
    let mut disasters = Vec::new();
    for (archive, outage_length) in outages.chain([(ArchiveCondition::Healthy, 0)]) {
        for lost_after in 0..=actions {
            for former_node in [Gone, ReturnsBeforeConfirmation, ReturnsAfterConfirmation] {
                for (is_target_reachable, has_second_restore) in
                    [(true, false), (true, true), (false, false), (false, true)]
                {
                    disasters.push(Disaster {
                        lost_after,
                        archive,
                        outage_length,
                        is_target_reachable,
                        former_node,
                        has_second_restore,
                    });
                }
            }
        }
    }
    println!("{} disasters", disasters.len());
    for disaster in disasters.into_iter().step_by(stride) {
        simulate(number, disaster).await;
    }
}

#[tokio::test]
async fn each_strategy_survives_a_sample_of_the_disasters() {
    for number in 0..3 {
        // A prime, so that the sample has every value of every choice.
        simulate_all(number, 17).await;
    }
}

/// The archive fails after each action in turn, and so lacks the revocation or its replacement.
async fn simulate_long_outages(number: u64) {
    for outage_start in 0..count_actions(number).await {
        for is_target_reachable in [true, false] {
            let (archive, outage_length) =
                (ArchiveCondition::Unreachable, UNDISTURBED.lost_after - outage_start);
            simulate(number, Disaster { archive, outage_length, is_target_reachable, ..UNDISTURBED }).await;
        }
    }
}

#[tokio::test]
async fn alternating_users_survive_a_lost_revocation() {
    simulate_long_outages(0).await;
}

#[tokio::test]
async fn a_single_user_survives_a_lost_revocation() {
    simulate_long_outages(1).await;
}

#[tokio::test]
async fn overlapping_secrets_survive_a_lost_revocation() {
    simulate_long_outages(2).await;
}

mod suite_scale {
    use super::simulate_all;

    #[tokio::test]
    #[ignore = "`cargo xtask test scale` runs it"]
    async fn alternating_users_survive_every_disaster() {
        simulate_all(0, 1).await;
    }

    #[tokio::test]
    #[ignore = "`cargo xtask test scale` runs it"]
    async fn a_single_user_survives_every_disaster() {
        simulate_all(1, 1).await;
    }

    #[tokio::test]
    #[ignore = "`cargo xtask test scale` runs it"]
    async fn overlapping_secrets_survive_every_disaster() {
        simulate_all(2, 1).await;
    }
}
