//! What a restore has lost, and how the restored cluster keeps that from doing harm.

use super::ReplaySummary;
use crate::{
    State,
    finding::Kind,
    name::CredentialName,
    process::rotation::RotationStage,
    resource::{
        ResourceKind,
        credential::{Credential, Strategy},
    },
};

impl State {
    /// Records a finding for each loss that needs a person, and drops from the summary what no longer matters.
    pub(super) fn record_losses(&mut self, summary: &mut ReplaySummary) {
        for (name, number) in summary.lost.iter().chain(&summary.unproven) {
            let credential = self.credentials.get(name);
            let principal =
                self.versions.get(&(name.clone(), *number)).map_or("", |it| it.principal.as_str());
            let advice = match credential {
                Some(credential) if credential.key_ring_policy().encrypts_data => {
                    "Applications may have the only copy. They keep their keys until you close this finding"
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
        for object in replaced.map(|it| version_object(name, it.number)).collect::<Vec<_>>() {
            self.close_finding(Kind::SecretLost, &object);
        }
    }

    /// Why a restored cluster does not serve a credential: applications may have a newer value, and would drop it.
    #[must_use]
    pub fn reason_to_withhold(&self, credential: &Credential) -> Option<String> {
        let (restore, name) = (self.restoration.get(&0)?, &credential.name);
        let rotation = credential.rotation.and_then(|id| self.rotations.get(&id));
        let unconfirmed =
            || format!("applications may have a newer value of `{name}` than the unconfirmed restore");
        if !self.has_key_ring(credential) {
            let may_be_replaced = !credential.strategy.has_overlap()
                && rotation.is_some_and(|it| it.stage == RotationStage::Publish);
            return (self.is_observing() && may_be_replaced).then(unconfirmed);
        }
        let encrypts_data = credential.key_ring_policy().encrypts_data;
        let prefix = format!("version/{name}@");
        let mut losses =
            self.findings.values().filter(|it| it.kind == Kind::SecretLost && it.object.starts_with(&prefix));
        if encrypts_data && let Some(loss) = losses.next() {
            return Some(format!(
                "a restore lost a key of `{name}` that encrypts data: save it from an application, and close finding {}",
                loss.id
            ));
        }
        let is_replacing = !self.is_observing()
            && rotation.is_some_and(|it| it.completed_stages.contains(RotationStage::Install));
        if self.lost.contains(name) && !is_replacing {
            return Some(format!("a restore lost the key of `{name}`: rotate the credential"));
        }
        (self.is_observing() && (encrypts_data || restore.accepted_loss.is_some())).then(unconfirmed)
    }
}

fn version_object(name: &CredentialName, number: u32) -> String {
    format!("version/{name}@{number}")
}
