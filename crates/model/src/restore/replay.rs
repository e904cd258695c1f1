//! Frozen: the rules of backups and restores that feature levels 2 and 6 have replaced. They only serve clusters and logs
//! below those levels.

use crate::{
    State,
    apply::refuse,
    level::Level,
    refusal::{Code, Refusal},
};

impl State {
    /// Whether no login is checked now, because level 1 checks logins only during an unconfirmed restore.
    pub(super) fn skips_login_checks_below_level_2(&self) -> bool {
        self.level() < Level::SECOND && !self.is_observing()
    }

    pub(super) fn refuse_periodic_checks_below_level_2(&self) -> Result<(), Refusal> {
        if self.skips_login_checks_below_level_2() {
            return refuse(
                Code::NotObserving,
                "nothing is looked at: the restore was confirmed, or there was none",
            );
        }
        Ok(())
    }

    /// A restored state cannot be restored again until it is confirmed.
    pub(super) fn refuse_second_restore_below_level_6(&self) -> Result<(), Refusal> {
        if self.level() < Level::SIXTH && self.is_observing() {
            return refuse(Code::Observing, "the state was put back already, and is not confirmed yet");
        }
        Ok(())
    }

    /// Only a restore from the archive counts, and not one with an accepted loss.
    pub(super) fn may_lack_replacements_below_level_6(&self) -> bool {
        self.restoration().get(&0).is_some_and(|restore| restore.is_from_archive)
    }

    /// Whether a value counts as replaced by a lost one even if an open rotation is overwriting it.
    pub(super) fn ignores_overwrites_below_level_6(&self) -> bool {
        self.level() < Level::SIXTH
    }

    /// Whether the steps after `install` wait for the archive as `install` does.
    pub(super) fn awaits_archive_after_install_below_level_6(&self) -> bool {
        self.level() < Level::SIXTH
    }
}
