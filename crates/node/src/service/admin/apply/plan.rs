//! Turns a request into commands, with its secrets sealed.
//!
//! - One invalid or duplicate resource fails the whole plan.
//! - Commands are ordered by kind. Within a kind, resources that depend on their own kind come last. A target in the
//!   request takes precedence over the stored one when other resources are checked against it.
//! - A secret that is empty or equals the stored one is not sealed, so that applying a file again changes nothing.
//! - A password is adopted only for a new credential, because an existing one may have been rotated since.
//! - With `SecretUse::Ignore`, secrets are neither required nor compared with the stored ones, because a reader could
//!   otherwise test guesses.

mod consumer;
mod follow_ups;

use std::{collections::BTreeMap, mem};

use api::v1;
use document::{FieldError, FromRequest, ResourceExt as _, kind::Kind};
use model::{
    State, caps,
    command::{
        AdoptedSecret, Command, PutCredential, PutFreeze, PutIdentity, PutLeaseTemplate, PutNotification,
        PutPolicy, PutSignIn, PutStore, PutTarget,
    },
    level::Level,
    name::{CredentialName, IdentityName, StoreName, TargetName},
    resource::{credential::ManagedSystem, target::Target},
    sealed::{Ciphertext, SecretLocation, associated},
    time::Span,
    timing::{Timing, jitter},
};
use policy::PolicyEngine;
use provider_sdk::{FULL_BUILD_ADVICE, Material, notify, params::ParamError, store, target};
use secrecy::{ExposeSecret as _, SecretString};

use self::follow_ups::plan_follow_ups;
use super::findable::resolve_findable;
use crate::{
    auth::declaration, cooperative::YieldTimer, error::CallError, service::call::ApiCall,
    task::consumer_address,
};

/// The store that holds every credential.
const BUILTIN_STORE: &str = "builtin";
/// When a new identity without `reviewBy` is due for review.
const FIRST_REVIEW_AFTER: Span = Span::days(365);

/// A planned command's metadata, from which the response is built.
#[derive(Clone)]
pub struct PlannedChange {
    /// The resource's position in the request, for refusals.
    pub position: String,
    pub kind: Kind,
    pub name: String,
    /// The commands that set its labels and its teams, once it exists.
    pub follow_ups: Vec<Command>,
    /// The Git file that it came from, if the request says.
    pub(super) source: Option<String>,
    pub(super) is_new: bool,
    pub(super) expected_generation: Option<u64>,
    pub timing: Option<Timing>,
    /// The jitter of a schedule.
    pub(super) jitter: Span,
    pub secret: SuppliedSecret,
    /// The user that logged in successfully with the adopted password.
    pub(super) verified_username: Option<String>,
    /// Whether the target did not refuse a wrong password for that user. Only a limited token's request is tested.
    pub(super) may_accept_any_password: bool,
}

impl PlannedChange {
    /// The resource as `kind/name` and the generation that it must have, if the request names one.
    pub(super) fn precondition(&self) -> Option<(String, u64)> {
        self.expected_generation.map(|generation| (format!("{}/{}", self.kind, self.name), generation))
    }
}

/// The secret that came with a declaration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SuppliedSecret {
    Absent,
    /// Matches the stored secret, so the caller may change where it is sent.
    Unchanged,
    Changed,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretUse {
    Seal,
    /// Neither required nor compared with the stored ones, because a reader could otherwise test guesses.
    Ignore,
}

struct ResourceParser<'a> {
    secrets: SecretUse,
    call: &'a ApiCall,
    state: &'a State,
    /// The targets in the request, which credentials in the same request may refer to.
    targets: BTreeMap<TargetName, Target>,
    store_kinds: BTreeMap<StoreName, String>,
    /// The credentials in the request and their newly adopted values, which webhooks in the same request may sign with.
    credentials: BTreeMap<CredentialName, (TargetName, SecretString)>,
}

