//! Records who provided each target, store and credential, from feature level 5 on. Nodes use it to decide where an
//! operator may send a secret (docs/concepts/security.md).
//!
//! - A target or store belongs to the caller who supplied its secret. One without a secret belongs to the operator who
//!   created it, until an admin applies it. A credential belongs to its creator.
//! - A store whose address or secret an operator chose needs approval. An admin gives it by applying the store.
//! - The label `operator-paths` of an approved store names the paths at which operators may put any content.
//! - The name of an admin's target or store stays reserved after its removal, and so does that of a credential at such
//!   a target, because applications and admins may still trust it.
//! - From feature level 6 on, a target or store also records who supplied its secret and the earlier ones, for when
//!   those people leave.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::token::Role,
    apply::{Apply, check},
    caps, hooks,
    level::Level,
    name::{CredentialName, StoreName, TargetName},
    outcome::{CommandEffect, CommandOutcome},
    resource::{
        ResourceKind,
        credential::{Credential, ManagedSystem},
        store::Store,
        target::Target,
        teams::matches_pattern,
    },
    stored,
    table::{Row, Table},
    time::Time,
};

/// Its value is a list of paths, separated by spaces. A `*` at the end of one matches any further text.
pub const OPERATOR_PATHS_LABEL: &str = "operator-paths";

/// A resource without a row counts as an admin's. A store without a row has not been approved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// The principal, in lower case, of the operator to whom the resource belongs.
    pub operator: Option<String>,
    /// Whether the resource is a destination for secrets that no admin is known to have chosen.
    pub needs_approval: bool,
    /// `None` if the resource has no secret, or if that was stored below feature level 6.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub supplier: Option<SecretSupplier>,
}

/// Who supplied the secret of a target or store, and when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretSupplier {
    /// In lower case. `None` if the token was not a personal one, such as the cluster's first token.
    pub person: Option<String>,
    pub at: Time,
    /// The people who supplied earlier secrets, newest first. Those secrets may still work.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub earlier: Vec<String>,
}

impl SecretSupplier {
    /// The value of `earlier` for the next secret.
    fn into_earlier(self) -> Vec<String> {
        let mut people = self.earlier;
        if let Some(person) = self.person {
            people.retain(|other| *other != person);
            people.insert(0, person);
        }
        people.truncate(caps::MAX_LIST_ENTRIES);
        people
    }
}

impl Row for Provenance {
    /// The kind and name, such as `store/vault`.
    type Key = String;
    const TAG: u8 = 251;
    const SINCE: Level = Level::FIFTH;

    /// The resources that wait for an approval.
    fn is_marked(&self) -> bool {
        self.needs_approval
    }
}

/// The name of a removed resource that an admin provided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The target of a credential, if it is known.
    pub target: Option<TargetName>,
}

impl Row for Reservation {
    /// The kind and name.
    type Key = String;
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

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::max_count("resources", self.resources.len(), caps::MAX_RESEALED_VALUES)?;
        let mut effect = CommandEffect::Unchanged;
        for (resource, (generation, provenance)) in &self.resources {
            let is_as_examined = *generation > 0 && state.generation_of(resource) == *generation;
            if is_as_examined && !state.provenances().contains(resource) {
                state.resource.provenances.put(resource.clone(), provenance.clone());
                effect = CommandEffect::Changed;
            }
        }
        Ok(effect)
    }
}

