//! Decides whether an operator may open the routes that a change adds or redirects.
//!
//! - An operator *controls* a target or store whose secret they supplied, and the credentials at such a target. They
//!   may send those secrets anywhere. Supplying a stored secret again gives control for that request.
//! - A new credential at another target may go to that target, to an admin's stores, and to the consumers whose
//!   subscription already covers it.
//! - Content that an operator chooses goes only to their own stores and to the paths that an admin has offered, and
//!   never takes the name of something that an admin provided.
//! - An existing resource keeps its owner.
//! - Every other route needs an admin.

use std::{collections::BTreeSet, sync::Arc};

use document::kind::Kind;
use model::{
    State,
    command::Command,
    name::{ConsumerName, CredentialName, IdentityName, StoreName, TargetName},
    refusal::Code,
    resource::{
        credential::{Credential, VersionState},
        provenance::OPERATOR_PATHS_LABEL,
    },
};
use provider_sdk::{params::ROLE_PARAM, store, target};

use super::{
    PlannedChange, SuppliedSecret,
    routes::{Address, Place, Privilege, Route, TokenHolders, derive_routes},
};
use crate::{error::CallError, keys::Keyring, service::call::ApiCall, task::admin_credential};

/// A caller who is not an admin, and what their request shows that they know.
pub(crate) struct Operator<'a> {
    /// In lower case.
    principal: String,
    /// The state whose secrets the request was compared with.
    planned_on: &'a State,
    /// The resources for which the request has the stored secret.
    proofs: BTreeSet<(Kind, String)>,
    holders: TokenHolders,
    /// The identity that a pipeline has proven.
    identity: Option<IdentityName>,
    keys: Arc<Keyring>,
}

impl<'a> Operator<'a> {
    pub(crate) fn new(call: &ApiCall, planned_on: &'a State, planned: &[(PlannedChange, Command)]) -> Self {
        let proven = planned.iter().filter(|(change, _)| change.secret == SuppliedSecret::Unchanged);
        let mut holders = TokenHolders::new();
        for token in planned_on.tokens().values().filter(|token| token.is_live(planned_on.now())) {
            if let Some(consumer) = &token.consumer {
                holders.entry(consumer.clone()).or_default().insert(token.principal.to_lowercase());
            }
        }
        Self {
            principal: call.caller.principal.to_lowercase(),
            planned_on,
            proofs: proven.map(|(change, _)| (change.kind, change.name.clone())).collect(),
            holders,
            keys: Arc::clone(&call.context.keys),
            identity: planned_on.tokens().get(&call.caller.token).and_then(|token| token.identity.clone()),
        }
    }

    /// Refuses the step from `before` to `after` if it opens a route that this operator may not open.
    pub(crate) fn check_step(&self, call: &ApiCall, before: &State, after: &State) -> Result<(), CallError> {
        let [old_routes, new_routes] = derive_routes([before, after], &self.holders);
        let step = Step { operator: self, before, after };
        for (route, address) in &new_routes {
            let setting = match old_routes.get(route).map(|old| address.change_from(*old)) {
                Some(None) => continue,
                Some(Some(setting)) => setting,
                None => "",
            };
            let Err(reason) = step.check(*route, *address, !old_routes.contains_key(route)) else { continue };
            let (kind, name) = route.object();
            call.record_object(kind, name);
            let cause =
                if setting.is_empty() { String::new() } else { format!("`{setting}` has changed, so ") };
            return Err(CallError::refused(
                Code::PermissionDenied,
                format!("{cause}{}", reason.describe(*route)),
            ));
        }
        Ok(())
    }

    /// Whether the operator may decide where the values of this credential go.
    pub(super) fn controls_credential(&self, state: &State, credential: &Credential) -> bool {
        // An admin's credential at an operator's target stays the admin's if its value was adopted, or if the target has
        // no admin secret with which the operator could replace the value anyway.
        let has_admin_value = || {
            let is_adopted = state.versions_of(&credential.name).any(|version| {
                version.sealed.is_some() && version.state != VersionState::Prepared && version.is_adopted()
            });
            state.credential_operator(&credential.name).is_none()
                && state.target_operator(&credential.target).is_some()
                && (is_adopted
                    || state.targets().get(&credential.target).is_some_and(|row| row.admin.is_none()))
        };
        credential.settings.access_for.is_none()
            && self.controls_target(state, &credential.target)
            && !has_admin_value()
    }

    fn controls_target(&self, state: &State, name: &TargetName) -> bool {
        let Some(target) = state.targets().get(name) else { return false };
        // Once Revolve rotates the administrative login, knowing the declared secret means nothing.
        let is_rotated = state.credential_rotating_admin(target).is_some()
            || !matches!(admin_credential(state, &*self.keys, target), Ok(None));
        let is_proven = self.has_proof(Kind::Target, name.as_str())
            && self.planned_on.targets().get(name).is_some_and(|compared| compared.admin == target.admin);
        (is_proven || state.target_operator(name) == Some(&self.principal))
            && !is_rotated
            && !uses_ambient_credentials(Address::Target(target))
            && !assumes_role(Address::Target(target))
    }

