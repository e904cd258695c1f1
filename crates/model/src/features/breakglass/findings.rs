//! Findings about break-glass grants, from their request to their review.

use std::collections::BTreeMap;

use crate::{
    caps,
    finding::{Finding, Kind, Severity, derive::FindingSearch, sanitize_line, wording::describe_span},
    name::TargetName,
    process::grant::{Envelope, Grant, GrantStage},
    resource::notification::Notification,
    time::Time,
};

impl<'a> FindingSearch<'a> {
    pub(crate) fn grant_waiting(self, grant: &Grant) -> Option<Finding> {
        if grant.stage != GrantStage::Requested {
            return None;
        }
        let owners = self.selected_owners_of_grant(grant)?;
        let Grant { id, target, role, .. } = grant;
        let (period, reason) = (self.describe_period(grant), describe_reason(grant));
        let (requester, role) = (sanitize_line(&grant.requester), sanitize_line(role));
        let holders = grant.envelope.as_ref().map(|envelope| {
            format!(" The login would be sealed in an envelope. {}", describe_holders(envelope))
        });
        let holders = holders.unwrap_or_default();
        let text = format!(
            "`{requester}` requests the role `{role}` at `{target}` {period}.{holders} Approve the request, \
             or deny it with `revolve breakglass deny {id} --reason REASON`. {reason}"
        );
        let next_step = format!("revolve breakglass approve {id}");
        Some(
            Finding::new(Kind::GrantWaiting, format!("grant/{id}"), grant.requested, text, next_step)
                .with_owners(owners),
        )
    }

    /// One finding for each stage that the grant has reached, so that no stage is missed if the grant is short.
    pub(crate) fn breakglass_used(self, grant: &'a Grant) -> Vec<Finding> {
        let lacks_decision = grant.decided.is_none() && !grant.without_approver;
        if grant.lease.is_some() || lacks_decision {
            return Vec::new();
        }
        let Some(mut owners) = self.selected_owners_of_grant(grant) else { return Vec::new() };
        let consumer_owners = self.state.consumer_owners_at(&grant.target);
        owners.extend(consumer_owners.into_iter().filter(|owner| self.concerns_owner(grant, owner)));
        let (id, requester, target) = (grant.id, sanitize_line(&grant.requester), &grant.target);
        let reason = describe_reason(grant);
        let role = sanitize_line(&grant.role);
        let advice = format!(
            "If you did not expect this, stop it with `revolve breakglass end {id} --reason REASON`."
        );
        // The approval of an envelope gives nobody access, so it is not reported.
        let decision = if grant.envelope.is_some() { None } else { grant.decided.as_ref() };
        let approved = decision.map(|(approver, at)| {
            let (approver, period) = (sanitize_line(approver), self.describe_period(grant));
            let text = format!(
                "`{approver}` approved access for `{requester}` to `{target}` as `{role}` {period}. \
                 {advice} {reason}"
            );
            ("approved", *at, text)
        });
        let started = if grant.stage == GrantStage::Scheduled { None } else { grant.starts };
        let access = format!("The emergency access of `{requester}` to `{target}` (grant {id})");
        let started = started.map(|at| ("started", at, format!("{access} has started. {advice}")));
        let revealed = grant.revealed.map(|at| {
            (
                "seen",
                at,
                format!(
                    "`{requester}` has received the emergency login to `{target}` (grant {id}). {advice}"
                ),
            )
        });
        let may_still_work = grant.principal.is_some() && grant.proven_refused_at().is_none();
        let status = if may_still_work {
            "has expired or was stopped, and needs a review. No test has shown yet that its login is refused everywhere."
        } else {
            "has ended and needs a review."
        };
        let ended = grant.ended.as_ref().map(|(_, at)| ("over", *at, format!("{access} {status}")));
        let all = [approved, started, revealed, ended].into_iter().flatten();
        let described = all.map(|(step, since, text)| {
            let (object, next_step) = (format!("grant/{id}/{step}"), format!("revolve breakglass get {id}"));
            Finding::new(Kind::BreakglassUsed, object, since, text, next_step)
                .with_owners(owners.iter().cloned())
        });
        described.collect()
    }