/// Returns the commands in the order in which they must be proposed.
pub(super) async fn plan_changes(
    call: &ApiCall,
    state: &State,
    resources: Vec<v1::Resource>,
    secrets: SecretUse,
) -> Result<Vec<(PlannedChange, Command)>, CallError> {
    if resources.len() > caps::MAX_RESOURCES {
        let problem =
            format!("has {} entries; the maximum is {} per request", resources.len(), caps::MAX_RESOURCES);
        return Err(FieldError::new("resources", problem).into());
    }
    let mut ordered = BTreeMap::new();
    for (index, resource) in resources.into_iter().enumerate() {
        let Some((kind, name)) = resource.key() else {
            return Err(FieldError::new(api::position::prefix(index), "has no kind").into());
        };
        let key = (kind, name.to_owned());
        if ordered.insert(key, (index, resource)).is_some() {
            return Err(
                FieldError::new(api::position::prefix(index), "is declared twice in this request").into()
            );
        }
    }
    let mut ordered = Vec::from_iter(ordered);
    ordered.sort_by_key(|((kind, _), (_, resource))| (*kind, resource.depends_on_own_kind()));
    let mut parser = ResourceParser {
        secrets,
        call,
        state,
        targets: BTreeMap::new(),
        store_kinds: BTreeMap::new(),
        credentials: BTreeMap::new(),
    };
    let mut planned = Vec::with_capacity(ordered.len());
    let mut yield_timer = YieldTimer::new();
    for ((kind, name), (index, resource)) in ordered {
        call.record_object(kind.as_str(), &name);
        let position = api::position::named_prefix(index, kind.as_str(), &name);
        let follow_ups = plan_follow_ups(call, state, kind, &name, &resource)
            .map_err(|error| with_position(error.into(), &position))?;
        let (expected_generation, source) = (resource.expected_generation, resource.source.clone());
        if expected_generation.is_some() {
            crate::service::admin::resource::require_generations(state)?;
        }
        let parsed = parser.parse_resource(resource).map_err(|error| with_position(error, &position));
        let (command, timing, secret) = parsed?;
        let schedule_jitter = if let Command::PutSchedule(put) = &command {
            jitter(put.name.as_str(), put.jitter)
        } else {
            Span(0)
        };
        let is_new = !kind.contains(state, &name)?;
        let change = PlannedChange {
            position,
            kind,
            name,
            follow_ups,
            source,
            is_new,
            expected_generation,
            timing,
            jitter: schedule_jitter,
            secret,
            verified_username: None,
            may_accept_any_password: false,
        };
        planned.push((change, command));
        yield_timer.yield_if_due().await;
    }
    Ok(planned)
}

/// Adds the position in the request to a refusal.
pub(super) fn with_position(error: CallError, position: &str) -> CallError {
    if let CallError::Refused(refusal) = error {
        CallError::refused(refusal.code, format!("{position}: {}", refusal.message))
    } else {
        error
    }
}

type ParsedResource = (Command, Option<Timing>, SuppliedSecret);

