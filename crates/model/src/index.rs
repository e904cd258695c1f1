//! Secondary indexes, derived from the tables and never persisted. They let commands avoid scanning whole tables.

use std::{fmt, sync::Arc};

use imbl::{OrdMap, OrdSet};

use crate::{
    cluster::zones::zones_of,
    feed::event::{ReasonCode, Revocation},
    name::{CredentialName, IdentityName, RevocationId, RotationId, ScheduleName, StoreName, TargetName},
    process::rotation::Rotation,
    resource::{
        credential::{Credential, ManagedSystem},
        identity::Identity,
        schedule::Schedule,
        target::{ServerKey, Target},
    },
    time::Time,
};

/// Something with a review date, displayed as `identity/NAME` or `credential/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReviewSubject {
    /// An identity, at its `review_by`.
    Identity(IdentityName),
    /// A credential, when its sharing exception expires.
    Credential(CredentialName),
}

impl fmt::Display for ReviewSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identity(name) => write!(f, "identity/{name}"),
            Self::Credential(name) => write!(f, "credential/{name}"),
        }
    }
}

/// Reverse lookups for the references between rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SecondaryIndex {
    /// The credential that uses a user at a target.
    users: OrdMap<(TargetName, Arc<str>), CredentialName>,
    /// The credential that is written to a path in a store.
    store_paths: OrdMap<(StoreName, Arc<str>), CredentialName>,
    own_logins: OrdMap<ManagedSystem, CredentialName>,
    /// The credentials of an identity.
    credentials: OrdSet<(IdentityName, CredentialName)>,
    /// The schedule that rotates a credential.
    schedules: OrdMap<CredentialName, ScheduleName>,
    /// The rotations of a credential that have ended, oldest first.
    ended_rotations: OrdSet<(CredentialName, RotationId)>,
    /// Reviews by due date.
    reviews: OrdSet<(Time, ReviewSubject)>,
    /// The active holds.
    holds: OrdSet<RevocationId>,
    /// The targets that point to a server.
    servers: OrdSet<(ServerKey, TargetName)>,
    /// The schedules that use a time zone.
    zones: OrdSet<(Arc<str>, ScheduleName)>,
}

impl SecondaryIndex {
    pub(crate) fn add_identity(&mut self, row: &Identity) {
        self.reviews.insert((row.review_by, ReviewSubject::Identity(row.name.clone())));
    }

    pub(crate) fn remove_identity(&mut self, row: &Identity) {
        self.reviews.remove(&(row.review_by, ReviewSubject::Identity(row.name.clone())));
    }

    pub(crate) fn update_hold(&mut self, row: &Revocation) {
        if row.code == ReasonCode::Hold && row.lifted.is_none() {
            self.holds.insert(row.id);
        } else {
            self.holds.remove(&row.id);
        }
    }

    pub(crate) fn holds(&self) -> impl Iterator<Item = &RevocationId> {
        self.holds.iter().rev()
    }

    pub(crate) fn add_target(&mut self, row: &Target) {
        self.servers.insert((row.server_key(), row.name.clone()));
    }

    pub(crate) fn remove_target(&mut self, row: &Target) {
        self.servers.remove(&(row.server_key(), row.name.clone()));
    }

    /// The targets that point to the same server as `row`.
    pub(crate) fn targets_on_same_server(&self, row: &Target) -> impl Iterator<Item = &TargetName> {
        let server = row.server_key();
        let first = (server.clone(), min_name());
        self.servers.range(first..).take_while(move |(other, _)| *other == server).map(|(_, name)| name)
    }

    pub(crate) fn add_credential(&mut self, row: &Credential) {
        self.credentials.insert((row.identity.clone(), row.name.clone()));
        self.own_logins
            .extend(row.settings.access_for.as_ref().map(|it| (it.system.clone(), row.name.clone())));
        for user in row.strategy.usernames() {
            self.users.insert((row.target.clone(), user.into()), row.name.clone());
        }
        for place in &row.stores {
            self.store_paths.insert((place.store.clone(), place.path.as_str().into()), row.name.clone());
        }
        if let Some(shared) = &row.shared {
            self.reviews.insert((shared.ends, ReviewSubject::Credential(row.name.clone())));
        }
    }

