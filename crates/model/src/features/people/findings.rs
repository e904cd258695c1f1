//! Findings about what a person who has left still owns or knows.

use super::departure::Departure;
use crate::{
    caps,
    finding::{Finding, Kind, derive::FindingSearch, sanitize_line},
    resource::credential::{Credential, ManagedSystem},
};

impl<'a> FindingSearch<'a> {
    /// Secrets that may still work, and that a person who has left knows.
    pub(crate) fn secrets_exposed(self) -> impl Iterator<Item = Finding> + 'a {
        let state = self.state;
        let findings = (!state.departures().is_empty()).then(move || {
            let current = state.credentials().values().filter_map(move |it| self.known_value(it));
            let supplied = state.supplied_secrets().filter_map(move |(system, supplier)| {
                self.known_admin_secret(&system, state.departure_of(supplier?)?)
            });
            let restored =
                (state.timeline_id() > 0).then(|| state.credentials().values()).into_iter().flatten();
            current.chain(supplied).chain(restored.filter_map(move |it| self.known_lost_value(it)))
        });
        findings.into_iter().flatten()
    }

    fn known_value(self, credential: &'a Credential) -> Option<Finding> {
        let (departure, name) = (self.state.exposing_departure(credential)?, &credential.name);
        let open = self.state.open_rotation_of(name).map(|it| {
            (
                it.id,
                it.is_aborting(),
                it.is_replacement_due && !self.state.is_departure_rotation_blocked(credential),
            )
        });
        let (status, next_step) = match open {
            Some((id, true, true)) => (
                format!(
                    "Rotation {id} is being aborted, and another one follows, so check that both finish."
                ),
                format!("revolve rotation get {id}"),
            ),
            Some((id, false, _)) => (
                format!(
                    "Rotation {id} is replacing it, so check that it finishes. If they have also \
                     read its new value, another rotation follows."
                ),
                format!("revolve rotation get {id}"),
            ),
            Some((_, true, false)) | None => match self.state.schedule_to_resume(credential) {
                Some(schedule) => (
                    format!("Schedule `{schedule}` is paused, so resume it to replace the value."),
                    format!("revolve schedule resume {schedule}"),
                ),
                None => (
                    "No rotation is replacing it, so revoke it.".to_owned(),
                    format!("revolve revoke {name} --reason REASON"),
                ),
            },
        };
        let text = format!("has left and knows a value of `{name}` that may still work. {status}");
        let finding = secret_exposed(departure, format!("credential/{name}"), &text, next_step);
        Some(finding.with_owners([self.selected_owner_of(name)?]))
    }

    /// A rotation does not end a value that a restore has lost, because Revolve no longer has it.
    fn known_lost_value(self, credential: &'a Credential) -> Option<Finding> {
        let (name, mut readers) = (&credential.name, self.state.departed_readers(credential));
        let (version, departure, loss) = readers
            .find_map(|(version, departure)| Some((version, departure, self.state.open_loss_of(version)?)))?;
        let text = format!(
            "has left and knows version {} of `{name}`, which a restore has lost and which may still work. \
             Disable `{}` at the target, and then close finding {loss}.",
            version.number,
            sanitize_line(&version.principal)
        );
        let next_step = format!("revolve finding close {loss} --reason REASON");
        let finding =
            secret_exposed(departure, format!("version/{name}@{}", version.number), &text, next_step);
        Some(finding.with_owners([self.selected_owner_of(name)?]))
    }

    fn known_admin_secret(self, system: &ManagedSystem, supplier: &Departure) -> Option<Finding> {
        let owners = match system {
            ManagedSystem::Target(name) => self.selected_owners_at(name)?,
            ManagedSystem::Store(_) => self.selector.is_empty().then(Vec::new)?,
        };
        let (advice, next_step) = match self.state.credential_rotating_access(system) {
            Some(credential) => (
                format!("A rotation of `{}` replaces it.", credential.name),
                credential.rotation.map_or_else(
                    || format!("revolve rotate {}", credential.name),
                    |id| format!("revolve rotation get {id}"),
                ),
            ),
            None => (
                "Replace it there, so that the old value no longer works.".to_owned(),
                format!("apply `{system}` with a new secret"),
            ),
        };
        let readable = match system {
            ManagedSystem::Target(_) => "",
            ManagedSystem::Store(_) => {
                " Then rotate the credentials in that store, because they may have read them."
            }
        };
        let text = format!(
            "has left, and supplied the secret with which Revolve logs in to `{system}`. {advice}{readable}"
        );
        Some(secret_exposed(supplier, system.to_string(), &text, next_step).with_owners(owners))
    }

    pub(crate) fn owners_gone(self) -> impl Iterator<Item = Finding> + 'a {
        let departures = self.state.departures();
        let all = (!departures.is_empty()).then(|| self.state.identities().values()).into_iter().flatten();
        all.filter_map(move |orphaned| {
            let departure = departures.get(&orphaned.owner.to_lowercase())?;
            let (name, until) = (&orphaned.name, departure.at.plus(caps::ORPHANED_IDENTITY_GRACE));
            let identity = self.selected_identity(name)?;
            let text = format!(
                "`{}` has left, so nobody owns identity `{name}`. The identity {} its access to leases {}.",
                sanitize_line(&departure.owner),
                if until <= self.now { "lost" } else { "loses" },
                self.describe_time(until)
            );
            let next_step = format!("declare identity `{name}` with another owner");
            let object = format!("identity/{name}");
            Some(
                Finding::new(Kind::OwnerGone, object, departure.at, text, next_step)
                    .with_owners([identity.owner.clone()]),
            )
        })
    }

    pub(crate) fn legacy_owners_gone(self) -> impl Iterator<Item = Finding> + 'a {
        self.legacy_keys().filter_map(move |key| {
            let departure = self.state.departures().get(&key.exception.owner.to_lowercase())?;
            let problem = format!("has no owner, because `{}` has left.", sanitize_line(&departure.owner));
            Some(key.finding(
                Kind::OwnerGone,
                departure.at,
                &problem,
                "name a new owner in `rotationException.owner`".to_owned(),
            ))
        })
    }
}

/// `text` continues a sentence that begins with the person's name.
fn secret_exposed(departure: &Departure, object: String, text: &str, next_step: String) -> Finding {
    let text = format!("`{}` {text}", sanitize_line(&departure.owner));
    Finding::new(Kind::SecretExposed, object, departure.at, text, next_step)
}
