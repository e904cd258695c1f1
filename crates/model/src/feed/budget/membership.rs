//! Decides whether the fleet still needs an instance that is gone. If it does, that instance halts a rollout. Otherwise
//! the instance is dismissed.

use std::collections::BTreeMap;

use super::{FleetRole, InstanceFleet, InstanceState, InstanceStatus};
use crate::{
    caps,
    mutations::{Mutation, is_mutated},
    time::Span,
};

/// Instances that start within this time of each other belong to one deployment, so neither replaces the other.
const SAME_DEPLOYMENT: Span = Span::minutes(1);
/// A program without replicas that fails within this time is taken for a one-off command.
pub(crate) const SHORT_RUN: Span = Span::minutes(1);

impl InstanceStatus {
    /// A replacement runs the same program, and starts after the other instance has gone. If that one was healthy, it
    /// may also start shortly before, as in a rolling deployment.
    pub(in crate::feed) fn can_replace(&self, gone: &Self, do_enough_remain: bool) -> bool {
        let left_outside_rollout = gone.state == InstanceState::Left && !gone.saw_rollout;
        let may_have_served = matches!(gone.state, InstanceState::Serving | InstanceState::Unknown);
        let was_deployed_over = left_outside_rollout || (do_enough_remain && may_have_served);
        let overlaps = was_deployed_over
            && self.joined.since(gone.joined) > SAME_DEPLOYMENT
            && gone.seen.since(self.joined) < caps::INSTANCE_TTL;
        (self.program == gone.program || is_mutated(Mutation::AnyInstanceReplaces))
            && (self.joined > gone.seen || overlaps)
    }
}

impl InstanceFleet {
    /// Records a clean shutdown. During a rollout, that may be a deployment or a failed health check, so it counts as
    /// scaling down only if enough instances remain.
    pub fn leave(&mut self, index: usize) {
        let is_scaled_down = self.is_rolling_out && self.can_do_without(index);
        let InstanceStatus { state, program, .. } = self.instances[index];
        let has_ended = |it: &InstanceStatus| {
            it.state == InstanceState::Left || (it.has_exited() && it.role == FleetRole::Added)
        };
        // A command may run on several hosts at once. When its last run has ended, none of them is expected back.
        if state == InstanceState::Finished && self.peers_of(index).all(has_ended) {
            let runs = self.instances.iter_mut().filter(|it| it.program == program);
            runs.for_each(|it| it.role = FleetRole::Dismissed);
        }
        let is_dismissed = match state {
            InstanceState::Serving | InstanceState::Unknown => is_scaled_down,
            InstanceState::Starting | InstanceState::Restarting | InstanceState::Finished => {
                is_scaled_down && self.minimum > 1
            }
            InstanceState::Down | InstanceState::Left | InstanceState::Crashed => false,
        };
        let instance = &mut self.instances[index];
        instance.enter(InstanceState::Left, self.now);
        (instance.seen, instance.saw_rollout, instance.is_waiting) = (self.now, self.is_rolling_out, false);
        if is_dismissed {
            instance.role = FleetRole::Dismissed;
        }
    }

    /// Dismisses the instances that are gone and no longer needed. Call it after every change.
    pub fn dismiss_replaced(&mut self) {
        for index in 0..self.instances.len() {
            self.instances[index].saw_rollout &= self.is_rolling_out;
            let gone = self.instances[index];
            if !gone.is_gone(self.now) || gone.role == FleetRole::Dismissed {
                continue;
            }
            let (was_added, do_enough_remain) = (gone.role == FleetRole::Added, self.can_do_without(index));
            let replacement = self.instances.iter().position(|it| {
                it.serves(self.now)
                    && it.can_replace(&gone, do_enough_remain)
                    && (was_added || it.role == FleetRole::Member)
            });
            match replacement {
                Some(replacement) if !was_added => self.instances[replacement].role = FleetRole::Replacement,
                None if self.needs_replacement(index) => continue,
                Some(_) | None => {}
            }
            self.instances[index].role = FleetRole::Dismissed;
        }
    }