/// A declaration that can change a provenance.
#[derive(Clone, Copy)]
pub(crate) enum Declaration<'a> {
    Target(&'a Target),
    Store(&'a Store),
    Credential(&'a CredentialName),
    Consumer,
}

/// What a command does to the provenance if it succeeds. It is computed from the state before the command.
pub(crate) struct ProvenanceUpdate {
    resource: String,
    row: Option<Provenance>,
    reservation: Option<Reservation>,
    /// Whether the command replaces a secret whose supplier is recorded.
    pub(crate) replaces_secret: bool,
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
        self.provenances().get(&resource)?.operator.as_deref()
    }

    /// Whether a store needs no approval, or belongs to the same operator as the target.
    #[must_use]
    pub fn is_store_approved_for(&self, store: &StoreName, target: &TargetName) -> bool {
        self.is_store_approved(store) || self.have_same_operator(store, target)
    }

    fn is_store_approved(&self, store: &StoreName) -> bool {
        if self.level() < Level::FIFTH {
            return self.is_store_approved_below_level_5(store);
        }
        self.provenances().get(&format!("store/{store}")).is_some_and(|row| !row.needs_approval)
    }

    /// Whether one operator supplied the secrets of both the store and the target, and Revolve does not rotate the
    /// target's.
    #[must_use]
    pub fn have_same_operator(&self, store: &StoreName, target: &TargetName) -> bool {
        self.store_operator(store).is_some_and(|operator| self.target_operator(target) == Some(operator))
            && self
                .targets()
                .get(target)
                .is_some_and(|target| self.credential_rotating_admin(target).is_none())
    }

    /// The value of a store's [`OPERATOR_PATHS_LABEL`].
    #[must_use]
    pub fn operator_paths(&self, store: &StoreName) -> Option<&str> {
        self.labels_of(&format!("store/{store}")).get(OPERATOR_PATHS_LABEL).map(String::as_str)
    }

    /// Whether an admin lets operators put any content at this path.
    #[must_use]
    pub fn is_path_offered(&self, store: &StoreName, path: &str) -> bool {
        if self.level() < Level::FIFTH {
            return self.is_store_approved_below_level_5(store);
        }
        let matches = |pattern: &str| matches_pattern(pattern, path);
        self.is_store_approved(store)
            && self.operator_paths(store).is_some_and(|list| list.split(' ').any(matches))
    }

    /// Reserves the names of removed credentials that consumers still subscribe to, when the cluster reaches level 5.
    pub(crate) fn reserve_subscribed_names(&mut self) {
        let subscribed = self.consumers().values().flat_map(|consumer| &consumer.subscription.credentials);
        let removed = subscribed.filter(|name| !self.credentials().contains(name));
        for resource in removed.map(|name| format!("credential/{name}")).collect::<Vec<_>>() {
            self.resource.reservations.put(resource, Reservation { target: None });
        }
    }

    pub(crate) fn plan_declaration(
        &self,
        resource: String,
        declaration: Declaration<'_>,
        actor: &Actor,
    ) -> ProvenanceUpdate {
        let (old, operator) = (self.provenances().get(&resource).cloned(), self.operator_behind(actor));
        let (old_supplier, has_new_secret) =
            (old.as_ref().and_then(|row| row.supplier.clone()), self.has_new_secret(declaration));
        let replaces_secret = has_new_secret && old_supplier.is_some();
        let supplier = if has_new_secret { self.supplier_behind(actor, old_supplier) } else { old_supplier };
        let row = match declaration {
            Declaration::Target(put) => self.target_provenance(put, operator, old),
            Declaration::Store(put) => self.store_provenance(put, operator, old),
            Declaration::Credential(name) if !self.credentials().contains(name) => {
                operator.is_some().then_some(Provenance { operator, ..Provenance::default() })
            }
            Declaration::Credential(_) | Declaration::Consumer if operator.is_some() => old,
            // An admin approves a resource by applying it.
            Declaration::Credential(_) => old
                .filter(|row| row.operator.is_some())
                .map(|row| Provenance { needs_approval: false, ..row }),
            Declaration::Consumer => None,
        };
        let row = row.map(|row| Provenance { supplier, ..row });
        ProvenanceUpdate { resource, row, reservation: None, replaces_secret }
    }

    fn has_new_secret(&self, declaration: Declaration<'_>) -> bool {
        match declaration {
            Declaration::Target(put) => {
                put.admin.is_some() && self.targets().get(&put.name).is_none_or(|old| old.admin != put.admin)
            }
            Declaration::Store(put) => {
                put.access.is_some()
                    && self.stores().get(&put.name).is_none_or(|old| old.access != put.access)
            }
            Declaration::Credential(_) | Declaration::Consumer => false,
        }
    }

    /// A restore has no token. It supplies nothing, but puts back an earlier secret: see [`Self::copy_metadata`].
    fn supplier_behind(&self, actor: &Actor, previous: Option<SecretSupplier>) -> Option<SecretSupplier> {
        if self.level() < Level::SIXTH || actor.token.is_none() {
            return None;
        }
        let person = hooks::person_behind(self, actor).map(str::to_lowercase);
        let earlier = previous.map(SecretSupplier::into_earlier).unwrap_or_default();
        Some(SecretSupplier { person, at: self.now(), earlier })
    }

    /// The targets and stores whose declared secret no rotation has replaced, each with its supplier if that is known.
    pub(crate) fn supplied_secrets(&self) -> impl Iterator<Item = (ManagedSystem, Option<&str>)> {
        let targets = self.targets().values().filter(|target| target.admin.is_some());
        let stores = self.stores().values().filter(|store| store.access.is_some());
        let targets = targets.map(|target| ManagedSystem::Target(target.name.clone()));
        let stores = stores.map(|store| ManagedSystem::Store(store.name.clone()));
        targets.chain(stores).filter_map(move |system| {
            let supplier = self.provenances().get(&system.to_string()).and_then(|row| row.supplier.as_ref());
            let since = supplier.map_or(Time(0), |supplier| supplier.at);
            let is_replaced =
                self.credential_rotating_access(&system).is_some_and(|it| self.is_rotated_since(it, since));
            (!is_replaced).then_some((system, supplier.and_then(|supplier| supplier.person.as_deref())))
        })
    }

    /// Whether every published value that still works is from a rotation since then.
    fn is_rotated_since(&self, credential: &Credential, since: Time) -> bool {
        let Some(current) = credential.current else { return false };
        self.versions_of(&credential.name)
            .filter(|version| version.state.is_live() && version.number <= current)
            .all(|version| !version.is_adopted() && version.created >= since)
    }

    pub(crate) fn plan_removal(&self, resource: String) -> ProvenanceUpdate {
        let reservation = match resource.split_once('/') {
            Some(("target" | "store", _)) => {
                self.operator_of(resource.clone()).is_none().then_some(Reservation { target: None })
            }
            Some(("credential", name)) => {
                let target =
                    name.parse().ok().and_then(|name| self.credentials().get(&name)).map(|row| &row.target);
                let target = target.filter(|target| self.target_operator(target).is_none());
                target.map(|target| Reservation { target: Some(target.clone()) })
            }
            Some(_) | None => None,
        };
        ProvenanceUpdate { resource, row: None, reservation, replaces_secret: false }
    }

    pub(crate) fn update_provenance(&mut self, update: ProvenanceUpdate) {
        fn set<V: Row<Key = String> + PartialEq>(table: &mut Table<V>, key: &String, row: Option<V>) {
            match row {
                _ if table.get(key) == row.as_ref() => {}
                Some(row) => table.put(key.clone(), row),
                None => drop(table.remove(key)),
            }
        }
        set(&mut self.resource.provenances, &update.resource, update.row);
        set(&mut self.resource.reservations, &update.resource, update.reservation);
    }

    fn target_provenance(
        &self,
        put: &Target,
        operator: Option<String>,
        old: Option<Provenance>,
    ) -> Option<Provenance> {
        let is_admin = operator.is_none();
        let stored = self.targets().get(&put.name);
        // The caller supplies the secret, creates the target, or is an admin who applies one without a secret.
        let belongs_to_caller =
            put.admin.is_some() || stored.is_none_or(|stored| is_admin && stored.admin.is_none());
        if belongs_to_caller {
            return Some(Provenance { operator, ..Provenance::default() });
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
        // A new store, or one with a new secret, belongs to the caller.
        let (Some(stored), None) = (self.stores().get(&put.name), &put.access) else {
            return Some(Provenance { operator, needs_approval, supplier: None });
        };
        // The state machine does not know the kinds of stores, so every parameter but a timeout counts as the address.
        let is_address = |(name, _): &(&String, &String)| !name.ends_with("timeout");
        let has_same_address =
            stored.params.iter().filter(is_address).eq(put.params.iter().filter(is_address));
        if needs_approval && has_same_address {
            return old;
        }
        Some(Provenance { needs_approval, ..old.unwrap_or_default() })
    }

    /// The actor's principal in lower case, or `None` if the actor has an admin's token or no token.
    fn operator_behind(&self, actor: &Actor) -> Option<String> {
        let token = actor.token.as_ref()?.parse().ok().and_then(|name| self.tokens().get(&name));
        token.is_none_or(|token| token.role != Role::Admin).then(|| actor.principal.to_lowercase())
    }

    /// Copies the provenance and the labels of a resource that a restore has put back, so that the restore does not count
    /// as an admin's approval. The labels of credentials, identities and stores decide access, and stay as they are.
    pub(crate) fn copy_metadata(&mut self, kind: ResourceKind, resource: &str, earlier: &Self) {
        let resource = resource.to_owned();
        let mut provenance = earlier.provenances().get(&resource).cloned();
        // The resource still has a supplier only if the restore has kept its present secret.
        if let Some(supplier) = self.provenances().get(&resource).and_then(|row| row.supplier.clone()) {
            let unrecorded =
                Provenance { needs_approval: kind == ResourceKind::Store, ..Provenance::default() };
            provenance = Some(Provenance { supplier: Some(supplier), ..provenance.unwrap_or(unrecorded) });
        }
        match provenance {
            Some(provenance) => self.resource.provenances.put(resource.clone(), provenance),
            None => drop(self.resource.provenances.remove(&resource)),
        }
        if !matches!(kind, ResourceKind::Credential | ResourceKind::Store | ResourceKind::Identity) {
            match earlier.labels().get_by_text(&resource) {
                Some(labels) => self.resource.labels.put(resource.into(), labels.clone()),
                None => drop(self.resource.labels.remove(&resource.into())),
            }
        }
    }
}
