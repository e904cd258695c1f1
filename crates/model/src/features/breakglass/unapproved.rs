//! The conditions for break-glass without an approver.

use super::RequestGrant;
use crate::{
    State,
    apply::{join_with_spaces, refuse},
    caps,
    process::grant::Grant,
    refusal::{Code, Refusal},
};

impl State {
    pub(super) fn check_without_approver(&self, request: &RequestGrant, actor: &str) -> Result<(), Refusal> {
        let RequestGrant { target, role, duration, .. } = request;
        if request.starts.is_some() {
            return refuse(Code::InvalidRequest, "a grant for a later time always needs an approver");
        }
        let Some(policy) = &self.require_target(target)?.without_approver else {
            let message = format!("target `{target}` does not allow break-glass without an approver");
            return refuse(Code::ApproverRequired, message);
        };
        if !policy.roles.contains(role) || *duration > policy.max_ttl {
            return refuse(Code::ApproverRequired, format!("target `{target}` only allows {policy}"));
        }
        // A long incident may need another grant before anyone can review, but a chain of them must not become
        // standing access.
        let is_unreviewed = |grant: &&Grant| {
            grant.without_approver
                && !grant.stage.is_terminal()
                && self.may_be_same_person(&grant.requester, actor)
        };
        let unreviewed: Vec<_> = self.grants.values().filter(is_unreviewed).map(|grant| grant.id).collect();
        if unreviewed.len() >= caps::MAX_UNAPPROVED_GRANTS {
            let ids = join_with_spaces(unreviewed.iter());
            let message = format!("your earlier grants without an approver are not reviewed yet: {ids}");
            return refuse(Code::ReviewMissing, message);
        }
        Ok(())
    }
}
