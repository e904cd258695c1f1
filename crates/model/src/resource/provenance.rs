//! Records who provided each target, store and credential, from feature level 5 on. Nodes use it to decide where an
//! operator may send a secret (docs/concepts/security.md).
//!
//! - A target or store belongs to whoever supplied its secret. One without a secret belongs to the operator who
//!   created it, until an admin applies it. A credential belongs to whoever created it.
//! - A store whose address or secret an operator chose needs approval. An admin gives it by applying the store.
//! - When a credential at an admin's target gives up its name or a path in a store, that name or path stays reserved,
//!   because applications may still trust what they find there.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::token::Role,
    apply::{Apply, check},
    caps,
    command::{Command, split_actor},
    level::Level,
    name::{CredentialName, StoreName, TargetName},
    outcome::{CommandEffect, CommandOutcome},
    resource::{
        credential::{Credential, PutCredential},
        store::Store,
        target::Target,
    },
    table::Row,
};

/// A resource without a row counts as an admin's. A store without a row has not been approved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// The principal, in lower case, of the operator to whom the resource belongs.
    pub operator: Option<String>,
    /// Whether the resource is a destination for secrets that no admin is known to have chosen.
    pub needs_approval: bool,
}

impl Row for Provenance {
    /// The kind and name, such as `store/vault`.
    type Key = String;
    const TAG: u8 = 251;
    const SINCE: Level = Level::FIFTH;
}

/// A name or path under which applications may still expect an admin's credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reservation {}

/// A store and a path in it, or `None` and the name of a credential.
type ReservedName = (Option<StoreName>, String);

impl Row for Reservation {
    type Key = ReservedName;
    const TAG: u8 = 252;
    const SINCE: Level = Level::FIFTH;
}

/// Records the provenance of resources that were declared below feature level 5.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordProvenance {
    /// For each `kind/name`, the generation that was examined, and the result.
    pub resources: BTreeMap<String, (u64, Provenance)>,
}

impl Apply for RecordProvenance {
    const SINCE: Level = Level::FIFTH;

    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn detail(&self) -> String {
        format!("{} resources", self.resources.len())
    }

    fn apply(&self, state: &mut State, _: &str) -> CommandOutcome {
        check::max_count("resources", self.resources.len(), caps::MAX_RESEALED_VALUES)?;
        let mut effect = CommandEffect::Unchanged;
        for (resource, (generation, provenance)) in &self.resources {
            let is_unchanged = *generation > 0 && state.generation_of(resource) == *generation;
            if is_unchanged && !state.provenances.contains(resource) {
                state.provenances.put(resource.clone(), provenance.clone());
                effect = CommandEffect::Changed;
            }
        }
        Ok(effect)
    }
}

/// What a command does to the provenance if it succeeds. It is computed from the state before the command.
pub(crate) struct ProvenanceUpdate {
    resource: String,
    row: Option<Provenance>,
    reserved: Vec<ReservedName>,
    taken: Vec<ReservedName>,
}

impl State {
    /// The operator to whom a target belongs.
    #[must_use]
    pub fn target_operator(&self, name: &TargetName) -> Option<&str> {
        self.operator_of(format!("target/{name}"))
    }

    /// The operator to whom a store belongs.
    #[must_use]
    pub fn store_operator(&self, name: &StoreName) -> Option<&str> {
        self.operator_of(format!("store/{name}"))
    }

    /// The operator who created a credential.
    #[must_use]
    pub fn credential_operator(&self, name: &CredentialName) -> Option<&str> {
        self.operator_of(format!("credential/{name}"))
    }

    fn operator_of(&self, resource: String) -> Option<&str> {
        self.provenances.get(&resource)?.operator.as_deref()
    }

    /// Whether an admin, or the operator to whom the target belongs, chose this store.
    #[must_use]
    pub fn is_store_provided_for(&self, store: &StoreName, target: &TargetName) -> bool {
        match self.provenances.get(&format!("store/{store}")) {
            Some(row) if row.needs_approval => {
                row.operator.is_some() && row.operator.as_deref() == self.target_operator(target)
            }
            Some(_) => true,
            // Nothing can be recorded until all nodes are upgraded, and pipelines must keep working meanwhile.
            None => self.level() < Level::FIFTH,
        }
    }

    /// Whether the name belonged to a credential at an admin's target.
    #[must_use]
    pub fn is_name_reserved(&self, name: &CredentialName) -> bool {
        self.reservations.contains(&(None, name.to_string()))
    }

    /// The paths in a store that belong, or belonged, to credentials at an admin's target.
    pub fn reserved_paths<'a>(&'a self, store: &'a StoreName) -> impl Iterator<Item = &'a str> {
        let in_use = self.credentials.values().flat_map(move |credential| {
            let placements = credential.stores.iter().filter(move |placement| {
                placement.store == *store && self.target_operator(&credential.target).is_none()
            });
            placements.map(|placement| placement.path.as_str())
        });
        self.vacated_paths(store).chain(in_use)
    }

    fn vacated_paths<'a>(&'a self, store: &'a StoreName) -> impl Iterator<Item = &'a str> {
        let keys = self.reservations.range((Some(store.clone()), String::new())..).map(|(key, _)| key);
        keys.take_while(move |(other, _)| other.as_ref() == Some(store)).map(|(_, path)| path.as_str())
    }

