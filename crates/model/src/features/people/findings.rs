//! Findings about what a person who has left still owns or knows.

use crate::{
    caps,
    finding::{Finding, Kind, derive::FindingSearch, sanitize_line},
    resource::credential::ManagedSystem,
};

impl<'a> FindingSearch<'a> {
    /// Working secrets that a person who has left still knows.
    pub(crate) fn secrets_exposed(self) -> impl Iterator<Item = Finding> + 'a {
        let credentials = (!self.state.departures().is_empty()).then(|| self.state.credentials().values());
        credentials.into_iter().flatten().filter_map(move |credential| {
            let (departure, name) = (self.state.exposing_departure(credential)?, &credential.name);
            let (status, next_step) = match credential.rotation {
                Some(id) => (
                    format!(
                        "Rotation {id} is replacing it, so check that it finishes. If they have also \
                         read its new value, another rotation follows."
                    ),
                    format!("revolve rotation get {id}"),
                ),
                None => (
                    "No rotation is replacing it, so revoke it.".to_owned(),
                    format!("revolve revoke {name} --reason REASON"),
                ),
            };
            let text = format!(
                "`{}` has left and knows a value of `{name}` that still works. {status}",
                sanitize_line(&departure.owner)
            );
            Some(
                Finding::new(
                    Kind::SecretExposed,
                    format!("credential/{name}"),
                    departure.at,
                    text,
                    next_step,
                )
                .with_owners([self.selected_owner_of(name)?]),
            )
        })
    }

    /// The same for values that a restore has lost. A rotation does not end them, because Revolve no longer has them.
    pub(crate) fn lost_secrets_exposed(self) -> impl Iterator<Item = Finding> + 'a {
        let may_have_any = !self.state.departures().is_empty() && self.state.timeline_id() > 0;
        let credentials = may_have_any.then(|| self.state.credentials().values()).into_iter().flatten();
        credentials.filter_map(move |credential| {
            let (name, mut readers) = (&credential.name, self.state.departed_readers(credential));
            let (version, departure, loss) = readers
                .find_map(|(version, departure)| Some((version, departure, self.state.open_loss_of(version)?)))?;
            let text = format!(
                "`{}` has left and knows version {} of `{name}`, which a restore has lost and which may still \
                 work. Disable `{}` at the target, and then close finding {loss}.",
                sanitize_line(&departure.owner),
                version.number,
                sanitize_line(&version.principal)
            );
            let object = format!("version/{name}@{}", version.number);
            let next_step = format!("revolve finding close {loss} --reason REASON");
            Some(
                Finding::new(Kind::SecretExposed, object, departure.at, text, next_step)
                    .with_owners([self.selected_owner_of(name)?]),
            )
        })
    }

    /// The secrets of targets and stores that were supplied by a person who has left.
    pub(crate) fn admin_secrets_exposed(self) -> impl Iterator<Item = Finding> + 'a {
        let state = self.state;
        let secrets = (!state.departures().is_empty()).then(|| state.supplied_secrets());
        secrets.into_iter().flatten().filter_map(move |(system, supplier)| {
            let departure = state.departure_of(supplier?)?;
            let owners = match &system {
                ManagedSystem::Target(name) => self.selected_owners_at(name)?,
                ManagedSystem::Store(_) => self.selector.is_empty().then(Vec::new)?,
            };
            let (advice, next_step) = match state.credential_rotating_access(&system) {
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
            let text = format!(
                "`{}` has left, and supplied the secret with which Revolve logs in to `{system}`. {advice}",
                sanitize_line(&departure.owner)
            );
            let finding =
                Finding::new(Kind::SecretExposed, system.to_string(), departure.at, text, next_step);
            Some(finding.with_owners(owners))
        })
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
