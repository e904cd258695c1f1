//! Findings about calls at gates that wait for approval.

use super::{Finding, Kind, derive::FindingSearch, sanitize_line};
use crate::process::approval::{ApprovalStage, GatedCall};

impl<'a> FindingSearch<'a> {
    /// Omits the call's arguments, because findings are sent to chat channels and every role can read them.
    pub(super) fn approvals_waiting(self) -> impl Iterator<Item = Finding> + 'a {
        let rows = self.state.approvals.values();
        rows.filter(move |row| row.stage == ApprovalStage::Waiting && row.is_open(self.now)).filter_map(
            move |row| {
                let GatedCall { identity, task, listener, target, what, .. } = &row.call;
                let targets = &self.selector.targets;
                let is_at_target = targets.is_empty() || targets.iter().any(|name| name.as_str() == target);
                let owner = &self
                    .state
                    .identities
                    .get(identity)
                    .filter(|it| is_at_target && self.selects_identity(it))?
                    .owner;
                let (what, listener, task) =
                    (sanitize_line(what), sanitize_line(listener), sanitize_line(task));
                let text = format!(
                    "`{identity}` requests approval for one call at `{listener}` for task `{task}`: {what}"
                );
                let (object, next) =
                    (format!("approval/{}", row.id), format!("revolve approval approve {}", row.id));
                Some(
                    Finding::new(Kind::ApprovalWaiting, object, row.requested, text, next)
                        .with_owners([owner.clone()]),
                )
            },
        )
    }
}
