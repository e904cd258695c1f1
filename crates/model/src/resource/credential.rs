//! Credentials: what identities authenticate with at a target.

mod address;
mod controls;
mod first_servers;
mod leak_action;
pub(crate) mod packed_placement;
mod removal;
mod strategy;
mod withdrawal;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::target::TEMPORARY_PREFIX;

use crate::{
    Actor, State,
    access::scope::{ChangeScope, TargetUse},
    apply::{Apply, check, put_if_changed, refuse},
    caps,
    evidence::{KeyRights, VersionEvidence},
    hooks::{self, CoreEvent},
    level::Level,
    name::{CredentialName, IdentityName, RotationId, StoreName, TargetName},
    outcome::CommandOutcome,
    process::attempt::PlaceholderKey,
    refusal::{Code, Refusal},
    resource::{key_ring::KeyRingPolicy, replay, target::Target},
    sealed::Ciphertext,
    stored,
    table::Row,
    time::{Span, Time},
};

pub use self::first_servers::FirstServers;
pub use super::exception::RuleException;
pub use super::own_login::{AccessFor, ManagedSystem};
pub use super::version::{KeyTimes, Version, VersionState};
pub use address::ConsumerAddress;
pub use controls::CompensatingControls;
pub use leak_action::{LeakAction, UnknownLeakActionError};
pub use removal::{ReleaseCredential, RemoveCredential};
pub use strategy::Strategy;

/// The warning that `apply` prints for a credential with neither a schedule nor an exception.
pub const NO_SCHEDULE_WARNING: &str =
    "no schedule rotates it: declare one, or `rotationException` and `compensatingControls`";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    pub name: CredentialName,
    pub identity: IdentityName,
    pub target: TargetName,
    pub strategy: Strategy,
    /// The stores, other than `builtin`, that are updated when a version becomes active.
    pub stores: Vec<SecretPlacement>,
    /// The workloads that use the credential. More than one requires `shared`.
    pub workloads: Vec<String>,
    /// The exception that allows more than one workload. Boxed because it is rare.
    pub shared: Option<Box<RuleException>>,
    /// The active version; `None` before the first one and after its revocation.
    pub current: Option<u32>,
    pub rotation: Option<RotationId>,
    /// The exception that allows the credential to have no schedule.
    pub unrotated: Option<Box<RuleException>>,
    /// The follow-up rotation, which retires old versions at places that were unreachable.
    pub owed: Option<RotationId>,
    pub settings: CredentialSettings,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub placeholder: Option<Box<PlaceholderKey>>,
    /// Copies of the JWKS may be cached until this time, under an earlier, longer `jwksMaxAge`.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub jwks_cached_until: Option<Time>,
    /// The versions below this number were issued before the `issued_by` bundle changed its authority.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub reissue_below: u32,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub first_servers: Vec<FirstServers>,
}

/// The declared fields that a credential takes from [`PutCredential`] unchanged. New ones belong here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialSettings {
    /// The target or store that Revolve itself logs in to with this credential.
    pub access_for: Option<Box<AccessFor>>,
    /// The compensating controls for `unrotated`.
    pub controls: Option<Box<CompensatingControls>>,
    /// Where its consumers connect, if that differs from the target's address.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub address: Option<Box<ConsumerAddress>>,
    /// The response to a leak report that requests no action.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub on_leak: LeakAction,
    /// How long `replace-first` waits before it revokes. Zero means [`caps::LEAK_DEADLINE`].
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub leak_deadline: Span,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub key_ring: Option<Box<KeyRingPolicy>>,
    /// The trust bundle that holds the authority of this certificate.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub issued_by: Option<CredentialName>,
}

impl Row for Credential {
    type Key = CredentialName;
    const TAG: u8 = 4;
    const IN_LEDGER: bool = true;

    /// The credentials with an exception.
    fn is_marked(&self) -> bool {
        self.shared.is_some() || self.unrotated.is_some()
    }
}

/// A store that holds a credential, and the secret's name in that store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "packed_placement::PackedPlacement", into = "packed_placement::PackedPlacement")]
pub struct SecretPlacement {
    pub store: StoreName,
    /// The secret's name in the store, such as `prod/orders-db`.
    pub path: String,
    /// Additional keys to write into the secret, and their content.
    pub keys: BTreeMap<String, String>,
}

impl SecretPlacement {
    /// Names a placement in the note of the `publish` step. Below feature level 6, that note is the only record of which
    /// stores have received a version, so this form must not change.
    #[must_use]
    pub fn label(store: &StoreName, path: &str) -> String {
        format!("`{path}` in store `{store}`")
    }