    /// Reserves the names of removed credentials that consumers still subscribe to, when the cluster reaches level 5.
    pub(crate) fn reserve_subscribed_names(&mut self) {
        let subscribed = self.consumers.values().flat_map(|consumer| &consumer.subscription.credentials);
        let removed = subscribed.filter(|name| !self.credentials.contains(name));
        for name in removed.map(ToString::to_string).collect::<Vec<_>>() {
            self.reservations.put((None, name), Reservation {});
        }
    }

    /// `actor` includes the token, whose role tells an operator from an admin.
    pub(crate) fn plan_provenance(&self, command: &Command, actor: &str) -> Option<ProvenanceUpdate> {
        if command.removes() {
            return Some(self.plan_removal(command.object()));
        }
        let (mut reserved, mut taken) = (Vec::new(), Vec::new());
        let old = || self.provenances.get(&command.object()).cloned();
        let row = if let Command::PutTarget(put) = command {
            self.target_provenance(put, self.operator_behind(actor), old())
        } else if let Command::PutStore(put) = command {
            self.store_provenance(put, self.operator_behind(actor), old())
        } else if let Command::PutCredential(put) = command {
            let stored = self.credentials.get(&put.name);
            taken = names_of(put);
            reserved.extend(stored.into_iter().flat_map(|stored| self.reserved_by(stored)));
            reserved.retain(|name| !taken.contains(name));
            match (stored, self.operator_behind(actor)) {
                (None, operator) => {
                    operator.is_some().then_some(Provenance { operator, needs_approval: false })
                }
                (Some(_), None) => old().filter(|row| !row.needs_approval),
                (Some(_), Some(_)) => old(),
            }
        } else if let Command::PutConsumer(_) = command {
            old().filter(|_| self.operator_behind(actor).is_some())
        } else {
            return None;
        };
        Some(ProvenanceUpdate { resource: command.object(), row, reserved, taken })
    }

    pub(crate) fn plan_removal(&self, resource: String) -> ProvenanceUpdate {
        let credential = resource.strip_prefix("credential/").and_then(|name| name.parse().ok());
        let credential = credential.and_then(|name| self.credentials.get(&name));
        let reserved = credential.map(|credential| self.reserved_by(credential)).unwrap_or_default();
        let store: Option<StoreName> = resource.strip_prefix("store/").and_then(|name| name.parse().ok());
        let paths = store.iter().flat_map(|store| self.vacated_paths(store));
        let taken = paths.map(|path| (store.clone(), path.to_owned())).collect();
        ProvenanceUpdate { resource, row: None, reserved, taken }
    }

    pub(crate) fn update_provenance(&mut self, update: ProvenanceUpdate) {
        let ProvenanceUpdate { resource, row, reserved, taken } = update;
        if self.provenances.get(&resource) != row.as_ref() {
            match row {
                Some(row) => self.provenances.put(resource, row),
                None => drop(self.provenances.remove(&resource)),
            }
        }
        for name in taken {
            if self.reservations.contains(&name) {
                self.reservations.remove(&name);
            }
        }
        for name in reserved {
            self.reservations.put(name, Reservation {});
        }
    }

    fn target_provenance(
        &self,
        put: &Target,
        operator: Option<String>,
        old: Option<Provenance>,
    ) -> Option<Provenance> {
        let is_admin = operator.is_none();
        let stored = self.targets.get(&put.name);
        if put.admin.is_some() || stored.is_none_or(|stored| is_admin && stored.admin.is_none()) {
            return Some(Provenance { operator, needs_approval: false });
        }
        old.map(|old| Provenance { needs_approval: old.needs_approval && !is_admin, ..old })
    }

    fn store_provenance(
        &self,
        put: &Store,
        operator: Option<String>,
        old: Option<Provenance>,
    ) -> Option<Provenance> {
        let needs_approval = operator.is_some();
        let Some(stored) = self.stores.get(&put.name).filter(|_| put.access.is_none()) else {
            return Some(Provenance { operator, needs_approval });
        };
        // The state machine does not know the kinds of stores, so every parameter but a timeout counts as the address.
        let is_address = |(name, _): &(&String, &String)| !name.ends_with("timeout");
        if needs_approval && stored.params.iter().filter(is_address).eq(put.params.iter().filter(is_address))
        {
            return old;
        }
        Some(Provenance { needs_approval, ..old.unwrap_or_default() })
    }

    /// The principal of an actor whose token is not an admin's.
    fn operator_behind(&self, actor: &str) -> Option<String> {
        let (principal, token) = split_actor(actor);
        let token = token?.parse().ok().and_then(|name| self.tokens.get(&name));
        token.is_none_or(|token| token.role != Role::Admin).then(|| principal.to_lowercase())
    }

    fn reserved_by(&self, credential: &Credential) -> Vec<ReservedName> {
        if self.target_operator(&credential.target).is_some() {
            return Vec::new();
        }
        let paths = credential.stores.iter().map(|place| (Some(place.store.clone()), place.path.clone()));
        paths.chain([(None, credential.name.to_string())]).collect()
    }
}

fn names_of(put: &PutCredential) -> Vec<ReservedName> {
    let paths = put.stores.iter().map(|place| (Some(place.store.clone()), place.path.clone()));
    paths.chain([(None, put.name.to_string())]).collect()
}
