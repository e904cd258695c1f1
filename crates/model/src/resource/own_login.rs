//! Credentials that Revolve itself uses to log in to a target or a store.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{
    State,
    apply::{check, refuse},
    name::{CredentialName, StoreName, TargetName},
    refusal::{Code, Refusal},
    resource::{
        credential::{Credential, PutCredential, Strategy},
        target::Target,
    },
};

const DEFAULT_FIELD: &str = "password";

/// The system that Revolve logs in to with a credential, written as `target/NAME` or `store/NAME#FIELD`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessFor {
    pub system: ManagedSystem,
    /// The field of the system's access secret that the credential's value replaces.
    pub field: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ManagedSystem {
    Target(TargetName),
    Store(StoreName),
}

impl FromStr for AccessFor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (system, field) = text.split_once('#').unwrap_or((text, DEFAULT_FIELD));
        let system = match system.split_once('/') {
            Some(("target", name)) => name.parse().ok().map(ManagedSystem::Target),
            Some(("store", name)) => name.parse().ok().map(ManagedSystem::Store),
            _ => None,
        };
        Ok(Self {
            system: system.ok_or("write `target/NAME` or `store/NAME#FIELD`")?,
            field: field.to_owned(),
        })
    }
}

impl fmt::Display for ManagedSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Target(name) => write!(f, "target/{name}"),
            Self::Store(name) => write!(f, "store/{name}"),
        }
    }
}

impl fmt::Display for AccessFor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.system.fmt(f)?;
        if self.field == DEFAULT_FIELD { Ok(()) } else { write!(f, "#{}", self.field) }
    }
}

impl AccessFor {
    #[must_use]
    pub fn is_target(&self, target: &TargetName) -> bool {
        matches!(&self.system, ManagedSystem::Target(name) if name == target)
    }
}

impl Credential {
    /// Whether this credential is the administrative login of its own target.
    #[must_use]
    pub fn is_admin_of_own_target(&self) -> bool {
        self.settings.access_for.as_ref().is_some_and(|access| access.is_target(&self.target))
    }
}

impl State {
    /// The credential whose `accessFor` names this system.
    #[must_use]
    pub fn access_credential(&self, system: &ManagedSystem) -> Option<&Credential> {
        self.credentials().get(self.index.own_login(system)?)
    }

    /// The targets that a credential names in `accessFor`.
    pub fn targets_with_rotated_access(&self) -> impl Iterator<Item = &Target> {
        self.index.systems_with_own_login().filter_map(|system| match system {
            ManagedSystem::Target(name) => self.targets().get(name),
            ManagedSystem::Store(_) => None,
        })
    }

    /// The credential that rotates the target's administrative user, also if it is declared for another target.
    #[must_use]
    pub fn credential_rotating_admin<'a>(&'a self, target: &'a Target) -> Option<&'a Credential> {
        let mut targets = [target].into_iter().chain(self.targets_with_same_admin(target));
        targets.find_map(|target| self.access_credential(&ManagedSystem::Target(target.name.clone())))
    }

    /// The credential that rotates Revolve's login at a target or store.
    pub(crate) fn credential_rotating_access(&self, system: &ManagedSystem) -> Option<&Credential> {
        match system {
            ManagedSystem::Target(name) => self.credential_rotating_admin(self.targets().get(name)?),
            ManagedSystem::Store(_) => self.access_credential(system),
        }
    }

    /// Returns the other targets with the same server and the same administrative user.
    pub fn targets_with_same_admin<'a>(&'a self, target: &'a Target) -> impl Iterator<Item = &'a Target> {
        let admin = |target: &'a Target| target.params.get("admin_user").map(|user| user.trim());
        let others = self.index.targets_on_same_server(target).filter(move |name| **name != target.name);
        let others = others.filter_map(move |name| self.targets().get(name));
        others.filter(move |other| admin(target).is_some() && admin(other) == admin(target))
    }

    pub(super) fn check_access_for(&self, put: &PutCredential) -> Result<(), Refusal> {
        let Some(access) = &put.settings.access_for else { return Ok(()) };
        check::required_text("accessFor", &access.field, Code::TextRequired)?;
        match &access.system {
            ManagedSystem::Target(name) => self.require_target(name).map(drop)?,
            ManagedSystem::Store(name) => self.require_store(name).map(drop)?,
        }
        if let Some(other) = self.access_credential(&access.system).filter(|other| other.name != put.name) {
            return refuse(
                Code::TakenByAnother,
                format!("credential `{}` is the access for `{access}`", other.name),
            );
        }
        if !put.stores.is_empty() || matches!(put.strategy, Strategy::AlternatingUsers { .. }) {
            return refuse(Code::InvalidRequest, "a credential with `accessFor` has one user and no stores");
        }
        Ok(())
    }

    /// Refuses to remove a credential that Revolve logs in with: Revolve would fall back to the outdated declared
    /// secret.
    pub(super) fn check_not_access_credential(&self, name: &CredentialName) -> Result<(), Refusal> {
        let Some(access) = &self.require_credential(name)?.settings.access_for else { return Ok(()) };
        let next_step = "declare its value there, and remove `accessFor`";
        refuse(Code::InUse, format!("Revolve logs in at `{access}` with credential `{name}`: {next_step}"))
    }

    /// Refuses to remove a system that a credential names in `accessFor`: a new system with the same name would be
    /// sent the secret.
    pub(super) fn check_has_no_access_credential(&self, system: &ManagedSystem) -> Result<(), Refusal> {
        let Some(credential) = self.access_credential(system) else { return Ok(()) };
        refuse(Code::InUse, format!("credential `{}` names it in `accessFor`", credential.name))
    }
}
