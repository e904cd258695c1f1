//! Freezes: dates on which schedules start no rotation. Triggers and revocations do not wait for them.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::scope::Scope,
    apply::{Apply, check, put, refuse},
    caps,
    level::Level,
    name::{CredentialName, FreezeName},
    outcome::{CommandEffect, Outcome},
    refusal::{Code, Refusal},
    resource::{
        labels::{Labels, check_labels},
        notification::Selector,
    },
    table::Row,
    time::Time,
    timing::{Dates, DatesError, Period},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    pub name: FreezeName,
    pub owner: String,
    pub reason: String,
    pub dates: Vec<Dates>,
    pub zone: String,
    pub selector: Selector,
    /// The labels that a credential or its identity must have.
    pub labels: Labels,
    /// `dates` resolved to instants, sorted by start.
    pub periods: Vec<Period>,
}

impl Row for Freeze {
    type Key = FreezeName;
    const TAG: u8 = 100;
    const IN_LEDGER: bool = true;
}

impl Freeze {
    /// Returns the periods that have not ended at `now`, sorted by start.
    pub fn periods_from(&self, now: Time) -> impl Iterator<Item = &Period> {
        self.periods.iter().filter(move |period| period.end > now)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutFreeze {
    pub name: FreezeName,
    pub owner: String,
    pub reason: String,
    pub dates: Vec<Dates>,
    /// The name of a time zone in the IANA database.
    pub zone: String,
    pub selector: Selector,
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
        let dates = self.dates.iter().map(|it| match it.to.as_str() {
            "" => it.from.clone(),
            to => format!("{} to {to}", it.from),
        });
        format!(
            "{}; of {}; {} in {}",
            self.reason,
            self.owner,
            dates.collect::<Vec<_>>().join(", "),
            self.zone
        )
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<Scope<'a>> {
        vec![Scope::Shared("a freeze")]
    }

    fn apply(&self, state: &mut State, _: &str) -> Outcome {
        self.check()?;
        if !state.freezes.contains(&self.name) {
            check::count("freezes", state.freezes.len() + 1, caps::FREEZES)?;
        }
        let periods = periods(&self.dates, &self.zone, state)
            .map_err(|error| Refusal::new(Code::InvalidRequest, error.to_string()))?;
        let Self { name, owner, reason, dates, zone, selector, labels } = self.clone();
        let row = Freeze { name, owner, reason, dates, zone, selector, labels, periods };
        let effect = put(&mut state.freezes, self.name.clone(), row);
        if effect == CommandEffect::Changed {
            state.review_deferrals();
        }
        Ok(effect)
    }
}

impl PutFreeze {
    fn check(&self) -> Result<(), Refusal> {
        check::text("owner", &self.owner, Code::OwnerRequired)?;
        check::text("reason", &self.reason, Code::TextRequired)?;
        check::text("timeZone", &self.zone, Code::TextRequired)?;
        if self.dates.is_empty() {
            return refuse(Code::InvalidRequest, "`dates` is empty");
        }
        check::count("dates", self.dates.len(), caps::FREEZE_DATES)?;
        let Selector { environments, owners, targets } = &self.selector;
        for (field, texts) in [("environments", environments), ("owners", owners)] {
            check::count(field, texts.len(), caps::LIST)?;
            texts.iter().try_for_each(|text| check::text(field, text, Code::TextRequired))?;
        }
        check::count("targets", targets.len(), caps::LIST)?;
        check_labels(&self.labels)
    }
}

impl Apply for RemoveFreeze {
    const SINCE: Level = Level::THIRD;
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("freeze/{}", self.name)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<Scope<'a>> {
        vec![Scope::Shared("a freeze")]
    }

    fn apply(&self, state: &mut State, _: &str) -> Outcome {
        if state.freezes.remove(&self.name).is_none() {
            return refuse(Code::UnknownFreeze, format!("there is no freeze `{}`", self.name));
        }
        state.review_deferrals();
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Whether the selector of `freeze` matches a credential.
    #[must_use]
    pub fn is_selected_by(&self, freeze: &Freeze, credential: &CredentialName) -> bool {
        let Some(row) = self.credentials.get(credential) else { return false };
        let Some(identity) = self.identities.get(&row.identity) else { return false };
        freeze.selector.has_target(&row.target)
            && freeze.selector.has_environment(&identity.environment)
            && freeze.selector.has_owner(&identity.owner)
            && (freeze.labels.is_empty() || self.has_labels(credential, &freeze.labels))
    }

    /// Returns the freezes that select a credential and have not ended at `now`.
    pub(crate) fn freezes_of(&self, credential: &CredentialName, now: Time) -> Vec<&Freeze> {
        let unexpired = self.freezes.values().filter(|row| row.periods_from(now).next().is_some());
        unexpired.filter(|row| self.is_selected_by(row, credential)).collect()
    }

    /// Resolves the dates of all freezes again after the time zone rules have changed.
    pub(crate) fn review_freezes(&mut self) {
        for mut row in self.freezes.values().cloned().collect::<Vec<_>>() {
            // Keep the old periods if the new rules would make one empty.
            row.periods = periods(&row.dates, &row.zone, self).unwrap_or(row.periods);
            put(&mut self.freezes, row.name.clone(), row);
        }
        self.review_deferrals();
    }
}

fn periods(dates: &[Dates], zone: &str, state: &State) -> Result<Vec<Period>, DatesError> {
    let mut periods = dates
        .iter()
        .map(|it| it.period(zone, state.clock(), state.level()))
        .collect::<Result<Vec<_>, _>>()?;
    periods.sort();
    Ok(periods)
}