    /// A grant that was taken without an approver, until it is reviewed.
    pub(crate) fn breakglass_unapproved(self, grant: &Grant) -> Option<Finding> {
        if !grant.without_approver {
            return None;
        }
        let owners = self.selected_owners_of_grant(grant)?;
        let Grant { id, target, duration, .. } = grant;
        let [requester, role] = [&grant.requester, &grant.role].map(|text| sanitize_line(text));
        let unreviewed = self.state.unreviewed_without_approver(&grant.requester);
        let is_blocking =
            unreviewed.len() >= caps::MAX_UNAPPROVED_GRANTS && self.state.has_target_that_requires_review();
        let consequence = if is_blocking {
            " Until then, targets with `breakGlassRequiresReview` refuse a further request without an \
             approver."
        } else {
            ""
        };
        let text = format!(
            "`{requester}` took the role `{role}` at `{target}` for {} without an approver. Check that \
             this was justified, and review the grant with `revolve breakglass review {id} --note NOTE` \
             once it has ended.{consequence} {}",
            describe_span(*duration),
            describe_reason(grant)
        );
        let next_step = if grant.stage == GrantStage::AwaitingReview {
            format!("revolve breakglass review {id} --note NOTE")
        } else {
            format!("revolve breakglass get {id}")
        };
        let finding =
            Finding::new(Kind::BreakglassUnapproved, format!("grant/{id}"), grant.requested, text, next_step);
        Some(finding.with_owners(owners))
    }

    /// Break-glass access should be reported on two channels, so that one broken or muted channel cannot hide it.
    pub(crate) fn breakglass_underreported(self, grant: &Grant) -> Option<Finding> {
        let is_active_breakglass =
            grant.lease.is_none() && grant.stage == GrantStage::Active && !grant.is_sealed();
        if !is_active_breakglass {
            return None;
        }
        let owners = self.selected_owners_of_grant(grant)?;
        let reports_grant = |notification: &&Notification| {
            let settings = &notification.settings;
            let selects_event = settings.events.is_empty() || settings.events.contains(&Kind::BreakglassUsed);
            let selects_target = || {
                FindingSearch { selector: &settings.selector, ..self }
                    .selected_owners_of_grant(grant)
                    .is_some()
            };
            // No channel can opt out of the finding about a grant without an approver.
            grant.without_approver || (selects_event && selects_target())
        };
        let channels = self.state.finding_channels().filter(reports_grant).count();
        let text = format!(
            "Grant {} gives emergency access to `{}`, and {} notification reports it. Use at least two, so \
             that one broken or muted channel cannot hide such access.",
            grant.id,
            grant.target,
            if channels == 0 { "no" } else { "only one" }
        );
        let next_step = "declare a notification with the event `breakglass-used`".to_owned();
        let object = format!("grant/{}/channels", grant.id);
        (channels < 2).then(|| {
            Finding::new(Kind::BreakglassQuiet, object, grant.requested, text, next_step).with_owners(owners)
        })
    }

