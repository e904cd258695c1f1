//! Renders leaked secrets and their incidents.

use api::v1;
use document::{Leak, LeakedSecret, Span};
use model::time::Time;
use serde::{Serialize, Serializer};

use crate::output::{
    Output, TableCell, TableRow, TextView, Tone, escape_line,
    time_format::{format_relative, format_utc},
};

/// A secret whose value was found in the input.
#[derive(Serialize)]
pub struct MatchView {
    #[serde(flatten, serialize_with = "serialize_secret")]
    pub secret: v1::LeakedSecret,
    #[serde(flatten, with = "LocationFields")]
    pub locations: leak::Locations,
}

#[derive(Serialize)]
#[serde(remote = "leak::Locations")]
struct LocationFields {
    #[serde(rename = "locations")]
    listed: Vec<String>,
    #[serde(rename = "moreLocations")]
    unlisted_count: usize,
}

/// An incident, and the access that its value may still give.
pub struct LeakView(pub v1::Leak, pub Option<&'static str>);

impl From<v1::Leak> for LeakView {
    fn from(leak: v1::Leak) -> Self {
        Self(leak, None)
    }
}

impl MatchView {
    pub fn may_work(&self) -> bool {
        self.secret.status != "refused"
    }
}

impl TextView for MatchView {
    fn render_text(&self, _: &Output) -> String {
        let Self { secret, locations } = self;
        let found_at = std::iter::once("found at").chain(std::iter::repeat("")).zip(locations.lines());
        let fields = [
            ("status", describe_status(secret)),
            ("owner", secret.owner.clone()),
            ("target", secret.target.clone()),
            ("used by", secret.dependents.join(", ")),
            ("next", secret.next_step.clone()),
        ];
        render_fields(&secret_name(secret), found_at.chain(fields))
    }
}

impl LeakView {
    pub fn is_responding(&self) -> bool {
        self.0.state == "responding"
    }

    pub fn is_closed(&self) -> bool {
        self.0.state == "closed"
    }

    pub fn secret_name(&self) -> String {
        self.0.secret.as_ref().map(secret_name).unwrap_or_default()
    }

    /// The steps that have happened, in order, each with its time and its offset from the time of the report.
    fn timeline(&self) -> Vec<(&'static str, String)> {
        let leak = &self.0;
        let origin = match leak.source.as_str() {
            "" | "text" => String::new(),
            source => format!(", from a {source} report"),
        };
        let mut steps = vec![
            ("leaked", leak.leaked_at_ms, String::new()),
            ("reported", leak.reported_at_ms, format!("by {}{origin}", leak.reported_by)),
        ];
        steps.extend(leak.escalations.iter().map(|v1::LeakEscalation { action, actor, reason, at_ms }| {
            let separator = if reason.is_empty() { "" } else { ": " };
            ("action", *at_ms, format!("escalated to {action} by {actor}{separator}{reason}"))
        }));
        steps.extend([
            ("refused", leak.refused_at_ms, leak.revocation.clone()),
            ("replaced", leak.replaced_at_ms, format!("by version {}", leak.replacement)),
            ("switched", leak.switched_at_ms, "as all required consumers report".to_owned()),
        ]);
        steps.sort_by_key(|(_, at_ms, _)| *at_ms);
        let lines = steps.into_iter().filter(|(_, at_ms, _)| *at_ms > 0).map(|(step, at_ms, note)| {
            let sign = if at_ms < leak.reported_at_ms { '-' } else { '+' };
            // Offsets under a minute are shown in tenths of a second, and longer ones in whole minutes.
            let offset = match at_ms.abs_diff(leak.reported_at_ms) {
                0 => String::new(),
                ms @ ..60_000 => format!("{sign}{}.{}s", ms / 1000, ms % 1000 / 100),
                ms => format!("{sign}{}", Span(ms - ms % 60_000)),
            };
            (step, format!("{}  {offset:<6}  {note}", format_utc(Time(at_ms))))
        });
        lines.collect()
    }
}

impl Serialize for LeakView {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Leak { remaining_access: self.1, ..Leak::from(&self.0) }.serialize(serializer)
    }
}

impl TextView for LeakView {
    fn render_text(&self, _: &Output) -> String {
        let leak = &self.0;
        let mut fields = vec![("found at", leak.location.clone()), ("reason", leak.reason.clone())];
        fields.extend(self.timeline());
        if leak.refused_at_ms == 0 {
            fields.extend(leak.secret.as_ref().map(|secret| ("status", describe_status(secret))));
            fields.extend((leak.revoke_by_ms > 0).then(|| ("deadline", format_utc(Time(leak.revoke_by_ms)))));
        }
        fields.extend([("awaiting", leak.awaited_consumers.join(", ")), ("note", leak.detail.clone())]);
        render_fields(&format!("{}  {}  {}", leak.id, self.secret_name(), leak.state), fields)
    }
}

impl TableRow for LeakView {
    const HEADERS: &'static [&'static str] = &["id", "secret", "state", "action", "reported", "found at"];
    const WIDE_HEADERS: &'static [&'static str] = &["source", "by", "note"];

    fn name(&self) -> String {
        self.0.id.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let tone = match self.0.state.as_str() {
            "closed" => Tone::Good,
            "responding" => Tone::Warn,
            _ => Tone::Bad,
        };
        vec![
            self.name().into(),
            self.secret_name().into(),
            TableCell::with_tone(&self.0.state, tone),
            self.0.action.clone().into(),
            format_relative(Time(self.0.reported_at_ms), now).into(),
            self.0.location.clone().into(),
        ]
    }

    fn wide_cells(&self, _: Time) -> Vec<TableCell> {
        [&self.0.source, &self.0.reported_by, &self.0.detail].map(TableCell::from).into()
    }
}

fn serialize_secret<S: Serializer>(secret: &v1::LeakedSecret, serializer: S) -> Result<S::Ok, S::Error> {
    LeakedSecret::from(secret).serialize(serializer)
}

pub fn secret_name(secret: &v1::LeakedSecret) -> String {
    match secret.kind.as_str() {
        "version" => format!("credential/{} version {}", secret.name, secret.version),
        "gate-password" => format!("the fixed password of a gate for credential/{}", secret.name),
        "access" => format!("the access secret of {}", secret.name),
        "cluster-key" => secret.name.clone(),
        kind => format!("{kind}/{}", secret.name),
    }
}

fn describe_status(secret: &v1::LeakedSecret) -> String {
    format!("{} ({})", secret.status, secret.status_detail)
}

/// Renders a heading, and a line for each field that has a value.
fn render_fields(heading: &str, fields: impl IntoIterator<Item = (&'static str, String)>) -> String {
    let fields = fields.into_iter().filter(|(_, value)| !value.is_empty());
    let lines = fields.map(|(label, value)| format!("  {label:<8}  {}\n", escape_line(value.trim_end())));
    [format!("{heading}\n")].into_iter().chain(lines).collect()
}
