//! Decides whether an operator may open the routes that a change adds or redirects.
//!
//! - An operator *controls* a target or store whose secret they supplied, and the credentials at such a target. They
//!   may send those secrets anywhere. Supplying a stored secret again gives control for that request.
//! - A new credential at another target may go to that target, to the stores that an admin has approved, and to the
//!   consumers whose subscription already covers it.
//! - Values that an operator chooses never take the place of values that an admin provided.
//! - Every other route needs an admin.

use std::collections::BTreeSet;

use api::resource::Kind;
use model::{
    State,
    command::Command,
    name::{ConsumerName, CredentialName, StoreName, TargetName},
    refusal::Code,
    resource::credential::{Credential, ManagedSystem, VersionState},
};
use provider_sdk::{store, target};

use super::{
    PlannedChange, SuppliedSecret,
    routes::{Address, Place, Privilege, Route, TokenHolders, derive_routes, has_token},
};
use crate::{error::CallError, service::call::ApiCall};

/// A caller who is not an admin, and what their request shows that they know.
pub(crate) struct Operator<'a> {
    /// In lower case.
    principal: String,
    /// The state whose secrets the request was compared with.
    planned_on: &'a State,
    /// The resources for which the request has the stored secret.
    proofs: BTreeSet<(Kind, String)>,
    holders: TokenHolders,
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
        // An admin's value at an operator's target stays the admin's, unless the target's secret could replace it anyway.
        let has_admin_value = || {
            let is_adopted = state.versions_of(&credential.name).any(|version| {
                version.sealed.is_some()
                    && version.verified.is_none()
                    && version.state != VersionState::Prepared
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
        let is_rotated = [target]
            .into_iter()
            .chain(state.targets_with_same_admin(target))
            .any(|target| state.access_credential(&ManagedSystem::Target(target.name.clone())).is_some());
        let is_proven = self.has_proof(Kind::Target, name.as_str())
            && self.planned_on.targets().get(name).is_some_and(|compared| compared.admin == target.admin);
        (is_proven || state.target_operator(name) == Some(&self.principal))
            && !is_rotated
            && !uses_ambient_credentials(Address::Target(target))
    }

    fn controls_store(&self, state: &State, name: &StoreName) -> bool {
        let Some(store) = state.stores().get(name) else { return false };
        let is_proven = self.has_proof(Kind::Store, name.as_str())
            && self.planned_on.stores().get(name).is_some_and(|compared| compared.access == store.access);
        (is_proven || state.store_operator(name) == Some(&self.principal))
            && !uses_ambient_credentials(Address::Store(store))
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
    UnapprovedStore,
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
            Self::UnapprovedStore => format!(
                "{route}, which no admin has approved: {advice}, or approve the store by applying its declaration"
            ),
            Self::Reserved => format!(
                "{kind} `{name}` would put an operator's values under a name or path where applications expect an \
                 admin's: choose another one, or {advice}"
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
    /// `is_new` tells a route that did not exist from one that leads elsewhere now.
    fn check(&self, route: Route<'_>, address: Address<'_>, is_new: bool) -> Result<(), Reason> {
        let Self { operator, before, after } = *self;
        let (kind, name) = route.object();
        let unproven = || Reason::Unproven(kind, name.to_owned());
        match route {
            Route::Values(name, place) => {
                let credential = after.credentials().get(name).ok_or(Reason::AdminOnly)?;
                self.check_values(credential, place, is_new)
            }
            Route::TargetLogin(name) => {
                require(!uses_ambient_credentials(address), Reason::AmbientCredentials)?;
                require(!is_new || !before.targets().contains(name), Reason::AdminOnly)?;
                require(operator.controls_target(after, name), unproven())
            }
            Route::StoreLogin(name) => {
                require(!uses_ambient_credentials(address), Reason::AmbientCredentials)?;
                require(!is_new || !before.stores().contains(name), Reason::AdminOnly)?;
                require(operator.controls_store(after, name), unproven())
            }
            Route::NotificationLogin(name) => {
                let [compared, old, new] = [operator.planned_on, before, after]
                    .map(|state| state.notifications().get(name).and_then(|row| row.access.as_ref()));
                let is_proven = operator.has_proof(Kind::Notification, name.as_str()) && compared == new;
                require(old != new || is_proven, unproven())
            }
            Route::Clients(name) => {
                let is_controlled = [before, after].iter().all(|state| operator.controls_target(state, name));
                require(is_controlled || !self.has_clients(name), Reason::AdminOnly)
            }
            // Nothing can sign in as a new identity until an admin allows it.
            Route::Privilege(Privilege::TaskAuthors(_)) => require(is_new, Reason::AdminOnly),
            Route::Subscription(_) | Route::Privilege(_) => Err(Reason::AdminOnly),
        }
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
                let is_reserved = before.is_name_reserved(&credential.name);
                require(!is_reserved || !self.has_chosen_values(credential), Reason::Reserved)
            }
            Place::Target | Place::ConsumerHost(..) | Place::Url(_) => require(is_controlled, unproven()),
            Place::Store(store, path, _) => {
                if !is_controlled {
                    require(old.is_none(), unproven())?;
                    require(after.is_store_provided_for(store, &credential.target), Reason::UnapprovedStore)?;
                }
                let takes_over =
                    is_new && self.has_chosen_values(credential) && self.is_reserved(store, path);
                require(!takes_over, Reason::Reserved)
            }
            Place::Reader(consumer) | Place::Signer(consumer) => {
                require(old.is_none(), Reason::AdminOnly)?;
                let holders = operator.holders.get(consumer);
                let holds_token = holders.is_some_and(|holders| holders.contains(&operator.principal));
                require(is_controlled || !holds_token, Reason::OwnToken)?;
                let has_chosen_keys = after.has_key_ring(credential) && self.has_chosen_values(credential);
                let is_accepted =
                    is_controlled && self.names_source(consumer, &credential.name, &credential.target);
                require(!has_chosen_keys || is_accepted, Reason::ChosenKeys)
            }
            Place::System(..) => Err(Reason::AdminOnly),
        }
    }

    /// Whether an operator decides what the credential's consumers trust: through its target, or through an adopted
    /// value that no server vouches for.
    fn has_chosen_values(&self, credential: &Credential) -> bool {
        let state = self.after;
        let is_adopted =
            credential.current.is_some() && !self.before.credentials().contains(&credential.name);
        state.target_operator(&credential.target).is_some()
            || is_adopted && !can_test_values(state, credential)
    }

    fn is_reserved(&self, name: &StoreName, path: &str) -> bool {
        let kind = self.after.stores().get(name).and_then(|store| store::find_store_kind(&store.kind).ok());
        let mut reserved = self.before.reserved_paths(name);
        reserved.any(|other| kind.is_none_or(|kind| kind.may_be_same_secret(other, path)))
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

    fn has_clients(&self, target: &TargetName) -> bool {
        let state = self.after;
        let mut subscribers =
            state.consumers().values().filter(|row| row.subscription.targets.contains(target));
        subscribers.any(|consumer| has_token(consumer, &self.operator.holders))
            || state.templates().values().any(|template| template.target == *target)
            || state.grants().values().any(|grant| grant.target == *target && !grant.stage.is_terminal())
    }
}

/// Whether the credential's target can confirm that a value is in use there.
pub(super) fn can_test_values(state: &State, credential: &Credential) -> bool {
    let profile = state.targets().get(&credential.target).map(|target| target.profile());
    profile.is_some_and(|profile| !profile.has_key_ring && !profile.is_manual)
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
