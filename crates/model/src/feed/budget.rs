//! The restart budget: which of a consumer's instances may restart. These are pure functions of the instances' states.
//!
//! - An instance serves only after it has reported so, and only while its connection lives. It has to report so again
//!   after each new connection, and whenever one of its credentials changes.
//! - A serving instance may restart only if none of the others has failed or is gone, and enough of them serve.
//! - An instance that is down may restart out of turn, unless another one may have failed on the new value.
//! - During a rollout, an instance that is gone stays in the fleet until it returns, is replaced or is forgotten.
//! - A report applies only to the status that its sender has seen, so a late or repeated one changes nothing.

mod membership;

use serde::{Deserialize, Serialize};

pub(super) use self::membership::SHORT_RUN;
use crate::{
    caps,
    mutations::{Mutation, is_mutated},
    time::Time,
};

/// The instances of one consumer at one moment. Methods name an instance by its index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct InstanceFleet {
    pub instances: Vec<InstanceStatus>,
    /// How many instances are expected even if fewer are known.
    pub minimum: usize,
    /// The consumer's `instances`. Unlike `minimum`, it does not shrink when instances shut down.
    pub declared: usize,
    pub is_rolling_out: bool,
    pub now: Time,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InstanceStatus {
    pub state: InstanceState,
    /// When it entered that state.
    pub since: Time,
    /// Whether it has asked to restart, and was refused.
    pub is_waiting: bool,
    /// Changes whenever earlier reports become outdated.
    pub sequence: u64,
    pub connection: InstanceConnection,
    /// When it was first connected, and when it was last known to be connected.
    pub joined: Time,
    pub seen: Time,
    /// Whether it was connected during the current rollout.
    pub saw_rollout: bool,
    /// Identifies the program that it runs, so replicas have the same value. 0 for a client that does not report its state.
    pub program: u32,
    pub role: FleetRole,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum InstanceState {
    #[default]
    Unknown,
    /// It runs, but has no evidence yet that it serves.
    Starting,
    Serving,
    /// It was allowed to restart, and is not back yet.
    Restarting,
    /// It has no usable value, or has failed with its value.
    Down,
    /// Its program was shut down.
    Left,
    /// Its program has failed.
    Crashed,
    /// Its program has exited successfully by itself, and it is about to leave.
    Finished,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum InstanceConnection {
    #[default]
    Polling,
    /// An open stream, with the random id that its node gave it.
    Stream(u64),
    Closed,
    /// The client reads the feed without a name, as release 0.3 did.
    Unobserved,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FleetRole {
    #[default]
    Member,
    /// It joined during a rollout and has never served, so it takes no capacity with it when it goes.
    Added,
    /// A member that has replaced another one, which it can do only once.
    Replacement,
    /// It is gone, and the fleet does not need it back.
    Dismissed,
}

/// What an instance says about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StateReport {
    /// The last [`InstanceStatus::sequence`] that the instance has received.
    pub sequence: u64,
    pub state: InstanceState,
    pub wants_restart: bool,
}

/// The condition of the values that an instance holds. The budget is relaxed for values that are about to expire, and
/// does not apply to those that have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueCondition {
    /// It works, and the target has yet to show that its successor does, by a test login or by a replica's session.
    SuccessorUnseen,
    Working,
    /// It works, but its rotation was aborted, so the restart leads back to a value that has worked before.
    Aborted,
    AboutToExpire,
    Ended,
}

impl InstanceStatus {
    /// An instance that has just appeared. Its sequence differs from those of earlier instances with the same name.
    #[must_use]
    pub fn new(now: Time, is_rolling_out: bool) -> Self {
        let role = if is_rolling_out { FleetRole::Added } else { FleetRole::Member };
        Self { since: now, joined: now, seen: now, sequence: now.0, role, ..Self::default() }
    }

    /// Whether its program is known to have ended, so that it holds no value.
    #[must_use]
    pub const fn has_exited(&self) -> bool {
        matches!(self.state, InstanceState::Left | InstanceState::Crashed)
    }

    #[must_use]
    pub fn is_gone(&self, now: Time) -> bool {
        self.has_exited()
            || match self.connection {
                InstanceConnection::Closed => true,
                InstanceConnection::Unobserved => false,
                InstanceConnection::Polling | InstanceConnection::Stream(_) => {
                    now.since(self.seen) > caps::INSTANCE_GONE_AFTER
                }
            }
    }

    #[must_use]
    pub fn serves(&self, now: Time) -> bool {
        // A node that dies together with the instance cannot report that the stream has closed.
        let is_unconfirmed = matches!(self.connection, InstanceConnection::Stream(_))
            && now.since(self.seen) > caps::STREAM_CONFIRMED_FOR;
        self.state == InstanceState::Serving && !self.is_gone(now) && !is_unconfirmed
    }

    /// Whether no serving instance may restart because of this one.
    #[must_use]
    pub fn halts_rollout(&self, now: Time) -> bool {
        let is_overdue =
            self.state == InstanceState::Restarting && now.since(self.since) > caps::TURN_TIMEOUT;
        self.role != FleetRole::Dismissed
            && (self.is_gone(now) || self.state == InstanceState::Down || is_overdue)
    }

    /// Whether its last request to restart was granted.
    #[must_use]
    pub fn may_restart(&self) -> bool {
        self.state == InstanceState::Restarting && !self.is_waiting
    }

    /// Stops counting it as serving until it reports again, and invalidates the reports that are on their way.
    pub fn require_new_report(&mut self, now: Time) {
        self.sequence += 1;
        if self.state == InstanceState::Serving {
            self.enter(InstanceState::Unknown, now);
        }
    }

    /// Whether it was allowed to restart, and can still be expected back.
    fn is_restarting(&self, now: Time) -> bool {
        self.state == InstanceState::Restarting && !self.halts_rollout(now)
    }

    /// Whether it may have failed on a new value that `next`, which is down, asks for. An instance that waits for a
    /// restart has an old value itself. If it went down first, however, it may have the new value of another credential.
    fn may_have_failed_before(&self, next: &Self, now: Time) -> bool {
        let went_down_first = self.state == InstanceState::Down && self.since < next.since;
        let is_unavailable = !self.serves(now) && !self.is_restarting(now);
        self.saw_rollout && is_unavailable && (!self.is_waiting || went_down_first)
    }

    fn runs_another_program_than(&self, program: u32) -> bool {
        self.program != program && self.program != 0 && program != 0
    }

    fn enter(&mut self, state: InstanceState, now: Time) {
        if self.state != state {
            (self.state, self.since) = (state, now);
        }
        if state == InstanceState::Serving && self.role == FleetRole::Added {
            self.role = FleetRole::Member;
        }
    }
}

impl InstanceFleet {
    /// A new connection may come from a new process, so it proves nothing about the application.
    pub fn connect(&mut self, index: usize, connection: InstanceConnection, program: u32) {
        let instance = &mut self.instances[index];
        if instance.has_exited() || instance.state == InstanceState::Finished {
            instance.enter(InstanceState::Unknown, self.now);
        }
        if instance.role == FleetRole::Dismissed {
            instance.role = FleetRole::Member;
        }
        if instance.runs_another_program_than(program) {
            instance.joined = self.now;
        }
        instance.require_new_report(self.now);
        (instance.connection, instance.program) = (connection, program);
        self.confirm(index, connection, true);
    }

    /// Records that a connection is still open, or has just closed. One that was superseded is ignored.
    pub fn confirm(&mut self, index: usize, connection: InstanceConnection, is_open: bool) {
        let instance = &mut self.instances[index];
        if instance.connection == connection && !instance.has_exited() {
            (instance.seen, instance.saw_rollout) = (self.now, self.is_rolling_out);
            if !is_open {
                (instance.connection, instance.is_waiting) = (InstanceConnection::Closed, false);
            } else if instance.role == FleetRole::Dismissed {
                instance.role = FleetRole::Member;
            }
        }
    }

    /// Whether a report is about the instance's present status.
    #[must_use]
    pub fn accepts(&self, index: usize, report: StateReport) -> bool {
        let instance = &self.instances[index];
        // An exit is reported after the feed has closed.
        let is_connected = instance.connection != InstanceConnection::Closed
            || matches!(report.state, InstanceState::Crashed | InstanceState::Finished);
        is_connected
            && !instance.has_exited()
            && (report.sequence == instance.sequence || is_mutated(Mutation::LateReportAccepted))
    }

    /// Records a report, and decides on its request to restart.
    pub fn report(&mut self, index: usize, report: StateReport, values: ValueCondition) {
        use InstanceState::{Restarting, Serving, Starting, Unknown};
        if !self.accepts(index, report) {
            return;
        }
        let before = self.instances[index];
        let state = match (before.state, report.state) {
            // A restart is not over while the new process is still starting.
            (Restarting, Starting | Unknown) => Restarting,
            (_, Serving) if values == ValueCondition::Ended => Unknown,
            (_, reported) => reported,
        };
        self.instances[index].enter(state, self.now);
        let is_granted = report.wants_restart && self.has_budget_for(index, values);
        let instance = &mut self.instances[index];
        instance.is_waiting = report.wants_restart && !is_granted;
        if is_granted {
            (instance.state, instance.since) = (Restarting, self.now);
        }
        if is_granted || *instance != before {
            instance.sequence += 1;
            (instance.seen, instance.saw_rollout) = (self.now, self.is_rolling_out);
        }
    }

    /// Whether the instance may restart now. This is the rule of the restart budget.
    fn has_budget_for(&self, index: usize, values: ValueCondition) -> bool {
        let (own, now) = (&self.instances[index], self.now);
        if values == ValueCondition::Ended {
            return true;
        }
        if values == ValueCondition::SuccessorUnseen {
            return false;
        }
        // This instance is down or soon will be, so it does not need the others to serve.
        if values == ValueCondition::AboutToExpire || own.state == InstanceState::Down {
            // A check also fails under load or while the target is unreachable. The instance then recovers by itself,
            // but only if it still has its working value.
            let must_keep_value = values == ValueCondition::Working
                && self.others(index).any(|other| other.may_have_failed_before(own, now));
            return !must_keep_value && fits_budget(self.others(index), |it| !it.is_restarting(now));
        }
        // A starting instance may already serve, and is more likely to if it started earlier. So an instance that does
        // not serve itself counts those that started before it as available.
        let is_available = |other: &InstanceStatus| {
            other.serves(now)
                || (own.state != InstanceState::Serving
                    && other.state == InstanceState::Starting
                    && other.since <= own.since)
        };
        // Agents of earlier releases do not name their program. An instance with such an agent and one with a newer agent
        // may therefore be each other's only replica.
        let may_be_only_replica = |other: &&InstanceStatus| (other.program == 0) != (own.program == 0);
        self.missing() == 0
            && self.others(index).filter(may_be_only_replica).all(is_available)
            && !self.others(index).any(|other| other.halts_rollout(now))
            && fits_budget(self.others(index), is_available)
            && fits_budget(self.others(index).filter(|other| other.program == own.program), is_available)
    }

    /// How many of the expected instances are not known at all.
    #[must_use]
    pub fn missing(&self) -> usize {
        self.minimum
            .saturating_sub(self.instances.iter().filter(|it| it.role != FleetRole::Dismissed).count())
    }

    #[must_use]
    pub fn has_waiting_instance(&self) -> bool {
        self.instances.iter().any(|it| it.is_waiting && !it.is_gone(self.now))
    }

    fn others(&self, index: usize) -> impl Iterator<Item = &InstanceStatus> {
        let others = self.instances[..index].iter().chain(&self.instances[index + 1..]);
        others.filter(|other| other.role != FleetRole::Dismissed)
    }
}

/// Whether one more instance may be unavailable beside the `others`.
fn fits_budget<'a>(
    others: impl Iterator<Item = &'a InstanceStatus>,
    is_available: impl Fn(&InstanceStatus) -> bool,
) -> bool {
    // Both counts start at 1, for the instance that wants to restart.
    let (all, unavailable) =
        others.fold((1, 1), |(all, unavailable), it| (all + 1, unavailable + u32::from(!is_available(it))));
    unavailable <= u32::max(1, all / caps::INSTANCES_PER_TURN)
}
