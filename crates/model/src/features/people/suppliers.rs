//! Names the secrets of targets and stores that a leaver may know, and that have no finding of their own.

use super::{departure::Departure, directory::is_same_name, leaver::DepartedPerson};
use crate::{
    State,
    level::Level,
    note::{Note, note},
};

/// How many targets and stores one note names.
const MAX_LISTED_SYSTEMS: usize = 10;

impl State {
    pub(super) fn describe_known_secrets(&self, leaver: &DepartedPerson, departure: &Departure) -> Vec<Note> {
        if self.level() < Level::SIXTH {
            return Vec::new();
        }
        let earlier = self.describe_earlier_secrets(leaver);
        earlier.into_iter().chain(self.describe_unknown_suppliers(leaver, departure)).collect()
    }

    /// Names the targets and stores that had a secret from the leaver before their present one.
    fn describe_earlier_secrets(&self, leaver: &DepartedPerson) -> Option<Note> {
        let is_leaver = |person: &String| leaver.names.iter().any(|name| is_same_name(name, person));
        let supplied = self.provenances().iter().filter(|(_, row)| {
            row.supplier.as_ref().is_some_and(|supplier| supplier.earlier.iter().any(is_leaver))
        });
        let systems = list_systems(&Vec::from_iter(supplied.map(|(resource, _)| resource.clone())))?;
        Some(note!(EarlierSecretsSupplied, systems))
    }

    /// Names the targets and stores whose secret the leaver may have supplied without a record.
    fn describe_unknown_suppliers(&self, leaver: &DepartedPerson, departure: &Departure) -> Option<Note> {
        // A directory also reports the many people who have never used Revolve.
        let has_used_revolve = leaver.names.iter().any(|name| {
            self.persons().contains(&name.to_lowercase())
                || self.tokens().values().any(|token| is_same_name(&token.principal, name))
        });
        if departure.is_from_directory() && !has_used_revolve {
            return None;
        }
        let unknown = self.supplied_secrets().filter(|(_, supplier)| supplier.is_none());
        let systems = list_systems(&Vec::from_iter(unknown.map(|(system, _)| system.to_string())))?;
        Some(note!(SuppliersUnknown, systems))
    }
}

fn list_systems(systems: &[String]) -> Option<Note> {
    let (listed, omitted) = systems.split_at(systems.len().min(MAX_LISTED_SYSTEMS));
    match (listed.join(", "), omitted.len()) {
        (listed, _) if listed.is_empty() => None,
        (listed, 0) => Some(Note::Text(listed)),
        (listed, omitted) => Some(note!(AndMore, listed, omitted)),
    }
}