    /// Whether the content of one of its keys is a template, and not just the name of a field.
    #[must_use]
    pub fn has_templates(&self) -> bool {
        self.keys.values().any(|content| content.contains("{{"))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutCredential {
    pub name: CredentialName,
    pub identity: IdentityName,
    pub target: TargetName,
    pub strategy: Strategy,
    /// The stores other than `builtin`.
    pub stores: Vec<SecretPlacement>,
    /// The workloads that use the credential. Empty means the identity's own workload.
    pub workloads: Vec<String>,
    /// Allows more than one workload.
    pub shared: Option<RuleException>,
    /// An existing secret to adopt as the first version. Allowed only for a new credential.
    pub adopt: Option<AdoptedSecret>,
    /// Allows having no schedule.
    pub unrotated: Option<RuleException>,
    pub settings: CredentialSettings,
}

/// An existing secret that becomes the first version of a credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedSecret {
    /// The user it logs in as, or its id if the target issues the values.
    pub username: String,
    /// The version it was sealed for. The command is refused unless this equals [`crate::State::next_version`].
    pub version: u32,
    /// The secret, bound to that version.
    pub sealed: Ciphertext,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub times: KeyTimes,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub rights: Option<KeyRights>,
    /// The second user, if the adoption has found that it cannot log in, and has left it to the first rotation to set it up.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub unclaimed_user: Option<String>,
}

impl Credential {
    #[must_use]
    pub fn has_placement(&self, placement: &SecretPlacement) -> bool {
        self.stores.iter().any(|it| it.store == placement.store && it.path == placement.path)
    }
}

impl Apply for PutCredential {
    fn level(&self) -> Level {
        // Custom store keys need level 3. The stored path has one further line for each key.
        let has_keys =
            self.stores.iter().any(|placement| packed_placement::packed_path(placement).contains('\n'));
        if has_keys { Level::THIRD } else { Self::SINCE }
    }

    fn object(&self) -> String {
        format!("credential/{}", self.name)
    }

    fn detail(&self) -> String {
        format!("of {} at {}, {}", self.identity, self.target, self.strategy.as_str())
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        let (old, identity) = (state.credentials().get(&self.name), state.identities().get(&self.identity));
        let mut scopes = vec![ChangeScope::Identity(&self.identity), ChangeScope::Credential(&self.name)];
        if old.is_none_or(|old| old.target != self.target) {
            scopes.push(ChangeScope::Target(&self.target, TargetUse::Declare(identity)));
        }
        let is_added = |placement: &&SecretPlacement| old.is_none_or(|old| !old.has_placement(placement));
        scopes.extend(self.stores.iter().filter(is_added).map(|it| ChangeScope::StorePath(it, identity)));
        if old.is_none() {
            let waiting = state.consumers().values().filter(|consumer| consumer.lists_credential(&self.name));
            scopes.extend(waiting.map(ChangeScope::ListedBy));
        }
        scopes
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let workloads = state.check_credential(self)?;
        let old = state.resource.credentials.get(&self.name);
        if let Some(old) = old {
            state.check_immutable_fields(old, self)?;
        }
        if let Some(adopt) = &self.adopt {
            state.check_adoption(self, adopt)?;
        }
        let credential = Credential {
            name: self.name.clone(),
            identity: self.identity.clone(),
            target: self.target.clone(),
            strategy: self.strategy.clone(),
            stores: self.stores.clone(),
            workloads,
            shared: self.shared.clone().map(Box::new),
            current: old.and_then(|old| old.current).or(self.adopt.as_ref().map(|adopt| adopt.version)),
            rotation: old.and_then(|old| old.rotation),
            unrotated: self.unrotated.clone().map(Box::new),
            owed: old.and_then(|old| old.owed),
            settings: self.settings.clone(),
            placeholder: old.and_then(|old| old.placeholder.clone()),
            jwks_cached_until: old.and_then(|old| old.jwks_cached_until_after(self, state.now())),
            reissue_below: old.map_or(0, |old| old.reissue_below),
            first_servers: old.map(|old| old.first_servers_among(&self.stores)).unwrap_or_default(),
        };
        let old_issuer = state.issuer_of(&self.name);
        let controls_changed =
            old.and_then(|old| old.settings.controls.as_ref()) != self.settings.controls.as_ref();
        if let Some(adopt) = &self.adopt {
            state
                .resource
                .versions
                .put((self.name.clone(), adopt.version), adopted_version(self, adopt, state.counters.now));
        }
        let has_moved = old.is_some_and(|old| old.target != self.target);
        let has_new_store = old.is_some_and(|old| self.stores.iter().any(|it| !old.has_placement(it)));
        if let Some(old) = old {
            state.index.remove_credential(old);
        }
        if has_moved {
            state.forget_ended_logins(&self.name);
        }
        state.index.add_credential(&credential);
        let effect = put_if_changed(&mut state.resource.credentials, self.name.clone(), credential);
        if has_moved {
            state.rebuild_untried_endings();
        }
        if has_new_store {
            hooks::announce(state, CoreEvent::StoreAdded(&self.name));
        }
        hooks::announce(state, CoreEvent::CredentialWritten(self));
        if let Some(adopt) = &self.adopt {
            state.record_supplier(&self.name, adopt.version, actor);
        }

        state.reevaluate_selectors(&self.name);
        hooks::announce(state, CoreEvent::CredentialDeclared { put: self, controls_changed });
        hooks::announce(state, CoreEvent::IssuerLeft(old_issuer));
        Ok(effect)
    }
}

impl State {
    /// Validates a declaration, apart from comparing it with the stored credential. Returns the effective workloads.
    fn check_credential(&self, command: &PutCredential) -> Result<Vec<String>, Refusal> {
        let identity = self.require_identity(&command.identity)?;
        self.require_target(&command.target)?;
        check::max_count("stores", command.stores.len(), caps::MAX_LIST_ENTRIES)?;
        for placement in &command.stores {
            self.require_store(&placement.store)?;
            check::required_text("path", &packed_placement::packed_path(placement), Code::TextRequired)?;
        }
        strategy::check_strategy(&command.strategy)?;
        let stored =
            self.credentials().get(&command.name).and_then(|credential| credential.unrotated.as_deref());
        if let Some(exception) = command.unrotated.as_ref().filter(|exception| Some(*exception) != stored) {
            exception.check("unrotated", Code::ExceptionRequired, self)?;
        }
        if let Some(controls) = &command.settings.controls {
            controls.check(command.unrotated.as_ref(), self.now())?;
        }
        if let Some(address) = &command.settings.address {
            address.check()?;
        }
        let deadline = command.settings.leak_deadline;
        check::span_in_range("leakDeadline", deadline, Span(0), caps::LEAK_DEADLINE_MAX)?;
        self.check_no_temporary_user(command)?;
        self.check_no_conflicting_credential(command)?;
        self.check_access_for(command)?;
        self.check_key_settings(command)?;

        let own_workload = std::slice::from_ref(&identity.workload);
        let workloads = if command.workloads.is_empty() { own_workload } else { &command.workloads };
        check::max_count("workloads", workloads.len(), caps::MAX_LIST_ENTRIES)?;
        for workload in workloads {
            check::required_text("workloads", workload, Code::WorkloadRequired)?;
        }
        match &command.shared {
            None if workloads == own_workload => {}
            None => {
                let message = format!(
                    "credential `{}` is used by {}, but identity `{}` belongs to `{}` alone",
                    command.name,
                    workloads.join(", "),
                    identity.name,
                    identity.workload
                );
                return refuse(Code::SharedExceptionRequired, message);
            }
            Some(exception) => exception.check("shared", Code::SharedExceptionRequired, self)?,
        }
        Ok(workloads.to_vec())
    }

