//! The `LeaseTemplate` resource.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    State,
    command::{Command, PutLeaseTemplate, RemoveLeaseTemplate},
    name::TemplateName,
    refusal::Code,
    resource::{identity::Autonomy, permissions::LeasePermissions, template::LeaseTemplate},
    table::Table,
    time::{Span, Time},
    timing::{self, Timing},
};
use serde::{
    Deserialize, Deserializer,
    de::{self, IgnoredAny},
};

use crate::{
    FieldError, FromRequest, FromRow, ReadSecret, Summary,
    conversion::{ReadField, WriteField, conversions},
    credential::SharedExceptionSpec,
    field::{FromWire, IntoWire, document},
    kind::ResourceMessage,
    names::names,
    scalar, schedule,
};
use api::v1;

document! {
    /// What may be leased: one role, or access to specific data, at one target
    struct LeaseTemplateSpec declares v1::LeaseTemplate {
        /// The single target at which the login is created
        #[serde(deserialize_with = "one_target")]
        target: String,
        /// The role at the target whose privileges the lease gets. With `may`, this is only the name under which leases
        /// are requested, and defaults to the template's name
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        role: Option<String>,
        /// The exact permissions of the lease, instead of a role
        #[serde(default, skip_serializing_if = "Option::is_none")]
        may: Option<PermissionsSpec>,
        /// Maximum lifetime of a lease without a renewal, at most `12h`
        max_ttl: scalar::Span = max_ttl_ms,
        /// The identities that may request a lease
        identities: Vec<String>,
        /// Issue leases only through these gates, so that no workload gets the password
        #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "scalar::nonempty")]
        gates: Vec<String>,
        /// Maximum concurrent leases; unlimited by default
        #[serde(default, deserialize_with = "scalar::nonzero", skip_serializing_if = "is_zero")]
        at_once: u32,
        /// Maximum leases per minute for each identity; one that requests more is locked. Unlimited by default
        #[serde(default, deserialize_with = "scalar::nonzero", skip_serializing_if = "is_zero")]
        per_minute: u32,
        /// When leases may be issued and renewed; always by default
        #[serde(default, skip_serializing_if = "Option::is_none")]
        window: Option<WindowSpec>,
        /// The highest autonomy level allowed; any by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        #[schemars(extend("enum" = names!(Autonomy)))]
        autonomy: Option<String>,
        /// Allows a longer `maxTtl` than that autonomy level permits, and more than one action on one data set
        #[serde(default, skip_serializing_if = "Option::is_none")]
        exception: Option<SharedExceptionSpec>,
    }
}

document! {
    /// Permissions on tables, named `schema.table` or `database.table`; for Redis, on key patterns
    struct PermissionsSpec declares v1::Permissions {
        /// What may be read
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        read: Vec<String>,
        /// What may be inserted, updated and deleted; reading is not included
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        write: Vec<String>,
        /// Restricts each listed table to these columns
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "scalar::nonempty")]
        columns: BTreeMap<String, Vec<String>>,
        /// Restricts each listed table to the rows in which all of these columns have the given values
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "scalar::nonempty")]
        #[schemars(with = "BTreeMap<String, BTreeMap<String, scalar::Text>>")]
        rows: BTreeMap<String, BTreeMap<String, String>>,
    }
}

/// A protobuf map cannot have lists or maps as values, so each value is wrapped in a message with one field. Each line
/// of a call gives the value's type in documents, its type in the model, and the wrapper with its field.
macro_rules! wrapped_map_values {
    ($($type:ty, $model:ty: $wire:ident.$field:ident;)*) => {$(
        impl FromWire<BTreeMap<String, v1::$wire>> for BTreeMap<String, $type> {
            fn from_wire(wire: &BTreeMap<String, v1::$wire>) -> Self {
                wire.iter().map(|(table, wrapper)| (table.clone(), wrapper.$field.clone())).collect()
            }
        }

        impl IntoWire<BTreeMap<String, v1::$wire>> for BTreeMap<String, $type> {
            fn into_wire<E>(self, _secrets: ReadSecret<'_, E>) -> Result<BTreeMap<String, v1::$wire>, E> {
                Ok(self.into_iter().map(|(table, $field)| (table, v1::$wire { $field })).collect())
            }
        }

        impl ReadField<v1::$wire> for $model {
            fn read_field(field: &str, wire: &v1::$wire) -> Result<Self, FieldError> {
                ReadField::read_field(field, &wire.$field)
            }
        }

        impl WriteField<v1::$wire> for $model {
            fn to_field(&self) -> v1::$wire {
                v1::$wire { $field: self.to_field() }
            }
        }
    )*};
}

