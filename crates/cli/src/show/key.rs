//! Renders the keys and the next steps of a key rotation.

use document::{DataKey, Keys, RootKey};
use model::time::Time;

use crate::output::{Output, TableCell, TableRow, TextView, Tone, time_format};

/// Fills in the next steps, phrased for users of the CLI.
pub fn with_next_steps(keys: Keys) -> Keys {
    Keys { next: next_steps(&keys), ..keys }
}

impl TextView for Keys {
    fn render_text(&self, output: &Output) -> String {
        let mut text =
            format!("{}\n{}", output.render_table(&self.data_keys), output.render_table(&self.root_keys));
        for next in &self.next {
            text.push_str(&format!("\nnext: {next}\n"));
        }
        text
    }
}

fn next_steps(keys: &Keys) -> Vec<String> {
    let mut next = Vec::new();
    if let Some(old) = keys.data_keys.iter().find(|key| key.state == "retiring") {
        next.push(format!(
            "{} values must be resealed before data key {} is destroyed; this runs automatically",
            old.values, old.id
        ));
    }
    if !keys.outdated_clients.is_empty() {
        next.push(format!(
            "renew, issue again or revoke the certificates of the former authority: {}",
            keys.outdated_clients.join(", ")
        ));
    }
    let root_key_in = |state: &str| keys.root_keys.iter().find(|key| key.state == state);
    if let (Some(active), Some(leaving)) = (root_key_in("active"), root_key_in("leaving")) {
        let missing = nodes_without_key(keys, active);
        next.push(if missing.is_empty() {
            format!("revolve key finish root --reason …: this retires root key {}", leaving.id)
        } else {
            format!("bring root key {} to {missing}: it runs on the former one alone", active.id)
        });
    } else if let Some(next_key) = root_key_in("held") {
        let missing = nodes_without_key(keys, next_key);
        next.push(if missing.is_empty() {
            format!(
                "every node holds root key {}: give clients the new ca.pem (`revolve help rotate-keys`), then \
                 revolve key rotate root --reason …",
                next_key.id
            )
        } else {
            format!("bring root key {} to {missing}, as its `next_root_key_file`", next_key.id)
        });
    }
    for retired in keys.root_keys.iter().filter(|key| key.state == "retired") {
        let nodes = join_node_names(retired.holders.iter().filter(|node| keys.nodes.contains(node)));
        if !nodes.is_empty() {
            next.push(format!(
                "on {nodes}, put the new root key in the place of {}, which is retired",
                retired.id
            ));
        }
    }
    next
}

fn nodes_without_key(keys: &Keys, key: &RootKey) -> String {
    join_node_names(keys.nodes.iter().filter(|node| !key.holders.contains(node)))
}

fn join_node_names<'a>(nodes: impl Iterator<Item = &'a u64>) -> String {
    nodes.map(|node| format!("node-{node}")).collect::<Vec<_>>().join(", ")
}

fn state_cell(text: &str) -> TableCell {
    match text {
        "active" => TableCell::with_tone(text, Tone::Good),
        "retiring" | "leaving" => TableCell::with_tone(text, Tone::Warn),
        other => other.to_owned().into(),
    }
}

impl TableRow for DataKey {
    const HEADERS: &'static [&'static str] = &["data key", "state", "values", "wrapped by", "since"];
    const WIDE_HEADERS: &'static [&'static str] = &["created"];

    fn name(&self) -> String {
        self.id.to_string()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            self.name().into(),
            state_cell(&self.state),
            self.values.to_string().into(),
            self.root_key.clone().unwrap_or_default().into(),
            time_format::format_with_relative(self.since.0, now).into(),
        ]
    }

    fn wide_cells(&self, now: Time) -> Vec<TableCell> {
        vec![time_format::format_with_relative(self.created.0, now).into()]
    }
}

impl TableRow for RootKey {
    const HEADERS: &'static [&'static str] = &["root key", "state", "held by", "since"];
    const WIDE_HEADERS: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.id.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            self.name().into(),
            state_cell(&self.state),
            join_node_names(self.holders.iter()).into(),
            time_format::format_with_relative(self.since.0, now).into(),
        ]
    }

    fn wide_cells(&self, _now: Time) -> Vec<TableCell> {
        Vec::new()
    }
}