    /// A credential would keep the access of a grant or lease beyond its end. Some targets ignore case, and some accept
    /// a qualified name.
    fn check_no_temporary_user(&self, command: &PutCredential) -> Result<(), Refusal> {
        let is_stored =
            self.credentials().get(&command.name).is_some_and(|it| it.strategy == command.strategy);
        if self.level() < Level::SIXTH || is_stored {
            return Ok(());
        }
        let users = command.strategy.usernames();
        users.iter().find(|user| user.to_lowercase().contains(TEMPORARY_PREFIX)).map_or(Ok(()), |user| {
            let message = format!(
                "user `{user}` cannot belong to a credential, because names with `{TEMPORARY_PREFIX}` are \
                 reserved for the temporary users of grants and leases"
            );
            refuse(Code::TakenByAnother, message)
        })
    }

    /// No other credential may use the same user at the same target, or the same secret name in a store.
    fn check_no_conflicting_credential(&self, command: &PutCredential) -> Result<(), Refusal> {
        let is_other = |holder: &&CredentialName| **holder != command.name;
        for user in command.strategy.usernames() {
            if let Some(other) = self.index.credential_with_user(&command.target, user).filter(is_other) {
                let message =
                    format!("user `{user}` at target `{}` belongs to credential `{other}`", command.target);
                return refuse(Code::TakenByAnother, message);
            }
            self.check_user_unique_on_server(command, user)?;
        }
        let mut seen = std::collections::BTreeSet::new();
        for placement in &command.stores {
            let secret = placement.path.as_str();
            if !seen.insert((&placement.store, secret)) {
                let message = format!("`{secret}` in store `{}` is named twice", placement.store);
                return refuse(Code::TakenByAnother, message);
            }
            if let Some(other) =
                self.index.credential_at_store_path(&placement.store, secret).filter(is_other)
            {
                let message =
                    format!("`{secret}` in store `{}` belongs to credential `{other}`", placement.store);
                return refuse(Code::TakenByAnother, message);
            }
        }
        Ok(())
    }

