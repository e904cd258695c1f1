//! Renders the keys and the next steps of a key rotation.

use api::document::{DataKey, Keys, RootKey};
use model::time::Time;

use crate::output::{Cell, Output, Screen, Show, Tone, when};

/// Fills in the next steps, phrased for users of the CLI.
pub fn with_next_steps(keys: Keys) -> Keys {
    Keys { next: left_to_do(&keys), ..keys }
}

impl Screen for Keys {
    fn screen(&self, output: &Output) -> String {
        let mut text = format!("{}\n{}", output.table(&self.data_keys), output.table(&self.root_keys));
        for next in &self.next {
            text.push_str(&format!("\nnext: {next}\n"));
        }
        text
    }
}

fn left_to_do(keys: &Keys) -> Vec<String> {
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
    let root = |state: &str| keys.root_keys.iter().find(|key| key.state == state);
    if let (Some(active), Some(leaving)) = (root("active"), root("leaving")) {
        let missing = missing(keys, active);
        next.push(if missing.is_empty() {
            format!("revolve key finish root --reason …: this retires root key {}", leaving.id)
        } else {
            format!("bring root key {} to {missing}: it runs on the former one alone", active.id)
        });
    } else if let Some(held) = root("held") {
        let missing = missing(keys, held);
        next.push(if missing.is_empty() {
            format!(
                "every node holds root key {}: give clients the new ca.pem (`revolve help rotate-keys`), then \
                 revolve key rotate root --reason …",
                held.id
            )
        } else {
            format!("bring root key {} to {missing}, as its `next_root_key_file`", held.id)
        });
    }
    for retired in keys.root_keys.iter().filter(|key| key.state == "retired") {
        let nodes = named(retired.holders.iter().filter(|node| keys.nodes.contains(node)));
        if !nodes.is_empty() {
            next.push(format!(
                "on {nodes}, put the new root key in the place of {}, which is retired",
                retired.id
            ));
        }
    }
    next
}

fn missing(keys: &Keys, key: &RootKey) -> String {
    named(keys.nodes.iter().filter(|node| !key.holders.contains(node)))
}

fn named<'a>(nodes: impl Iterator<Item = &'a u64>) -> String {
    nodes.map(|node| format!("node-{node}")).collect::<Vec<_>>().join(", ")
}

fn state(text: &str) -> Cell {
    match text {
        "active" => Cell::toned(text, Tone::Good),
        "retiring" | "leaving" => Cell::toned(text, Tone::Warn),
        other => other.to_owned().into(),
    }
}

impl Show for DataKey {
    const HEADS: &'static [&'static str] = &["data key", "state", "values", "wrapped by", "since"];
    const WIDE: &'static [&'static str] = &["created"];

    fn name(&self) -> String {
        self.id.to_string()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        vec![
            self.name().into(),
            state(&self.state),
            self.values.to_string().into(),
            self.root_key.clone().unwrap_or_default().into(),
            when::cell(self.since.0, now).into(),
        ]
    }

    fn wide(&self, now: Time) -> Vec<Cell> {
        vec![when::cell(self.created.0, now).into()]
    }
}

impl Show for RootKey {
    const HEADS: &'static [&'static str] = &["root key", "state", "held by", "since"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.id.clone()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        vec![
            self.name().into(),
            state(&self.state),
            named(self.holders.iter()).into(),
            when::cell(self.since.0, now).into(),
        ]
    }

    fn wide(&self, _now: Time) -> Vec<Cell> {
        Vec::new()
    }
}
