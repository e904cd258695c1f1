//! Removing a credential, target or store does not end its secret, and neither does applying another one. If a person who
//! has left knows that secret, the derived finding would vanish with it, so a recorded one takes its place.

use crate::{
    State,
    finding::Kind,
    level::Level,
    name::CredentialName,
    note::{Note, note},
};

/// The finding to record once the command has succeeded.
pub(crate) struct ExposedSecretFinding {
    object: String,
    text: Note,
    owners: Vec<String>,
}

impl State {
    pub(crate) fn exposure_after_removal(&self, resource: &str) -> Option<ExposedSecretFinding> {
        if self.level() < Level::SIXTH || self.departures().is_empty() {
            return None;
        }
        // A new resource with this name may get a derived finding of its own.
        let object = format!("{resource}/removed");
        if let Some(name) = resource.strip_prefix("credential/") {
            let credential = self.credentials().get(&name.parse::<CredentialName>().ok()?)?;
            let person = &self.exposing_departure(credential)?.owner;
            let users = credential.strategy.usernames().join("` or `");
            let text = note!(ExposedCredentialRemoved, person, users, credential.target, name);
            return Some(ExposedSecretFinding {
                object,
                text,
                owners: self.owners_of([&credential.identity]),
            });
        }
        let person = self.departed_supplier(resource)?;
        Some(ExposedSecretFinding {
            object,
            text: note!(ExposedSystemRemoved, person, resource),
            owners: Vec::new(),
        })
    }

    pub(crate) fn exposure_after_replacement(&self, resource: &str) -> Option<ExposedSecretFinding> {
        if self.level() < Level::SIXTH || self.departures().is_empty() {
            return None;
        }
        let person = self.departed_supplier(resource)?;
        Some(ExposedSecretFinding {
            object: format!("{resource}/replaced"),
            text: note!(ExposedSecretReplaced, person, resource),
            owners: Vec::new(),
        })
    }

    /// The person who supplied the secret of a target or store, if they have left.
    fn departed_supplier(&self, resource: &str) -> Option<&str> {
        let (_, supplier) = self.supplied_secrets().find(|(system, _)| system.to_string() == resource)?;
        Some(self.departure_of(supplier?)?.owner.as_str())
    }

    pub(crate) fn record_exposure(&mut self, exposure: ExposedSecretFinding) {
        self.record_finding(Kind::SecretExposed, exposure.object, exposure.text, exposure.owners);
    }
}
