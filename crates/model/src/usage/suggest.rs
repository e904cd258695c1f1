//! Proposes a template with only the rights that its leases have used.

use std::collections::BTreeSet;

use super::{Access, Action, Right, UsageSum, listed};
use crate::{
    State,
    apply::{Apply as _, SYSTEM, refuse},
    caps,
    name::{IdentityName, TemplateName},
    refusal::{Code, Refusal},
    resource::{permissions::Permissions, template::LeaseTemplate},
    time::{Span, Time},
};

/// How many runs over how much time must be fully measured, without a gap, before a right counts as unneeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Threshold {
    pub runs: u64,
    pub age: Span,
}

impl Default for Threshold {
    fn default() -> Self {
        Self { runs: caps::NEEDLESS_AFTER_RUNS, age: caps::NEEDLESS_AFTER }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suggestion {
    pub template: LeaseTemplate,
    pub dropped: BTreeSet<Right>,
    /// The number of fully measured tasks that the suggestion is based on.
    pub runs: u64,
    /// Points to review before applying the suggestion.
    pub notes: Vec<String>,
}

impl State {
    /// # Errors
    /// There is too little data for one of the template's identities, or `may` cannot express the rights used.
    pub fn suggest(
        &self,
        name: &TemplateName,
        threshold: Threshold,
        now: Time,
    ) -> Result<Suggestion, Refusal> {
        let Some(row) = self.templates.get(name) else {
            return refuse(Code::UnknownTemplate, format!("there is no template `{name}`"));
        };
        let sums = row.identities.iter().map(|identity| self.enough_of(identity, name, threshold, now));
        let sums: Vec<&UsageSum> = sums.collect::<Result<_, _>>()?;
        let is_unneeded = |right: &Right| sums.iter().all(|sum| sum.is_needless(right, threshold, now));
        let gaps =
            sums.iter().filter_map(|sum| sum.gap.as_ref().filter(|(_, at)| *at >= sum.remembers_from()));
        let mut notes = Vec::from_iter(gaps.max_by_key(|(_, at)| *at).map(|(gap, at)| {
            format!("tasks up to {at} are left out, and may have needed more, because one was not wholly measured: {gap}")
        }));
        let (granted, kept) = match &row.may {
            Some(may) => (may.rights(), may.rights().into_iter().filter(|it| !is_unneeded(it)).collect()),
            None => narrow_role(row, &sums, is_unneeded, &mut notes)?,
        };
        if kept.is_empty() {
            let message = format!("the leases of `{name}` use none of its rights: remove the template");
            return refuse(Code::NoSuggestion, message);
        }
        let template = LeaseTemplate { may: Some(permissions(&kept, row.may.as_ref())), ..row.clone() };
        if let Err(refusal) = template.apply(&mut self.clone(), SYSTEM) {
            notes.push(format!("`apply` refuses it as it is: {}", refusal.message));
        }
        let runs =
            sums.iter().filter_map(|sum| sum.streak).map(|(runs, _)| runs).fold(0, u64::saturating_add);
        Ok(Suggestion { template, dropped: &granted - &kept, runs, notes })
    }

    /// Checks each identity separately, because one that rarely runs may need rights that the others do not.
    fn enough_of(
        &self,
        identity: &IdentityName,
        template: &TemplateName,
        threshold: Threshold,
        now: Time,
    ) -> Result<&UsageSum, Refusal> {
        let sum = self.usage_sum(identity, &Access::Template(template.clone()));
        let (runs, since) = sum.and_then(|sum| sum.streak).unwrap_or((0, now));
        let (needed, age) = (threshold.runs.max(1), now.since(since));
        if let Some(sum) = sum.filter(|_| runs >= needed && age >= threshold.age) {
            return Ok(sum);
        }
        let gap = sum.and_then(|sum| sum.gap.as_ref());
        if let Some((gap, _)) = gap.filter(|_| runs == 0) {
            let message = format!(
                "the last task of `{identity}` by `{template}` was not wholly measured, so any right may be in use: {gap}"
            );
            return refuse(Code::NoSuggestion, message);
        }
        let gap = gap.map(|(gap, _)| format!(" since the last gap ({gap})")).unwrap_or_default();
        let message = format!(
            "`{identity}` has {runs} wholly measured tasks by `{template}` over {age}{gap}, and it takes {needed} over {}: wait, or lower `--min-tasks` and `--min-age`",
            threshold.age
        );
        refuse(Code::NoSuggestion, message)
    }
}

/// Returns the rights of a role and the subset to keep. A pattern is replaced by the objects that were used through it.
fn narrow_role(
    row: &LeaseTemplate,
    sums: &[&UsageSum],
    is_unneeded: impl Fn(&Right) -> bool,
    notes: &mut Vec<String>,
) -> Result<(BTreeSet<Right>, BTreeSet<Right>), Refusal> {
    let (mut granted, mut used) = (BTreeSet::new(), BTreeSet::new());
    for sum in sums {
        for (right, it) in &sum.rights {
            granted.extend(it.granted.map(|_| right.clone()));
            used.extend((it.last_used >= Some(sum.remembers_from())).then(|| right.clone()));
        }
    }
    let (role, target) = (&row.role, &row.target);
    if granted.is_empty() {
        return refuse(
            Code::NoSuggestion,
            format!("`{target}` does not tell what `{role}` may do: write `may` by hand"),
        );
    }
    let (mut kept, ungranted): (BTreeSet<Right>, BTreeSet<Right>) =
        used.into_iter().partition(|right| granted.iter().any(|it| it.covers(right)));
    kept.extend(granted.iter().filter(|it| !is_unneeded(it)).cloned());
    let is_replaced = |pattern: &Right| kept.iter().any(|it| it != pattern && pattern.covers(it));
    let kept: BTreeSet<Right> = kept.iter().filter(|it| !is_replaced(it)).cloned().collect();
    let other: Vec<&Right> = kept.iter().filter(|it| it.action == Action::Other).collect();
    if !other.is_empty() {
        let message = format!("`may` cannot give {}: narrow the role `{role}` at `{target}`", listed(other));
        return refuse(Code::NoSuggestion, message);
    }
    notes.push(format!("if `{role}` is limited to some columns or rows, add `columns` and `rows`"));
    if !ungranted.is_empty() {
        notes.push(format!(
            "used, but not among the rights of `{role}`, and so left out: {}",
            listed(ungranted)
        ));
    }
    Ok((granted, kept))
}

/// Builds the permissions for `rights`, keeping the column and row restrictions of the remaining tables.
fn permissions(rights: &BTreeSet<Right>, before: Option<&Permissions>) -> Permissions {
    let objects =
        |action| rights.iter().filter(|it| it.action == action).map(|it| it.object.clone()).collect();
    let has = |object: &String| rights.iter().any(|it| it.object == *object);
    let Permissions { mut columns, mut rows, .. } = before.cloned().unwrap_or_default();
    columns.retain(|table, _| has(table));
    rows.retain(|table, _| has(table));
    Permissions { read: objects(Action::Read), write: objects(Action::Write), columns, rows }
}
