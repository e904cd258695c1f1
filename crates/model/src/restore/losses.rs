//! What a restore has lost, and how the restored cluster keeps that from doing harm.

use super::ReplaySummary;
use crate::{
    State,
    apply::refuse,
    feed::event::RevocationSubject,
    finding::Kind,
    ledger::LoginCheck,
    name::{CredentialName, FindingId},
    process::{
        JobProcess as _,
        attempt::{Job, Liveness},
        rotation::{Rotation, RotationOrder, RotationStage},
    },
    refusal::{Code, Refusal},
    resource::{
        ResourceKind,
        credential::{Credential, Strategy, Version},
    },
};

/// How many version numbers of a credential are skipped if applications may have versions that a restore has lost.
const SKIPPED_VERSIONS: u32 = 100;

impl State {
    /// Records a finding for each loss that needs a person, and drops from the summary what no longer matters.
    pub(super) fn record_losses(&mut self, summary: &mut ReplaySummary) {
        for (name, number) in summary.lost.iter().chain(&summary.unproven) {
            let credential = self.credentials.get(name);
            let principal =
                self.versions.get(&(name.clone(), *number)).map_or("", |it| it.principal.as_str());
            let advice = match credential {
                Some(credential) if credential.key_ring_policy().encrypts_data => {
                    "Applications may have the only copy. They keep their keys, and rotations wait, until you close this finding"
                        .to_owned()
                }
                Some(credential) if self.has_key_ring(credential) => "Rotate the credential".to_owned(),
                Some(_) | None => {
                    format!("Its target may still accept it for `{principal}`: remove it there")
                }
            };
            let owners = self.owners_of(credential.map(|credential| &credential.identity));
            let text = format!("`{name}@{number}` was lost in a restore. {advice}");
            self.record_finding(Kind::SecretLost, version_object(name, *number), text, owners);
        }
        for subject in &summary.leaks {
            let text = format!(
                "`{subject}` has leaked, and a restore has lost the incident: check that it has ended"
            );
            self.record_finding(Kind::SecretLeaked, subject.clone(), text, Vec::new());
        }
        for resource in summary
            .declarations
            .iter()
            .filter(|it| self.may_have_withdrawn_access(it))
            .cloned()
            .collect::<Vec<_>>()
        {
            let text = format!(
                "a restore has lost a change of `{resource}`, which may have withdrawn access: apply its current declaration"
            );
            self.record_finding(Kind::PrivilegeGrown, resource.clone(), text, Vec::new());
            summary.reopened.push(resource);
        }
    }

    /// A resource that was created after the backup withdraws nothing, unless it is a policy.
    fn may_have_withdrawn_access(&self, resource: &str) -> bool {
        match resource.split_once('/').and_then(|(kind, _)| ResourceKind::named(kind)) {
            Some(ResourceKind::Policy) => true,
            Some(ResourceKind::Schedule | ResourceKind::Freeze) | None => false,
            Some(_) => self.generation_of(resource) > 0,
        }
    }

    /// Refuses to report that `subject` has nothing left to revoke while a value that a restore has lost may still work.
    pub(crate) fn check_nothing_lost(&self, subject: &RevocationSubject) -> Result<(), Refusal> {
        let is_covered = |object: &str| {
            let is_of = |name: &CredentialName| object.starts_with(&format!("version/{name}@"));
            match subject {
                RevocationSubject::Version(name, number) => object == version_object(name, *number),
                RevocationSubject::Credential(name) => is_of(name),
                RevocationSubject::Credentials(names) => names.iter().any(is_of),
                RevocationSubject::Identity(name) => {
                    self.credentials.values().any(|it| it.identity == *name && is_of(&it.name))
                }
                RevocationSubject::Grant(_) => false,
            }
        };
        let lost = self.findings.values().rfind(|it| it.kind == Kind::SecretLost && is_covered(&it.object));
        match lost.filter(|_| self.keeps_evidence()) {
            Some(finding) => {
                refuse(Code::NothingToRevoke, format!("cannot revoke {subject}: {}", finding.text))
            }
            None => Ok(()),
        }
    }

