//! Refuses a person's break-glass request while their earlier grants lack a review, if the target requires that. It is the
//! default only in a cluster that runs at, or was upgraded from, a feature level that always required it.

use super::RequestGrant;
use crate::{
    State,
    apply::{join_with_spaces, refuse},
    caps,
    level::Level,
    name::GrantId,
    process::grant::{Grant, GrantStage},
    refusal::{Code, Refusal},
    resource::target::Target,
    time::Time,
};

impl Grant {
    pub(super) fn review_due_at(&self) -> Option<Time> {
        if self.stage != GrantStage::AwaitingReview {
            return None;
        }
        let (_, ended_at) = self.ended.as_ref()?;
        Some(ended_at.plus(caps::GRANT_REVIEW_DEADLINE))
    }
}

impl State {
    #[must_use]
    pub fn requires_review(&self, target: &Target) -> bool {
        target.requires_review.unwrap_or_else(|| self.requires_reviews_by_default())
    }

    pub(super) fn has_target_that_requires_review(&self) -> bool {
        self.targets().values().any(|it| !it.break_glass_roles.is_empty() && self.requires_review(it))
    }

    pub(super) fn check_reviews(&self, request: &RequestGrant, actor: &str) -> Result<(), Refusal> {
        if !self.requires_review(self.require_target(&request.target)?) {
            return Ok(());
        }
        let unapproved =
            if request.without_approver { self.unreviewed_without_approver(actor) } else { Vec::new() };
        if unapproved.len() >= caps::MAX_UNAPPROVED_GRANTS {
            let ids = join_with_spaces(unapproved.iter());
            let message = format!("your earlier grants without an approver are not reviewed yet: {ids}");
            return refuse(Code::ReviewMissing, message);
        }
        let is_overdue = |grant: &&Grant| {
            grant.envelope.is_none() && grant.review_due_at().is_some_and(|at| at <= self.now())
        };
        // From feature level 6 on, the block also follows a directory's renames.
        let is_own = |grant: &&Grant| {
            self.is_same_person(&grant.requester, actor)
                || (self.level() >= Level::SIXTH && self.may_be_same_person(&grant.requester, actor))
        };
        self.grants().values().filter(is_overdue).find(is_own).map_or(Ok(()), |grant| {
            let message = format!("{} was yours and has ended, and nobody has reviewed it", grant.id);
            refuse(Code::ReviewMissing, message)
        })
    }

    pub(super) fn unreviewed_without_approver(&self, person: &str) -> Vec<GrantId> {
        let is_unreviewed = |grant: &&Grant| {
            grant.without_approver
                && !grant.stage.is_terminal()
                && self.may_be_same_person(&grant.requester, person)
        };
        self.grants()
            .values()
            .take_while(|grant| !grant.id.is_lease())
            .filter(is_unreviewed)
            .map(|grant| grant.id)
            .collect()
    }
}
