//! Records what a temporary user's role can change before the user is created, and compares the target with that record
//! once its sessions are closed. The user is created even if the record cannot be made.

use std::{collections::BTreeSet, panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt as _;
use model::{
    caps,
    process::{
        attempt::FailureClass,
        grant::{AccessBaseline, AccessChange, AccessComparison, GrantObservation, ValueTest},
    },
};
use provider_sdk::{
    Fault, Login, Probe, Provider, TEMPORARY_PREFIX,
    access_report::{
        ANYONE, AccessFact, AccessQuery, AccessReport, INEXACT_KEY_SUFFIX, LOGIN_KEY_PREFIX,
        PASSWORD_KEY_PREFIX,
    },
};
use sha2::{Digest as _, Sha256};

use crate::{
    deadline::at_most,
    remote::none_if_unknown,
    task::{ComparisonContext, GrantContext},
};

const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const USAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before a change of access is read a second time. It filters out short-lived changes, such as another client's
/// prepared transaction or a membership that Revolve needs for a moment.
const CONFIRMATION_PAUSE: Duration = Duration::from_secs(1);

/// Returns the baseline if it differs from the recorded one. The first attempt reads the report, and the next one tests
/// the managed passwords of the logins in that report.
pub(super) async fn record_baseline(
    grant: &GrantContext,
    login: &Login,
    provider: &dyn Provider,
) -> Option<GrantObservation> {
    let context = grant.comparison.as_ref()?;
    let recorded = &context.baseline;
    let is_new = recorded.facts.as_ref().is_none_or(BTreeSet::is_empty)
        && recorded.marker.is_none()
        && recorded.logins.is_empty();
    let (baseline, warnings) = if is_new {
        match read_report(grant, login, provider, None).await {
            Ok(Some(report)) => to_baseline(report),
            Ok(None) => Default::default(),
            Err(fault) => {
                tracing::warn!(grant = %grant.id, %fault, "failed to record what the role can change");
                Default::default()
            }
        }
    } else {
        let mut baseline = recorded.clone();
        for (name, version) in &context.values {
            if matches!(provider.probe(&version.login).await, Probe::Refused(_)) {
                baseline.refused.insert((name.clone(), version.number));
            }
        }
        (baseline, Vec::new())
    };
    (baseline != *recorded).then_some(GrantObservation::Baseline { baseline, warnings })
}

fn to_baseline(report: AccessReport) -> (AccessBaseline, Vec<String>) {
    let mut facts: BTreeSet<u64> =
        report.facts.iter().filter_map(|fact| fact.key.as_deref().map(digest)).collect();
    let is_exact_hash =
        |key: &str| key.starts_with(PASSWORD_KEY_PREFIX) && !key.ends_with(INEXACT_KEY_SUFFIX);
    let hashes = report.facts.iter().filter(|fact| fact.key.as_deref().is_some_and(is_exact_hash));
    facts.extend(hashes.flat_map(|fact| &fact.beneficiaries).map(String::as_str).map(known_hash_digest));
    let facts = (facts.len() <= caps::MAX_BASELINE_FACTS).then_some(facts);
    (
        AccessBaseline { facts, marker: report.marker, logins: report.logins, refused: BTreeSet::new() },
        report.warnings,
    )
}

/// Returns what has to be recorded before the step ends. A lease that has changed nothing needs no record.
pub(super) async fn compare(
    grant: &GrantContext,
    login: &Login,
    provider: &dyn Provider,
    closed_sessions: u64,
) -> Result<Option<GrantObservation>, Fault> {
    let Some(context) = &grant.comparison else { return Ok(None) };
    let baseline = &context.baseline;
    let mut comparison = AccessComparison::default();
    if let Some(report) = read_report(grant, login, provider, Some(baseline)).await? {
        if !report.logins.is_subset(&baseline.logins) {
            // The new logins are recorded first, so that the next attempt is given their managed passwords to test.
            let baseline = AccessBaseline { logins: &baseline.logins | &report.logins, ..baseline.clone() };
            return Ok(Some(GrantObservation::Baseline { baseline, warnings: Vec::new() }));
        }
        comparison.not_compared.clone_from(&report.gaps);
        test_passwords(&mut comparison, context, &report, provider).await;
        if let Some(known) = known_facts(grant, baseline, &report) {
            compare_passwords(&mut comparison, known, &report.facts);
        } else {
            comparison.not_compared.push(
                "users, memberships and privileges, because they were not recorded at the start".to_owned(),
            );
            // Leases are left out, because each one that spans an upgrade would raise a critical finding.
            if !grant.id.is_lease() {
                comparison.changes.push(unchecked("the users and privileges were not recorded at the start"));
            }
        }
        let mut changes = list_changes(grant, baseline, report);
        if changes.iter().any(|change| !change.beneficiaries.is_empty()) {
            tokio::time::sleep(CONFIRMATION_PAUSE).await;
            if let Some(again) = read_report(grant, login, provider, Some(baseline)).await? {
                let lasting = list_changes(grant, baseline, again);
                changes.retain(|change| lasting.contains(change));
            }
        }
        comparison.changes.extend(changes);
    } else {
        comparison.not_compared.push(
            "users, memberships and privileges, which this target or its worker does not report".to_owned(),
        );
    }
    if !grant.id.is_lease() {
        describe_use(&mut comparison, login, provider, closed_sessions).await;
    }
    let must_record = !grant.id.is_lease() || comparison != AccessComparison::default();
    Ok(must_record.then_some(GrantObservation::Compared(comparison)))
}

/// The result of a comparison that keeps failing.
pub(super) fn failure(fault: &Fault) -> GrantObservation {
    let changes = vec![unchecked(&fault.message)];
    GrantObservation::Compared(AccessComparison { changes, ..AccessComparison::default() })
}

/// Anyone may have gained access unnoticed, so this change counts as a leftover.
fn unchecked(reason: &str) -> AccessChange {
    AccessChange {
        description: format!("Revolve could not check what was changed ({reason})"),
        advice: "check the target's log".to_owned(),
        beneficiaries: vec![ANYONE.to_owned()],
        may_be_from_rotation: false,
    }
}

/// Two reports are comparable only if both are the provider's own, or both are lists of logins.
fn known_facts<'a>(
    grant: &GrantContext,
    baseline: &'a AccessBaseline,
    report: &AccessReport,
) -> Option<&'a BTreeSet<u64>> {
    let is_comparable = grant.id.is_lease() || baseline.marker.is_some() == report.marker.is_some();
    if is_comparable { baseline.facts.as_ref() } else { None }
}

