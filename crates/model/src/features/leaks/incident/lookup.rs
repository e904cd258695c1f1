//! Finds the rows that a leaked value belongs to.

use crate::{
    State,
    access::token::Token,
    features::leaks::fingerprint::{FingerprintMatch, LeakSubject, ValueStatus},
    name::TargetName,
    process::grant::Grant,
    resource::{
        credential::{Credential, Version},
        identity::Identity,
    },
};

impl State {
    pub(crate) fn leaked_owner(&self, found: &FingerprintMatch) -> Option<&String> {
        let owner = self.leaked_identity(found).map(|identity| &identity.owner);
        owner
            .or_else(|| Some(&self.leaked_grant(found)?.requester))
            .or_else(|| Some(&self.leaked_token(found)?.principal))
    }

    pub(crate) fn leaked_target<'a>(&'a self, found: &'a FingerprintMatch) -> Option<&'a TargetName> {
        self.leaked_credential(found)
            .map(|row| &row.target)
            .or_else(|| Some(&self.leaked_grant(found)?.target))
            .or_else(|| found.admin_secret()?.target())
    }

    pub(crate) fn leaked_identity(&self, found: &FingerprintMatch) -> Option<&Identity> {
        let name = self.leaked_credential(found).map(|credential| &credential.identity);
        self.identities().get(name.or_else(|| Some(&self.leaked_grant(found)?.lease.as_ref()?.identity))?)
    }

    pub(super) fn leaked_credential(&self, found: &FingerprintMatch) -> Option<&Credential> {
        let (LeakSubject::Version(name, _) | LeakSubject::GatePassword(name, _)) = &found.subject else {
            return None;
        };
        self.credentials().get(name)
    }

    pub(super) fn leaked_version(&self, found: &FingerprintMatch) -> Option<&Version> {
        let (LeakSubject::Version(name, number), ValueStatus::Stored) = (&found.subject, found.status) else {
            return None;
        };
        self.versions().get(&(name.clone(), *number))
    }

    pub(super) fn leaked_grant(&self, found: &FingerprintMatch) -> Option<&Grant> {
        let (LeakSubject::Grant(id), ValueStatus::Stored) = (&found.subject, found.status) else {
            return None;
        };
        self.grants().get(id)
    }

    pub(super) fn leaked_token(&self, found: &FingerprintMatch) -> Option<&Token> {
        let LeakSubject::Token { name, created } = &found.subject else { return None };
        self.tokens().get(name).filter(|token| token.issued == *created)
    }
}
