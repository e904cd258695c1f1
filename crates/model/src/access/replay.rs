//! Frozen: the rules of access that later feature levels have replaced. They only serve clusters and logs below levels 2,
//! 4, 5 and 6.

use super::token::IssueToken;
use crate::{State, level::Level, outcome::CommandOutcome};

/// What a limited token is advised to do, because an admin cannot declare teams yet.
pub(super) const TEAM_ADVICE_BELOW_LEVEL_6: &str =
    "until all nodes run the new version, that needs a target that has only this team's credentials";
/// Why every subscription by labels or targets can cover the credentials of other teams.
pub(super) const UNRESTRICTED_SUBSCRIPTION_BELOW_LEVEL_6: &str = "not all nodes run the new version";

impl IssueToken {
    /// Prunes exchanged tokens even if the command is refused. Level 1 does not store the issuer.
    pub(super) fn issue_below_level_4(&self, state: &mut State, actor: &str) -> CommandOutcome {
        state.prune_exchanged_tokens();
        let scoped_roles = self.admit(state, actor)?;
        let issued_by = if state.level() < Level::SECOND { "" } else { actor };
        Ok(self.store(state, issued_by, scoped_roles))
    }
}

impl State {
    /// Whether even a session cannot be revoked while no other admin token without an expiry is left.
    pub(super) fn protects_admin_sessions_below_level_5(&self) -> bool {
        self.level() < Level::FIFTH
    }
}
