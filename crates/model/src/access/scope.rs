//! Checks what a token that is limited to certain environments or owners may change.

use crate::{
    State,
    access::token::Token,
    command::Command,
    feed::event::RevocationSubject,
    name::{ConsumerName, CredentialName, GrantId, IdentityName, RotationId, ScheduleName, TargetName},
    resource::{
        consumer::{PutConsumer, Subscription},
        identity::Identity,
    },
};

/// The ownership of something that a command changes.
pub enum ChangeScope<'a> {
    Identity(&'a IdentityName),
    Credential(&'a CredentialName),
    Target(&'a TargetName),
    /// A cluster-wide resource, which a limited token cannot change.
    Shared(&'static str),
    /// An identity as the command declares it.
    Declared(&'a Identity),
    /// A consumer as the command declares it. Only its owner is checked, not an environment.
    Consumer(&'a PutConsumer),
    /// The users of a directory.
    Directory,
}

/// A token that is limited to this environment, and to no owners, may change the users of a directory.
const DIRECTORY_ENVIRONMENT: &str = "scim";

impl Token {
    /// Whether the token is limited only by its role.
    #[must_use]
    pub const fn is_unlimited(&self) -> bool {
        self.environments.is_empty() && self.owners.is_empty()
    }

    fn covers_identity(&self, identity: &Identity) -> bool {
        matches_filter(&self.environments, &identity.environment)
            && matches_filter(&self.owners, &identity.owner)
    }
}

/// Ignores case. An empty list matches everything.
pub(crate) fn matches_filter(list: &[String], text: &str) -> bool {
    list.is_empty() || list.iter().any(|entry| entry.to_lowercase() == text.to_lowercase())
}

impl State {
    /// Describes what `command` would change outside the scope of `token`. The command itself refuses unknown
    /// resources.
    #[must_use]
    pub fn scope_violation(&self, token: &Token, command: &Command) -> Option<String> {
        if token.is_unlimited() {
            return None;
        }
        command.scopes(self).into_iter().find_map(|scope| self.describe_if_out_of_scope(token, &scope))
    }

    /// Whether all credentials at a target are within the token's scope.
    #[must_use]
    pub fn is_target_in_scope(&self, token: &Token, target: &TargetName) -> bool {
        token.is_unlimited() || self.describe_if_out_of_scope(token, &ChangeScope::Target(target)).is_none()
    }

    pub(crate) fn describe_if_out_of_scope(&self, token: &Token, scope: &ChangeScope<'_>) -> Option<String> {
        let is_outside = |identity: &Identity| !token.covers_identity(identity);
        let ownership = |identity: &Identity| format!("of {} in {}", identity.owner, identity.environment);
        let identity_of = |name: &CredentialName| {
            self.credentials.get(name).and_then(|credential| self.identities.get(&credential.identity))
        };
        match scope {
            ChangeScope::Identity(name) => self
                .identities
                .get(name)
                .filter(|identity| is_outside(identity))
                .map(|identity| format!("identity `{name}` {}", ownership(identity))),
            ChangeScope::Credential(name) => identity_of(name)
                .filter(|identity| is_outside(identity))
                .map(|identity| format!("credential `{name}` {}", ownership(identity))),
            // A target is in scope only if everything at it is.
            ChangeScope::Target(name) => {
                let mut identities = self.index.credentials_at(name).filter_map(identity_of).peekable();
                let is_out_of_scope = identities.peek().is_none() || identities.any(is_outside);
                is_out_of_scope.then(|| format!("target `{name}`, where others have credentials as well"))
            }
            ChangeScope::Shared(description) => Some((*description).to_owned()),
            ChangeScope::Declared(identity) => {
                is_outside(identity).then(|| format!("identity `{}` {}", identity.name, ownership(identity)))
            }
            ChangeScope::Consumer(put) => (!matches_filter(&token.owners, &put.owner))
                .then(|| format!("consumer `{}` of {}", put.name, put.owner)),
            ChangeScope::Directory => (!token.owners.is_empty()
                || !matches_filter(&token.environments, DIRECTORY_ENVIRONMENT))
            .then(|| {
                format!("directory users, which needs a token with `--environment {DIRECTORY_ENVIRONMENT}`")
            }),
        }
    }

    pub(crate) fn scopes_of_schedule(&self, name: &ScheduleName) -> Vec<ChangeScope<'_>> {
        self.schedules
            .get(name)
            .map(|schedule| ChangeScope::Credential(&schedule.credential))
            .into_iter()
            .collect()
    }

    pub(crate) fn scopes_of_rotation(&self, id: RotationId) -> Vec<ChangeScope<'_>> {
        self.rotations
            .get(&id)
            .map(|rotation| ChangeScope::Credential(&rotation.credential))
            .into_iter()
            .collect()
    }

    pub(crate) fn scopes_of_grant(&self, id: GrantId) -> Vec<ChangeScope<'_>> {
        self.grants.get(&id).map(|grant| ChangeScope::Target(&grant.target)).into_iter().collect()
    }

    pub(crate) fn scopes_of_consumer(&self, name: &ConsumerName) -> Vec<ChangeScope<'_>> {
        self.consumers
            .get(name)
            .map_or_else(Vec::new, |consumer| scopes_of_subscription(&consumer.subscription))
    }

    pub(crate) fn scopes_of_subject<'a>(&'a self, subject: &'a RevocationSubject) -> Vec<ChangeScope<'a>> {
        match subject {
            RevocationSubject::Credential(name) | RevocationSubject::Version(name, _) => {
                vec![ChangeScope::Credential(name)]
            }
            RevocationSubject::Identity(name) => vec![ChangeScope::Identity(name)],
            RevocationSubject::Credentials(names) => names.iter().map(ChangeScope::Credential).collect(),
            RevocationSubject::Grant(id) => self.scopes_of_grant(*id),
        }
    }
}

pub(crate) fn scopes_of_subscription(subscription: &Subscription) -> Vec<ChangeScope<'_>> {
    if subscription.all {
        return vec![ChangeScope::Shared("a subscription to everything")];
    }
    let credentials = subscription.credentials.iter().map(ChangeScope::Credential);
    credentials.chain(subscription.targets.iter().map(ChangeScope::Target)).collect()
}
