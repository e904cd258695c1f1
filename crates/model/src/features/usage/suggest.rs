//! Proposes a template with only the rights that its leases have used.

use std::collections::BTreeSet;

use super::{AccessAction, AccessRight, AccessSource, UsageSum, format_short_list};
use crate::{
    State,
    apply::{Apply as _, SYSTEM_ACTOR_NAME, refuse},
    caps,
    name::{IdentityName, TemplateName},
    refusal::{Code, Refusal},
    resource::{permissions::LeasePermissions, template::LeaseTemplate},
    time::{Span, Time},
};

/// How many runs over how much time must be fully measured, without a gap, before a right counts as unneeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnusedThreshold {
    pub runs: u64,
    pub age: Span,
}

impl Default for UnusedThreshold {
    fn default() -> Self {
        Self { runs: caps::UNNEEDED_RIGHT_RUNS, age: caps::UNNEEDED_RIGHT_AGE }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuggestedTemplate {
    pub template: LeaseTemplate,
    pub dropped: BTreeSet<AccessRight>,
    /// The number of fully measured tasks that the suggestion is based on.
    pub runs: u64,
    /// Points to review before applying the suggestion.
    pub notes: Vec<String>,
}

impl State {
    /// # Errors
    /// There is too little data for one of the template's identities, or `may` cannot express the rights used.
    pub fn suggest_template(
        &self,
        name: &TemplateName,
        threshold: UnusedThreshold,
        now: Time,
    ) -> Result<SuggestedTemplate, Refusal> {
        let Some(current) = self.templates().get(name) else {
            return refuse(Code::UnknownTemplate, format!("there is no template `{name}`"));
        };
        let sums = current
            .identities
            .iter()
            .map(|identity| self.require_enough_usage(identity, name, threshold, now));
        let sums: Vec<&UsageSum> = sums.collect::<Result<_, _>>()?;
        let is_unneeded = |right: &AccessRight| sums.iter().all(|sum| sum.is_unneeded(right, threshold, now));
        let gaps =
            sums.iter().filter_map(|sum| sum.gap.as_ref().filter(|(_, at)| *at >= sum.lookback_start()));
        let mut notes = Vec::from_iter(gaps.max_by_key(|(_, at)| *at).map(|(gap, at)| {
            let gap = gap.describe();
            format!("tasks up to {at} are left out, and may have needed more, because one was not wholly measured: {gap}")
        }));
        let (granted, to_keep) = match &current.may {
            Some(permissions) => (
                permissions.rights(),
                permissions.rights().into_iter().filter(|right| !is_unneeded(right)).collect(),
            ),
            None => narrow_role(current, &sums, is_unneeded, &mut notes)?,
        };
        if to_keep.is_empty() {
            let message = format!("the leases of `{name}` use none of its rights: remove the template");
            return refuse(Code::NoSuggestion, message);
        }
        let template =
            LeaseTemplate { may: Some(build_permissions(&to_keep, current.may.as_ref())), ..current.clone() };
        // A dry run on a copy of the state.
        if let Err(refusal) = template.apply(&mut self.clone(), &SYSTEM_ACTOR_NAME.into()) {
            notes.push(format!("`apply` refuses it as it is: {}", refusal.message));
        }
        let runs =
            sums.iter().filter_map(|sum| sum.streak).map(|(runs, _)| runs).fold(0, u64::saturating_add);
        Ok(SuggestedTemplate { template, dropped: &granted - &to_keep, runs, notes })
    }

    /// Checks each identity separately, because one that rarely runs may need rights that the others do not.
    fn require_enough_usage(
        &self,
        identity: &IdentityName,
        template: &TemplateName,
        threshold: UnusedThreshold,
        now: Time,
    ) -> Result<&UsageSum, Refusal> {
        let sum = self.usage_sum(identity, &AccessSource::Template(template.clone()));
        let (runs, since) = sum.and_then(|sum| sum.streak).unwrap_or((0, now));
        let (needed, age) = (threshold.runs.max(1), now.since(since));
        let is_enough = runs >= needed && age >= threshold.age;
        if is_enough && let Some(sum) = sum {
            return Ok(sum);
        }
        let gap = sum.and_then(|sum| sum.gap.as_ref()).map(|(gap, _)| gap.describe());
        if runs == 0
            && let Some(gap) = &gap
        {
            let message = format!(
                "the last task of `{identity}` by `{template}` was not wholly measured, so any right may be in use: {gap}"
            );
            return refuse(Code::NoSuggestion, message);
        }
        let gap = gap.map(|gap| format!(" since the last gap ({gap})")).unwrap_or_default();
        let message = format!(
            "`{identity}` has {runs} wholly measured tasks by `{template}` over {age}{gap}, and it takes {needed} over {}: wait, or lower `--min-tasks` and `--min-age`",
            threshold.age
        );
        refuse(Code::NoSuggestion, message)
    }
}

/// Returns the rights of a role and those to keep. A pattern such as `shop.*` is replaced by the objects that were used.
fn narrow_role(
    template: &LeaseTemplate,
    sums: &[&UsageSum],
    is_unneeded: impl Fn(&AccessRight) -> bool,
    notes: &mut Vec<String>,
) -> Result<(BTreeSet<AccessRight>, BTreeSet<AccessRight>), Refusal> {
    let (mut granted, mut used) = (BTreeSet::new(), BTreeSet::new());
    for sum in sums {
        for (right, usage) in &sum.rights {
            granted.extend(usage.granted.map(|_| right.clone()));
            used.extend((usage.last_used >= Some(sum.lookback_start())).then(|| right.clone()));
        }
    }
    let (role, target) = (&template.role, &template.target);
    if granted.is_empty() {
        return refuse(
            Code::NoSuggestion,
            format!("`{target}` does not tell what `{role}` may do: write `may` by hand"),
        );
    }
    let (mut to_keep, ungranted): (BTreeSet<AccessRight>, BTreeSet<AccessRight>) =
        used.into_iter().partition(|right| granted.iter().any(|pattern| pattern.covers(right)));
    to_keep.extend(granted.iter().filter(|right| !is_unneeded(right)).cloned());
    let is_replaced =
        |pattern: &AccessRight| to_keep.iter().any(|right| right != pattern && pattern.covers(right));
    let to_keep: BTreeSet<AccessRight> =
        to_keep.iter().filter(|right| !is_replaced(right)).cloned().collect();
    let other: Vec<&AccessRight> =
        to_keep.iter().filter(|right| right.action == AccessAction::Other).collect();
    if !other.is_empty() {
        let message =
            format!("`may` cannot give {}: narrow the role `{role}` at `{target}`", format_short_list(other));
        return refuse(Code::NoSuggestion, message);
    }
    notes.push(format!("if `{role}` is limited to some columns or rows, add `columns` and `rows`"));
    if !ungranted.is_empty() {
        notes.push(format!(
            "used, but not among the rights of `{role}`, and so left out: {}",
            format_short_list(ungranted)
        ));
    }
    Ok((granted, to_keep))
}

/// Builds the permissions for `rights`, keeping the column and row restrictions of the remaining tables.
fn build_permissions(rights: &BTreeSet<AccessRight>, before: Option<&LeasePermissions>) -> LeasePermissions {
    let objects = |action| {
        rights.iter().filter(|right| right.action == action).map(|right| right.object.clone()).collect()
    };
    let has_object = |object: &String| rights.iter().any(|right| right.object == *object);
    let LeasePermissions { mut columns, mut rows, .. } = before.cloned().unwrap_or_default();
    columns.retain(|table, _| has_object(table));
    rows.retain(|table, _| has_object(table));
    LeasePermissions { read: objects(AccessAction::Read), write: objects(AccessAction::Write), columns, rows }
}
