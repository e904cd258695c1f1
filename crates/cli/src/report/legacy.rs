//! The compliance measure for legacy keys.

use std::collections::BTreeSet;

use api::{
    resource::Kind,
    v1::{self, resource::Kind as Wire},
};
use client::Client;
use server::evidence::legacy::{describe, is_legacy};

use super::measures::Measure;
use crate::{exit::CommandError, query};

/// Maximum number of keys that the measure describes.
const DESCRIBED: usize = 20;

/// The names of the credentials that have a schedule.
pub(super) async fn scheduled(client: &Client) -> Result<BTreeSet<String>, CommandError> {
    let credential = |it| if let Wire::Schedule(it) = it { Some(it.credential) } else { None };
    Ok(query::all(client, Kind::Schedule).await?.into_iter().filter_map(|it| credential(it.kind?)).collect())
}

pub(super) fn measure(
    credentials: &[v1::Credential],
    scheduled: &BTreeSet<String>,
    findings: &[v1::Finding],
) -> Measure {
    let keys = credentials.iter().filter(|it| is_legacy(it, scheduled));
    let mut keys: Vec<_> = keys.map(|key| describe(key, findings)).collect();
    keys.sort_by_key(|(is_compliant, _)| *is_compliant);
    let noncompliant = keys.iter().filter(|(is_compliant, _)| !is_compliant).count();
    let mut lines = vec![format!("{} legacy keys, {noncompliant} out of order", keys.len())];
    lines.extend(keys.into_iter().take(DESCRIBED).map(|(_, text)| text));
    Measure { good: noncompliant == 0, found: lines.join(". "), evidence: "revolve credential list -o json" }
}
