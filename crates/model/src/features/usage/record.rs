//! Records the usage of leases and long-lived logins, and detects anomalies.
//!
//! - A lease is measured before its login is removed, and counts towards the sum only if the login was revealed.
//! - The usage of a long-lived login is the increase of the target's counters. If a use counter has decreased, the run
//!   has a gap, which means that it is not fully measured.
//! - Sums are kept for each identity and template or credential. They start over when the target or role changes.
//! - A run is compared with the sum before it is added. Refused access is always an anomaly. The first use of a right
//!   is one only after `caps::BASELINE_RUNS` fully measured runs.
//! - A burst is at least `caps::UNUSUAL_FACTOR` times the peak, and at least `caps::UNUSUAL_MIN_COUNT`. For bursts, partly
//!   measured runs count towards `caps::BASELINE_RUNS` too, if the peak is not zero.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{AccessRight, AccessSource, ObservedUsage, UsageCoverage, UsageMeasurement, UsageSum};
use crate::{
    Actor, State,
    apply::{Apply, refuse},
    caps,
    finding::Kind,
    level::Level,
    name::{CredentialName, GrantId, IdentityName, TargetName},
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    process::attempt::record_coded_gap,
    process::{
        Job,
        grant::{Grant, GrantStage},
    },
    refusal::Code,
    table::Row,
    time::Time,
};
use types::usage::UNCONFIRMED_GAP;

/// The usage of one lease's login. It is kept for as long as its grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginUsage {
    pub granted: BTreeSet<AccessRight>,
    pub usage: ObservedUsage,
    pub at: Time,
    /// The number of granted rights that `granted` omits.
    pub unlisted: u64,
}

impl Row for LoginUsage {
    type Key = GrantId;
    const TAG: u8 = 135;
}

/// The target's counters for a long-lived login at the last measurement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageCounters {
    pub used: BTreeMap<AccessRight, u64>,
    pub refused: BTreeMap<AccessRight, u64>,
}

impl Row for UsageCounters {
    type Key = CredentialName;
    const TAG: u8 = 137;
}

/// Records a measurement of a credential's users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordUsage {
    pub credential: CredentialName,
    pub measured: UsageMeasurement,
}

impl Apply for RecordUsage {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("credential/{}", self.credential)
    }

    /// Only the resulting findings are audited.
    fn is_audited(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let name = &self.credential;
        let Some(credential) = state.credentials().get(name) else {
            return refuse(Code::UnknownCredential, format!("there is no credential `{name}`"));
        };
        let (identity, target) = (credential.identity.clone(), credential.target.clone());
        let access = AccessSource::Credential(name.clone());
        let (mut run, mut gap) = self.measured.clone().truncated_with_gap();
        if run.usage.coverage != UsageCoverage::Unmeasured {
            // Without a current sum, the stored counters may be those of an earlier target.
            let has_sum = state.usage_sum(&identity, &access).is_some();
            let counters = if has_sum { state.usage_counters().get(name) } else { None };
            let before = counters.cloned().unwrap_or_default();
            let after = before.subtract_from(&mut run.usage);
            if before.used.iter().any(|(right, count)| after.used.get(right) < Some(count)) {
                gap = record_coded_gap(&mut run.usage, note!(CountersReset)).or(gap);
            }
            state.features.usage.usage_counters.put(name.clone(), after);
        }
        state.add_usage_run(&identity, access, (target, String::new()), &run, gap);
        Ok(CommandEffect::Changed)
    }
}

impl UsageCounters {
    /// Reduces `usage` to the increase since these counters, and returns the new counters.
    fn subtract_from(&self, usage: &mut ObservedUsage) -> Self {
        let new = Self { used: usage.used.drain(..).collect(), refused: usage.refused.drain(..).collect() };
        let increases = |now: &BTreeMap<AccessRight, u64>,
                         before: &BTreeMap<AccessRight, u64>|
         -> Vec<(AccessRight, u64)> {
            let increase = |(right, count): (&AccessRight, &u64)| {
                (right.clone(), count.saturating_sub(before.get(right).copied().unwrap_or_default()))
            };
            now.iter().map(increase).filter(|(_, count)| *count > 0).collect()
        };
        usage.refused = increases(&new.refused, &self.refused);
        usage.used = increases(&new.used, &self.used);
        new
    }
}