/// Marks, among the facts of a baseline, that they include the exact hash of this login's password.
fn known_hash_digest(login: &str) -> u64 {
    digest(&format!("known hash of {login}"))
}

/// A password counts as changed only if its earlier hash is known, because an application may lose a login for that.
fn compare_passwords(comparison: &mut AccessComparison, known: &BTreeSet<u64>, facts: &[AccessFact]) {
    let is_new_password = |key: &str| key.starts_with(PASSWORD_KEY_PREFIX) && !known.contains(&digest(key));
    let new = facts.iter().filter(|fact| fact.key.as_deref().is_some_and(is_new_password));
    for login in new.flat_map(|fact| &fact.beneficiaries) {
        if known.contains(&known_hash_digest(login)) {
            comparison.changed_passwords.insert(login.clone());
        } else {
            comparison.hidden_passwords.insert(login.clone());
        }
    }
}

fn list_changes(grant: &GrantContext, baseline: &AccessBaseline, report: AccessReport) -> Vec<AccessChange> {
    let known = known_facts(grant, baseline, &report);
    let is_new = |fact: &AccessFact| {
        fact.key.as_ref().is_none_or(|key| known.is_some_and(|it| !it.contains(&digest(key))))
    };
    let mut seen = BTreeSet::new();
    let facts = report.facts.into_iter().filter(|fact| is_new(fact) && seen.insert(fact.description.clone()));
    let mut changes = Vec::from_iter(facts.map(|it| {
        AccessChange {
            description: it.description,
            advice: it.advice,
            beneficiaries: it.beneficiaries,
            may_be_from_rotation: it
                .key
                .is_some_and(|key| key.starts_with(LOGIN_KEY_PREFIX) || key.starts_with(PASSWORD_KEY_PREFIX)),
        }
    }));
    // The limit keeps the log entry small. Changes that give someone access come first, so that they are dropped last.
    changes.sort_by_key(|change| change.beneficiaries.is_empty());
    changes.truncate(caps::MAX_LIST_ENTRIES);
    changes
}

/// A login that someone has disabled refuses every password, so it is not tested, and stays disabled.
async fn test_passwords(
    comparison: &mut AccessComparison,
    context: &ComparisonContext,
    report: &AccessReport,
    provider: &dyn Provider,
) {
    for login in &context.baseline.logins {
        let values =
            Vec::from_iter(context.values.iter().filter(|(_, version)| version.login.principal == *login));
        if values.is_empty() && report.hides_passwords {
            comparison.hidden_passwords.extend(report.logins.get(login).cloned());
            comparison.not_compared.push(format!(
                "the password of `{login}`, which the role can change and Revolve cannot read"
            ));
        } else if !values.is_empty() && !report.logins.contains(login) {
            comparison
                .not_compared
                .push(format!("the password of `{login}`, because that login is disabled"));
            continue;
        }
        for (name, version) in values {
            let mut probe = provider.probe(&version.login).await;
            if matches!(probe, Probe::Unknown(_)) {
                probe = provider.probe(&version.login).await;
            }
            if let Probe::Unknown(fault) = probe {
                comparison.changes.push(AccessChange {
                    description: format!(
                        "Revolve could not test whether the password of `{login}` was changed ({})",
                        fault.message
                    ),
                    advice: format!("run `revolve credential check {name}`"),
                    beneficiaries: vec![ANYONE.to_owned()],
                    may_be_from_rotation: false,
                });
            } else {
                comparison.tests.push(ValueTest {
                    version: (name.clone(), version.number),
                    is_refused: matches!(probe, Probe::Refused(_)),
                });
            }
        }
    }
}

