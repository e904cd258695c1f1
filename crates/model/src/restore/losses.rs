//! What a restore has lost, and how the restored cluster keeps that from doing harm.

use std::collections::{BTreeMap, BTreeSet};

use super::ReplaySummary;
use crate::{
    State,
    apply::refuse,
    feed::event::RevocationSubject,
    finding::{Kind, RecordedFinding},
    ledger::LoginCheck,
    level::Level,
    name::{CredentialName, FindingId},
    note::note,
    process::{
        JobProcess as _,
        attempt::{Job, Liveness},
        rotation::{Rotation, RotationOrder, RotationStage},
    },
    refusal::{Code, Refusal},
    resource::{
        ResourceKind,
        credential::{Credential, Strategy, Version, VersionState},
        target::Target,
    },
    time::Time,
};

/// How many version numbers of a credential are skipped if applications may have versions that a restore has lost.
pub(super) const SKIPPED_VERSIONS: u32 = 100;

impl State {
    /// Records a finding for each loss that needs a person, and fills in [`ReplaySummary::reopened`].
    pub(super) fn record_losses(
        &mut self,
        summary: &mut ReplaySummary,
        declared_by: &BTreeMap<String, BTreeSet<String>>,
    ) {
        for (name, number) in summary.lost.iter().chain(&summary.unproven) {
            let credential = self.credentials().get(name);
            let principal =
                self.versions().get(&(name.clone(), *number)).map_or("", |it| it.principal.as_str());
            let advice = match credential {
                Some(credential) if credential.key_ring_policy().encrypts_data => {
                    note!(KeepOnlyCopy)
                }
                Some(credential) if self.has_key_ring(credential) => note!(RotateCredential),
                Some(_) | None => {
                    note!(RemoveAtTarget, principal)
                }
            };
            let owners = self.owners_of(credential.map(|credential| &credential.identity));
            let text = note!(VersionLost, name, number, advice);
            self.record_finding(Kind::SecretLost, version_object(name, *number), text, owners);
        }
        for subject in &summary.leaks {
            let text = note!(IncidentLost, subject);
            self.record_finding(Kind::SecretLeaked, subject.clone(), text, Vec::new());
        }
        for resource in summary
            .declarations
            .iter()
            .filter(|it| self.may_have_withdrawn_access(it))
            .cloned()
            .collect::<Vec<_>>()
        {
            let may_have_secret = resource.starts_with("target/") || resource.starts_with("store/");
            let text = match declared_by.get(&resource) {
                Some(people) if may_have_secret => {
                    note!(
                        SupplierLost,
                        resource,
                        Vec::from_iter(people.iter().map(String::as_str)).join("`, `")
                    )
                }
                Some(_) | None => note!(DeclarationLost, resource),
            };
            self.record_finding(Kind::PrivilegeGrown, resource.clone(), text, Vec::new());
            summary.reopened.push(resource);
        }
    }

    /// Whether the lost change of `resource` may have withdrawn access. Creating one cannot do so, unless it is a policy.
    fn may_have_withdrawn_access(&self, resource: &str) -> bool {
        match resource.split_once('/').and_then(|(kind, _)| ResourceKind::named(kind)) {
            Some(ResourceKind::Policy) => true,
            Some(ResourceKind::Schedule | ResourceKind::Freeze) | None => false,
            Some(_) => self.generation_of(resource) > 0,
        }
    }

    /// Refuses to report that `subject` has nothing left to revoke while a value that a restore has lost may still work.
    pub(crate) fn check_nothing_lost(&self, subject: &RevocationSubject) -> Result<(), Refusal> {
        if !self.keeps_evidence() {
            return Ok(());
        }
        let is_covered = |object: &str| {
            let is_of = |name: &CredentialName| object.starts_with(&format!("version/{name}@"));
            match subject {
                RevocationSubject::Version(name, number) => object == version_object(name, *number),
                RevocationSubject::Credential(name) => is_of(name),
                RevocationSubject::Credentials(names) => names.iter().any(is_of),
                RevocationSubject::Identity(name) => {
                    self.credentials().values().any(|it| it.identity == *name && is_of(&it.name))
                }
                RevocationSubject::Grant(_) => false,
            }
        };
        let lost = self.findings().values().rfind(|it| it.kind == Kind::SecretLost && is_covered(&it.object));
        match lost {
            Some(finding) => refuse(Code::NothingToRevoke, note!(SecretNotRevocable, subject, finding.text)),
            None => Ok(()),
        }
    }