    fn controls_store(&self, state: &State, name: &StoreName) -> bool {
        let Some(store) = state.stores().get(name) else { return false };
        let is_proven = self.has_proof(Kind::Store, name.as_str())
            && self.planned_on.stores().get(name).is_some_and(|compared| compared.access == store.access);
        (is_proven || state.store_operator(name) == Some(&self.principal))
            && !uses_ambient_credentials(Address::Store(store))
            && !assumes_role(Address::Store(store))
    }

    fn has_proof(&self, kind: Kind, name: &str) -> bool {
        self.proofs.contains(&(kind, name.to_owned()))
    }
}

/// Why a route is refused.
enum Reason {
    AdminOnly,
    /// Supplying the current secret of this resource would do too.
    Unproven(&'static str, String),
    AmbientCredentials,
    AssumedRole,
    PathNotOffered(String),
    Reserved,
    OwnToken,
    ChosenKeys,
}

impl Reason {
    fn describe(&self, route: Route<'_>) -> String {
        let ((kind, name), advice) = (route.object(), "an admin has to declare it");
        match self {
            Self::AdminOnly => format!("{route}: {advice}"),
            Self::Unproven(kind, name) => {
                format!("{route}: {advice}, unless the request has the current secrets of {kind} `{name}`")
            }
            Self::AmbientCredentials => {
                format!("{kind} `{name}` would use the node's own credentials or programs: {advice}")
            }
            Self::AssumedRole => {
                format!("{kind} `{name}` would assume the role in its `{ROLE_PARAM}`: {advice}")
            }
            Self::PathNotOffered(path) => format!(
                "{route}, which no admin has provided for that: {advice}, or apply the store with `{path}` in its \
                 label `{OPERATOR_PATHS_LABEL}`"
            ),
            Self::Reserved => format!(
                "{kind} `{name}` would take a name under which an admin's {kind} is still expected: choose another \
                 one, or {advice}"
            ),
            Self::OwnToken => format!("{route}, whose token the caller holds: {advice}"),
            Self::ChosenKeys => format!("{route}, which would trust keys that an operator chose: {advice}"),
        }
    }
}

fn require(is_allowed: bool, reason: Reason) -> Result<(), Reason> {
    if is_allowed { Ok(()) } else { Err(reason) }
}

struct Step<'a> {
    operator: &'a Operator<'a>,
    before: &'a State,
    after: &'a State,
}