    /// Roles that are requested repeatedly through break-glass access.
    pub(crate) fn breakglass_routine(self) -> impl Iterator<Item = Finding> + 'a {
        let window_start = Time(self.now.0.saturating_sub(caps::ROUTINE_GRANT_WINDOW.0));
        let mut requests: BTreeMap<(&TargetName, &str), Vec<Time>> = BTreeMap::new();
        for grant in self
            .state
            .grants()
            .values()
            .filter(|grant| grant.lease.is_none() && grant.requested >= window_start)
        {
            let was_granted = grant.expires.is_some();
            if was_granted && grant.envelope.is_none() && self.selector.matches_target(&grant.target) {
                requests.entry((&grant.target, &grant.role)).or_default().push(grant.requested);
            }
        }
        let is_for_all = self.selector.environments.is_empty() && self.selector.owners.is_empty();
        let frequent = requests
            .into_iter()
            .filter(move |(_, times)| is_for_all && times.len() > caps::ROUTINE_GRANT_THRESHOLD);
        frequent.map(|((target, role), times)| {
            let role = sanitize_line(role);
            let text = format!(
                "The role `{role}` at `{target}` was granted as emergency access {} times in 30 days, so \
                 it is being used for routine work.",
                times.len()
            );
            let next_step = "declare a lease template for this work (`revolve help leases`)".to_owned();
            let since = times.get(caps::ROUTINE_GRANT_THRESHOLD).copied().unwrap_or_default();
            Finding::new(Kind::BreakglassRoutine, format!("target/{target}/{role}"), since, text, next_step)
        })
    }

    pub(crate) fn grant_reviews(self, kind: Kind) -> impl Iterator<Item = Finding> + 'a {
        self.open_grants().filter_map(move |grant| self.grant_review(grant, kind))
    }

    /// An overdue review is critical, unless the grant is an envelope that was never opened. The finding is then sent again
    /// each time that the same person requests another grant.
    fn grant_review(self, grant: &Grant, kind: Kind) -> Option<Finding> {
        let (due, (_, ended_at)) = (grant.review_due_at()?, grant.ended.as_ref()?);
        let is_overdue = due <= self.now;
        let (actual_kind, since) =
            if is_overdue { (Kind::ReviewOverdue, due) } else { (Kind::GrantUnreviewed, *ended_at) };
        if actual_kind != kind {
            return None;
        }
        let owners = self.selected_owners_of_grant(grant)?;
        let (id, requester) = (grant.id, sanitize_line(&grant.requester));
        let mut text = format!(
            "The emergency access of `{requester}` to `{}` (grant {id}) has ended, and nobody has reviewed \
             it.",
            grant.target
        );
        let is_unopened = grant.envelope.is_some() && grant.opened_at().is_none();
        if is_unopened {
            text.push_str(" Its printed envelope no longer works.");
        }
        let is_later = |other: &&Grant| {
            other.requested >= due && self.state.is_same_person(&other.requester, &grant.requester)
        };
        // Leases sort after all break-glass grants.
        let requests = self.state.grants().values().take_while(|other| !other.id.is_lease());
        let later = Vec::from_iter(requests.filter(is_later).map(|other| other.id));
        if let Some(last) = later.last() {
            text = format!(
                "{text} `{requester}` has since requested grant {last}, so an approver or admin should \
                 review the earlier one now."
            );
        }
        if grant.envelope.is_none() && self.state.has_target_that_requires_review() {
            let start = if is_overdue {
                "Until it is reviewed".to_owned()
            } else {
                format!("If it is still not reviewed {}", self.describe_time(due))
            };
            text = format!(
                "{text} {start}, targets with `breakGlassRequiresReview` refuse any further request of \
                 `{requester}`."
            );
        }
        let next_step = format!("revolve breakglass review {id} --note NOTE");
        let mut finding =
            Finding::new(kind, format!("grant/{id}"), since, text, next_step).with_owners(owners);
        if is_overdue && !is_unopened {
            finding.severity = Severity::Critical;
            finding.revision += u32::try_from(later.len()).unwrap_or(0);
        }
        Some(finding)
    }

    /// How long a grant is valid, and from when if it starts later.
    fn describe_period(self, grant: &Grant) -> String {
        let start = grant.starts.map(|at| format!(", starting {}", self.describe_time(at)));
        format!("for {}{}", describe_span(grant.duration), start.unwrap_or_default())
    }
}

pub(super) fn describe_holders(envelope: &Envelope) -> String {
    let names = Vec::from_iter(envelope.holders.iter().map(|holder| holder.name.as_str())).join(", ");
    format!("Opening it takes {} of its key holders ({}).", envelope.threshold, sanitize_line(&names))
}

fn describe_reason(grant: &Grant) -> String {
    format!("The reason given is: {} ({})", sanitize_line(&grant.reason), sanitize_line(&grant.ticket))
}
