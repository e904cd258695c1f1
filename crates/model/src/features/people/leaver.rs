//! Determines what a departure covers: the leaver's names, the personal tokens under those names, and the tokens that are
//! limited to the leaver as an owner.

use std::collections::BTreeSet;

use super::directory::{DirectoryUser, EarlierName, is_same_name};
use crate::{
    State,
    access::token::{Role, Token, TokenTerms},
    level::Level,
    time::Time,
};

/// The names of one person.
pub(super) struct DepartedPerson {
    /// The name that was reported comes first.
    pub(super) names: Vec<String>,
    /// Names that belong to another person, each with the time until which it was the leaver's, or 0 if it never was.
    pub(super) reassigned_names: Vec<(String, Time)>,
}

impl DepartedPerson {
    /// Whether `name` belonged to the leaver at time `at`.
    pub(super) fn acted_as(&self, state: &State, name: &str, at: Time) -> bool {
        match self.reassigned_names.iter().find(|(reassigned, _)| is_same_name(reassigned, name)) {
            Some((_, until)) => at <= *until,
            None => self.names.iter().any(|known| state.is_same_person(name, known)),
        }
    }

    pub(super) fn live_tokens<'a>(&self, state: &'a State) -> Vec<&'a Token> {
        let belongs_to_leaver = |token: &&Token| {
            token.is_live(state.now())
                && (self.acted_as(state, &token.principal, token.issued)
                    || (state.level() >= Level::SIXTH && self.is_last_owner_of(state, token)))
        };
        state.tokens().values().filter(belongs_to_leaver).collect()
    }

    /// Whether the token is limited to the leaver, such as a dissolved team, and to no owner who remains.
    fn is_last_owner_of(&self, state: &State, token: &Token) -> bool {
        let is_leaver = |owner: &str| self.names.iter().any(|name| is_same_name(name, owner));
        token.owners.iter().any(|owner| is_leaver(owner))
            && token.owners.iter().all(|owner| is_leaver(owner) || state.has_left(owner))
    }
}

impl State {
    /// The valid tokens whose principal is any name of this owner, whether a person or a machine holds them, and those
    /// that are limited to this owner. Tokens that workloads obtained by exchanging a proof are excluded.
    #[must_use]
    pub fn tokens_of_owner(&self, owner: &str) -> Vec<&Token> {
        let leaver = self.resolve_leaver(owner, self.directory_user_known_as(owner));
        let valid =
            self.tokens().values().filter(|it| it.is_live(self.now()) && !it.is_exchanged_by_workload());
        valid
            .filter(|it| leaver.acted_as(self, &it.principal, it.issued) || leaver.is_last_owner_of(self, it))
            .collect()
    }

    pub(super) fn live_tokens_of(&self, principal: &str) -> Vec<&Token> {
        let belongs_to_principal =
            |token: &&Token| token.is_live(self.now()) && is_same_name(&token.principal, principal);
        self.tokens().values().filter(belongs_to_principal).collect()
    }

    /// Collects all names of the person called `name`, from their sign-ins and the renames of their directory user.
    pub(super) fn resolve_leaver(&self, name: &str, user: Option<&DirectoryUser>) -> DepartedPerson {
        let mut current_names = vec![name];
        let mut reassigned_names = Vec::new();
        if let Some(user) = user {
            current_names.push(&user.name);
            for earlier in &user.earlier_names {
                if self.has_successor(user, earlier) {
                    reassigned_names.push((earlier.name.clone(), earlier.until));
                } else {
                    current_names.push(&earlier.name);
                }
            }
            // Sign-ins link an address to all its holders, but the directory knows that an earlier holder is another
            // person.
            let is_predecessor = |other: &&DirectoryUser| {
                other.id != user.id && current_names.iter().any(|name| other.earlier_name(name).is_some())
            };
            let predecessors = self.existing_directory_users().filter(is_predecessor);
            reassigned_names
                .extend(predecessors.flat_map(DirectoryUser::names).map(|name| (name.to_owned(), Time(0))));
            reassigned_names.retain(|(other, _)| !current_names.iter().any(|name| is_same_name(name, other)));
        }
        let mut seen: BTreeSet<String> =
            reassigned_names.iter().map(|(name, _)| name.to_lowercase()).collect();
        let mut names: Vec<String> = current_names.iter().flat_map(|name| self.names_of(name)).collect();
        names.retain(|name| seen.insert(name.to_lowercase()));
        DepartedPerson { names, reassigned_names }
    }

    /// Whether another person now has this earlier name of `user`.
    pub(super) fn has_successor(&self, user: &DirectoryUser, earlier: &EarlierName) -> bool {
        earlier.is_taken || self.has_other_account_signed_in(&earlier.name, earlier.until, &user.name)
    }

    /// Whether a token belongs to a person, and so is revoked when they leave. This takes heuristics, because people
    /// and machines share one namespace, and a token's principal defaults to the token's name.
    pub fn is_personal_token(&self, token: &Token) -> bool {
        let principal = token.principal.as_str();
        match token.role {
            _ if token.is_personal => true,
            Role::Operator | Role::Approver | Role::Auditor => true,
            // An admin token is personal unless it looks like the cluster's first token or a spare one. Those act under their
            // own names and have fixed terms, and one that expires must also have been issued with a reason.
            Role::Admin => {
                let is_unexplained = token.expires.is_some() && token.reason.is_empty();
                !token.acts_under_own_name()
                    || (is_unexplained && !self.accepts_unexplained_spares_below_level_5())
                    || token.terms != TokenTerms::Fixed
                    || self.has_known_person(token)
                    || self.identities().values().any(|identity| is_same_name(&identity.owner, principal))
            }
            Role::Consumer | Role::Workload | Role::Backup | Role::Scanner => {
                let names_machine = token.acts_under_own_name()
                    || token.is_exchanged()
                    || token
                        .consumer
                        .as_ref()
                        .is_some_and(|consumer| is_same_name(consumer.as_str(), principal))
                    || token
                        .identity
                        .as_ref()
                        .is_some_and(|identity| is_same_name(identity.as_str(), principal));
                !names_machine && self.has_known_person(token)
            }
            Role::Worker => false,
        }
    }

    /// Whether a person reads with this consumer token. Such reads count as theirs from level 5 on.
    #[must_use]
    pub fn is_held_by_person(&self, token: &str) -> bool {
        if self.level() < Level::FIFTH {
            return false;
        }
        let token = token.parse().ok().and_then(|name| self.tokens().get(&name));
        token.is_some_and(|token| {
            token.is_personal || (token.principal.contains('@') && self.is_personal_token(token))
        })
    }

    /// Whether the token's principal is an email address, or has signed in or acted as a person elsewhere.
    fn has_known_person(&self, token: &Token) -> bool {
        let principal = token.principal.as_str();
        let is_their_other_token = |other: &Token| {
            other.name != token.name
                && matches!(other.role, Role::Admin | Role::Operator | Role::Approver | Role::Auditor)
                && is_same_name(&other.principal, principal)
        };
        principal.contains('@')
            || self.persons().contains(&principal.to_lowercase())
            || self.tokens().values().any(is_their_other_token)
            || self
                .grants()
                .values()
                .any(|grant| grant.lease.is_none() && is_same_name(&grant.requester, principal))
    }
}

impl Token {
    pub(super) fn acts_under_own_name(&self) -> bool {
        is_same_name(&self.principal, self.name.as_str())
    }

    pub(super) fn is_exchanged_by_workload(&self) -> bool {
        matches!(self.role, Role::Workload | Role::Consumer) && self.is_exchanged()
    }
}
