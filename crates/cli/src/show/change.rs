//! Renders the changes of `apply` and `plan`: diffs and next fire times.

use std::io;

use document::{Change, Fire, Resource};
use model::time::Time;
use similar::TextDiff;

use crate::output::{self, TableCell, TableRow, Tone, time_format};

/// Lines of context around a difference.
const DIFF_CONTEXT_LINES: usize = 2;

impl TableRow for Fire {
    const HEADERS: &'static [&'static str] = &["local", "utc", "note"];

    fn name(&self) -> String {
        time_format::format_utc(Time(self.at.0))
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let note = self.note.clone().unwrap_or_default();
        vec![
            self.local.clone().into(),
            time_format::format_with_relative(self.at.0, now).into(),
            TableCell::with_tone(note, Tone::Warn),
        ]
    }
}

impl TableRow for Change {
    const HEADERS: &'static [&'static str] = &["kind", "name", "action"];

    fn name(&self) -> String {
        format!("{}/{}", self.kind, self.name)
    }

    fn cells(&self, _now: Time) -> Vec<TableCell> {
        let tone = if self.is_change() { Tone::Good } else { Tone::Plain };
        vec![self.kind.into(), self.name.clone().into(), TableCell::with_tone(self.action, tone)]
    }
}

/// Returns the change's notes, each prefixed with the resource's kind and name.
pub fn prefixed_notes(change: &Change) -> impl Iterator<Item = String> {
    change.notes.iter().map(|note| format!("{}: {note}", TableRow::name(change)))
}

/// Renders the diff, the next fire times and the notes of a change.
pub fn render_diff(change: &Change, now: Time) -> io::Result<String> {
    let sign = match change.action {
        "created" => '+',
        "unchanged" => '=',
        _ => '~',
    };
    let mut text = format!("{sign} {}  {}\n", TableRow::name(change), change.action);
    if change.is_change() {
        let (before, after) = (resource_yaml(change.before.as_ref())?, resource_yaml(change.after.as_ref())?);
        let diff = TextDiff::from_lines(&before, &after);
        for line in diff.unified_diff().context_radius(DIFF_CONTEXT_LINES).to_string().lines() {
            if !line.starts_with("@@") {
                text.push_str(&format!("    {line}\n"));
            }
        }
    }
    if change.secret_changed {
        text.push_str("    (a secret is part of it)\n");
    }
    if !change.next.is_empty() {
        text.push_str("    fires next\n");
    }
    for fire in &change.next {
        let note = fire.note.as_ref().map(|note| format!("  {note}")).unwrap_or_default();
        text.push_str(&format!(
            "      {}  {}{note}\n",
            fire.local,
            time_format::format_with_relative(fire.at.0, now)
        ));
    }
    for note in &change.notes {
        text.push_str(&format!("    note: {note}\n"));
    }
    Ok(text)
}

fn resource_yaml(resource: Option<&Resource>) -> io::Result<String> {
    let Some(mut resource) = resource.cloned() else { return Ok(String::new()) };
    // The generation differs after every change, and is not part of the declaration.
    resource.metadata.generation = None;
    output::to_yaml(&Resource { spec: resource.spec.without_deprecated_names(), ..resource })
}
