//! Observed facts about an identity: last use, risk level, last review, and who has read its secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    finding::Kind,
    hooks,
    level::Level,
    name::{ConsumerName, CredentialName, IdentityName},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    refusal::Code,
    resource::identity::Identity,
    stored,
    table::Row,
    time::{Span, Time},
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityActivity {
    /// When tracking of the identity began.
    pub since: Time,
    /// When it last had a lease, read a secret or had a session at a target. Updated at most once a day.
    pub used: Option<Time>,
    pub risk: RiskLevel,
    /// Who set the risk level, and why.
    pub risk_reason: String,
    pub review: Option<CompletedReview>,
    /// For each of its credentials, the first consumer that has read it. A different reader raises a finding.
    pub readers: BTreeMap<CredentialName, ConsumerName>,
    /// For each credential, the people who have read it (in lower case) and the version that they saw last.
    pub read_by: BTreeMap<CredentialName, BTreeMap<String, u32>>,
    /// The other versions that people have read and that may still work, as (credential, person, version).
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub also_read: BTreeSet<(CredentialName, String, u32)>,
    /// For each credential that still had its original value when the owner changed, the departed owner who knew it.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub former_owners: BTreeMap<CredentialName, String>,
}

impl Row for IdentityActivity {
    type Key = IdentityName;
    const TAG: u8 = 75;
    const IN_LEDGER: bool = true;

    /// The identities whose credentials have been read.
    fn is_marked(&self) -> bool {
        !self.readers.is_empty()
    }
}

impl IdentityActivity {
    /// The earliest time at which a finding can say that the identity is unused or unreviewed.
    pub(crate) fn idle_from(&self) -> Time {
        let reviewed = self.review.as_ref().map_or(self.since, |review| review.at);
        self.used.unwrap_or(self.since).plus(caps::UNUSED_AFTER).min(reviewed.plus(caps::EXCEPTION_MAX))
    }
}

/// The risk level reported for an identity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RiskLevel {
    #[default]
    Low,
    Elevated,
    High,
}

impl RiskLevel {
    crate::enum_names! {
        Low = "low",
        Elevated = "elevated",
        High = "high",
    }
}

/// The result of an access review.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedReview {
    pub by: String,
    pub at: Time,
    pub answers: ReviewAnswers,
}

/// The answers to the five questions of an identity review. A review of people asks different questions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewAnswers {
    /// What may it do?
    pub may: String,
    /// When does it do that?
    pub when: String,
    /// How soon does its access expire?
    pub ends: String,
    /// Who owns it?
    pub owner: String,
    /// When was it last needed?
    pub used: String,
}

/// Records a review and sets the next review date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewIdentity {
    pub name: IdentityName,
    pub answers: ReviewAnswers,
    /// The next review date.
    pub next: Time,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRisk {
    pub name: IdentityName,
    pub risk: RiskLevel,
    pub reason: String,
}

impl Apply for ReviewIdentity {
    const SINCE: Level = Level::SECOND;
    const CHANGES_DECLARATION: bool = true;

    fn object(&self) -> String {
        format!("identity/{}", self.name)
    }

    fn detail(&self) -> String {
        let ReviewAnswers { may, when, ends, owner, used } = &self.answers;
        format!("may: {may}; when: {when}; ends: {ends}; owner: {owner}; used: {used}; next {}", self.next)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Identity(&self.name)]
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        let identity = state.require_identity(&self.name)?.clone();
        let ReviewAnswers { may, when, ends, owner, used } = &self.answers;
        for (field, answer) in
            [("may", may), ("when", when), ("ends", ends), ("owner", owner), ("used", used)]
        {
            check::required_text(field, answer, Code::ReviewIncomplete)?;
        }
        if self.next <= state.now() {
            return refuse(Code::ReviewDateRequired, "`next` is missing or lies in the past");
        }
        let review = CompletedReview { by: actor.to_owned(), at: state.now(), answers: self.answers.clone() };
        state.update_activity(&self.name, |activity| activity.review = Some(review));
        state.write_identity(Identity { review_by: self.next, ..identity });
        Ok(CommandEffect::Changed)
    }
}

impl Apply for SetRisk {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("identity/{}", self.name)
    }

    fn detail(&self) -> String {
        format!("{}: {}", self.risk.as_str(), self.reason)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Identity(&self.name)]
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        state.require_identity(&self.name)?;
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let (risk, reason) = (self.risk, format!("{actor}: {}", self.reason));
        state.update_activity(&self.name, |activity| (activity.risk, activity.risk_reason) = (risk, reason));
        Ok(CommandEffect::Changed)
    }
}

impl State {
    #[must_use]
    pub fn identity_activity(&self, identity: &IdentityName) -> IdentityActivity {
        self.identity_activities().get(identity).cloned().unwrap_or_default()
    }