impl ResourceParser<'_> {
    fn parse_resource(&mut self, resource: v1::Resource) -> Result<ParsedResource, CallError> {
        use v1::resource::Kind as Wire;
        match resource.kind.ok_or_else(|| FieldError::missing("kind"))? {
            Wire::Identity(wire) => self.parse_identity(wire),
            Wire::Target(wire) => self.parse_target(wire),
            Wire::Store(wire) => self.parse_store(wire),
            Wire::Credential(wire) => self.parse_credential(wire),
            Wire::Consumer(wire) => self.parse_consumer(wire),
            Wire::Notification(wire) => self.parse_notification(wire),
            Wire::LeaseTemplate(wire) => self.parse_template(wire),
            Wire::Policy(wire) => self.parse_policy(wire),
            Wire::SignIn(wire) => self.parse_sign_in(wire),
            Wire::Freeze(wire) => Ok((PutFreeze::from_request(wire)?.into(), None, SuppliedSecret::Absent)),
            Wire::Schedule(wire) => {
                let floor = self.call.context.limits.period_floor;
                let old = wire.name.parse().ok().and_then(|name| self.state.schedules().get(&name));
                let put = document::schedule::declared(&wire, old, floor, self.call.now())?;
                let timing = put.timing.clone();
                Ok((put.into(), Some(timing), SuppliedSecret::Absent))
            }
        }
    }

    /// Refuses an issuer that could never be queried, and keys that could never be read.
    fn parse_identity(&self, mut wire: v1::Identity) -> Result<ParsedResource, CallError> {
        if wire.review_by_ms == 0 {
            wire.review_by_ms = self.default_review_by_ms(&wire.name);
        }
        let put = PutIdentity::from_request(wire)?;
        declaration::check_authentication(&put, &self.call.context.limits.allowed_addresses)
            .map_err(|error| error.within("authentication"))?;
        Ok((put.into(), None, SuppliedSecret::Absent))
    }

    /// A new identity's date is at midnight, so that a plan shows the same date as the apply that follows it.
    fn default_review_by_ms(&self, name: &str) -> u64 {
        let existing = name.parse::<IdentityName>().ok().and_then(|name| self.state.identities().get(&name));
        let due_ms = self.call.now().plus(FIRST_REVIEW_AFTER).0;
        existing.map_or(due_ms - due_ms % Span::days(1).0, |identity| identity.review_by.0)
    }

    fn check_issuer(&self, issuer: &str, keys: &str) -> Result<(), FieldError> {
        declaration::check_issuer(issuer, keys, &self.call.context.limits.allowed_addresses)
    }

    fn parse_sign_in(&self, mut wire: v1::SignIn) -> Result<ParsedResource, CallError> {
        let secret = SecretString::from(mem::take(&mut wire.client_secret));
        let keeps_limits = wire.limits.is_none();
        let mut put = PutSignIn::from_request(wire)?;
        // A file without `limits` keeps the stored ones, or the limited groups would get their role for every team.
        if keeps_limits && let Some(old) = self.state.sign_ins().get(&put.name) {
            let (kept, dropped): (Vec<_>, Vec<_>) =
                old.limits.iter().cloned().partition(|it| put.roles.contains_key(&it.group));
            let added = put.roles.keys().find(|group| !old.roles.contains_key(*group));
            if let Some((removed, added)) = dropped.first().zip(added) {
                let message = format!(
                    "the limited group `{}` is removed, and the new group `{added}` would have no limit: write out the \
                     limits that you want, or `[]` for none",
                    removed.group
                );
                return Err(FieldError::new("limits", message).into());
            }
            put.limits = kept;
        }
        self.check_issuer(&put.issuer, &put.keys)?;
        let associated_data = SecretLocation::SignIn(put.name.clone()).associated_data();
        let (sealed, supplied) =
            self.seal_if_changed(&secret, put.stored_secret(self.state), &associated_data)?;
        put.client_secret = sealed;
        Ok((put.into(), None, supplied))
    }

    /// Refuses a policy that does not parse, because it would forbid everything.
    fn parse_policy(&self, wire: v1::Policy) -> Result<ParsedResource, CallError> {
        let put = PutPolicy::from_request(wire)?;
        if !put.text.trim().is_empty() && put.text.len() <= caps::POLICY_BYTES {
            let policies = PolicyEngine::parse_strict([(put.name.as_str(), put.text.as_str())])
                .map_err(|error| FieldError::new("policy", error))?;
            if policies.required_level() > self.state.level().max(Command::from(put.clone()).level()) {
                let problem =
                    "groups, addresses and gates are not supported until all nodes run the new version";
                return Err(FieldError::new("policy", problem).into());
            }
        }
        Ok((put.into(), None, SuppliedSecret::Absent))
    }

    fn parse_target(&mut self, mut wire: v1::Target) -> Result<ParsedResource, CallError> {
        let access = take_target_access(&mut wire)?;
        let mut put = PutTarget::from_request(wire)?;
        let kind = target::find_target_kind(&put.provider).map_err(|error| kind_error("provider", error))?;
        kind.check(&put).map_err(|error| FieldError::new("params", error))?;
        put.set_profile(kind.profile());
        put.secrets.findable = resolve_findable(self.state, &put, kind.capabilities(&put).origin)?;
        let names = access.iter().map(|(name, _)| name);
        kind.description().check_access(names).map_err(|error| FieldError::new("access", error))?;
        if !access.is_empty() && self.secrets != SecretUse::Ignore {
            kind.check_access(&access).map_err(|error| FieldError::new("access", error))?;
        }
        self.targets.insert(put.name.clone(), put.clone());
        let stored = self.state.targets().get(&put.name).and_then(|target| target.admin.as_ref());
        let text = if access.is_empty() { SecretString::default() } else { access.to_text() };
        let (sealed, supplied) = self.seal_if_changed(&text, stored, &associated::target(&put.name))?;
        put.admin = sealed;
        Ok((put.into(), None, supplied))
    }

    fn parse_store(&mut self, mut wire: v1::Store) -> Result<ParsedResource, CallError> {
        let access = access_to_json(&mem::take(&mut wire.access));
        let mut put = PutStore::from_request(wire)?;
        self.store_kinds.insert(put.name.clone(), put.kind.clone());
        let kind = store::find_store_kind(&put.kind).map_err(|error| kind_error("kind", error))?;
        if self.state.level() < Level::FOURTH && !provider_sdk::is_builtin_kind(&put.kind) {
            return Err(FieldError::new("kind", "recipes need all nodes to run the new version").into());
        }
        kind.check(&put).map_err(|error| FieldError::new("params", error))?;
        if self.secrets == SecretUse::Seal && !access.expose_secret().is_empty() {
            kind.check_access(&access).map_err(|error| FieldError::new("access", error))?;
        }
        let stored = self.state.stores().get(&put.name).and_then(|store| store.access.as_ref());
        let (sealed, supplied) = self.seal_if_changed(&access, stored, &associated::store(&put.name))?;
        put.access = sealed;
        Ok((put.into(), None, supplied))
    }

    fn parse_notification(&self, mut wire: v1::Notification) -> Result<ParsedResource, CallError> {
        let access = mem::take(&mut wire.access).into_iter().map(|(name, secret)| (name, secret.into()));
        let access = Material::new(access);
        let mut put = PutNotification::from_request(wire)?;
        let kind = notify::find_notifier_kind(&put.kind).map_err(|error| FieldError::new("kind", error))?;
        kind.check(&put.params).map_err(|error| FieldError::new("params", error))?;
        put.settings.streams_audit = kind.audit_sink().is_some();
        let old = self.state.notifications().get(&put.name);
        let stored = old.and_then(|notification| notification.access.as_ref());
        if self.secrets == SecretUse::Seal && (stored.is_none() || !access.is_empty()) {
            notify::check_access(kind, &access).map_err(|error| FieldError::new("access", error))?;
        }
        let text = if access.is_empty() { SecretString::default() } else { access.to_text() };
        let (sealed, supplied) = self.seal_if_changed(&text, stored, &associated::notification(&put.name))?;
        put.access = sealed;
        Ok((put.into(), None, supplied))
    }

    /// A template's role must pass the same checks as a break-glass role.
    fn parse_template(&self, wire: v1::LeaseTemplate) -> Result<ParsedResource, CallError> {
        let put = PutLeaseTemplate::from_request(wire)?;
        if let Some(target) = self.find_target(&put.target)
            && let Ok(kind) = target::find_target_kind(&target.provider)
        {
            let with_role = Target { break_glass_roles: vec![put.role.clone()], ..target.clone() };
            kind.check(&with_role).map_err(|error| FieldError::new("role", error))?;
        }
        Ok((put.into(), None, SuppliedSecret::Absent))
    }

    fn parse_credential(&mut self, mut wire: v1::Credential) -> Result<ParsedResource, CallError> {
        let password = SecretString::from(mem::take(&mut wire.adopt_password));
        // Every credential is in the built-in store, so naming it adds nothing, unless a declared store has that name.
        wire.stores.retain(|placement| {
            placement.store != BUILTIN_STORE
                || !placement.path.is_empty()
                || !placement.keys.is_empty()
                || self.has_store(BUILTIN_STORE)
        });
        if let Some(target) = wire.target.parse().ok().and_then(|name| self.find_target(&name)) {
            document::credential::fill_default_strategy(&mut wire, target);
        }
        let mut put = PutCredential::from_request(wire)?;
        if let Some(target) = self.find_target(&put.target)
            && let Ok(kind) = target::find_target_kind(&target.provider)
        {
            kind.check_strategy(target, &put.strategy).map_err(|error| FieldError::new("strategy", error))?;
            for placement in &put.stores {
                super::store_checks::check_in_place(placement, kind)?;
            }
            super::store_checks::check_key_fields(&put, target, kind)?;
            if let Some(address) = &put.settings.address {
                let consumer_target = consumer_address::apply_consumer_address(target, Some(address))?;
                let field = if address.host.is_empty() { "database" } else { "consumerHost" };
                kind.check(&consumer_target).map_err(|error| FieldError::new(field, error))?;
            }
            if put.settings.controls.as_ref().is_some_and(|controls| controls.has_verifiable_controls())
                && !kind.can_list_sessions()
            {
                let problem = format!(
                    "a `{}` target reports no sessions or rights: describe the control in `unverified`",
                    target.provider
                );
                return Err(FieldError::new("compensatingControls", problem).into());
            }
        }
        for placement in &put.stores {
            super::store_checks::check_key_level(placement, self.state.level())?;
            let existing_store = self.state.stores().get(&placement.store);
            if let Some(kind) =
                existing_store.and_then(|existing_store| store::find_store_kind(&existing_store.kind).ok())
            {
                kind.check_path(&placement.path).map_err(|error| FieldError::new("stores", error))?;
            }
        }
        put.adopt = self.seal_adopted_password(&put, &password)?;
        self.check_access_for(&put)?;
        let is_adopted = put.adopt.is_some();
        let value = if is_adopted { password } else { SecretString::default() };
        self.credentials.insert(put.name.clone(), (put.target.clone(), value));
        Ok((put.into(), None, if is_adopted { SuppliedSecret::Changed } else { SuppliedSecret::Absent }))
    }

    /// Refuses an `accessFor` that would lock Revolve out.
    fn check_access_for(&self, put: &PutCredential) -> Result<(), FieldError> {
        let Some(access) = &put.settings.access_for else { return Ok(()) };
        let description = match &access.system {
            ManagedSystem::Target(name) => self
                .find_target(name)
                .and_then(|target| Some(target::find_target_kind(&target.provider).ok()?.description())),
            ManagedSystem::Store(name) => {
                let kind = self.store_kinds.get(name).or_else(|| Some(&self.state.stores().get(name)?.kind));
                kind.and_then(|kind| Some(store::find_store_kind(kind).ok()?.description()))
            }
        };
        let Some(description) = description else { return Ok(()) };
        let fields: Vec<_> = description.access.iter().map(|param| param.name).collect();
        if !description.accepts_unlisted && !fields.contains(&access.field.as_str()) {
            let problem = format!("name an access field after `#`, one of: {}", fields.join(", "));
            return Err(FieldError::new("accessFor", problem));
        }
        let Some(target) = self.find_target(&put.target).filter(|target| access.is_target(&target.name))
        else {
            return Ok(());
        };
        let has_value = put.adopt.is_some()
            || self.secrets == SecretUse::Ignore
            || self.state.credentials().get(&put.name).is_some_and(|credential| credential.current.is_some());
        target::check_own_login(target, &put.strategy, has_value)
            .map_err(|error| FieldError::new("accessFor", error))
    }

    /// Seals the password in use for a new credential. For an existing credential the password may have been rotated
    /// since, so it is ignored and the same file can be applied again.
    fn seal_adopted_password(
        &self,
        put: &PutCredential,
        password: &SecretString,
    ) -> Result<Option<AdoptedSecret>, CallError> {
        if password.expose_secret().is_empty() || self.state.credentials().contains(&put.name) {
            return Ok(None);
        }
        if password.expose_secret().len() > caps::SEALED_BYTES {
            return Err(FieldError::new(
                "adoptPassword",
                format!("is larger than {} KiB", caps::SEALED_BYTES >> 10),
            )
            .into());
        }
        let version = self.state.next_version(&put.name);
        let associated_data = associated::version(&put.name, version);
        let value = match self.find_target(&put.target).map(|target| (target, target::kind_of(target))) {
            Some((target, Ok(kind))) => kind
                .import_value(target, password)
                .map_err(|error| FieldError::new("adoptPassword", error))?,
            _ => password.clone().into(),
        };
        let sealed =
            self.call.context.keys.seal_imported(self.state, &value.to_text(), password, &associated_data)?;
        Ok(Some(AdoptedSecret {
            username: put.strategy.next_username(None).to_owned(),
            version,
            sealed,
            rights: None,
            unclaimed_user: None,
            times: Default::default(),
        }))
    }

    fn has_store(&self, name: &str) -> bool {
        name.parse().is_ok_and(|name| self.state.stores().contains(&name))
    }

    fn find_target(&self, name: &TargetName) -> Option<&Target> {
        self.targets.get(name).or_else(|| self.state.targets().get(name))
    }

    /// Returns no ciphertext if the secret is empty or equals the stored one, because resealing it would look like a
    /// change.
    fn seal_if_changed(
        &self,
        supplied: &SecretString,
        stored: Option<&Ciphertext>,
        associated_data: &[u8],
    ) -> Result<(Option<Ciphertext>, SuppliedSecret), CallError> {
        if supplied.expose_secret().is_empty() || self.secrets == SecretUse::Ignore {
            return Ok((None, SuppliedSecret::Absent));
        }
        let keys = &self.call.context.keys;
        let is_same = |stored: &Ciphertext| {
            keys.open(self.state, stored, associated_data).is_ok_and(|stored| {
                let (stored, supplied) =
                    (stored.expose_secret().as_bytes(), supplied.expose_secret().as_bytes());
                aws_lc_rs::constant_time::verify_slices_are_equal(stored, supplied).is_ok()
            })
        };
        if stored.is_some_and(is_same) {
            return Ok((None, SuppliedSecret::Unchanged));
        }
        Ok((Some(keys.seal(self.state, supplied, associated_data)?), SuppliedSecret::Changed))
    }
}