    /// Handles an instance that has not been seen for [`caps::INSTANCE_TTL`]. Returns whether to remove it.
    pub fn expire(&mut self, index: usize) -> bool {
        let instance = self.instances[index];
        if instance.role == FleetRole::Dismissed || is_mutated(Mutation::TimeFreesCapacity) {
            return true;
        }
        let is_needed = instance.saw_rollout || (self.has_waiting_instance() && !self.can_do_without(index));
        if self.is_rolling_out && is_needed {
            return false;
        }
        // A declared replica keeps its place. Otherwise an unrelated job could count towards the declared number.
        let keeps_place =
            self.leaves_last_replica(index) && (self.is_rolling_out || self.is_among_declared(index));
        if keeps_place {
            self.instances[index].enter(InstanceState::Left, self.now);
        }
        !keeps_place
    }

    /// Whether another `program` reuses the name of an instance that is gone but still needed as a replica.
    #[must_use]
    pub fn is_displaced_by(&self, index: usize, program: u32) -> bool {
        let instance = &self.instances[index];
        instance.runs_another_program_than(program)
            && instance.is_gone(self.now)
            && instance.role != FleetRole::Dismissed
            && self.replicas_of(index) > 0
    }

    /// Whether the fleet needs an instance that is gone to return or be replaced.
    fn needs_replacement(&self, index: usize) -> bool {
        let gone = &self.instances[index];
        let was_added = gone.role == FleetRole::Added;
        if gone.state == InstanceState::Left {
            return !was_added && (gone.saw_rollout || self.leaves_last_replica(index));
        }
        let was_last_of_its_program = self.peers_of(index).all(InstanceStatus::has_exited)
            && self.others(index).any(|it| !it.has_exited());
        let was_brief = was_added || (!gone.saw_rollout && gone.seen.since(gone.joined) < SHORT_RUN);
        let was_spare = self.minimum > 1 && self.replicas_of(index) > 1;
        let has_shrunk =
            !gone.saw_rollout && self.can_do_without(index) && (was_last_of_its_program || was_spare);
        let was_one_off_command = gone.has_exited() && was_last_of_its_program && was_brief;
        !(has_shrunk || was_one_off_command)
    }

    /// Whether the others can still restart in turn without this instance. That takes at least two of them, and its
    /// program must not be left with a single replica.
    fn can_do_without(&self, index: usize) -> bool {
        self.remaining(index).count() >= self.minimum.max(2) && self.replicas_of(index) != 1
    }

    /// Whether the consumer declares several instances, and this one's program is still in use but lacks a second replica.
    fn leaves_last_replica(&self, index: usize) -> bool {
        self.declared > 1
            && self.instances[index].program != 0
            && self.replicas_of(index) <= 1
            && self.peers_of(index).any(|it| it.state != InstanceState::Left || it.saw_rollout)
    }

    /// The other instances of the same program, including those that are gone or have yet to serve.
    fn peers_of(&self, index: usize) -> impl Iterator<Item = &InstanceStatus> {
        self.others(index).filter(move |it| it.program == self.instances[index].program)
    }

    fn replicas_of(&self, index: usize) -> usize {
        self.remaining(index).filter(|it| it.program == self.instances[index].program).count()
    }

    /// Whether the instance is needed to reach the declared number. It is not if that many joined in earlier deployments,
    /// or if the replicas of other programs and the last one of its own program add up to that number.
    fn is_among_declared(&self, index: usize) -> bool {
        let joined = self.instances[index].joined;
        let earlier = self.remaining(index).filter(|it| joined.since(it.joined) > SAME_DEPLOYMENT).count();
        let mut replicas = BTreeMap::<u32, usize>::new();
        self.remaining(index).for_each(|it| *replicas.entry(it.program).or_default() += 1);
        let replicated: usize = replicas.into_values().filter(|count| *count > 1).sum();
        earlier.max(replicated + 1) < self.declared
    }

    /// The other instances that are present, except those that joined during a rollout and have yet to serve.
    fn remaining(&self, index: usize) -> impl Iterator<Item = &InstanceStatus> {
        self.others(index).filter(|it| !it.is_gone(self.now) && it.role != FleetRole::Added)
    }
}
