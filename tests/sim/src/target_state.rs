//! The contents of the simulated target and store, and the requests that change them.

use std::collections::{BTreeMap, BTreeSet};

use model::{name::CredentialName, time::Time};

use provider_sdk::RetireRequest;

use crate::{
    clock::true_time,
    secrets::{Secret, secret_of},
};

/// The name prefix of users that can have several secrets at once.
pub(crate) const MULTI_SECRET_PREFIX: &str = "keys_";

/// A request to the target or the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TargetRequest {
    Probe {
        user: String,
        secret: Secret,
    },
    /// Accept a secret. It is added if the user can have several, and otherwise replaces the old one.
    Install {
        user: String,
        secret: Secret,
    },
    /// Refuse a secret from now on.
    Retire {
        user: String,
        secret: Secret,
    },
    /// Refuse whatever secret a user has, as `NOLOGIN PASSWORD NULL` does.
    Disable {
        user: String,
    },
    /// Close the sessions opened with a secret.
    Sever {
        user: String,
        secret: Secret,
    },
    /// Create a temporary user.
    InstallTemporary {
        user: String,
        secret: Secret,
        until: Time,
    },
    Remove {
        user: String,
    },
    /// Put a secret into the store, beside the one that consumers read.
    Stage {
        credential: CredentialName,
        secret: Secret,
    },
    /// Let consumers read this secret.
    Publish {
        credential: CredentialName,
        secret: Secret,
    },
    /// Forget a staged secret, and let consumers read the one before, if there was one.
    Restore {
        credential: CredentialName,
        unstaged: Secret,
        secret: Option<Secret>,
    },
}

impl TargetRequest {
    /// As at PostgreSQL, a user with one secret is disabled as a whole, unless the surviving version is its own.
    pub(crate) fn for_retirement(request: &RetireRequest<'_>) -> Option<Self> {
        let (user, secret) = (request.login.principal.clone(), secret_of(request.login));
        if user.starts_with(MULTI_SECRET_PREFIX) {
            return Some(Self::Retire { user, secret });
        }
        request.survivor.is_none_or(|survivor| survivor.principal != user).then_some(Self::Disable { user })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TargetResponse {
    Done,
    Live,
    Refused,
}

/// The contents of the target and the store.
#[derive(Clone, Debug, Default)]
pub(crate) struct TargetContents {
    /// The secrets accepted, by user.
    pub(crate) users: BTreeMap<String, BTreeSet<Secret>>,
    /// The secrets that applications use and Revolve was never given, by user, until one is installed for that user.
    pub(crate) unadopted: BTreeMap<String, Secret>,
    /// Temporary users, with their expiry.
    pub(crate) temporary: BTreeMap<String, Time>,
    /// Sessions opened with a secret, by user.
    pub(crate) sessions: BTreeMap<(String, Secret), u64>,
    /// The secrets staged in the store.
    staged: BTreeSet<(CredentialName, Secret)>,
    /// The published secrets, which consumers read.
    pub(crate) published: BTreeMap<CredentialName, Secret>,
}

impl TargetContents {
    pub(crate) fn accepts(&self, user: &str, secret: Secret) -> bool {
        let has_expired = self.temporary.get(user).is_some_and(|until| *until <= true_time());
        !has_expired && self.users.get(user).is_some_and(|secrets| secrets.contains(&secret))
    }

    pub(crate) fn perform(&mut self, request: &TargetRequest) -> TargetResponse {
        match request {
            TargetRequest::Probe { user, secret } => {
                return if self.accepts(user, *secret) {
                    TargetResponse::Live
                } else {
                    TargetResponse::Refused
                };
            }
            TargetRequest::Install { user, secret } => {
                self.unadopted.remove(user);
                let secrets = self.users.entry(user.clone()).or_default();
                if !user.starts_with(MULTI_SECRET_PREFIX) {
                    secrets.clear();
                }
                secrets.insert(*secret);
            }
            TargetRequest::Retire { user, secret } => {
                if let Some(secrets) = self.users.get_mut(user) {
                    secrets.remove(secret);
                }
            }
            TargetRequest::Disable { user } => {
                self.users.remove(user);
            }
            TargetRequest::Sever { user, secret } => {
                self.sessions.remove(&(user.clone(), *secret));
            }
            TargetRequest::InstallTemporary { user, secret, until } => {
                self.users.insert(user.clone(), BTreeSet::from([*secret]));
                self.temporary.insert(user.clone(), *until);
            }
            TargetRequest::Remove { user } => {
                self.users.remove(user);
                self.temporary.remove(user);
                self.sessions.retain(|(session_user, _), _| session_user != user);
            }
            TargetRequest::Publish { credential, secret } => {
                self.staged.remove(&(credential.clone(), *secret));
                self.published.insert(credential.clone(), *secret);
            }
            TargetRequest::Stage { credential, secret } => {
                self.staged.insert((credential.clone(), *secret));
            }
            TargetRequest::Restore { credential, unstaged, secret } => {
                self.staged.remove(&(credential.clone(), *unstaged));
                match secret {
                    Some(secret) => self.published.insert(credential.clone(), *secret),
                    None => self.published.remove(credential),
                };
            }
        }
        TargetResponse::Done
    }
}
