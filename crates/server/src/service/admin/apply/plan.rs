//! Turns a request into commands, with its secrets sealed.

use std::{collections::BTreeMap, mem};

use api::{FieldError, resource::Kind, v1};
use model::{
    State, caps,
    command::{
        Adopt, Command, PutConsumer, PutCredential, PutFreeze, PutIdentity, PutLeaseTemplate,
        PutNotification, PutPolicy, PutSignIn, PutStore, PutTarget, SetLabels,
    },
    name::{CredentialName, StoreName, TargetName},
    resource::{credential::System, target::Target},
    sealed::{Ciphertext, Place, associated},
    time::Span,
    timing::{Timing, jitter},
};
use policy::Policies;
use provider_sdk::{Material, Origin, notify, store, target};
use secrecy::{ExposeSecret as _, SecretString};
use workers::channel::webhook::SigningKey;

use crate::{
    auth::declaration,
    error::CallError,
    reconcile::consumer_address,
    service::{call::Call, pace::Pace},
};

/// The store that holds every credential.
const BUILTIN: &str = "builtin";

/// What the response says of a command.
pub(super) struct PlannedChange {
    /// Its position in the request, for refusals.
    pub(super) place: String,
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) labels: Option<SetLabels>,
    pub(super) is_new: bool,
    pub(super) timing: Option<Timing>,
    /// The jitter of a schedule.
    pub(super) delay: Span,
    pub(super) secret: SuppliedSecret,
    /// The user as whom a password that is taken over has logged in.
    pub(super) logged_in: Option<String>,
}

/// The secret that came with a declaration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SuppliedSecret {
    Nothing,
    /// Matches the stored secret, so the caller may change where it is sent.
    Known,
    Another,
}

struct Parser<'a> {
    call: &'a Call,
    state: &'a State,
    /// The targets in the request, which its credentials may refer to.
    targets: BTreeMap<TargetName, Target>,
    store_kinds: BTreeMap<StoreName, String>,
    /// The credentials in the request, with the values that are new: its webhooks may sign with them.
    credentials: BTreeMap<CredentialName, (TargetName, SecretString)>,
}

/// The commands in the order in which they are to be proposed.
pub(super) async fn plan(
    call: &Call,
    state: &State,
    resources: Vec<v1::Resource>,
) -> Result<Vec<(PlannedChange, Command)>, CallError> {
    if resources.len() > caps::RESOURCES {
        let problem = format!("holds {}, at most {} fit into one request", resources.len(), caps::RESOURCES);
        return Err(FieldError::new("resources", problem).into());
    }
    let mut ordered = BTreeMap::new();
    for (at, resource) in resources.into_iter().enumerate() {
        let place = format!("resources[{at}]");
        let Some((kind, name)) = resource.key() else {
            return Err(FieldError::new(place, "is of no kind").into());
        };
        let key = (kind, name.to_owned());
        if ordered.insert(key, (place, resource)).is_some() {
            return Err(FieldError::new(
                format!("resources[{at}]"),
                "was declared in the same request already",
            )
            .into());
        }
    }
    let mut parser = Parser {
        call,
        state,
        targets: BTreeMap::new(),
        store_kinds: BTreeMap::new(),
        credentials: BTreeMap::new(),
    };
    let mut planned = Vec::with_capacity(ordered.len());
    let mut pace = Pace::new();
    for ((kind, name), (place, resource)) in ordered {
        call.note_object(kind.as_str(), &name);
        let place = format!("{place} ({kind} `{name}`)");
        let labels = labels(state, kind, &name, &resource);
        let read = parser.read(resource).map_err(|error| at_place(error, &place));
        let (command, timing, secret) = read?;
        let delay = if let Command::PutSchedule(put) = &command {
            jitter(put.name.as_str(), put.jitter)
        } else {
            Span(0)
        };
        let is_new = !kind.contains(state, &name)?;
        let one = PlannedChange { place, kind, name, labels, is_new, timing, delay, secret, logged_in: None };
        planned.push((one, command));
        pace.part_done().await;
    }
    Ok(planned)
}

