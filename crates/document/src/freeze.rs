//! The `Freeze` resource.

use std::collections::BTreeMap;

use model::{
    State,
    command::{Command, PutFreeze, RemoveFreeze},
    name::FreezeName,
    refusal::Code,
    resource::{freeze::Freeze, notification::ResourceSelector},
    table::Table,
    time::Time,
    timing::DateRange,
};

use crate::{
    FieldError, FromRow as _, Moment, Summary, Timestamp, Tone, conversion::conversions, field::document,
    kind::ResourceMessage, or_zero, scalar,
};
use api::v1;

document! {
    /// Dates on which schedules start no rotations; manual triggers and revocations still work
    struct FreezeSpec declares v1::Freeze {
        /// The responsible person or team
        owner: String,
        reason: String,
        dates: Vec<FreezeDatesSpec>,
        /// An IANA time zone, such as `Europe/Prague`; UTC by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        time_zone: Option<String>,
        /// The credentials that the freeze applies to; all by default
        #[serde(default, skip_serializing_if = "is_all")]
        selector: FreezeSelectorSpec,
    }
}

document! {
    /// One period of a freeze
    struct FreezeDatesSpec declares v1::FreezeDates {
        /// Such as `2027-11-26`, `2027-11-26 18:00` or, with its own offset, `2027-11-26T18:00:00+01:00`
        from: String,
        /// A date alone includes the whole day; the day of `from` by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        to: Option<String>,
    }
}

document! {
    /// A credential must match every field that is given
    #[serde(default)]
    struct FreezeSelectorSpec declares v1::FreezeSelector {
        #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        environments: Vec<String>,
        #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        owners: Vec<String>,
        #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        targets: Vec<String>,
        /// Labels of the credential or its identity
        #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "scalar::nonempty")]
        #[schemars(with = "BTreeMap<String, scalar::Text>")]
        labels: BTreeMap<String, String>,
    }
}

document! {
    /// Read-only status
    struct FreezeStatus shows v1::Freeze {
        active: bool,
        /// The start of the current or next period; null once all periods are over
        start: Timestamp = start_ms,
        end: Timestamp = end_ms,
    }
}

fn is_all(selector: &FreezeSelectorSpec) -> bool {
    *selector == FreezeSelectorSpec::default()
}

conversions! {
    PutFreeze / Freeze <=> v1::Freeze {
        selector,
        labels = { selector.labels },
        name,
        owner,
        reason,
        dates,
        zone = (read_zone, |row, wire| wire.time_zone.clone_from(&row.zone)),
    }
}

conversions! {
    ResourceSelector <=> v1::FreezeSelector { environments, owners, targets, }
}

conversions! {
    DateRange <=> v1::FreezeDates { from, to, }
}

fn read_zone(wire: &v1::Freeze) -> Result<String, FieldError> {
    Ok(if wire.time_zone.is_empty() { "UTC" } else { wire.time_zone.trim() }.to_owned())
}

impl ResourceMessage for v1::Freeze {
    type Spec = FreezeSpec;
    type Status = FreezeStatus;
    type Row = Freeze;

    const UNKNOWN: Code = Code::UnknownFreeze;

    fn table(state: &State) -> &Table<Freeze> {
        state.freezes()
    }

    fn of_row(_state: &State, row: &Freeze, now: Time) -> Self {
        let period = row.periods_from(now).next();
        Self {
            active: period.is_some_and(|period| period.start <= now),
            start_ms: or_zero(period.map(|period| period.start)),
            end_ms: or_zero(period.map(|period| period.end)),
            ..v1::Freeze::from_row(row)
        }
    }

    fn removal(name: FreezeName) -> Command {
        RemoveFreeze { name }.into()
    }

    fn status(&self) -> Option<FreezeStatus> {
        Some(self.into())
    }

    fn summary(&self) -> Summary {
        let (state, tone, label, at_ms) = match (self.active, self.start_ms) {
            (true, _) => ("active", Tone::Warn, "ends", self.end_ms),
            (false, 0) => ("over", Tone::Plain, "ended", 0),
            (false, start_ms) => ("coming", Tone::Plain, "starts", start_ms),
        };
        Summary {
            about: self.reason.clone(),
            state: state.to_owned(),
            tone,
            moment: Some(Moment { what: label, at: Time(at_ms), is_deadline: false }),
            owner: Some(self.owner.clone()),
            ..Summary::default()
        }
    }
}
