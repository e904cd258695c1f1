//! Credentials: what identities authenticate with at a target.

mod address;
mod controls;
mod first_servers;
mod leak_action;
pub(crate) mod packed_placement;
mod removal;
mod strategy;
mod validation;
mod withdrawal;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::{ChangeScope, TargetUse},
    apply::{Apply, put_if_changed},
    evidence::{KeyRights, VersionEvidence},
    hooks::{self, CoreEvent},
    level::Level,
    name::{CredentialName, IdentityName, RotationId, StoreName, TargetName},
    outcome::CommandOutcome,
    process::attempt::PlaceholderKey,
    resource::key_ring::KeyRingPolicy,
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
    /// How long `replace-first` waits before it revokes. Zero means [`crate::caps::LEAK_DEADLINE`].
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