/// Takes the target's admin secrets out of the request.
fn take_target_access(wire: &mut v1::Target) -> Result<Material, CallError> {
    let password = SecretString::from(mem::take(&mut wire.admin_password));
    let access = mem::take(&mut wire.access).into_iter().map(|(name, secret)| (name, secret.into()));
    match (Material::new(access), password) {
        (access, password) if password.expose_secret().is_empty() => Ok(access),
        (access, password) if access.is_empty() => Ok(password.into()),
        _ => {
            let problem =
                "is short for `access: {password: …}`: put the password there, with the other secrets";
            Err(FieldError::new("adminPassword", problem).into())
        }
    }
}

/// Returns an empty string if `access` is empty.
fn access_to_json(access: &BTreeMap<String, String>) -> SecretString {
    if access.is_empty() {
        return SecretString::default();
    }
    serde_json::to_string(access).expect("a string map serializes to JSON").into()
}

/// For an omitted kind, says that the node is the slim build, because the caller's own binary may be a full one.
fn kind_error(field: &'static str, error: ParamError) -> FieldError {
    let ParamError::OmittedKind(kind) = error else { return FieldError::new(field, error) };
    FieldError::new(
        field,
        format!(
            "the node is a slim build, which leaves out the kind `{kind}`; stop it and {FULL_BUILD_ADVICE}"
        ),
    )
}
