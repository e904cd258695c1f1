//! Checks the results of a restored cluster's login probes.

use document::Severity;

use super::{CheckProblem, join_truncated, problem};
use crate::doctor::ClusterObservation;

pub(super) fn check_logins(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let unexpected = observation
        .status
        .iter()
        .filter_map(|status| status.observing.as_ref())
        .flat_map(|restore| &restore.odd);
    let with_result = |matches: fn(&str) -> bool| {
        let versions = unexpected
            .clone()
            .filter(|version| version.look.as_ref().is_some_and(|probe| matches(&probe.found)));
        versions.map(|version| format!("{}@{}", version.credential, version.version)).collect::<Vec<_>>()
    };
    let refused = with_result(|result| result == "refused" || result == "absent");
    let live = with_result(|result| result == "live");
    let unknown = with_result(|result| result == "unknown");
    let mut problems = Vec::new();
    if !refused.is_empty() {
        problems.push(problem(
            Severity::Critical,
            format!("current versions are refused: {}", join_truncated(refused.iter())),
            "they were replaced after the backup, and neither the ledger nor a consumer recorded it",
            "rotate them once the restore is confirmed: `revolve schedule trigger NAME`",
        ));
    }
    if !live.is_empty() {
        problems.push(problem(
            Severity::Warning,
            format!("ended versions still log in: {}", join_truncated(live.iter())),
            "the cluster was lost before it disabled them at the target",
            "confirm the restore: the cluster then disables them and verifies that they are refused",
        ));
    }
    if !unknown.is_empty() {
        problems.push(problem(
            Severity::Warning,
            format!("versions could not be asked about: {}", join_truncated(unknown.iter())),
            "their targets may or may not accept them",
            "`revolve status` says why; they are tried again every minute",
        ));
    }
    problems
}