impl State {
    #[must_use]
    pub fn usage_of(&self, id: GrantId) -> Option<&LoginUsage> {
        self.login_usages().get(&id)
    }

    /// The lease of `job`, if its login is about to be removed and its usage is not recorded yet.
    #[must_use]
    pub fn lease_to_measure(&self, job: Job) -> Option<&Grant> {
        // Usage is measured from level 3 on.
        if self.level() < Level::THIRD {
            return None;
        }
        let Job::Grant(id) = job else { return None };
        let grant = self.grants().get(&id).filter(|grant| grant.stage == GrantStage::Remove)?;
        let has_login = grant.lease.is_some() && grant.principal.is_some();
        (has_login && !self.login_usages().contains(&id)).then_some(grant)
    }

    /// The templates and credentials of an identity, with their targets.
    #[must_use]
    pub fn accesses_of(&self, identity: &IdentityName) -> Vec<(AccessSource, &TargetName)> {
        let leased = self.templates().values().filter(|template| template.identities.contains(identity));
        let long_lived = self.credentials().values().filter(|credential| credential.identity == *identity);
        let leased = leased.map(|template| (AccessSource::Template(template.name.clone()), &template.target));
        leased
            .chain(
                long_lived.map(|credential| {
                    (AccessSource::Credential(credential.name.clone()), &credential.target)
                }),
            )
            .collect()
    }

    /// `None` if nothing was measured for the current target and role of the template or credential.
    #[must_use]
    pub fn usage_sum(&self, identity: &IdentityName, access: &AccessSource) -> Option<&UsageSum> {
        let (target, role) = self.target_and_role_of(identity, access)?;
        let sum = self.usage_sums().get(&(identity.clone(), Some(access.clone())))?;
        (sum.target == *target && sum.role == role).then_some(sum)
    }

    pub(crate) fn record_lease_usage(&mut self, id: GrantId, measured: &UsageMeasurement) {
        let Some(grant) = self.grants().get(&id).cloned() else { return };
        let mut run = measured.clone();
        if run.granted.is_empty()
            && let Some(permissions) = &grant.may
        {
            run.granted = permissions.rights();
        }
        let (run, gap) = run.truncated_with_gap();
        // A login that was never revealed says nothing about what its task needs.
        if grant.revealed.is_some()
            && let Some(lease) = grant.lease
        {
            self.add_usage_run(
                &lease.identity,
                AccessSource::Template(lease.template),
                (grant.target, grant.role),
                &run,
                gap,
            );
        }
        let UsageMeasurement { granted, unlisted, usage } = run;
        self.features.usage.login_usages.put(id, LoginUsage { granted, usage, at: self.now(), unlisted });
    }

