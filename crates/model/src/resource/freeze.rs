//! Freezes: dates on which schedules start no rotation. Triggers and revocations do not wait for them.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, put_if_changed, refuse},
    caps,
    hooks::{self, CoreEvent},
    level::Level,
    name::{CredentialName, FreezeName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::{
        labels::{Labels, check_labels},
        notification::ResourceSelector,
    },
    table::Row,
    time::Time,
    timing::{DateRange, DateRangeError, TimePeriod},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    pub name: FreezeName,
    pub owner: String,
    pub reason: String,
    pub dates: Vec<DateRange>,
    pub zone: String,
    pub selector: ResourceSelector,
    /// The labels that a credential or its identity must have.
    pub labels: Labels,
    /// `dates` resolved to instants, sorted by start.
    pub periods: Vec<TimePeriod>,
}

impl Row for Freeze {
    type Key = FreezeName;
    const TAG: u8 = 100;
    const IN_LEDGER: bool = true;
}

impl Freeze {
    /// Returns the periods that have not ended at `now`, sorted by start.
    pub fn periods_from(&self, now: Time) -> impl Iterator<Item = &TimePeriod> {
        self.periods.iter().filter(move |period| period.end > now)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutFreeze {
    pub name: FreezeName,
    pub owner: String,
    pub reason: String,
    pub dates: Vec<DateRange>,
    /// The name of a time zone in the IANA database.
    pub zone: String,
    pub selector: ResourceSelector,
    pub labels: Labels,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveFreeze {
    pub name: FreezeName,
}

impl Apply for PutFreeze {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("freeze/{}", self.name)
    }

    fn detail(&self) -> String {
        let dates = self.dates.iter().map(|range| match range.to.as_str() {
            "" => range.from.clone(),
            to => format!("{} to {to}", range.from),
        });
        format!(
            "{}; of {}; {} in {}",
            self.reason,
            self.owner,
            dates.collect::<Vec<_>>().join(", "),
            self.zone
        )
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        let mut scopes = state.scopes_of_freeze(&self.name);
        scopes.push(ChangeScope::Freeze { name: &self.name, owner: &self.owner, selector: &self.selector });
        scopes
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        self.check()?;
        if !state.freezes().contains(&self.name) {
            check::max_count("freezes", state.freezes().len() + 1, caps::MAX_FREEZES)?;
        }
        let periods = resolve_periods(&self.dates, &self.zone, state)
            .map_err(|error| Refusal::new(Code::InvalidRequest, error.to_string()))?;
        let Self { name, owner, reason, dates, zone, selector, labels } = self.clone();
        let freeze = Freeze { name, owner, reason, dates, zone, selector, labels, periods };
        let effect = put_if_changed(&mut state.resource.freezes, self.name.clone(), freeze);
        if effect == CommandEffect::Changed {
            hooks::announce(state, CoreEvent::StartLimitsChanged(None));
        }
        Ok(effect)
    }
}

impl PutFreeze {
    fn check(&self) -> Result<(), Refusal> {
        check::required_text("owner", &self.owner, Code::OwnerRequired)?;
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        check::required_text("timeZone", &self.zone, Code::TextRequired)?;
        if self.dates.is_empty() {
            return refuse(Code::InvalidRequest, "`dates` is empty");
        }
        check::max_count("dates", self.dates.len(), caps::MAX_FREEZE_PERIODS)?;
        let ResourceSelector { environments, owners, targets } = &self.selector;
        for (field, texts) in [("environments", environments), ("owners", owners)] {
            check::max_count(field, texts.len(), caps::MAX_LIST_ENTRIES)?;
            texts.iter().try_for_each(|text| check::required_text(field, text, Code::TextRequired))?;
        }
        check::max_count("targets", targets.len(), caps::MAX_LIST_ENTRIES)?;
        check_labels(&self.labels)
    }
}

impl Apply for RemoveFreeze {
    const SINCE: Level = Level::THIRD;
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("freeze/{}", self.name)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_freeze(&self.name)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        if state.resource.freezes.remove(&self.name).is_none() {
            return refuse(Code::UnknownFreeze, format!("there is no freeze `{}`", self.name));
        }
        hooks::announce(state, CoreEvent::StartLimitsChanged(None));
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Whether the selector of `freeze` matches a credential.
    #[must_use]
    pub fn freeze_applies_to(&self, freeze: &Freeze, credential: &CredentialName) -> bool {
        let Some(stored) = self.credentials().get(credential) else { return false };
        let Some(identity) = self.identities().get(&stored.identity) else { return false };
        freeze.selector.matches_target(&stored.target)
            && freeze.selector.matches_environment(&identity.environment)
            && freeze.selector.matches_owner(&identity.owner)
            && (freeze.labels.is_empty() || self.has_labels(credential, &freeze.labels))
    }

    /// Returns the freezes that select a credential and have not ended at `now`.
    pub(crate) fn freezes_of(&self, credential: &CredentialName, now: Time) -> Vec<&Freeze> {
        let unexpired = self.freezes().values().filter(|freeze| freeze.periods_from(now).next().is_some());
        unexpired.filter(|freeze| self.freeze_applies_to(freeze, credential)).collect()
    }

    /// Resolves the dates of all freezes again after the time zone rules have changed.
    pub(crate) fn recompute_freeze_periods(&mut self) {
        for mut freeze in self.freezes().values().cloned().collect::<Vec<_>>() {
            // Keep the old periods if the new rules would make one empty.
            freeze.periods = resolve_periods(&freeze.dates, &freeze.zone, self).unwrap_or(freeze.periods);
            put_if_changed(&mut self.resource.freezes, freeze.name.clone(), freeze);
        }
        hooks::announce(self, CoreEvent::StartLimitsChanged(None));
    }
}

fn resolve_periods(
    dates: &[DateRange],
    zone: &str,
    state: &State,
) -> Result<Vec<TimePeriod>, DateRangeError> {
    let mut periods = dates
        .iter()
        .map(|range| range.resolve(zone, state.cron_rules(), state.level()))
        .collect::<Result<Vec<_>, _>>()?;
    periods.sort();
    Ok(periods)
}
