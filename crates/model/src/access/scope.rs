//! Checks what a token that is limited to certain environments or owners may change.

use crate::{
    State,
    access::token::Token,
    command::Command,
    feed::event::Subject,
    name::{ConsumerName, CredentialName, GrantId, IdentityName, RotationId, ScheduleName, TargetName},
    resource::{
        consumer::{PutConsumer, Subscription},
        identity::Identity,
    },
};

/// The ownership of something that a command changes.
pub enum Scope<'a> {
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

    fn covers(&self, row: &Identity) -> bool {
        is_in(&self.environments, &row.environment) && is_in(&self.owners, &row.owner)
    }
}

/// Ignores case. An empty list matches everything.
pub(crate) fn is_in(list: &[String], text: &str) -> bool {
    list.is_empty() || list.iter().any(|one| one.to_lowercase() == text.to_lowercase())
}

impl State {
    /// Describes what `command` would change outside the scope of `token`. The command itself refuses unknown
    /// resources.
    #[must_use]
    pub fn beyond(&self, token: &Token, command: &Command) -> Option<String> {
        if token.is_unlimited() {
            return None;
        }
        command.scopes(self).into_iter().find_map(|scope| self.outside(token, &scope))
    }

    /// Whether all credentials at a target are within the token's scope.
    #[must_use]
    pub fn reaches_target(&self, token: &Token, target: &TargetName) -> bool {
        token.is_unlimited() || self.outside(token, &Scope::Target(target)).is_none()
    }

    fn outside(&self, token: &Token, scope: &Scope<'_>) -> Option<String> {
        let is_outside = |row: &Identity| !token.covers(row);
        let ownership = |row: &Identity| format!("of {} in {}", row.owner, row.environment);
        let identity_of = |name: &CredentialName| {
            self.credentials.get(name).and_then(|row| self.identities.get(&row.identity))
        };
        match scope {
            Scope::Identity(name) => self
                .identities
                .get(name)
                .filter(|row| is_outside(row))
                .map(|row| format!("identity `{name}` {}", ownership(row))),
            Scope::Credential(name) => identity_of(name)
                .filter(|row| is_outside(row))
                .map(|row| format!("credential `{name}` {}", ownership(row))),
            // A target is in scope only if everything at it is.
            Scope::Target(name) => {
                let mut identities = self.index.credentials_at(name).filter_map(identity_of).peekable();
                let is_out = identities.peek().is_none() || identities.any(is_outside);
                is_out.then(|| format!("target `{name}`, where others have credentials as well"))
            }
            Scope::Shared(description) => Some((*description).to_owned()),
            Scope::Declared(row) => {
                is_outside(row).then(|| format!("identity `{}` {}", row.name, ownership(row)))
            }
            Scope::Consumer(put) => (!is_in(&token.owners, &put.owner))
                .then(|| format!("consumer `{}` of {}", put.name, put.owner)),
            Scope::Directory => (!token.owners.is_empty()
                || !is_in(&token.environments, DIRECTORY_ENVIRONMENT))
            .then(|| {
                format!("directory users, which needs a token with `--environment {DIRECTORY_ENVIRONMENT}`")
            }),
        }
    }

    pub(crate) fn scopes_of_schedule(&self, name: &ScheduleName) -> Vec<Scope<'_>> {
        self.schedules.get(name).map(|row| Scope::Credential(&row.credential)).into_iter().collect()
    }

    pub(crate) fn scopes_of_rotation(&self, id: RotationId) -> Vec<Scope<'_>> {
        self.rotations.get(&id).map(|row| Scope::Credential(&row.credential)).into_iter().collect()
    }

    pub(crate) fn scopes_of_grant(&self, id: GrantId) -> Vec<Scope<'_>> {
        self.grants.get(&id).map(|row| Scope::Target(&row.target)).into_iter().collect()
    }

    pub(crate) fn scopes_of_consumer(&self, name: &ConsumerName) -> Vec<Scope<'_>> {
        self.consumers.get(name).map_or_else(Vec::new, |row| scopes_of_subscription(&row.subscription))
    }

    pub(crate) fn scopes_of_subject<'a>(&'a self, subject: &'a Subject) -> Vec<Scope<'a>> {
        match subject {
            Subject::Credential(name) | Subject::Version(name, _) => vec![Scope::Credential(name)],
            Subject::Identity(name) => vec![Scope::Identity(name)],
            Subject::Credentials(names) => names.iter().map(Scope::Credential).collect(),
            Subject::Grant(id) => self.scopes_of_grant(*id),
        }
    }
}

pub(crate) fn scopes_of_subscription(subscription: &Subscription) -> Vec<Scope<'_>> {
    if subscription.all {
        return vec![Scope::Shared("a subscription to everything")];
    }
    let credentials = subscription.credentials.iter().map(Scope::Credential);
    credentials.chain(subscription.targets.iter().map(Scope::Target)).collect()
}
