//! The conditions for break-glass without an approver.

use super::RequestGrant;
use crate::{
    State,
    apply::refuse,
    refusal::{Code, Refusal},
};

impl State {
    pub(super) fn check_without_approver(&self, request: &RequestGrant) -> Result<(), Refusal> {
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
        Ok(())
    }
}
