//! A trust bundle is a key ring of authorities, and the certificates that it issues take the role of signers. Its old
//! authority stays until all of them have been replaced.

use crate::{
    Actor, State,
    apply::{Apply as _, refuse},
    level::Level,
    name::CredentialName,
    process::rotation::{Rotation, RotationCause, RotationOrder, RotationStage, commands::RetryRotation},
    refusal::{Code, Refusal},
    resource::credential::Credential,
};

impl State {
    /// Whether the credential is a certificate with declared addresses. Only handshakes end its overlap.
    #[must_use]
    pub fn has_served_certificate(&self, name: &CredentialName) -> bool {
        let target =
            self.credentials().get(name).and_then(|credential| self.targets().get(&credential.target));
        target.is_some_and(|target| {
            target.profile().is_certificate
                && target.params.get("addresses").is_some_and(|list| !list.trim().is_empty())
        })
    }

    /// The certificates that may still be in use with the authority that `rotation` drains.
    pub fn awaited_certificates<'a>(
        &'a self,
        rotation: &'a Rotation,
    ) -> impl Iterator<Item = &'a Credential> {
        let drained = (rotation.stage == RotationStage::Drain).then_some(&rotation.credential);
        let names = drained.into_iter().flat_map(move |bundle| self.index.certificates_of(bundle));
        names.filter_map(|name| self.credentials().get(name)).filter(|certificate| {
            self.versions_of(&certificate.name)
                .any(|version| version.state.is_live() && version.number < certificate.reissue_below)
        })
    }

    /// Replaces the certificates of a trust bundle whose current authority has just changed.
    pub(in crate::process::rotation) fn reissue_certificates(&mut self, rotation: &Rotation) {
        let is_first_authority = rotation.from.is_none() && rotation.retiring.is_empty();
        if is_first_authority {
            return;
        }
        for name in self.index.certificates_of(&rotation.credential).cloned().collect::<Vec<_>>() {
            self.require_reissue(&name);
            self.replace_after_abort(&name);
            self.reissue_if_outdated(&name);
            self.retry_stopped_issue(&name);
        }
    }

    /// Starts the reissue that a pause, a hold or the lack of a schedule has postponed. An open rotation keeps its overlap,
    /// and does this when it settles. During an unconfirmed restore, the steps of the reissue wait for the confirmation.
    pub(crate) fn start_postponed_reissue(&mut self, name: &CredentialName) {
        if self.level() >= Level::SIXTH && self.open_rotation_of(name).is_none() {
            self.reissue_if_outdated(name);
        }
    }

    /// Retries a certificate's rotation that has stopped at the issuing, because the former authority may be the cause.
    fn retry_stopped_issue(&mut self, name: &CredentialName) {
        if self.level() < Level::SIXTH {
            return;
        }
        let has_stopped = |rotation: &&Rotation| {
            rotation.stage == RotationStage::Quarantined
                && !rotation.completed_stages.contains(RotationStage::Install)
                && !rotation.has_restored_candidate
        };
        let rotation = self.credentials().get(name).and_then(|row| self.rotations().get(&row.rotation?));
        let Some(id) = rotation.filter(has_stopped).map(|rotation| rotation.id) else { return };
        let (before, retry) = (self.content_digest(), RetryRotation { id });
        if retry.apply(self, &Actor::default()).is_ok() {
            let detail = format!("its certificate authority has changed; {id}");
            self.audit_system_change(before, "rotation.reissue", format!("credential/{name}"), detail);
        }
    }

    /// Rotates a certificate that a former authority has issued. Windows and freezes apply only while the bundle is in an
    /// ordinary rotation, which keeps that authority trusted.
    pub(in crate::process::rotation) fn reissue_if_outdated(&mut self, name: &CredentialName) {
        let is_outdated = |row: &&Credential| row.current.is_some_and(|current| current < row.reissue_below);
        let Some(certificate) = self.credentials().get(name).filter(is_outdated) else { return };
        let Some(schedule) = self.schedule_of(name).filter(|schedule| schedule.paused.is_none()) else {
            return;
        };
        if self.blocking_rotation(name).is_some() || self.is_held(name, self.next_version(name)) {
            return;
        }
        let bundle =
            certificate.settings.issued_by.as_ref().and_then(|bundle| self.credentials().get(bundle));
        let bundle_rotation = bundle.and_then(|bundle| self.rotations().get(&bundle.rotation?));
        let (schedule, policy) = (schedule.name.clone(), schedule.policy.clone());
        let cause = if bundle_rotation.is_some_and(|rotation| rotation.order == RotationOrder::OverlapFirst) {
            RotationCause::Due { schedule, at: self.now() }
        } else {
            RotationCause::Triggered { schedule }
        };
        let before = self.content_digest();
        let id = self.start_next_rotation(name, cause, policy);
        let detail = format!("its certificate authority has changed; {id}");
        self.audit_system_change(before, "rotation.reissue", format!("credential/{name}"), detail);
    }

    /// Must be called after a credential's versions or declaration have changed, or after it was removed.
    pub(crate) fn check_issuer_wait(&mut self, issuer: Option<CredentialName>) {
        if let Some(bundle) = issuer {
            self.check_ring_wait_of(&bundle);
        }
    }

    pub(crate) fn issuer_of(&self, name: &CredentialName) -> Option<CredentialName> {
        self.credentials().get(name)?.settings.issued_by.clone()
    }

    pub(crate) fn check_not_issuer(&self, bundle: &CredentialName) -> Result<(), Refusal> {
        self.index.certificates_of(bundle).next().map_or(Ok(()), |name| {
            refuse(Code::InUse, format!("credential `{name}` names `{bundle}` in `issuedBy`"))
        })
    }
}
