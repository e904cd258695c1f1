//! Names the condition of each instance of a consumer, for the API and the dashboard.

use model::{
    State, features::consumer_health::InstanceHealth, feed::instance::RunningInstance,
    resource::consumer::Consumer, time::Time,
};

use crate::Tone;

/// One known instance of a consumer.
pub struct InstanceCondition<'a> {
    pub name: &'a str,
    pub row: &'a RunningInstance,
    /// Such as `serving` or `disconnected`.
    pub label: &'static str,
    /// Good only if the instance serves.
    pub tone: Tone,
    /// Whether it has asked to restart, and has to wait for the others.
    pub is_waiting: bool,
}

/// Returns a consumer's instances in the order of their names.
#[must_use]
pub fn instance_conditions<'a>(
    state: &'a State,
    consumer: &Consumer,
    now: Time,
) -> Vec<InstanceCondition<'a>> {
    let instances = state.instances_of(&consumer.name).zip(state.fleet_of(consumer, now).instances);
    let conditions = instances.map(|((name, row), status)| {
        let (label, tone) = describe_health(InstanceHealth::of_instance(state, &status, now));
        InstanceCondition { name, row, label, tone, is_waiting: status.is_waiting }
    });
    conditions.collect()
}

const fn describe_health(health: InstanceHealth) -> (&'static str, Tone) {
    match health {
        InstanceHealth::Connected => ("connected", Tone::Plain),
        InstanceHealth::Stopped => ("stopped", Tone::Plain),
        InstanceHealth::Crashed => ("crashed", Tone::Bad),
        InstanceHealth::Disconnected => ("disconnected", Tone::Warn),
        InstanceHealth::Unknown => ("not known to serve", Tone::Plain),
        InstanceHealth::Starting => ("starting", Tone::Plain),
        InstanceHealth::Serving => ("serving", Tone::Good),
        InstanceHealth::UpToDate => ("up to date", Tone::Plain),
        InstanceHealth::Restarting => ("restarting", Tone::Plain),
        InstanceHealth::Down => ("down", Tone::Bad),
    }
}