    pub(crate) fn remove_credential(&mut self, row: &Credential) {
        self.credentials.remove(&(row.identity.clone(), row.name.clone()));
        if let Some(access) = &row.settings.access_for {
            self.own_logins.remove(&access.system);
        }
        for user in row.strategy.usernames() {
            self.users.remove(&(row.target.clone(), user.into()));
        }
        for place in &row.stores {
            self.store_paths.remove(&(place.store.clone(), place.path.as_str().into()));
        }
        if let Some(shared) = &row.shared {
            self.reviews.remove(&(shared.ends, ReviewSubject::Credential(row.name.clone())));
        }
    }

    pub(crate) fn own_login(&self, system: &ManagedSystem) -> Option<&CredentialName> {
        self.own_logins.get(system)
    }

    pub(crate) fn add_schedule(&mut self, row: &Schedule) {
        self.schedules.insert(row.credential.clone(), row.name.clone());
        self.zones.extend(zones_of(row).map(|zone| (zone.into(), row.name.clone())));
    }

    pub(crate) fn remove_schedule(&mut self, row: &Schedule) {
        self.schedules.remove(&row.credential);
        for zone in zones_of(row) {
            self.zones.remove(&(zone.into(), row.name.clone()));
        }
    }

    pub(crate) fn add_ended_rotation(&mut self, row: &Rotation) {
        self.ended_rotations.insert((row.credential.clone(), row.id));
    }

    pub(crate) fn remove_ended_rotation(&mut self, credential: &CredentialName, id: RotationId) {
        self.ended_rotations.remove(&(credential.clone(), id));
    }

    pub(crate) fn credential_with_user(&self, target: &TargetName, user: &str) -> Option<&CredentialName> {
        self.users.get(&(target.clone(), user.into()))
    }

    pub(crate) fn credential_at_store_path(&self, store: &StoreName, path: &str) -> Option<&CredentialName> {
        self.store_paths.get(&(store.clone(), path.into()))
    }

    pub(crate) fn schedule_of(&self, credential: &CredentialName) -> Option<&ScheduleName> {
        self.schedules.get(credential)
    }

    /// The credentials at `target`. A credential appears once for each of its users.
    pub(crate) fn credentials_at(&self, target: &TargetName) -> impl Iterator<Item = &CredentialName> {
        let first = (target.clone(), Arc::from(""));
        self.users.range(first..).take_while(move |((at, _), _)| at == target).map(|(_, name)| name)
    }

    /// The credentials of `identity`, by name.
    pub(crate) fn credentials_of(&self, identity: &IdentityName) -> impl Iterator<Item = &CredentialName> {
        let first = (identity.clone(), min_name());
        self.credentials.range(first..).take_while(move |(of, _)| of == identity).map(|(_, name)| name)
    }

    pub(crate) fn zones(&self) -> impl Iterator<Item = &str> {
        let after = |zone: &str| self.zones.range((Arc::from(format!("{zone}\0")), min_name())..).next();
        std::iter::successors(self.zones.iter().next(), move |(zone, _)| after(zone)).map(|(zone, _)| &**zone)
    }

    pub(crate) fn schedules_in(&self, zone: &str) -> impl Iterator<Item = &ScheduleName> {
        let first = (Arc::from(zone), min_name());
        self.zones.range(first..).take_while(move |(other, _)| **other == *zone).map(|(_, name)| name)
    }

    /// The ended rotations of `credential`, newest first.
    pub(crate) fn ended_rotations_of(&self, credential: &CredentialName) -> impl Iterator<Item = RotationId> {
        let all = (credential.clone(), RotationId(0))..=(credential.clone(), RotationId(u64::MAX));
        self.ended_rotations.range(all).rev().map(|(_, id)| *id)
    }

    /// Reviews due by `now`, most overdue first.
    pub(crate) fn reviews_due(&self, now: Time) -> impl Iterator<Item = &ReviewSubject> {
        self.reviews.iter().take_while(move |(at, _)| *at <= now).map(|(_, subject)| subject)
    }
}

/// The smallest valid name, for use as the lower bound of a range.
fn min_name<T: std::str::FromStr<Err: fmt::Debug>>() -> T {
    "0".parse().expect("a single digit is a valid name")
}