    /// Resets the fully measured runs when level 4 is reached. Below it, a run counted as fully measured even if no second
    /// source had confirmed the target's counters.
    pub(crate) fn discard_unconfirmed_streaks(&mut self) {
        let claimed = self.usage_sums().iter().filter(|(_, sum)| sum.whole_runs > 0);
        for key in claimed.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.features.usage.usage_sums.update(&key, |sum| {
                sum.whole_runs = 0;
                sum.end_streak(UNCONFIRMED_GAP.into(), sum.at);
            });
        }
    }

    /// Removes the sums of templates and credentials that the identity no longer has.
    pub(crate) fn prune_usage_sums(&mut self, identity: &IdentityName) {
        let sums = self
            .usage_sums()
            .range((identity.clone(), None)..)
            .take_while(|((owner, _), _)| owner == identity);
        let accesses = sums.filter_map(|((_, access), _)| access.clone());
        let obsolete: Vec<AccessSource> =
            accesses.filter(|access| self.target_and_role_of(identity, access).is_none()).collect();
        for access in obsolete {
            if let AccessSource::Credential(name) = &access
                && !self.credentials().contains(name)
            {
                self.features.usage.usage_counters.remove(name);
            }
            self.features.usage.usage_sums.remove(&(identity.clone(), Some(access)));
        }
    }

    /// The target and role that `access` currently gives the identity.
    fn target_and_role_of(
        &self,
        identity: &IdentityName,
        access: &AccessSource,
    ) -> Option<(&TargetName, &str)> {
        match access {
            AccessSource::Template(name) => {
                let template =
                    self.templates().get(name).filter(|template| template.identities.contains(identity))?;
                Some((&template.target, template.role.as_str()))
            }
            AccessSource::Credential(name) => self
                .credentials()
                .get(name)
                .filter(|credential| credential.identity == *identity)
                .map(|credential| (&credential.target, "")),
        }
    }

    /// `gap` is the code of the run's gap, unless that is a worker's text.
    fn add_usage_run(
        &mut self,
        identity: &IdentityName,
        access: AccessSource,
        (target, role): (TargetName, String),
        run: &UsageMeasurement,
        gap: Option<Note>,
    ) {
        let now = self.now();
        let is_current = self.target_and_role_of(identity, &access) == Some((&target, role.as_str()));
        let existing = if is_current { self.usage_sum(identity, &access).cloned() } else { None };
        let mut sum = existing.unwrap_or_else(|| UsageSum::new(target.clone(), role, now));
        let volume = sum.run_volume(&access, &run.usage, now);
        let (noun, name) = access.kind_and_name();
        for (kind, description) in sum.detect_anomalies(&access, &run.usage, volume) {
            let (before, object) = (self.content_digest(), format!("identity/{identity}/{noun}/{name}"));
            let text = note!(UsageObserved, identity, noun, name, description);
            let text = text.bounded_for(self.level());
            self.record_finding_at(&target, Some(identity), kind, &object, text.clone());
            self.audit_system_change(before, "identity.usage", object, text.frozen_text());
        }
        if is_current {
            sum.record_run(run, gap, volume, now, self.level());
            self.features.usage.usage_sums.put((identity.clone(), Some(access)), sum);
            self.prune_usage_sums(identity);
        }
    }

    pub(crate) fn remove_login_usage(&mut self, id: GrantId) {
        self.features.usage.login_usages.remove(&id);
    }
}

impl UsageSum {
    /// Returns the anomalies in a run that has not been added to the sum yet.
    fn detect_anomalies(
        &self,
        access: &AccessSource,
        usage: &ObservedUsage,
        volume: u64,
    ) -> Vec<(Kind, Note)> {
        let mut anomalies = Vec::new();
        if !usage.refused.is_empty() {
            let refused = usage.refused.iter().map(|(right, count)| format!("{right} ({count}×)"));
            anomalies.push((Kind::UseRefused, note!(UseRefused, self.target, short_list(refused))));
        }
        let has_full_baseline = self.whole_runs >= caps::BASELINE_RUNS;
        let (runs, unit) = match access {
            AccessSource::Template(_) => (note!(TaskCount, self.runs), note!(PerTask)),
            AccessSource::Credential(_) => (note!(CheckCount, self.runs), note!(PerHour)),
        };
        let is_known =
            |right: &&AccessRight| self.rights.get(*right).is_some_and(|usage| usage.last_used.is_some());
        let new: Vec<&AccessRight> =
            usage.used.iter().map(|(right, _)| right).filter(|right| !is_known(right)).collect();
        if has_full_baseline && !new.is_empty() {
            let (new, usual) = (short_list(new), short_list(self.rights.keys().filter(is_known)));
            anomalies.push((Kind::UseNew, note!(UseNew, new, runs, usual)));
        }
        let usual = self.peak.0;
        let has_baseline = has_full_baseline || (self.runs >= caps::BASELINE_RUNS && usual > 0);
        if has_baseline
            && volume >= usual.saturating_mul(caps::UNUSUAL_FACTOR.into()).max(caps::UNUSUAL_MIN_COUNT.into())
        {
            let text = note!(UseBurst, volume, unit, runs, usual);
            anomalies.push((Kind::UseBurst, text));
        }
        anomalies
    }
}

/// Joins the first few items for use in a message.
pub(crate) fn format_short_list(items: impl IntoIterator<Item = impl ToString>) -> String {
    short_list(items).frozen_text()
}

fn short_list(items: impl IntoIterator<Item = impl ToString>) -> Note {
    const MAX_LISTED: usize = 3;
    let mut items = items.into_iter();
    let first: Vec<String> = items.by_ref().take(MAX_LISTED).map(|item| item.to_string()).collect();
    match items.count() {
        _ if first.is_empty() => note!(Nothing),
        0 => Note::Text(first.join(", ")),
        more => note!(AndMore, first.join(", "), more),
    }
}
