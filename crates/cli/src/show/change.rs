//! Renders the changes of `apply` and `plan`: diffs and next fire times.

use std::io;

use api::document::{Change, Fire, Resource};
use model::time::Time;
use similar::TextDiff;

use crate::output::{self, Cell, Show, Tone, when};

/// Lines of context around a difference.
const CONTEXT: usize = 2;

impl Show for Fire {
    const HEADS: &'static [&'static str] = &["local", "utc", "note"];

    fn name(&self) -> String {
        when::seconds(Time(self.at.0))
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        let note = self.note.clone().unwrap_or_default();
        vec![self.local.clone().into(), when::cell(self.at.0, now).into(), Cell::toned(note, Tone::Warn)]
    }
}

impl Show for Change {
    const HEADS: &'static [&'static str] = &["kind", "name", "action"];

    fn name(&self) -> String {
        format!("{}/{}", self.kind, self.name)
    }

    fn cells(&self, _now: Time) -> Vec<Cell> {
        let tone = if self.is_change() { Tone::Good } else { Tone::Plain };
        vec![self.kind.into(), self.name.clone().into(), Cell::toned(self.action, tone)]
    }
}

/// Returns the change's notes, each prefixed with the resource's kind and name.
pub fn remarks(change: &Change) -> impl Iterator<Item = String> {
    change.notes.iter().map(|note| format!("{}: {note}", Show::name(change)))
}

/// Renders the diff, the next fire times and the notes of a change.
pub fn diff(change: &Change, now: Time) -> io::Result<String> {
    let sign = match change.action {
        "created" => '+',
        "unchanged" => '=',
        _ => '~',
    };
    let mut text = format!("{sign} {}  {}\n", Show::name(change), change.action);
    if change.is_change() {
        let (before, after) = (document(change.before.as_ref())?, document(change.after.as_ref())?);
        let diff = TextDiff::from_lines(&before, &after);
        for line in diff.unified_diff().context_radius(CONTEXT).to_string().lines() {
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
        text.push_str(&format!("      {}  {}{note}\n", fire.local, when::cell(fire.at.0, now)));
    }
    for note in &change.notes {
        text.push_str(&format!("    note: {note}\n"));
    }
    Ok(text)
}

fn document(resource: Option<&Resource>) -> io::Result<String> {
    let Some(mut resource) = resource.cloned() else { return Ok(String::new()) };
    // It differs after every change, and is not part of the declaration.
    resource.metadata.generation = None;
    output::yaml(&Resource { spec: resource.spec.without_deprecated_names(), ..resource })
}
