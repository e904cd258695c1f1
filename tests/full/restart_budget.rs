//! Explores the restart budget exhaustively. The cluster's rule and the agent's decision are the real functions. The
//! applications, the network and the stages of a rotation are modelled in `world`.

mod world;

use model::mutations::{Mutation, activate};
use stateright::{Checker as _, HasDiscoveries, Model, Property};
use std::sync::{Mutex, PoisonError};

use self::world::{Action, World};

const KEEPS_BUDGET: &str = "no restart goes below the budget";
const KEEPS_VALUES: &str = "no value ends while it is held";
const FINISHES: &str = "the rollout finishes once the faults stop";

struct Exploration {
    starts: Vec<World>,
}

impl Model for Exploration {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        self.starts.clone()
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        actions.extend(world.ordinary_actions());
        actions.extend(world.faults());
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        Some(world.after(action)).filter(|next| next != world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(KEEPS_BUDGET, |_, world: &World| !world.has_broken_budget),
            Property::always(KEEPS_VALUES, |_, world: &World| !world.has_ended_held_value),
            Property::always(FINISHES, |_, world: &World| world.finishes_without_faults()),
        ]
    }
}

/// Returns the first property that is violated, with the actions that lead there.
fn explore(starts: Vec<World>, bug: Option<Mutation>) -> Option<(&'static str, Vec<Action>)> {
    // A planted bug affects the whole process.
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    activate(bug);
    let exploration = Exploration { starts };
    let checker = exploration.checker().finish_when(HasDiscoveries::Any).spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    let violation = checker.discoveries().into_iter().next().map(|(name, path)| (name, path.into_actions()));
    activate(None);
    violation
}

#[test]
fn small_fleets_survive_any_fault() {
    for instances in [2, 3] {
        assert_eq!(explore(vec![World::new(instances, 1)], None), None);
    }
    assert_eq!(explore(World::with_vacancy(0), None), None);
}

#[test]
fn a_failing_check_moves_no_replica_to_a_version_that_has_failed() {
    for instances in [2, 3] {
        assert_eq!(explore(vec![World::halted(instances, 1)], None), None);
    }
}

#[test]
fn planted_bugs_are_caught() {
    for (bug, faults) in [
        (Mutation::LateReportAccepted, 1),
        (Mutation::TimeFreesCapacity, 1),
        (Mutation::AnyInstanceReplaces, 2),
    ] {
        assert_eq!(
            explore(vec![World::new(2, faults)], Some(bug)).map(|(property, _)| property),
            Some(KEEPS_BUDGET),
            "{bug:?}"
        );
    }
}

mod suite_rollouts {
    use super::*;

    #[test]
    fn larger_fleets_survive_more_faults() {
        for (instances, faults) in [(2, 2), (4, 1)] {
            assert_eq!(explore(vec![World::new(instances, faults)], None), None);
        }
        assert_eq!(explore(World::with_vacancy(1), None), None);
        assert_eq!(explore(vec![World::halted(2, 2)], None), None);
    }
}
