//! Findings about key rings whose consumers have not followed a change.

use super::{Finding, Kind, derive::FindingSearch, wording::list_named};
use crate::{
    process::rotation::{Rotation, RotationStage},
    resource::consumer::Consumer,
};

impl<'a> FindingSearch<'a> {
    /// No deadline ends a phase, so a person must learn that it takes long.
    pub(super) fn key_rotation_waiting(self, rotation: &Rotation) -> Option<Finding> {
        let ring = rotation.ring.as_ref()?;
        if !rotation.is_in_ring_wait() {
            return None;
        }
        let (state, id, name) = (self.state, rotation.id, &rotation.credential);
        let is_draining = rotation.stage == RotationStage::Drain;
        let started = if is_draining { ring.drain_started } else { rotation.stage_entered_at() };
        let mut consumers: Vec<&Consumer> = state.awaited_consumers(rotation).collect();
        let (mut patience, mut next_step) =
            (rotation.policy.overlap_max, format!("revolve rotation get {id}"));
        let awaited = if !consumers.is_empty() {
            patience = patience.min(rotation.policy.ack_within);
            let action = match rotation.phase()? {
                1 if state.credentials().get(name)?.current.is_none() && rotation.to > Some(1) => {
                    patience = patience.min(crate::caps::KEYLESS_PATIENCE);
                    "accept the new key, and nothing can be signed until then"
                }
                1 => "accept the new key",
                2 => "sign with the current key",
                _ => "drop the old key",
            };
            format!(
                "{} to {action}. Check that each is running and loads the keys from Revolve.",
                list_consumers(&consumers)
            )
        } else if state.awaits_reencryption(rotation) {
            consumers.extend(state.awaited_reencryption(rotation));
            next_step = format!("revolve consumer reencrypted {name} --key-version {}", rotation.to?);
            let reporter =
                if consumers.is_empty() { "an admin".to_owned() } else { list_consumers(&consumers) };
            format!("{reporter} to report that the data is re-encrypted with the new key.")
        } else {
            let certificates: Vec<&str> =
                state.awaited_certificates(rotation).map(|row| row.name.as_str()).collect();
            certificates.first()?;
            format!(
                "the certificates of {} to be replaced. Rotate those credentials.",
                list_named("credential", &certificates)
            )
        };
        let since = Some(started.plus(patience)).filter(|since| *since <= self.now)?;
        let owners =
            consumers.iter().map(|consumer| consumer.owner.clone()).chain([self.selected_owner_of(name)?]);
        let (object, text) =
            (format!("rotation/{id}/keys"), format!("The rotation of `{name}` waits for {awaited}"));
        Some(Finding::new(Kind::KeyRotationWaiting, object, since, text, next_step).with_owners(owners))
    }

    pub(super) fn revoked_keys_trusted(self) -> impl Iterator<Item = Finding> + 'a {
        let revoked = self.state.revocations().values().flat_map(move |revocation| {
            self.state.keys_ended_by(revocation).into_iter().map(move |version| (version, revocation.at))
        });
        revoked.filter_map(move |(version, since)| {
            let (credential, number) = (&version.credential, version.number);
            let verifiers: Vec<&Consumer> = self.state.verifiers_trusting(version).collect();
            let next_step = format!("revolve consumer get {}", verifiers.first()?.name);
            let mut text = format!(
                "Version {number} of `{credential}` is revoked, but {} may still trust it. Make sure that \
                 each reloads its keys, or restart it.",
                list_consumers(&verifiers)
            );
            let lost: Vec<&str> =
                verifiers.iter().flat_map(|it| self.state.lost_instances_trusting(it, version)).collect();
            if !lost.is_empty() {
                text = format!(
                    "{text} Revolve has lost the connection to {}. If the application no longer runs there, run \
                     `revolve consumer forget NAME --reason REASON`.",
                    list_named("instance", &lost)
                );
            }
            let owners = verifiers.iter().map(|consumer| consumer.owner.clone());
            let object = format!("credential/{credential}/trusted/{number}");
            let finding = Finding::new(Kind::RevokedKeyTrusted, object, since, text, next_step)
                .with_owners(owners.chain([self.selected_owner_of(credential)?]));
            Some(Finding { is_about_revocation: true, ..finding })
        })
    }
}

fn list_consumers(consumers: &[&Consumer]) -> String {
    list_named("consumer", &Vec::from_iter(consumers.iter().map(|consumer| consumer.name.as_str())))
}
