//! The health of a consumer and of each of its instances. It is derived and never stored.

use crate::{
    State, caps,
    feed::{
        budget::{FleetRole, InstanceConnection, InstanceState, InstanceStatus},
        event::Event,
    },
    resource::consumer::Consumer,
    time::Time,
};

/// Sorts the worst first. A consumer has the first that applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConsumerHealth {
    Suspended,
    Failed,
    Overdue,
    DeliveryFails,
    InstanceDown,
    NeverConnected,
    InstanceDisconnected,
    Pending,
    /// A webhook or stream that has not been sent an event yet.
    NoEventYet,
    /// That is normal for a job between its runs, but it may also be an outage.
    NotConnected,
    InstancesMissing,
    /// Not every running instance is known to serve.
    Connected,
    UpToDate,
}

impl ConsumerHealth {
    crate::enum_names! {
        Suspended = "suspended",
        Failed = "failed",
        Overdue = "overdue",
        DeliveryFails = "delivery-fails",
        InstanceDown = "instance-down",
        NeverConnected = "never-connected",
        InstanceDisconnected = "instance-disconnected",
        Pending = "pending",
        NoEventYet = "no-event-yet",
        NotConnected = "not-connected",
        InstancesMissing = "instances-missing",
        Connected = "connected",
        UpToDate = "up-to-date",
    }

    #[must_use]
    pub fn of_consumer(state: &State, consumer: &Consumer, now: Time) -> Self {
        let has_delivery_problem = !consumer.delivery_problem().is_empty()
            || consumer.delivery_reports.keys().filter_map(|name| state.credentials().get(name)).any(
                |credential| {
                    state.delivering_instances(consumer, credential).any(|it| !it.report.problem.is_empty())
                },
            );
        let problems = [
            state.suspending_event(consumer, now).map(|_| Self::Suspended),
            state.outstanding_events(consumer).map(|event| Self::of_event(consumer, event, now)).min(),
            has_delivery_problem.then_some(Self::DeliveryFails),
            state.has_never_connected(consumer).then_some(Self::NeverConnected),
        ];
        problems.into_iter().flatten().fold(Self::of_connections(state, consumer, now), Ord::min)
    }

    /// Judges one outstanding event. As in the findings, only a required consumer can be overdue.
    #[must_use]
    pub fn of_event(consumer: &Consumer, event: &Event, now: Time) -> Self {
        if consumer.failed.contains_key(&event.revision) {
            Self::Failed
        } else if consumer.required && consumer.deadline(event) <= now {
            Self::Overdue
        } else {
            Self::Pending
        }
    }

    fn of_connections(state: &State, consumer: &Consumer, now: Time) -> Self {
        if consumer.channel.has_server_cursor() {
            return if consumer.last_answer.is_none() { Self::NoEventYet } else { Self::UpToDate };
        }
        let fleet = state.fleet_of(consumer, now);
        let needed = fleet.instances.iter().filter(|status| status.role != FleetRole::Dismissed);
        let instances = needed.filter_map(|status| match InstanceHealth::of_instance(state, status, now) {
            InstanceHealth::Crashed | InstanceHealth::Down => Some(Self::InstanceDown),
            InstanceHealth::Disconnected => Some(Self::InstanceDisconnected),
            InstanceHealth::Connected
            | InstanceHealth::Unknown
            | InstanceHealth::Starting
            | InstanceHealth::Restarting => Some(Self::Connected),
            InstanceHealth::Serving | InstanceHealth::UpToDate => Some(Self::UpToDate),
            InstanceHealth::Stopped => None,
        });
        let running = state.running_instances(&consumer.name).count();
        let unnamed =
            if consumer.unnamed_streams.has_reader(now) { Self::Connected } else { Self::NotConnected };
        let worst = instances.min().unwrap_or(unnamed);
        if running < consumer.instances as usize { worst.min(Self::InstancesMissing) } else { worst }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceHealth {
    /// Below feature level 6, instances do not report their state.
    Connected,
    Stopped,
    Crashed,
    Disconnected,
    Unknown,
    Starting,
    Serving,
    /// It has nothing left to acknowledge, but does not report whether its application works.
    UpToDate,
    Restarting,
    Down,
}

impl InstanceHealth {
    #[must_use]
    pub fn of_instance(state: &State, status: &InstanceStatus, now: Time) -> Self {
        match status.state {
            _ if !state.has_restart_budget() => Self::Connected,
            InstanceState::Left | InstanceState::Finished => Self::Stopped,
            InstanceState::Crashed => Self::Crashed,
            _ if is_disconnected(status, now) => Self::Disconnected,
            InstanceState::Unknown => Self::Unknown,
            InstanceState::Starting => Self::Starting,
            // An older agent has no program either, but asks for a turn only while its application works.
            InstanceState::Serving if status.program == 0 && !status.is_waiting => Self::UpToDate,
            InstanceState::Serving => Self::Serving,
            InstanceState::Restarting => Self::Restarting,
            InstanceState::Down => Self::Down,
        }
    }
}

/// A node that stops cannot report that its streams have closed. It confirms an open stream at least once a minute, so one
/// that has missed its confirmation is not shown as connected, although the restart budget still waits for it.
pub(super) fn is_disconnected(status: &InstanceStatus, now: Time) -> bool {
    let is_stream = matches!(status.connection, InstanceConnection::Stream(_));
    status.is_gone(now) || (is_stream && now.since(status.seen) > caps::INSTANCE_REPORT_INTERVAL)
}