/// The command that gives a resource its labels, where there are any or were.
fn labels(state: &State, kind: Kind, name: &str, declared: &v1::Resource) -> Option<SetLabels> {
    let resource = format!("{kind}/{name}");
    let has_any = !declared.labels.is_empty() || !state.labels_of(&resource).is_empty();
    has_any.then(|| SetLabels { resource, labels: declared.labels.clone() })
}

/// Adds the position in the request to a refusal.
pub(super) fn at_place(error: CallError, place: &str) -> CallError {
    if let CallError::Refused(refusal) = error {
        CallError::refused(refusal.code, format!("{place}: {}", refusal.message))
    } else {
        error
    }
}

type ParsedResource = (Command, Option<Timing>, SuppliedSecret);

impl Parser<'_> {
    fn read(&mut self, resource: v1::Resource) -> Result<ParsedResource, CallError> {
        use v1::resource::Kind as Wire;
        match resource.kind.ok_or_else(|| FieldError::missing("kind"))? {
            Wire::Identity(wire) => self.identity(wire),
            Wire::Target(wire) => self.target(wire),
            Wire::Store(wire) => self.store(wire),
            Wire::Credential(wire) => self.credential(wire),
            Wire::Consumer(wire) => self.consumer(wire),
            Wire::Notification(wire) => self.notification(wire),
            Wire::LeaseTemplate(wire) => self.template(wire),
            Wire::Policy(wire) => self.policy(wire),
            Wire::SignIn(wire) => self.sign_in(wire),
            Wire::Freeze(wire) => Ok((PutFreeze::try_from(wire)?.into(), None, SuppliedSecret::Nothing)),
            Wire::Schedule(wire) => {
                let floor = self.call.context.limits.period_floor;
                let old = wire.name.parse().ok().and_then(|name| self.state.schedules().get(&name));
                let put = api::document::schedule::declared(&wire, old, floor, self.call.now())?;
                let timing = put.timing.clone();
                Ok((put.into(), Some(timing), SuppliedSecret::Nothing))
            }
        }
    }

    /// An issuer that could never be asked, and keys that could never be read, are refused now.
    fn identity(&self, wire: v1::Identity) -> Result<ParsedResource, CallError> {
        let put = PutIdentity::try_from(wire)?;
        declaration::check(&put, &self.call.context.limits.reach)
            .map_err(|error| error.within("authentication"))?;
        Ok((put.into(), None, SuppliedSecret::Nothing))
    }

    fn check_issuer(&self, issuer: &str, keys: &str) -> Result<(), FieldError> {
        declaration::check_issuer(issuer, keys, &self.call.context.limits.reach)
    }

    fn sign_in(&self, mut wire: v1::SignIn) -> Result<ParsedResource, CallError> {
        let secret = SecretString::from(mem::take(&mut wire.client_secret));
        let mut put = PutSignIn::try_from(wire)?;
        self.check_issuer(&put.issuer, &put.keys)?;
        let place = Place::SignIn(put.name.clone()).associated();
        let (sealed, given) = self.seal_if_changed(&secret, put.kept_secret(self.state), &place)?;
        put.client_secret = sealed;
        Ok((put.into(), None, given))
    }

    /// An unparsable policy would forbid everything.
    fn policy(&self, wire: v1::Policy) -> Result<ParsedResource, CallError> {
        let put = PutPolicy::try_from(wire)?;
        if !put.text.trim().is_empty() && put.text.len() <= caps::POLICY_BYTES {
            let read = Policies::read_declared([(put.name.as_str(), put.text.as_str())])
                .map_err(|error| FieldError::new("policy", error))?;
            if read.level() > self.state.level().max(Command::from(put.clone()).level()) {
                let problem = "groups, addresses and gates are understood when all nodes run the new version";
                return Err(FieldError::new("policy", problem).into());
            }
        }
        Ok((put.into(), None, SuppliedSecret::Nothing))
    }

    fn target(&mut self, mut wire: v1::Target) -> Result<ParsedResource, CallError> {
        let access = opening(&mut wire)?;
        let mut put = PutTarget::try_from(wire)?;
        let kind = target::kind(&put.provider).map_err(|error| FieldError::new("provider", error))?;
        kind.check(&put).map_err(|error| FieldError::new("params", error))?;
        let names = access.iter().map(|(name, _)| name);
        kind.description().check_access(names).map_err(|error| FieldError::new("access", error))?;
        self.targets.insert(put.name.clone(), put.clone());
        let kept = self.state.targets().get(&put.name).and_then(|row| row.admin.as_ref());
        let text = if access.is_empty() { SecretString::default() } else { access.to_text() };
        let (sealed, given) = self.seal_if_changed(&text, kept, &associated::target(&put.name))?;
        put.admin = sealed;
        Ok((put.into(), None, given))
    }

    fn store(&mut self, mut wire: v1::Store) -> Result<ParsedResource, CallError> {
        let access = as_json(&mem::take(&mut wire.access));
        let mut put = PutStore::try_from(wire)?;
        self.store_kinds.insert(put.name.clone(), put.kind.clone());
        let kind = store::kind(&put.kind).map_err(|error| FieldError::new("kind", error))?;
        kind.check(&put).map_err(|error| FieldError::new("params", error))?;
        if !access.expose_secret().is_empty() {
            kind.check_access(&access).map_err(|error| FieldError::new("access", error))?;
        }
        let kept = self.state.stores().get(&put.name).and_then(|row| row.access.as_ref());
        let (sealed, given) = self.seal_if_changed(&access, kept, &associated::store(&put.name))?;
        put.access = sealed;
        Ok((put.into(), None, given))
    }

    fn notification(&self, mut wire: v1::Notification) -> Result<ParsedResource, CallError> {
        let access = mem::take(&mut wire.access).into_iter().map(|(name, secret)| (name, secret.into()));
        let access = Material::new(access);
        let mut put = PutNotification::try_from(wire)?;
        let kind = notify::kind(&put.kind).map_err(|error| FieldError::new("kind", error))?;
        kind.check(&put.params).map_err(|error| FieldError::new("params", error))?;
        let old = self.state.notifications().get(&put.name);
        let kept = old.and_then(|row| row.access.as_ref());
        if kept.is_none() || !access.is_empty() {
            notify::check_access(kind, &access).map_err(|error| FieldError::new("access", error))?;
        }
        let text = if access.is_empty() { SecretString::default() } else { access.to_text() };
        let (sealed, given) = self.seal_if_changed(&text, kept, &associated::notification(&put.name))?;
        put.access = sealed;
        Ok((put.into(), None, given))
    }

    /// A template's role must pass the same checks as a break-glass role.
    fn template(&self, wire: v1::LeaseTemplate) -> Result<ParsedResource, CallError> {
        let put = PutLeaseTemplate::try_from(wire)?;
        if let Some(target) = self.target_named(&put.target)
            && let Ok(kind) = target::kind(&target.provider)
        {
            let lending = Target { break_glass_roles: vec![put.role.clone()], ..target.clone() };
            kind.check(&lending).map_err(|error| FieldError::new("role", error))?;
        }
        Ok((put.into(), None, SuppliedSecret::Nothing))
    }

    fn credential(&mut self, mut wire: v1::Credential) -> Result<ParsedResource, CallError> {
        let password = SecretString::from(mem::take(&mut wire.adopt_password));
        // Every credential is in this store, so naming it adds nothing.
        wire.stores
            .retain(|place| place.store != BUILTIN || !place.path.is_empty() || self.has_store(BUILTIN));
        let mut put = PutCredential::try_from(wire)?;
        if let Some(target) = self.target_named(&put.target)
            && let Ok(kind) = target::kind(&target.provider)
        {
            kind.supports(target, &put.strategy).map_err(|error| FieldError::new("strategy", error))?;
            if let Some(address) = &put.address {
                let own = consumer_address::apply(target, Some(address))?;
                let field = if address.host.is_empty() { "database" } else { "consumerHost" };
                kind.check(&own).map_err(|error| FieldError::new(field, error))?;
            }
            if put.controls.as_ref().is_some_and(|it| it.is_watched()) && !kind.shows_sessions() {
                let problem = format!(
                    "a `{}` target shows no sessions or rights: describe the control in `unverified`",
                    target.provider
                );
                return Err(FieldError::new("compensatingControls", problem).into());
            }
        }
        for place in &put.stores {
            let row = self.state.stores().get(&place.store);
            if let Some(kind) = row.and_then(|row| store::kind(&row.kind).ok()) {
                kind.check_path(place.secret()).map_err(|error| FieldError::new("stores", error))?;
            }
        }
        put.adopt = self.adopt(&put, &password)?;
        self.check_own_login(&put).map_err(|error| FieldError::new("accessFor", error))?;
        let is_new = put.adopt.is_some();
        let value = if is_new { password } else { SecretString::default() };
        self.credentials.insert(put.name.clone(), (put.target.clone(), value));
        Ok((put.into(), None, if is_new { SuppliedSecret::Another } else { SuppliedSecret::Nothing }))
    }

    /// Refuses an `accessFor` that would lock Revolve out.
    fn check_own_login(&self, put: &PutCredential) -> Result<(), String> {
        let Some(access) = &put.access_for else { return Ok(()) };
        let description = match &access.system {
            System::Target(name) => {
                self.target_named(name).and_then(|it| Some(target::kind(&it.provider).ok()?.description()))
            }
            System::Store(name) => {
                let kind = self.store_kinds.get(name).or_else(|| Some(&self.state.stores().get(name)?.kind));
                kind.and_then(|kind| Some(store::kind(kind).ok()?.description()))
            }
        };
        let Some(description) = description else { return Ok(()) };
        let fields: Vec<_> = description.access.iter().map(|param| param.name).collect();
        if !description.is_open && !fields.contains(&access.field.as_str()) {
            return Err(format!("name a field of the access after `#`: {}", fields.join(", ")));
        }
        let Some(target) = self.target_named(&put.target).filter(|it| access.is_target(&it.name)) else {
            return Ok(());
        };
        let has_value = put.adopt.is_some()
            || self.state.credentials().get(&put.name).is_some_and(|it| it.current.is_some());
        target::check_own_login(target, &put.strategy, has_value)
    }

    fn consumer(&self, wire: v1::Consumer) -> Result<ParsedResource, CallError> {
        let put = PutConsumer::try_from(wire)?;
        if let Some(webhook) = put.channel.webhook() {
            let reach = &self.call.context.limits.reach;
            reach.check_url(&webhook.url).map_err(|error| FieldError::new("webhook.url", error))?;
        }
        if let Some(name) = put.channel.signing_credential() {
            self.check_signing(name).map_err(|error| FieldError::new("webhook.signWith", error))?;
        }
        Ok((put.into(), None, SuppliedSecret::Nothing))
    }

    /// Refuses a credential whose value, or the next one, cannot sign for a webhook.
    fn check_signing(&self, name: &CredentialName) -> Result<(), String> {
        let given = self.credentials.get(name);
        let declared = self.state.credentials().get(name);
        let Some(target) = given.map(|(target, _)| target).or(declared.map(|row| &row.target)) else {
            // The model reports a missing credential.
            return Ok(());
        };
        let cannot = |error| format!("the value of credential `{name}` cannot sign: {error}");
        if let Some((_, value)) = given.filter(|(_, value)| !value.expose_secret().is_empty()) {
            SigningKey::read(value.expose_secret()).map_err(cannot)?;
        }
        let current = declared.and_then(|row| self.state.versions().get(&(name.clone(), row.current?)));
        let sealed = current.and_then(|version| Some((version.sealed.as_ref()?, version.number)));
        if let Some((sealed, number)) = sealed {
            let place = associated::version(name, number);
            // What this node cannot open, another one may.
            if let Ok(opened) = self.call.context.keys.open(self.state, sealed, &place) {
                SigningKey::of(&Material::from_text(opened)).map_err(cannot)?;
            }
        }
        let Some(target) = self.target_named(target) else { return Ok(()) };
        let generates = target::kind(&target.provider)
            .is_ok_and(|it| it.capabilities(target).origin == Origin::Generated);
        if generates && !SigningKey::fits(&target.secrets) {
            return Err(format!(
                "target `{}` generates values that cannot sign: 32 to 84 alphanumeric characters can, in fours (`secrets.length`)",
                target.name
            ));
        }
        Ok(())
    }

    /// The password in use, for a new credential. It is ignored for an existing one, whose password has changed since, so
    /// that a file can be applied again.
    fn adopt(&self, put: &PutCredential, password: &SecretString) -> Result<Option<Adopt>, CallError> {
        if password.expose_secret().is_empty() || self.state.credentials().contains(&put.name) {
            return Ok(None);
        }
        let version = self.state.next_version(&put.name);
        let place = associated::version(&put.name, version);
        let sealed = self.call.context.keys.seal(self.state, password, &place)?;
        Ok(Some(Adopt { username: put.strategy.successor_of(None).to_owned(), version, sealed }))
    }

    fn has_store(&self, name: &str) -> bool {
        name.parse().is_ok_and(|name| self.state.stores().contains(&name))
    }

    fn target_named(&self, name: &TargetName) -> Option<&Target> {
        self.targets.get(name).or_else(|| self.state.targets().get(name))
    }

    /// None when there is no secret or it is the stored one: sealed again it would look like a change.
    fn seal_if_changed(
        &self,
        given: &SecretString,
        kept: Option<&Ciphertext>,
        place: &[u8],
    ) -> Result<(Option<Ciphertext>, SuppliedSecret), CallError> {
        if given.expose_secret().is_empty() {
            return Ok((None, SuppliedSecret::Nothing));
        }
        let keys = &self.call.context.keys;
        let same = |kept: &Ciphertext| {
            keys.open(self.state, kept, place).is_ok_and(|kept| {
                let (kept, given) = (kept.expose_secret().as_bytes(), given.expose_secret().as_bytes());
                aws_lc_rs::constant_time::verify_slices_are_equal(kept, given).is_ok()
            })
        };
        if kept.is_some_and(same) {
            return Ok((None, SuppliedSecret::Known));
        }
        Ok((Some(keys.seal(self.state, given, place)?), SuppliedSecret::Another))
    }
}

/// The secrets that open a target.
fn opening(wire: &mut v1::Target) -> Result<Material, CallError> {
    let password = SecretString::from(mem::take(&mut wire.admin_password));
    let access = mem::take(&mut wire.access).into_iter().map(|(name, secret)| (name, secret.into()));
    match (Material::new(access), password) {
        (access, password) if password.expose_secret().is_empty() => Ok(access),
        (access, password) if access.is_empty() => Ok(password.into()),
        _ => {
            let problem = "is short for `access: {password: …}`: put the password there, beside the others";
            Err(FieldError::new("adminPassword", problem).into())
        }
    }
}

/// Empty when none was given.
fn as_json(access: &BTreeMap<String, String>) -> SecretString {
    if access.is_empty() {
        return SecretString::default();
    }
    serde_json::to_string(access).expect("texts can be written as JSON").into()
}
