//! People: their sign-in accounts, their entries in a directory, and what happens when they leave.

use crate::{
    finding::{Kind, derive::FindingSource},
    table::group::owned_tables,
};

pub mod departure;
pub mod directory;
mod findings;
mod leaver;
mod ledger;
pub mod person;
pub(crate) mod removal;
mod replay;
mod suppliers;

owned_tables! {
    (features.people):
    /// Keyed by the owner's name in lower case.
    pub departures: departure::Departure;
    pub(crate) persons: person::Person;
    /// Keyed by id. Includes deleted users.
    pub directory_users: directory::DirectoryUser;
}

pub(super) const FINDINGS: &[FindingSource] = &[
    (Kind::OwnerGone, |search| Box::new(search.owners_gone().chain(search.legacy_owners_gone()))),
    (Kind::SecretExposed, |search| Box::new(search.secrets_exposed())),
];