impl Step<'_> {
    /// `is_new` distinguishes a route that did not exist from one that leads elsewhere now.
    fn check(&self, route: Route<'_>, address: Address<'_>, is_new: bool) -> Result<(), Reason> {
        let Self { operator, before, after } = *self;
        let (kind, name) = route.object();
        let unproven = || Reason::Unproven(kind, name.to_owned());
        match route {
            Route::Values(name, place) => {
                let credential = after.credentials().get(name).ok_or(Reason::AdminOnly)?;
                self.check_values(credential, place, is_new)
            }
            Route::TargetLogin(target) => {
                let exists = before.targets().contains(target);
                self.check_login(route, address, is_new && exists)?;
                let mut states = [after].into_iter().chain(exists.then_some(before));
                require(states.all(|state| operator.controls_target(state, target)), unproven())
            }
            Route::StoreLogin(store) => {
                let exists = before.stores().contains(store);
                self.check_login(route, address, is_new && exists)?;
                let mut states = [after].into_iter().chain(exists.then_some(before));
                require(states.all(|state| operator.controls_store(state, store)), unproven())
            }
            Route::NotificationLogin(name) => {
                let [compared, old, new] = [operator.planned_on, before, after]
                    .map(|state| state.notifications().get(name).and_then(|row| row.access.as_ref()));
                let is_proven = operator.has_proof(Kind::Notification, name.as_str()) && compared == new;
                let has_new_secret = old != new;
                require(has_new_secret || is_proven, unproven())
            }
            // Nothing can sign in as a new identity until an admin allows it.
            Route::Privilege(Privilege::TaskAuthors(_)) => require(is_new, Reason::AdminOnly),
            Route::Owner(..) => require(is_new, Reason::AdminOnly),
            Route::Subscription(_) | Route::Privilege(_) => Err(Reason::AdminOnly),
        }
    }

    /// `ends_access_for` is true if an existing system gets a new login route, which happens when it returns from a
    /// rotated secret to its declared one.
    fn check_login(
        &self,
        route: Route<'_>,
        address: Address<'_>,
        ends_access_for: bool,
    ) -> Result<(), Reason> {
        let (kind, name) = route.object();
        require(!assumes_role(address), Reason::AssumedRole)?;
        require(!uses_ambient_credentials(address), Reason::AmbientCredentials)?;
        require(!self.before.reservations().contains(&format!("{kind}/{name}")), Reason::Reserved)?;
        require(!ends_access_for, Reason::AdminOnly)
    }

    fn check_values(&self, credential: &Credential, place: Place<'_>, is_new: bool) -> Result<(), Reason> {
        let Self { operator, before, after } = *self;
        let old = before.credentials().get(&credential.name);
        let is_controlled = operator.controls_credential(after, credential)
            && old.is_none_or(|old| operator.controls_credential(before, old));
        let unproven = || match before.targets().get(&old.unwrap_or(credential).target) {
            Some(target) if target.admin.is_some() && credential.settings.access_for.is_none() => {
                Reason::Unproven("target", target.name.to_string())
            }
            Some(_) | None => Reason::AdminOnly,
        };
        match place {
            Place::Target if old.is_none() => {
                // The name of an admin's removed credential can be reused only at its target, and without chosen values.
                let reservation = before.reservations().get(&format!("credential/{}", credential.name));
                let is_same_source =
                    |target| target == Some(&credential.target) && !self.has_chosen_values(credential);
                require(reservation.is_none_or(|row| is_same_source(row.target.as_ref())), Reason::Reserved)
            }
            Place::Target | Place::ConsumerHost(..) | Place::Name(_) | Place::Url(_) => {
                require(is_controlled, unproven())
            }
            Place::Store(store, path, keys) => {
                require(is_controlled || old.is_none(), unproven())?;
                // A template can add any text, such as another host. The check of a store also tests the login that
                // it finds there at the target, once the credential has a value.
                let is_chosen = self.has_chosen_values(credential)
                    || old.is_some()
                    || credential
                        .stores
                        .iter()
                        .any(|placement| placement.store == *store && placement.has_templates());
                let is_admins_store = after.store_operator(store).is_none()
                    && after.is_store_approved_for(store, &credential.target);
                let is_provided = (is_admins_store && !is_chosen)
                    || (is_controlled && operator.controls_store(after, store))
                    || after.have_same_operator(store, &credential.target);
                if is_provided || !is_new {
                    return Ok(());
                }
                let key_paths = after.stores().get(store).map(|it| store::key_paths(it, path, keys));
                let mut paths = [path].into_iter().chain(key_paths.unwrap_or_default());
                let closed = paths.find(|path| !after.is_path_offered(store, path));
                closed.map_or(Ok(()), |path| Err(Reason::PathNotOffered(path.to_owned())))
            }
            Place::Reader(consumer) | Place::Signer(consumer) => {
                // After a conflict, a request may have created the credential but not yet set its labels.
                let is_unfinished = !operator.planned_on.credentials().contains(&credential.name)
                    && before.credential_operator(&credential.name) == Some(&operator.principal);
                require(old.is_none() || is_unfinished, Reason::AdminOnly)?;
                require(is_controlled || !self.holds_token(consumer), Reason::OwnToken)?;
                let has_chosen_keys = after.has_key_ring(credential) && self.has_chosen_values(credential);
                let is_accepted =
                    is_controlled && self.names_source(consumer, &credential.name, &credential.target);
                require(!has_chosen_keys || is_accepted, Reason::ChosenKeys)
            }
            Place::System(..) => Err(Reason::AdminOnly),
        }
    }

    /// Whether an operator decides what the credential's consumers trust: through its target, by handing values over
    /// at a manual one, or by adopting a key.
    fn has_chosen_values(&self, credential: &Credential) -> bool {
        let state = self.after;
        let is_adopted = credential.current.is_some()
            && !self.operator.planned_on.credentials().contains(&credential.name);
        state.target_operator(&credential.target).is_some()
            || (!can_test_values(state, credential) && (is_adopted || !state.has_key_ring(credential)))
    }

    fn holds_token(&self, consumer: &ConsumerName) -> bool {
        let Operator { holders, principal, identity, .. } = self.operator;
        let consumer_identity =
            self.after.consumers().get(consumer).and_then(|row| row.settings.identity.as_ref());
        let has_same_identity = consumer_identity.is_some() && consumer_identity == identity.as_ref();
        holders.get(consumer).is_some_and(|holders| holders.contains(principal)) || has_same_identity
    }

    /// Whether the consumer subscribes to the credential or its target by name, and not merely by labels.
    fn names_source(
        &self,
        consumer: &ConsumerName,
        credential: &CredentialName,
        target: &TargetName,
    ) -> bool {
        let consumer = self.after.consumers().get(consumer);
        consumer
            .is_some_and(|row| row.lists_credential(credential) || row.subscription.targets.contains(target))
    }
}

/// Whether the credential's target can confirm that a value is in use there.
pub(super) fn can_test_values(state: &State, credential: &Credential) -> bool {
    let profile = state.targets().get(&credential.target).map(|target| target.profile());
    profile.is_some_and(|profile| !profile.has_key_ring && !profile.is_manual)
}

fn assumes_role(address: Address<'_>) -> bool {
    matches!(address, Address::Target(target) if target.params.contains_key(ROLE_PARAM))
        || matches!(address, Address::Store(store) if store.params.contains_key(ROLE_PARAM))
}

fn uses_ambient_credentials(address: Address<'_>) -> bool {
    if let Address::Target(target) = address {
        target::find_target_kind(&target.provider).map_or(true, |kind| kind.uses_ambient_credentials(target))
    } else if let Address::Store(store) = address {
        let kind = store::find_store_kind(&store.kind);
        kind.map_or(true, |kind| kind.uses_ambient_credentials(store, store.access.is_some()))
    } else {
        false
    }
}
