//! The health of a target or store.

use api::v1;
use model::{
    State,
    resource::{credential::ManagedSystem, health::HealthStatus},
    time::Time,
};

use crate::{Moment, Summary, Timestamp, Tone, field::document, names::names};

document! {
    /// Whether Revolve can use a target or store
    struct SystemHealth shows v1::SystemHealth {
        #[schemars(extend("enum" = names!(HealthStatus)))]
        state: String,
        /// The time of the first check with this result
        #[serde(skip_serializing_if = "Option::is_none")]
        since: Option<Timestamp> = since_ms,
        /// Why it was not reached or not tried
        #[serde(skip_serializing_if = "Option::is_none")]
        cause: Option<String>,
    }
}

pub(crate) fn to_wire(state: &State, system: &ManagedSystem) -> v1::SystemHealth {
    let health = state.health_of(system);
    v1::SystemHealth {
        state: health.status.as_str().to_owned(),
        since_ms: health.since.0,
        cause: health.cause,
    }
}

/// `fallback` is the state to show if the node is too old to report health.
pub(crate) fn summarize(health: Option<&v1::SystemHealth>, fallback: &str) -> Summary {
    let Some(health) = health else { return Summary { state: fallback.to_owned(), ..Summary::default() } };
    let (state, tone) = match HealthStatus::ALL.into_iter().find(|status| status.as_str() == health.state) {
        Some(HealthStatus::NotTried) => ("not tried", Tone::Plain),
        Some(HealthStatus::Reached) => ("reached", Tone::Good),
        Some(HealthStatus::PartlyReached) => ("partly reached", Tone::Warn),
        Some(HealthStatus::Unreachable) => ("unreachable", Tone::Warn),
        Some(HealthStatus::Refused) => ("refuses Revolve", Tone::Bad),
        None => (health.state.as_str(), Tone::Plain),
    };
    let moment = Moment { what: "since", at: Time(health.since_ms), is_deadline: false };
    Summary {
        state: state.to_owned(),
        tone,
        moment: (health.since_ms > 0).then_some(moment),
        ..Summary::default()
    }
}