    /// Several targets may point to one server. Rotating a login through one target would lock out the same user of
    /// another.
    fn check_user_unique_on_server(&self, command: &PutCredential, user: &str) -> Result<(), Refusal> {
        // Level 1 does not compare targets by server.
        if self.level() < Level::SECOND {
            return Ok(());
        }
        let target = self.require_target(&command.target)?;
        let holder = |name: &TargetName| {
            self.index.credential_with_user(name, user).filter(|other| **other != command.name)
        };
        let other = self.index.targets_on_same_server(target).find_map(|name| Some((name, holder(name)?)));
        match other {
            None => Ok(()),
            Some((name, credential)) => refuse(
                Code::TakenByAnother,
                format!(
                    "target `{name}` is the same server as `{}`, and user `{user}` there belongs to credential `{credential}`",
                    command.target
                ),
            ),
        }
    }

    /// The identity is immutable, and the strategy can only gain a second user. The target may change only to another
    /// target for the same server.
    fn check_immutable_fields(&self, old: &Credential, command: &PutCredential) -> Result<(), Refusal> {
        if self.level() < Level::FOURTH {
            return self.check_immutable_fields_below_level_4(old, command);
        }
        let server = |name| self.targets().get(name).map(Target::server_key);
        let same_server = server(&old.target) == server(&command.target);
        let gains_user = old.strategy.gains_second_user(&command.strategy);
        // The audit log records the refusal, so earlier levels keep its text.
        let is_same_kind = self.level() >= Level::SIXTH && old.strategy.as_str() == command.strategy.as_str();
        let changed = [
            ("identity", old.identity != command.identity),
            ("target", old.target != command.target && !same_server),
            (
                if is_same_kind { "usernames" } else { "strategy" },
                old.strategy != command.strategy && !gains_user,
            ),
        ];
        let name = &old.name;
        if let Some((field, _)) = changed.into_iter().find(|(_, differs)| *differs) {
            let message = format!(
                "`{field}` of credential `{name}` cannot be changed: save its value with `revolve secret get {name}`, run \
                 `revolve credential release {name} --reason REASON`, and declare it again with `adoptPassword`"
            );
            return refuse(Code::Immutable, message);
        }
        if old.target != command.target {
            self.check_no_former_server(old, "change its target")?;
        }
        if gains_user && let Some(id) = old.rotation {
            let message = format!(
                "credential `{name}` is being rotated by {id}: add the second user after its end, or abort it"
            );
            return refuse(Code::InUse, message);
        }
        Ok(())
    }

    /// Only the target knows its former servers, and only for the versions that existed when it left them.
    fn check_no_former_server(&self, credential: &Credential, action: &str) -> Result<(), Refusal> {
        if self.level() < Level::SIXTH {
            return Ok(());
        }
        let (name, target) = (&credential.name, &credential.target);
        let mut versions = self.versions_of(name).filter(|it| it.state != VersionState::Destroyed);
        let Some(server) = versions.find_map(|it| self.former_servers_of(target, it.created).next()) else {
            return Ok(());
        };
        let message = format!(
            "the former server `{}` of target `{target}` may still accept credential `{name}`: rotate it before \
             you {action}, or run `revolve target forget-old-servers {target} --reason REASON`",
            server.address
        );
        refuse(Code::InUse, message)
    }

    fn check_adoption(&self, command: &PutCredential, adopt: &AdoptedSecret) -> Result<(), Refusal> {
        self.check_data_key_usable(Some(&adopt.sealed))?;
        if self.credentials().contains(&command.name) {
            return refuse(
                Code::AlreadyExists,
                format!("credential `{}` is declared already; its value is not adopted anew", command.name),
            );
        }
        if adopt.version != self.next_version(&command.name) {
            return refuse(
                Code::Conflict,
                format!("the value was sealed for version {}, which is taken", adopt.version),
            );
        }
        if self.level() < Level::FOURTH {
            return replay::check_adopted_user_below_level_4(command, adopt);
        }
        // `username` may also be the id of a value that the target issued.
        check::required_text("username", &adopt.username, Code::TextRequired)
    }
}

fn adopted_version(command: &PutCredential, adopt: &AdoptedSecret, now: Time) -> Version {
    let evidence = VersionEvidence {
        rights: adopt.rights.clone().filter(KeyRights::is_storable),
        unclaimed_user: adopt.unclaimed_user.clone(),
        ..VersionEvidence::default()
    };
    Version {
        credential: command.name.clone(),
        number: adopt.version,
        state: VersionState::Active,
        principal: adopt.username.clone(),
        sealed: Some(adopt.sealed.clone()),
        created: now,
        verified: None,
        revoked: None,
        refused: None,
        revoked_revision: None,
        places: Vec::new(),
        times: adopt.times,
        evidence: (evidence != VersionEvidence::default()).then(|| Box::new(evidence)),
    }
}
