//! The compliance measure for legacy keys.

use std::collections::BTreeSet;

use api::v1::{self, resource::Kind as Wire};
use document::kind::Kind;
use revolve_client::Client;
use server::evidence::legacy::{describe_key, is_legacy};

use super::measures::ComplianceMeasure;
use crate::{exit::CommandError, query};

/// Maximum number of keys that the measure describes.
const MAX_DESCRIBED_KEYS: usize = 20;

/// The names of the credentials that have a schedule.
pub(super) async fn scheduled_credentials(client: &Client) -> Result<BTreeSet<String>, CommandError> {
    let credential =
        |kind| if let Wire::Schedule(schedule) = kind { Some(schedule.credential) } else { None };
    Ok(query::fetch_all_resources(client, Kind::Schedule)
        .await?
        .into_iter()
        .filter_map(|resource| credential(resource.kind?))
        .collect())
}

pub(super) fn measure_legacy_keys(
    credentials: &[v1::Credential],
    scheduled: &BTreeSet<String>,
    findings: &[v1::Finding],
) -> ComplianceMeasure {
    let keys = credentials.iter().filter(|credential| is_legacy(credential, scheduled));
    let mut keys: Vec<_> = keys.map(|key| describe_key(key, findings)).collect();
    keys.sort_by_key(|(is_compliant, _)| *is_compliant);
    let noncompliant = keys.iter().filter(|(is_compliant, _)| !is_compliant).count();
    let mut lines = vec![format!("{} legacy keys, {noncompliant} out of order", keys.len())];
    lines.extend(keys.into_iter().take(MAX_DESCRIBED_KEYS).map(|(_, text)| text));
    ComplianceMeasure {
        good: noncompliant == 0,
        found: lines.join(". "),
        evidence: "revolve credential list -o json",
    }
}
