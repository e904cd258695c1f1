//! A task is one pending step with its secrets unsealed. Dropping it after the step wipes them.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    name::{CredentialName, GrantId},
    process::attempt::{AtPlace, PlaceStatus, Step},
    resource::{credential::Strategy, permissions::Permissions, store::Store, target::Target},
    sealed::Ciphertext,
    time::{Span, Time},
};
use provider_sdk::{Fault, Login, Material, bundle::Bundle};
use secrecy::SecretString;

use crate::{placement::Claims, seal::Seal};

#[derive(Clone, Debug)]
pub struct Task {
    pub step: Step,
    pub subject: Subject,
    pub target: Target,
    /// The admin credentials; `Prepare` does without where values are generated.
    pub access: Option<Material>,
    pub key: Arc<dyn Seal>,
    /// How many attempts of this step have failed, from the model: decides how long to wait after the next failure.
    pub failures: u32,
}

impl Task {
    /// The secrets to redact from messages.
    pub(crate) fn secrets(&self) -> Vec<Material> {
        let held: Vec<&Login> = match &self.subject {
            Subject::Rotation(rotation) => {
                let single = [&rotation.candidate, &rotation.current, &rotation.survivor];
                let versions = single.into_iter().flatten().chain(&rotation.retiring);
                versions.map(|held| &held.login).collect()
            }
            Subject::Grant(grant) => grant.login.iter().collect(),
        };
        self.access.iter().chain(held.into_iter().map(|login| &login.material)).cloned().collect()
    }

    /// Seals a new value for its place.
    pub(crate) fn seal(&self, material: &Material, place: &[u8]) -> Result<Ciphertext, Fault> {
        self.key.seal(&material.to_text(), place).map_err(|error| Fault::permanent(error.to_string()))
    }
}

#[derive(Clone, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a task is held for as long as its step takes, and there are few"
)]
pub enum Subject {
    /// A version of a credential is replaced or ended.
    Rotation(Rotation),
    /// A temporary user comes or goes.
    Grant(Grant),
}

#[derive(Clone, Debug)]
pub struct Rotation {
    pub credential: CredentialName,
    pub strategy: Strategy,
    /// Whom the version before logs in as, also when its secret is destroyed: of two users in turn it is the other's turn.
    pub former_user: Option<String>,
    /// The number the candidate gets; read by `Prepare`.
    pub next_version: u32,
    /// The candidate, once prepared; `Install`, `Verify`, `Publish` need it.
    pub candidate: Option<OpenedVersion>,
    /// What is known about the candidate at the target; read by `Rollback`.
    pub install: InstallProgress,
    /// An abort keeps the candidate working until its consumers have switched back, and then ends it like an old version.
    pub is_reverting: bool,
    /// The version before; `Probe` checks it and `Rollback` goes back to it.
    pub current: Option<OpenedVersion>,
    /// The versions that must die; `Retire`, `Sever` and `ProveRefused` read them.
    pub retiring: Vec<OpenedVersion>,
    /// Users that must be closed although no version has their password.
    pub inherited: Vec<String>,
    /// The credential is the administrative login itself.
    pub is_own_login: bool,
    /// The version that must go on living at the target while others are ended: the candidate once it is installed,
    /// or the active version when another is revoked. `None` when nothing is to be left alive.
    pub survivor: Option<OpenedVersion>,
    /// The stores beside `builtin`.
    pub placements: Vec<StorePlacement>,
    /// Whom the versions log in as that are not destroyed.
    pub recorded: Vec<String>,
    /// Passwords that the target lets end by themselves are to work until then.
    pub needed_until: Time,
    /// Use of an old version counts from this instant: its last sighting, or else the publication of the new version.
    pub watched_since: Time,
    /// When an old version was last seen in use.
    pub last_used: Option<Time>,
    /// How long each value has to work, where a schedule says when the next one comes.
    pub lifetime: Option<Span>,
    /// What was seen of versions, place by place.
    pub places: BTreeMap<u32, Vec<AtPlace>>,
}

/// Whether the candidate of a rotation has reached the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstallProgress {
    /// Every attempt is known to have failed.
    NotInstalled,
    /// An attempt may have succeeded. Only a login can tell.
    Uncertain,
    Installed,
}

impl Rotation {
    /// Where a version is still owed its end, once it has ended elsewhere: there the next one of the same user may be in use.
    #[must_use]
    pub fn owed_at(&self, version: u32) -> Option<Vec<String>> {
        let at = |standing| {
            let places = self.places.get(&version).into_iter().flatten();
            places.filter(move |at| at.found == standing).map(|at| at.place.clone())
        };
        let owed: Vec<String> = at(PlaceStatus::NotReached).collect();
        (!owed.is_empty() && at(PlaceStatus::Refused).next().is_some()).then_some(owed)
    }