    /// Closes the findings of lost versions that the published one has overwritten at the target.
    pub(crate) fn close_replaced_losses(&mut self, name: &CredentialName, published: u32) {
        let Some(credential) =
            self.credentials.get(name).filter(|_| self.keeps_evidence() && self.timeline() > 0)
        else {
            return;
        };
        let user = self.versions.get(&(name.clone(), published)).map(|version| &version.principal);
        let is_replaced = |principal: &String| match credential.strategy {
            _ if self.has_key_ring(credential) => !credential.key_ring_policy().encrypts_data,
            Strategy::Overlapping { .. } => false,
            Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } => Some(principal) == user,
        };
        let replaced = self.versions_of(name).filter(|it| it.is_destroyed() && is_replaced(&it.principal));
        let replacement = (!issues_keys(credential)).then(|| replacement_object(name));
        for object in
            replaced.map(|it| version_object(name, it.number)).chain(replacement).collect::<Vec<_>>()
        {
            self.close_finding(Kind::SecretLost, &object);
        }
    }

    /// Ends the test logins of a restore. A replacement does not wait for the archive, so a value that is refused after a
    /// restore from there may have a lost one. So may a target that issues keys, if a replacement had begun.
    pub(super) fn conclude_restore_checks(&mut self) {
        let restored_at = self.restoration.get(&0).filter(|restore| restore.is_from_archive).map(|it| it.at);
        let was_replacing = |rotation: &Rotation| {
            Some(rotation.started) < restored_at
                && (rotation.is_urgent() || rotation.order == RotationOrder::RevokeFirst)
                && rotation.order != RotationOrder::RevokeOnly
                && !rotation.completed_stages.contains(RotationStage::Install)
        };
        let may_be_replaced = |credential: &&Credential| {
            let rotation = credential.rotation.and_then(|id| self.rotations.get(&id));
            restored_at.is_some()
                && !self.has_key_ring(credential)
                && (self.is_current_refused(credential)
                    && rotation.is_none_or(|it| !it.completed_stages.contains(RotationStage::Install))
                    || issues_keys(credential) && rotation.is_some_and(was_replacing))
        };
        let replaced: Vec<Credential> = self.credentials.values().filter(may_be_replaced).cloned().collect();
        let refused = replaced.iter().filter(|credential| self.is_current_refused(credential));
        let refusals: Vec<_> =
            refused.filter_map(|credential| self.current_login_check(credential)).cloned().collect();
        self.clear_login_checks();
        for check in refusals {
            self.login_checks.put((check.credential.clone(), check.version), check);
        }
        for credential in replaced {
            let Credential { name, target, identity, .. } = &credential;
            let advice = if issues_keys(&credential) {
                format!("Rotate the credential, and remove any key at `{target}` that Revolve does not know")
            } else {
                "Applications keep what they have until you rotate the credential".to_owned()
            };
            let text = format!("a replacement of `{name}` may have been lost in a restore. {advice}");
            let owners = self.owners_of(Some(identity));
            self.record_finding(Kind::SecretLost, replacement_object(name), text, owners);
        }
    }

    fn current_login_check(&self, credential: &Credential) -> Option<&LoginCheck> {
        self.login_checks.get(&(credential.name.clone(), credential.current?))
    }

    fn is_current_refused(&self, credential: &Credential) -> bool {
        self.current_login_check(credential)
            .is_some_and(|it| matches!(it.found, Liveness::Refused | Liveness::Absent))
    }

    /// The number that follows a credential's last version. Applications must never see two values with one number.
    pub(crate) fn version_after(&self, last: &Version) -> u32 {
        let restore = self.restoration.get(&0);
        let may_lack_later = restore.is_some_and(|it| it.is_from_archive && last.created <= it.at);
        last.number.saturating_add(1 + if may_lack_later { SKIPPED_VERSIONS } else { 0 })
    }

    /// The open finding about a lost key of this ring that encrypts data.
    fn lost_data_key(&self, credential: &Credential) -> Option<FindingId> {
        if self.timeline() == 0 || !credential.key_ring_policy().encrypts_data {
            return None;
        }
        let prefix = format!("version/{}@", credential.name);
        let mut findings = self.findings.values();
        findings.find(|it| it.kind == Kind::SecretLost && it.object.starts_with(&prefix)).map(|it| it.id)
    }

    /// Whether this job could remove the last copy of a lost key from a store.
    pub(crate) fn is_awaiting_key_recovery(&self, job: Job) -> bool {
        let Job::Rotation(id) = job else { return false };
        let credential = self.rotations.get(&id).and_then(|it| self.credentials.get(&it.credential));
        credential.is_some_and(|credential| self.lost_data_key(credential).is_some())
    }

    /// Why a restored cluster does not serve a credential: applications may have a newer value, and would drop it.
    #[must_use]
    pub fn reason_to_withhold(&self, credential: &Credential) -> Option<String> {
        let (restore, name) = (self.restoration.get(&0)?, &credential.name);
        let rotation = credential.rotation.and_then(|id| self.rotations.get(&id));
        let unconfirmed =
            || format!("applications may have a newer value of `{name}` than the restored cluster");
        if !self.has_key_ring(credential) {
            let is_refused = restore.is_from_archive && self.is_current_refused(credential);
            if is_refused && self.recorded_finding(Kind::SecretLost, &replacement_object(name)).is_some() {
                return Some(format!(
                    "a restore lost the value that has replaced that of `{name}`: rotate the credential"
                ));
            }
            if credential.current.is_none() {
                let was_replacing =
                    restore.is_from_archive && rotation.is_some_and(|it| it.started < restore.at);
                return (was_replacing || self.is_observing() && restore.is_from_archive).then(unconfirmed);
            }
            let is_being_replaced = !credential.strategy.has_overlap()
                && rotation.is_some_and(|it| it.stage == RotationStage::Publish);
            let is_unchecked = restore.is_from_archive && self.current_login_check(credential).is_none();
            return (self.is_observing() && (is_being_replaced || is_refused || is_unchecked))
                .then(unconfirmed);
        }
        if let Some(finding) = self.lost_data_key(credential) {
            return Some(format!(
                "a restore lost a key of `{name}` that encrypts data: save it from an application, and close finding {finding}"
            ));
        }
        let is_replacing = !self.is_observing()
            && rotation.is_some_and(|it| it.completed_stages.contains(RotationStage::Install));
        if self.lost.contains(name) && !is_replacing {
            return Some(format!("a restore lost the key of `{name}`: rotate the credential"));
        }
        let may_lack_keys = restore.is_from_archive || restore.accepted_loss.is_some();
        (self.is_observing() && (may_lack_keys || credential.key_ring_policy().encrypts_data))
            .then(unconfirmed)
    }
}

/// Whether a new value leaves the others at the target as they are.
const fn issues_keys(credential: &Credential) -> bool {
    matches!(credential.strategy, Strategy::Overlapping { .. })
}

fn replacement_object(name: &CredentialName) -> String {
    format!("version/{name}@lost")
}

fn version_object(name: &CredentialName, number: u32) -> String {
    format!("version/{name}@{number}")
}
