//! Forms the cluster of a run. These entries start the log, so they affect every node that replays it.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{
    LogRetention,
    sim::{SimNode, time},
};
use model::{
    command::{Command, PutTarget, RaiseLevel},
    level::Level,
    name::NodeId,
};

use crate::check::Invariant;
use crate::client::SimClient;
use crate::rng::SeededRng;
use crate::setup;
use crate::world::POLL_INTERVAL;
use crate::world::START_TIMEOUT;
use crate::world::World;

/// Short, so that followers that were down need a snapshot.
const SHORT_RETENTION: LogRetention =
    LogRetention { snapshot_every: 80, kept_entries: 30, kept_bytes: u64::MAX };
/// Keeps the whole log, so that a new node replays every past membership.
const FULL_RETENTION: LogRetention =
    LogRetention { snapshot_every: 10_000, kept_entries: 10_000, kept_bytes: u64::MAX };

/// How the cluster is bootstrapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartState {
    /// All founders form it at once.
    Together,
    /// The first founder forms it alone, and the others join later.
    Grown,
    /// All founders form it, and then all but the first are temporarily demoted to learners.
    Shrunk,
    /// The first founder starts from a restored state, and the others join later.
    Restored,
}

impl StartState {
    pub(crate) fn choose(mut rng: SeededRng) -> Self {
        match rng.number(0..=9) {
            0..=5 => Self::Together,
            6..=7 => Self::Grown,
            8 => Self::Shrunk,
            _ => Self::Restored,
        }
    }

    pub(crate) const fn retention(self) -> LogRetention {
        match self {
            Self::Together => SHORT_RETENTION,
            Self::Grown | Self::Shrunk | Self::Restored => FULL_RETENTION,
        }
    }

    /// Starts the nodes, forms the cluster and declares the initial resources. Returns `None` on timeout.
    pub(crate) async fn form_cluster(
        self,
        world: &World,
        operator: &mut SimClient,
        rng: &mut SeededRng,
    ) -> Option<()> {
        world.trace.line(format_args!("{self:?}"));
        let first_node_only = BTreeSet::from([world.members.first()?.id]);
        let founders = match self {
            Self::Together | Self::Shrunk => &world.founders,
            Self::Grown | Self::Restored => &first_node_only,
        };
        if self == Self::Restored {
            let first = world.members.first()?;
            let (state, index) = first.disk.init_restored_node(first.id);
            world.checker.start_from_restored_state(state, index);
        }
        let founding_members = || world.members.iter().filter(|member| founders.contains(&member.id));
        for member in founding_members() {
            member.start().await;
        }
        let first = world.members.first()?.node()?;
        if self != Self::Restored {
            let storages: BTreeMap<NodeId, _> =
                founding_members().map(|member| (member.id, member.disk.storage())).collect();
            if let Err(error) = first.form_cluster(&storages).await {
                world.checker.fail(Invariant::Settles, error.to_string());
                return None;
            }
        }
        for command in setup::commands(rng, world) {
            while !operator.propose(&first, command.clone()).await {
                check_start_timeout()?;
            }
        }
        if world.uses_newest_level && !world.has_key_rings && !world.has_mishaps {
            let raise_level: Command = RaiseLevel { to: Level::NEWEST }.into();
            while !operator.propose(&first, raise_level.clone()).await {
                check_start_timeout()?;
            }
        }
        if world.is_remote {
            let move_to_remote_network: Command =
                PutTarget { network: Some(setup::parsed("plant")), ..setup::target() }.into();
            while !operator.propose(&first, move_to_remote_network.clone()).await {
                check_start_timeout()?;
            }
        }
        if self == Self::Shrunk {
            shrink(world, &first, &first_node_only).await?;
        }
        Some(())
    }
}

/// Demotes all voters except `remaining_voters`. The leader promotes them again later.
async fn shrink(world: &World, first: &SimNode, remaining_voters: &BTreeSet<NodeId>) -> Option<()> {
    while first.voters() != *remaining_voters || !first.progress().is_leader {
        check_start_timeout()?;
        if let Some(leader) = crate::world::leader(world) {
            // Failures are retried.
            drop(leader.change_voters(remaining_voters).await);
        }
        time::sleep(POLL_INTERVAL).await;
    }
    Some(())
}

/// Returns `None` once the time for forming the cluster has run out.
fn check_start_timeout() -> Option<()> {
    (time::elapsed() <= START_TIMEOUT).then_some(())
}
