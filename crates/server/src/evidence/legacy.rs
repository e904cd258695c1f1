//! Legacy keys for auditors: who owns each, what compensates, whether that is seen, and until when.

use std::collections::BTreeSet;

use api::v1::{self, resource::Kind as Wire};
use model::{finding, time::Time};

/// What is out of order with a key.
const FAULTS: [finding::Kind; 5] = [
    finding::Kind::LegacyKeyOverdue,
    finding::Kind::ControlMissing,
    finding::Kind::ControlUnseen,
    finding::Kind::ControlBreached,
    finding::Kind::OwnerGone,
];

/// A sentence for each legacy key among `resources`. `scheduled` names the credentials that have a schedule.
pub(super) fn sentences(
    resources: &[v1::Resource],
    scheduled: &BTreeSet<String>,
    findings: &[v1::Finding],
) -> Vec<String> {
    let credentials = resources
        .iter()
        .filter_map(|it| if let Some(Wire::Credential(it)) = &it.kind { Some(it) } else { None });
    credentials.filter(|it| is_legacy(it, scheduled)).map(|key| describe(key, findings).1).collect()
}

#[must_use]
pub fn is_legacy(credential: &v1::Credential, scheduled: &BTreeSet<String>) -> bool {
    let has_ended = credential.current_version == 0 && !credential.versions.is_empty();
    !scheduled.contains(&credential.name) && !has_ended
}

/// Whether the key is in order, and a sentence about it.
#[must_use]
pub fn describe(key: &v1::Credential, findings: &[v1::Finding]) -> (bool, String) {
    let Some(exception) = &key.unrotated else {
        return (false, format!("`{}`: no owner, control or exit date", key.name));
    };
    let objects = [format!("credential/{}", key.name), format!("credential/{}/use", key.name)];
    let has = |kind: &&str| findings.iter().any(|it| it.kind == *kind && objects.contains(&it.object));
    let faults: Vec<&str> = FAULTS.map(finding::Kind::as_str).into_iter().filter(has).collect();
    let controls = key.compensating_controls.clone().unwrap_or_default();
    let parts = [
        (true, format!("owner {}", exception.owner)),
        (true, format!("exit {}", seconds(Time(exception.ends_ms)))),
        (!controls.networks.is_empty(), format!("networks {}", controls.networks.join(", "))),
        (!controls.privileges.is_empty(), format!("privileges {}", controls.privileges.join(", "))),
        (controls.report_use, "use is reported".to_owned()),
        (!controls.unverified.is_empty(), format!("unverified: {}", controls.unverified)),
        (!faults.is_empty(), format!("OPEN: {}", faults.join(", "))),
    ];
    let parts: Vec<String> = parts.into_iter().filter(|(holds, _)| *holds).map(|(_, text)| text).collect();
    // What people wrote must not begin a line of the report.
    let line = parts.join("; ").split_whitespace().collect::<Vec<_>>().join(" ");
    (faults.is_empty() && key.compensating_controls.is_some(), format!("`{}`: {line}", key.name))
}

fn seconds(at: Time) -> String {
    let text = at.to_string();
    text.split_once('.').map_or_else(|| text.clone(), |(whole, _)| format!("{whole}Z"))
}