async fn describe_use(
    comparison: &mut AccessComparison,
    login: &Login,
    provider: &dyn Provider,
    closed_sessions: u64,
) {
    let mut add = |description| {
        comparison.changes.push(AccessChange {
            description,
            advice: String::new(),
            beneficiaries: Vec::new(),
            may_be_from_rotation: false,
        })
    };
    if closed_sessions > 0 {
        add(format!("sessions that were still open at the end: {closed_sessions}"));
    }
    let usage = at_most(USAGE_TIMEOUT, provider.inspector().access_stats(&login.principal)).await;
    match usage.unwrap_or_else(|| Err(Fault::unreachable("no response in time"))) {
        Ok(usage) => {
            let used = usage
                .used
                .iter()
                .map(|(right, count)| format!("{} `{}` ({count})", right.action.as_str(), right.object));
            if !usage.used.is_empty() {
                add(format!("the login was used to {}", Vec::from_iter(used).join(", ")));
            }
            if !usage.gap.is_empty() {
                comparison.not_compared.push(format!("the data that it used: {}", usage.gap));
            }
        }
        Err(fault) => comparison.not_compared.push(format!("the data that it used: {}", fault.message)),
    }
}

/// `baseline` is `None` at the start of the grant, and set at its end. Returns `None` if a report is needed, but the target
/// or its worker cannot provide one.
async fn read_report(
    grant: &GrantContext,
    login: &Login,
    provider: &dyn Provider,
    baseline: Option<&AccessBaseline>,
) -> Result<Option<AccessReport>, Fault> {
    let query = AccessQuery {
        principal: login.principal.clone(),
        role: grant.role.clone(),
        is_thorough: !grant.id.is_lease(),
        has_ended: baseline.is_some(),
        since: baseline.and_then(|it| it.marker.or_else(|| it.facts.is_some().then_some(0))),
    };
    let read = async {
        // The outer `None` is a worker that is too old, and the inner one a kind of target that has no report.
        match none_if_unknown(provider.temporary_users().report_access(&query).await.map(Some))? {
            Some(Some(report)) => Ok(Some(report)),
            _ if query.is_thorough => report_logins(provider).await,
            Some(None) => Ok(Some(AccessReport::default())),
            None => Ok(None),
        }
    };
    // A driver may panic at a row that it does not expect, which must neither withhold a login nor keep one alive.
    let read = AssertUnwindSafe(read)
        .catch_unwind()
        .map(|result| result.unwrap_or_else(|_| Err(Fault::permanent("internal error"))));
    at_most(REPORT_TIMEOUT, read).await.unwrap_or_else(|| Err(Fault::unreachable("no response in time")))
}

/// The report for a kind of target that can only list its users.
async fn report_logins(provider: &dyn Provider) -> Result<Option<AccessReport>, Fault> {
    let logins = match provider.inspector().list_logins().await {
        Err(fault) if matches!(fault.class, FailureClass::Permanent | FailureClass::RejectedByTarget) => {
            return Ok(None);
        }
        logins => logins?,
    };
    let facts =
        logins.into_iter().filter(|name| !name.starts_with(TEMPORARY_PREFIX)).map(|name| AccessFact {
            description: format!("`{name}` is a new login"),
            advice: "remove it unless it is wanted".to_owned(),
            key: Some(format!("{LOGIN_KEY_PREFIX}{name}")),
            beneficiaries: vec![name],
        });
    let gaps =
        vec!["passwords, memberships and privileges, which this kind of target does not report".to_owned()];
    Ok(Some(AccessReport { facts: facts.collect(), gaps, ..AccessReport::default() }))
}

fn digest(key: &str) -> u64 {
    let hash = Sha256::digest(key);
    u64::from_be_bytes(*hash.first_chunk().expect("a digest has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_counts_as_changed_only_if_its_earlier_hash_is_known() {
        let facts = |hash: &str| {
            vec![AccessFact {
                key: Some(format!("{PASSWORD_KEY_PREFIX}idle{hash}")),
                description: String::new(),
                advice: String::new(),
                beneficiaries: vec!["idle".to_owned()],
            }]
        };
        let inexact = facts(INEXACT_KEY_SUFFIX);
        for (before, expected) in
            [(facts("b"), (0, 0)), (facts("a"), (1, 0)), (inexact, (0, 1)), (Vec::new(), (0, 1))]
        {
            let (baseline, _) = to_baseline(AccessReport { facts: before, ..AccessReport::default() });
            let mut comparison = AccessComparison::default();
            compare_passwords(&mut comparison, &baseline.facts.unwrap(), &facts("b"));
            assert_eq!((comparison.changed_passwords.len(), comparison.hidden_passwords.len()), expected);
        }
    }
}