    /// Returns until when an identity is confirmed as needed: its next review date, or earlier if its owner has left.
    #[must_use]
    pub fn needed_until(&self, identity: &Identity) -> Time {
        let left_at = hooks::owner_left_at(self, &identity.owner);
        let grace_end = left_at.map_or(Time::MAX, |at| at.plus(caps::ORPHANED_IDENTITY_GRACE));
        identity.review_by.min(grace_end)
    }

    pub(crate) fn start_tracking_activity(&mut self, name: &IdentityName) {
        // The activity table exists from level 2 on.
        if self.level() >= Level::SECOND {
            let since = self.now();
            self.write_activity(name, Some(IdentityActivity { since, ..IdentityActivity::default() }));
        }
    }

    pub(crate) fn update_activity(
        &mut self,
        name: &IdentityName,
        change: impl FnOnce(&mut IdentityActivity),
    ) {
        let mut activity = self.identity_activity(name);
        change(&mut activity);
        self.write_activity(name, Some(activity));
    }

    pub(crate) fn write_activity(&mut self, name: &IdentityName, activity: Option<IdentityActivity>) {
        self.index.update_activity(name, self.resource.identity_activities.get(name), activity.as_ref());
        match activity {
            Some(activity) => self.resource.identity_activities.put(name.clone(), activity),
            None => drop(self.resource.identity_activities.remove(name)),
        }
    }

    /// The activity of the identities that may have gone unused or unreviewed for too long by `now`.
    pub(crate) fn idle_identities(
        &self,
        now: Time,
    ) -> impl Iterator<Item = (&IdentityName, &IdentityActivity)> {
        let names = self.index.idle_identities(now).into_iter();
        names.filter_map(|name| Some((name, self.identity_activities().get(name)?)))
    }

    /// Records that an identity was used, at most once a day.
    pub(crate) fn record_identity_use(&mut self, name: &IdentityName) {
        if self.level() < Level::SECOND {
            return;
        }
        let now = self.now();
        if self.is_use_unrecorded(name, now) {
            self.update_activity(name, |activity| activity.used = Some(now));
        }
    }

    /// Whether no use of the identity was recorded in the last day.
    pub(crate) fn is_use_unrecorded(&self, name: &IdentityName, now: Time) -> bool {
        let last_use = self.identity_activities().get(name).and_then(|activity| activity.used);
        last_use.is_none_or(|last_use| now.since(last_use) >= Span::days(1))
    }

    /// Records that a person has read a version, so that this is known when they leave.
    pub(crate) fn record_read_by_person(&mut self, credential: &CredentialName, version: u32, person: &str) {
        // Reads by people are recorded from level 3 on.
        if self.level() < Level::THIRD {
            return;
        }
        let Some(stored) = self.credentials().get(credential) else { return };
        let oldest_live = self
            .versions_of(credential)
            .find(|version| version.state.is_live() || self.open_loss_of(version).is_some())
            .map_or(version, |version| version.number);
        let keeps_earlier_reads = self.level() >= Level::FIFTH;
        self.update_activity(&stored.identity.clone(), |activity| {
            let people = activity.read_by.entry(credential.clone()).or_default();
            people.retain(|_, read_version| *read_version >= oldest_live);
            let earlier = people.insert(person.to_lowercase(), version).filter(|earlier| *earlier != version);
            if keeps_earlier_reads {
                activity.also_read.retain(|(name, _, number)| name != credential || *number >= oldest_live);
                activity
                    .also_read
                    .extend(earlier.map(|number| (credential.clone(), person.to_lowercase(), number)));
            }
        });
    }

    /// A person who supplies a value, by adopting it or in a manual rotation, knows it as well as one who has read it.
    pub(crate) fn record_supplier(&mut self, credential: &CredentialName, version: u32, actor: &Actor) {
        if self.level() < Level::SIXTH {
            return;
        }
        if let Some(person) = hooks::person_behind(self, actor) {
            self.record_read_by_person(credential, version, person);
        }
    }

    /// Records which consumer reads a credential. Raises a finding if a different consumer has read it before.
    pub(crate) fn record_read_by_consumer(&mut self, credential: &CredentialName, reader: &ConsumerName) {
        let Some(stored) = self.credentials().get(credential) else { return };
        let (identity, is_shared) =
            (stored.identity.clone(), stored.shared.is_some() || self.has_key_ring(stored));
        let previous_reader = self.identity_activity(&identity).readers.get(credential).cloned();
        if previous_reader.as_ref() == Some(reader) || is_shared {
            return;
        }
        if let Some(previous_reader) =
            previous_reader.filter(|previous_reader| self.consumers().contains(previous_reader))
        {
            let text = note!(CredentialShared, credential, previous_reader, reader);
            let owners = self.owners_of([&identity]);
            self.record_finding(Kind::CredentialShared, format!("credential/{credential}"), text, owners);
            return;
        }
        self.update_activity(&identity, |activity| {
            drop(activity.readers.insert(credential.clone(), reader.clone()))
        });
    }
}
