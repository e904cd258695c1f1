//! Frozen: the rule of the engine that feature level 3 has replaced. It only serves clusters and logs below that level.

use crate::{State, command::Command, level::Level};

impl State {
    /// Whether the refusal of a command that is not audited stays out of the audit log too.
    pub(super) fn skips_refusal_audit_below_level_3(&self, command: &Command) -> bool {
        self.level().max(command.level()) < Level::THIRD
    }
}