    /// Whether the version in use was seen to work at a place.
    #[must_use]
    pub fn has_worked_at(&self, place: &str) -> bool {
        let known = self.current.as_ref().and_then(|current| self.places.get(&current.number));
        known.into_iter().flatten().any(|at| at.place == place && at.found == PlaceStatus::Works)
    }
}

/// A version and its opened secret.
#[derive(Clone, Debug)]
pub struct OpenedVersion {
    pub number: u32,
    /// Without material while the target has yet to issue it.
    pub login: Login,
}

/// One store that holds the credential, and what opens it.
#[derive(Clone, Debug)]
pub struct StorePlacement {
    pub store: Store,
    /// The opened access of the store; ambient credentials when absent.
    pub access: Option<SecretString>,
    /// The name of the secret there.
    pub path: String,
    /// Further keys that are written there, and what each holds.
    pub keys: BTreeMap<String, String>,
    pub claims: Claims,
}

/// A published version, and the stores from which consumers read it.
#[derive(Clone, Debug)]
pub struct Publication {
    pub credential: CredentialName,
    pub target: Target,
    /// The admin credentials; nothing is changed there.
    pub access: Option<Material>,
    pub version: OpenedVersion,
    /// Whether a rotation has written it: a value that was taken over stands where people have put it.
    pub is_written: bool,
    /// Whom the credential logs in as.
    pub users: Vec<String>,
    /// The versions before, as far as their secrets are kept.
    pub former: Vec<Login>,
    pub stores: Vec<StorePlacement>,
}

impl Publication {
    /// The secrets to redact from messages.
    pub(crate) fn secrets(&self) -> Vec<Material> {
        let logins =
            [&self.version.login].into_iter().chain(&self.former).map(|login| login.material.clone());
        let stores = self.stores.iter().filter_map(|placed| placed.access.clone()).map(Material::from);
        self.access.clone().into_iter().chain(logins).chain(stores).collect()
    }

    /// What one of the stores is to hold.
    pub(crate) fn bundle(&self, placed: &StorePlacement) -> Result<Bundle, Fault> {
        let OpenedVersion { number, login } = &self.version;
        let bundle = Bundle::new(&self.credential, *number, &self.target, login)
            .map_err(|error| Fault::permanent(format!("target `{}`: {error}", self.target.name)))?;
        bundle.with_keys(&placed.keys).map_err(Fault::rejected)
    }
}

#[derive(Clone, Debug)]
pub struct Grant {
    pub id: GrantId,
    /// The role the temporary user becomes a member of, unless it has `may`.
    pub role: String,
    /// Exactly what it may do, in place of a role.
    pub may: Option<Permissions>,
    /// Its role must not reach all data: it is for an autonomous identity, without an exception.
    pub is_confined: bool,
    /// The temporary user and its password, once prepared; every step but `Prepare` needs it.
    pub login: Option<Login>,
    /// The hard expiry, which the target receives too.
    pub valid_until: Time,
}

/// One attempt to log in, to see whether a version is accepted.
#[derive(Clone, Debug)]
pub struct Trial {
    pub target: Target,
    /// The admin credentials; nothing is done with it.
    pub access: Option<Material>,
    pub login: Login,
}

/// What is asked of a target before anything is changed there.
#[derive(Clone, Debug)]
pub struct Check {
    pub target: Target,
    pub access: Option<Material>,
    pub strategy: Option<Strategy>,
    /// A login that has to work.
    pub login: Option<Login>,
    /// The credential is the administrative login itself.
    pub is_own_login: bool,
    /// How long each of its values has to work.
    pub lifetime: Option<Span>,
    /// The ids of the credential's values, if the target issues them and may hold others.
    pub recorded: Option<Vec<String>>,
    /// If there is one, the target is asked about this alone.
    pub template: Option<TemplateAccess>,
}

/// What the leases of a template get; the fields are those of [`Grant`].
#[derive(Clone, Debug)]
pub struct TemplateAccess {
    pub role: String,
    pub may: Option<Permissions>,
    pub is_confined: bool,
}

impl Check {
    /// The secrets to redact from messages.
    pub(crate) fn secrets(&self) -> Vec<Material> {
        self.access.iter().chain(self.login.iter().map(|login| &login.material)).cloned().collect()
    }
}