    /// Closes the findings of lost versions that the published one has overwritten at the target.
    pub(crate) fn close_replaced_losses(&mut self, name: &CredentialName, published: u32) {
        if !self.keeps_evidence() {
            return;
        }
        let was_restored = self.timeline_id() > 0;
        if !was_restored {
            return;
        }
        let Some(credential) = self.credentials().get(name) else { return };
        let user = self.versions().get(&(name.clone(), published)).map(|version| &version.principal);
        let is_replaced = |principal: &String| match credential.strategy {
            _ if self.has_key_ring(credential) => !credential.key_ring_policy().encrypts_data,
            Strategy::Overlapping { .. } => false,
            Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } => Some(principal) == user,
        };
        let replaced = self.versions_of(name).filter(|it| it.is_destroyed() && is_replaced(&it.principal));
        let replaced = Vec::from_iter(replaced.map(|it| (it.number, it.lost_as().is_some())));
        let replacement = (!issues_keys(credential)).then(|| replacement_object(name));
        for &(number, was_in_use) in &replaced {
            self.close_finding(Kind::SecretLost, &version_object(name, number));
            if was_in_use {
                self.update_version(&(name.clone(), number), |it| it.evidence_mut().lost_as = None);
            }
        }
        if let Some(object) = replacement {
            self.close_finding(Kind::SecretLost, &object);
        }
    }

    /// The open finding about a version that a restore has lost while applications may have been using it. Until a person
    /// closes that finding or a rotation replaces the password, the value may still work.
    pub(crate) fn open_loss_of(&self, version: &Version) -> Option<FindingId> {
        version.lost_as()?;
        let object = version_object(&version.credential, version.number);
        self.recorded_finding(Kind::SecretLost, &object).map(|finding| finding.id)
    }

    /// Ends the test logins of a restore, and records the credentials whose replacement it may have lost. A replacement does
    /// not wait for the archive, so that is possible if the current value is refused, or if the target issues keys and a
    /// replacement had begun.
    pub(super) fn conclude_restore_checks(&mut self) {
        let restored_at =
            if self.may_lack_replacements() { self.restoration().get(&0).map(|it| it.at) } else { None };
        let was_replacing = |rotation: &Rotation| {
            Some(rotation.started) < restored_at
                && (rotation.is_urgent() || rotation.order == RotationOrder::RevokeFirst)
                && rotation.order != RotationOrder::RevokeOnly
                && !rotation.completed_stages.contains(RotationStage::Install)
        };
        let may_be_replaced = |credential: &&Credential| {
            let rotation = credential.rotation.and_then(|id| self.rotations().get(&id));
            let is_overwritten =
                self.is_being_overwritten(credential) && !self.ignores_overwrites_below_level_6();
            if restored_at.is_none() || self.has_key_ring(credential) || is_overwritten {
                return false;
            }
            let has_installed =
                rotation.is_some_and(|it| it.completed_stages.contains(RotationStage::Install));
            let is_refused_without_cause = self.is_current_refused(credential) && !has_installed;
            let may_have_lost_key = issues_keys(credential) && rotation.is_some_and(was_replacing);
            is_refused_without_cause || may_have_lost_key
        };
        let replaced: Vec<Credential> =
            self.credentials().values().filter(may_be_replaced).cloned().collect();
        let refused = replaced.iter().filter(|credential| self.is_current_refused(credential));
        let refusals = refused.filter_map(|credential| self.current_login_check(credential)).cloned();
        // The refusals come last, so that they overwrite the awaited check of the same version.
        let awaited = self.credentials().values().filter_map(|credential| self.awaited_check(credential));
        let kept: Vec<_> = awaited.chain(refusals).collect();
        self.clear_login_checks();
        for check in kept {
            self.restore.login_checks.put((check.credential.clone(), check.version), check);
        }
        for credential in replaced {
            self.record_lost_replacement(&credential);
        }
    }

    /// A placeholder that withholds the current version until it passes a test after the confirmation. An earlier test does
    /// not count, because the original cluster may have replaced the version since. Manual targets cannot be tested.
    fn awaited_check(&self, credential: &Credential) -> Option<LoginCheck> {
        if self.level() < Level::SIXTH {
            return None;
        }
        let is_manual = self.targets().get(&credential.target).is_some_and(Target::is_manual);
        if !self.may_lack_replacements() || is_manual || self.has_key_ring(credential) {
            return None;
        }
        let version = self.versions().get(&(credential.name.clone(), credential.current?))?;
        (version.state == VersionState::Active).then(|| LoginCheck {
            credential: credential.name.clone(),
            version: version.number,
            at: Time(0),
            found: Liveness::Unknown,
            note: String::new(),
            stores: String::new(),
            is_awaited: true,
            is_repair_due: false,
        })
    }

    /// Whether an open rotation explains why the target refuses the current version. It will publish or roll back.
    pub(super) fn is_being_overwritten(&self, credential: &Credential) -> bool {
        let rotation = credential.rotation.and_then(|id| self.rotations().get(&id));
        !credential.strategy.has_overlap()
            && rotation.is_some_and(|it| it.to.is_some() && it.to != credential.current)
    }

    /// Whether the original cluster may have replaced values that this state does not know about. A complete ledger names
    /// every replacement, but the archive and a data directory may lack the last moments.
    pub(super) fn may_lack_replacements(&self) -> bool {
        if self.level() < Level::SIXTH {
            return self.may_lack_replacements_below_level_6();
        }
        self.restoration()
            .get(&0)
            .is_some_and(|restore| restore.is_from_archive || restore.accepted_loss.is_some())
    }

    pub(super) fn record_lost_replacement(&mut self, credential: &Credential) {
        let Credential { name, target, identity, .. } = credential;
        let advice =
            if issues_keys(credential) { note!(RotateAndRemoveKeys, target) } else { note!(RotateWhenReady) };
        let text = note!(ReplacementLost, name, advice);
        let owners = self.owners_of(Some(identity));
        self.record_finding(Kind::SecretLost, replacement_object(name), text, owners);
    }

    /// The credential whose next rotation resolves this finding.
    pub(crate) fn credential_with_lost_replacement(
        &self,
        finding: &RecordedFinding,
    ) -> Option<&CredentialName> {
        let name =
            finding.object.strip_prefix("version/")?.strip_suffix("@lost")?.parse::<CredentialName>().ok()?;
        let credential = self.credentials().get(&name)?;
        (!issues_keys(credential) || self.has_lost_replacement(credential)).then_some(&credential.name)
    }

    pub(super) fn current_login_check(&self, credential: &Credential) -> Option<&LoginCheck> {
        self.login_checks().get(&(credential.name.clone(), credential.current?))
    }

    /// Whether the last test login with the current version failed.
    #[must_use]
    pub fn is_current_refused(&self, credential: &Credential) -> bool {
        self.current_login_check(credential)
            .is_some_and(|it| matches!(it.found, Liveness::Refused | Liveness::Absent))
    }

    /// The number that follows a credential's last version. Applications must never see two values with one number.
    pub(crate) fn version_after(&self, last: &Version) -> u32 {
        let restore = self.restoration().get(&0);
        let may_lack_later = restore.is_some_and(|it| {
            it.is_from_archive && (last.created <= it.at || self.is_recorded_as_lost(last))
        });
        last.number.saturating_add(1 + if may_lack_later { SKIPPED_VERSIONS } else { 0 })
    }

    /// From level 6 on, an application can report a lost key, whose row is then newer than the restore.
    fn is_recorded_as_lost(&self, version: &Version) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        self.lost().get(&version.credential).is_some_and(|it| it.version == version.number)
    }

    /// The open finding about a lost key of this ring that encrypts data.
    pub(super) fn lost_data_key(&self, credential: &Credential) -> Option<FindingId> {
        if self.timeline_id() == 0 || !credential.key_ring_policy().encrypts_data {
            return None;
        }
        let prefix = format!("version/{}@", credential.name);
        let mut findings = self.findings().values();
        findings.find(|it| it.kind == Kind::SecretLost && it.object.starts_with(&prefix)).map(|it| it.id)
    }

    /// Whether this job could remove the last copy of a lost key from a store.
    pub(crate) fn is_awaiting_key_recovery(&self, job: Job) -> bool {
        let Job::Rotation(id) = job else { return false };
        let credential = self.rotations().get(&id).and_then(|it| self.credentials().get(&it.credential));
        credential.is_some_and(|credential| self.lost_data_key(credential).is_some())
    }

    pub(crate) fn forget_lost_secret(&mut self, credential: &CredentialName) {
        self.restore.lost.remove(credential);
    }
}

impl Version {
    pub(super) fn lost_as(&self) -> Option<VersionState> {
        self.evidence.as_ref()?.lost_as
    }
}

/// Whether the target issues each value as a separate key, so that a new one does not overwrite the others.
pub(super) const fn issues_keys(credential: &Credential) -> bool {
    matches!(credential.strategy, Strategy::Overlapping { .. })
}

pub(super) fn replacement_object(name: &CredentialName) -> String {
    format!("version/{name}@lost")
}

fn version_object(name: &CredentialName, number: u32) -> String {
    format!("version/{name}@{number}")
}
