//! Which values a restored cluster does not serve. Applications may have a newer value, and would drop it for the restored
//! one. Only a test at the target after the confirmation, or a rotation, shows that they do not.

use crate::{
    State,
    ledger::{LoginCheck, RestoreRecord},
    level::Level,
    name::CredentialName,
    process::rotation::{Rotation, RotationStage, TargetChange},
    resource::{credential::Credential, target::Target},
};

/// Who would receive a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretReader {
    Application,
    /// An admin gets untested values too, and may need one to repair the target so that the test can run.
    Admin,
}

impl State {
    /// Why applications and stores do not get the credential, or `None` if they do.
    #[must_use]
    pub fn reason_to_withhold(&self, credential: &Credential) -> Option<String> {
        self.reason_to_withhold_from(SecretReader::Application, credential)
    }

    #[must_use]
    pub fn reason_to_withhold_from(&self, reader: SecretReader, credential: &Credential) -> Option<String> {
        let restore = self.restoration().get(&0)?;
        let rotation = credential.rotation.and_then(|id| self.rotations().get(&id));
        if self.has_key_ring(credential) {
            return self.reason_to_withhold_ring(restore, credential, rotation);
        }
        let name = &credential.name;
        let is_refused = self.may_lack_replacements() && self.is_current_refused(credential);
        if self.has_lost_replacement(credential) {
            return Some(format!(
                "a restore lost the value that has replaced that of `{name}`: rotate the credential"
            ));
        }
        let interrupted = rotation.filter(|it| restore.is_from_archive && it.started < restore.at);
        let may_be_outdated = if credential.current.is_none() {
            interrupted.is_some() || (self.is_observing() && restore.is_from_archive)
        } else {
            let is_being_replaced = !credential.strategy.has_overlap()
                && rotation.is_some_and(|it| it.stage == RotationStage::Publish);
            self.is_observing() && (is_being_replaced || is_refused)
        };
        if may_be_outdated {
            return Some(newer_value_reason(credential));
        }
        if reader == SecretReader::Admin {
            return None;
        }
        if self.is_observing() && (self.may_lack_replacements() || restore.is_rehearsal) {
            return Some(format!("{}, whose restore is not confirmed", newer_value_reason(credential)));
        }
        if self.current_login_check(credential).is_some_and(|check| check.is_awaited) {
            return Some(format!("{}, whose own has not passed a test yet", newer_value_reason(credential)));
        }
        let rotation = interrupted.filter(|rotation| self.may_have_published(credential, rotation))?;
        Some(format!("{}, until {} has published it again", newer_value_reason(credential), rotation.id))
    }

    /// Why the credential has no value and how it gets one, if a restore has lost its current version.
    #[must_use]
    pub fn explain_lost_secret(&self, name: &CredentialName) -> Option<String> {
        self.lost().get(name)?;
        let advice = match self.open_rotation_of(name) {
            None => "Rotate the credential to get a new one.".to_owned(),
            Some(Rotation { id, stage: RotationStage::Quarantined, .. }) => format!(
                "Its rotation has stopped, so no application can start. Read why with `revolve rotation get {id}`, \
                 and then run `revolve rotation retry {id}`."
            ),
            Some(Rotation { id, .. }) => format!("See `revolve rotation get {id}` for its replacement."),
        };
        Some(format!("The secret of `{name}` is not in the backup that was restored. {advice}"))
    }

    /// The checks of the current versions that a confirmed restore withholds until a test is conclusive.
    pub fn awaited_login_checks(&self) -> impl Iterator<Item = &LoginCheck> {
        let is_current = |check: &&LoginCheck| {
            self.credentials().get(&check.credential).is_some_and(|row| row.current == Some(check.version))
        };
        self.login_checks()
            .marked()
            .map(|(_, check)| check)
            .filter(|check| check.is_awaited)
            .filter(is_current)
    }

    /// The steps after `install` do not wait for the archive, so applications may have the candidate although the old
    /// version still works.
    fn may_have_published(&self, credential: &Credential, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        let is_manual = self.targets().get(&credential.target).is_some_and(Target::is_manual);
        // A rotation that is back in `prepare` has discarded a candidate.
        let is_installing = matches!(
            rotation.stage,
            RotationStage::Prepare | RotationStage::Install | RotationStage::Uncertain
        );
        let may_be_installed = matches!(rotation.stage, RotationStage::Verify | RotationStage::Publish)
            || (is_installing && rotation.target_change != TargetChange::NotYet && !is_manual);
        may_be_installed && rotation.to != credential.current
    }

    fn reason_to_withhold_ring(
        &self,
        restore: &RestoreRecord,
        credential: &Credential,
        rotation: Option<&Rotation>,
    ) -> Option<String> {
        let name = &credential.name;
        if let Some(finding) = self.lost_data_key(credential) {
            return Some(format!(
                "a restore lost a key of `{name}` that encrypts data: save it from an application, and close finding {finding}"
            ));
        }
        let is_replacing = !self.is_observing()
            && rotation.is_some_and(|it| it.completed_stages.contains(RotationStage::Install));
        if self.lost().contains(name) && !is_replacing {
            return Some(format!("a restore lost the key of `{name}`: rotate the credential"));
        }
        let may_lack_keys = restore.is_from_archive || restore.accepted_loss.is_some();
        (self.is_observing() && (may_lack_keys || credential.key_ring_policy().encrypts_data))
            .then(|| newer_value_reason(credential))
    }
}

fn newer_value_reason(credential: &Credential) -> String {
    format!("applications may have a newer value of `{}` than the restored cluster", credential.name)
}