wrapped_map_values! {
    Vec<String>, BTreeSet<String>: ColumnList.names;
    BTreeMap<String, String>, BTreeMap<String, String>: RowFilter.equals;
}

document! {
    /// A recurring time window, given as a cron expression
    struct WindowSpec declares v1::Timing {
        /// Such as `* 8-17 * * mon-fri`; see crontab(5)
        cron: String,
        /// An IANA time zone, such as `Europe/Prague`; UTC by default
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "scalar::nonempty_option")]
        time_zone: Option<String>,
    }
}

/// Stands in for the current time in the check that a window ever opens. Every valid window opens after it.
const WINDOW_REFERENCE_TIME: Time = Time(1_600_000_000_000);

/// Reads a window. The timing of a schedule is read by [`schedule::declared`].
impl ReadField<v1::Timing> for Timing {
    fn read_field(field: &str, wire: &v1::Timing) -> Result<Self, FieldError> {
        let every_minute = wire.cron.trim_start().starts_with("* ");
        if !every_minute {
            let problem =
                "must begin with `*` to cover every minute of its hours, as in `* 8-17 * * mon-fri`";
            return Err(FieldError::new("cron", problem).within(field).with_code(Code::InvalidTiming));
        }
        schedule::timing(wire, timing::PERIOD_FLOOR, WINDOW_REFERENCE_TIME)
            .map_err(|error| error.within(field))
    }
}

impl WriteField<v1::Timing> for Timing {
    fn to_field(&self) -> v1::Timing {
        v1::Timing::from_row(self)
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum OneOrManyTargets {
    One(String),
    #[expect(dead_code, reason = "only the presence of a list matters")]
    Many(Vec<IgnoredAny>),
}

fn one_target<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    match OneOrManyTargets::deserialize(deserializer)? {
        OneOrManyTargets::One(name) => Ok(name),
        OneOrManyTargets::Many(_) => {
            Err(de::Error::custom("a lease is for one target: declare a template for each of them"))
        }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(count: &u32) -> bool {
    *count == 0
}

conversions! {
    PutLeaseTemplate / LeaseTemplate <=> v1::LeaseTemplate {
        role = (read_role, |row, wire| wire.role.clone_from(&row.role)),
        name,
        target,
        max_ttl = max_ttl_ms,
        identities,
        at_once,
        per_minute,
        window,
        autonomy = [autonomy unless Autonomy::Autonomous],
        exception,
        may,
        gates,
    }
}

conversions! {
    LeasePermissions <=> v1::Permissions { read, write, columns, rows, }
}

fn read_role(wire: &v1::LeaseTemplate) -> Result<String, FieldError> {
    match (wire.role.is_empty(), &wire.may) {
        (false, _) => Ok(wire.role.clone()),
        (true, Some(_)) => Ok(wire.name.clone()),
        (true, None) => {
            let problem = "is missing: name a role at the target, or the data in `may`";
            Err(FieldError::new("role", problem).with_code(Code::TextRequired))
        }
    }
}

impl ResourceMessage for v1::LeaseTemplate {
    type Spec = LeaseTemplateSpec;
    type Status = ();
    type Row = LeaseTemplate;

    const UNKNOWN: Code = Code::UnknownTemplate;

    fn table(state: &State) -> &Table<LeaseTemplate> {
        state.templates()
    }

    fn of_row(_state: &State, row: &LeaseTemplate, _now: Time) -> Self {
        v1::LeaseTemplate::from_row(row)
    }

    fn removal(name: TemplateName) -> Command {
        RemoveLeaseTemplate { name }.into()
    }

    fn summary(&self) -> Summary {
        let permissions = self.may.as_ref().and_then(|wire| LeasePermissions::from_request(wire).ok());
        let permissions = permissions.map(|permissions| format!(" ({permissions})")).unwrap_or_default();
        let gates =
            if self.gates.is_empty() { String::new() } else { format!(" through {}", self.gates.join(", ")) };
        Summary {
            about: format!(
                "{}{permissions} at {} for {}{gates}",
                self.role,
                self.target,
                self.identities.join(", ")
            ),
            state: format!("at most {}", Span(self.max_ttl_ms)),
            target: Some(self.target.clone()),
            ..Summary::default()
        }
    }
}
