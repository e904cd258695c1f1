//! Decides what a token that is limited to certain environments or owners may change.
//!
//! Each command lists what it touches, and one role of the token must cover all of that. Only declarations count: the
//! owner of an identity, consumer or freeze, and the teams that an admin has given to a target or store. A limit
//! to an owner who has left allows nothing.

use crate::{
    State,
    access::{
        replay,
        token::{Role, ScopedRole, Token},
    },
    feed::event::RevocationSubject,
    hooks,
    level::Level,
    name::{
        ConsumerName, CredentialName, FreezeName, GrantId, IdentityName, RotationId, ScheduleName, TargetName,
    },
    resource::{
        consumer::{Consumer, Subscriber},
        credential::SecretPlacement,
        identity::Identity,
        notification::ResourceSelector,
        teams::{EVERYTHING, TeamAccess, matches_pattern},
    },
};

/// Something that a command changes or uses.
pub enum ChangeScope<'a> {
    Identity(&'a IdentityName),
    Credential(&'a CredentialName),
    Target(&'a TargetName, TargetUse<'a>),
    /// A credential is written to a store. The identity is unknown if the same request declares it.
    StorePath(&'a SecretPlacement, Option<&'a Identity>),
    /// A cluster-wide resource, which a limited token cannot change.
    Shared(&'static str),
    /// An identity as the command declares it.
    Declared(&'a Identity),
    Consumer(Subscriber<'a>),
    /// A new credential takes a name that this consumer still subscribes to.
    ListedBy(&'a Consumer),
    Freeze {
        name: &'a FreezeName,
        owner: &'a str,
        selector: &'a ResourceSelector,
    },
    /// The users of a directory.
    Directory,
}

#[derive(Clone, Copy)]
pub enum TargetUse<'a> {
    Subscribe,
    /// Declaring a credential for this identity, which is unknown if the same request declares it.
    Declare(Option<&'a Identity>),
    /// Managing a user without knowing its password.
    User(Option<&'a Identity>, &'a str),
    /// The same for a user who can administer the target, which no pattern other than `*` covers.
    Administrator(Option<&'a Identity>, &'a str),
    BreakGlass(&'a str),
    /// Something that can affect every user of the target.
    Everything,
}

/// A token that is limited to this environment, and to no owners, may change the users of a directory.
const DIRECTORY_ENVIRONMENT: &str = "scim";

impl Token {
    /// Whether the token is limited only by its role.
    #[must_use]
    pub const fn is_unlimited(&self) -> bool {
        self.environments.is_empty() && self.owners.is_empty() && self.scoped_roles.is_empty()
    }

    /// Whether an admin has limited the token to the environment of a directory.
    pub(crate) fn is_for_directory(&self) -> bool {
        !self.environments.is_empty() && matches_filter(&self.environments, DIRECTORY_ENVIRONMENT)
    }
}

/// Ignores case. An empty list matches everything.
pub(crate) fn matches_filter(list: &[String], text: &str) -> bool {
    list.is_empty() || list.iter().any(|entry| entry.to_lowercase() == text.to_lowercase())
}

pub(crate) fn matches_any(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| pattern == EVERYTHING || matches_pattern(pattern, name))
}

impl State {
    /// Says why the token's limits do not allow a change of `scopes`. `roles` are the roles that may make the change.
    /// An unknown resource is no violation, because the command itself refuses it.
    #[must_use]
    pub fn find_violation(
        &self,
        token: &Token,
        roles: &[Role],
        scopes: &[ChangeScope<'_>],
    ) -> Option<String> {
        if token.is_unlimited() {
            return None;
        }
        let held = token.roles();
        // A token's only role is kept even if `roles` lacks it, because the caller checks that permission separately.
        let suitable = Vec::from_iter(held.iter().filter(|it| held.len() == 1 || roles.contains(&it.role)));
        let usable = Vec::from_iter(suitable.iter().filter_map(|it| self.without_departed_owners(it)));
        let violations = usable.iter().map(|limits| {
            let check = ScopeCheck { state: self, limits };
            Vec::from_iter(scopes.iter().filter_map(|scope| check.describe_violation(scope)))
        });
        // The role that comes closest gives the most useful reason.
        let Some(closest) = violations.min_by_key(Vec::len) else {
            return Some(match suitable.first() {
                Some(it) => {
                    format!("`{}` acts only for {}, who has left", token.principal, it.owners.join(", "))
                }
                None => format!("`{}` has no role that may do this", token.principal),
            });
        };
        let reason = closest.first()?;
        if token.scoped_roles.is_empty() {
            let limits = usable.first()?.describe_limits();
            return Some(format!("token `{}` is limited to {limits}, and this {reason}", token.name));
        }
        let limits =
            usable.iter().map(|it| format!("{} only for {}", it.role.as_str(), it.describe_limits()));
        Some(format!("`{}` is {}, and this {reason}", token.principal, Vec::from_iter(limits).join(" and ")))
    }

    /// Returns `None` if all owners have left, because an empty list would mean no limit.
    fn without_departed_owners(&self, limits: &ScopedRole) -> Option<ScopedRole> {
        let mut remaining = limits.clone();
        // The secrets of an owner who has left can still leak, so a scanner keeps reporting them.
        if self.level() >= Level::SIXTH && limits.role != Role::Scanner {
            remaining.owners.retain(|owner| hooks::owner_left_at(self, owner).is_none());
        }
        (limits.owners.is_empty() || !remaining.owners.is_empty()).then_some(remaining)
    }

    pub(crate) fn scopes_of_freeze(&self, name: &FreezeName) -> Vec<ChangeScope<'_>> {
        let freeze = self.freezes().get(name);
        Vec::from_iter(freeze.map(|it| ChangeScope::Freeze {
            name: &it.name,
            owner: &it.owner,
            selector: &it.selector,
        }))
    }

    pub(crate) fn scopes_of_schedule(&self, name: &ScheduleName) -> Vec<ChangeScope<'_>> {
        self.schedules()
            .get(name)
            .map(|schedule| ChangeScope::Credential(&schedule.credential))
            .into_iter()
            .collect()
    }

    pub(crate) fn scopes_of_rotation(&self, id: RotationId) -> Vec<ChangeScope<'_>> {
        self.rotations()
            .get(&id)
            .map(|rotation| ChangeScope::Credential(&rotation.credential))
            .into_iter()
            .collect()
    }

    pub(crate) fn scopes_of_grant(&self, id: GrantId) -> Vec<ChangeScope<'_>> {
        Vec::from_iter(self.grants().get(&id).map(|grant| match &grant.lease {
            Some(lease) => ChangeScope::Identity(&lease.identity),
            None => ChangeScope::Target(&grant.target, TargetUse::BreakGlass(&grant.role)),
        }))
    }

    pub(crate) fn scopes_of_consumer(&self, name: &ConsumerName) -> Vec<ChangeScope<'_>> {
        Vec::from_iter(self.consumers().get(name).map(|consumer| ChangeScope::Consumer(consumer.into())))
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

/// Checks against one role's limits. Each description continues the words "this …".
struct ScopeCheck<'a> {
    state: &'a State,
    limits: &'a ScopedRole,
}

impl ScopeCheck<'_> {
    fn describe_violation(&self, scope: &ChangeScope<'_>) -> Option<String> {
        let Self { state, limits } = *self;
        if limits.is_unlimited() {
            return None;
        }
        match *scope {
            ChangeScope::Identity(name) => {
                self.ownership_violation(state.identities().get(name)?, "identity", name.as_str())
            }
            ChangeScope::Declared(identity) => {
                self.ownership_violation(identity, "identity", identity.name.as_str())
            }
            ChangeScope::Credential(name) => {
                let identity = state.identities().get(&state.credentials().get(name)?.identity)?;
                self.ownership_violation(identity, "credential", name.as_str())
            }
            ChangeScope::Target(name, usage) => self.target_violation(name, usage),
            ChangeScope::StorePath(placement, identity) => self.store_violation(placement, identity),
            ChangeScope::Shared(description) => Some(format!("changes {description}")),
            ChangeScope::Consumer(subscriber) => self.consumer_violation(subscriber),
            ChangeScope::ListedBy(consumer) => {
                (!matches_filter(&limits.owners, &consumer.owner)).then(|| {
                    format!(
                        "takes a name that consumer `{}` of {} subscribes to: choose another",
                        consumer.name, consumer.owner
                    )
                })
            }
            ChangeScope::Freeze { name, owner, selector } => self.freeze_violation(name, owner, selector),
            ChangeScope::Directory => {
                let is_allowed =
                    limits.owners.is_empty() && matches_filter(&limits.environments, DIRECTORY_ENVIRONMENT);
                (!is_allowed).then(|| {
                    format!("changes directory users, which needs a token with `--environment {DIRECTORY_ENVIRONMENT}`")
                })
            }
        }
    }

    fn ownership_violation(&self, identity: &Identity, kind: &str, name: &str) -> Option<String> {
        let Identity { owner, environment, .. } = identity;
        let is_own = matches_filter(&self.limits.owners, owner)
            && matches_filter(&self.limits.environments, environment);
        (!is_own).then(|| format!("changes {kind} `{name}` of {owner} in {environment}"))
    }

    /// Returns the entries for the caller's team, or else says why there is none.
    fn own_entries<'t>(
        &self,
        teams: &'t [TeamAccess],
        identity: Option<&Identity>,
        resource: &str,
    ) -> Result<Vec<&'t TeamAccess>, String> {
        let is_own =
            |team: &&TeamAccess| team.serves(self.limits) && identity.is_none_or(|it| team.includes(it));
        let own = Vec::from_iter(teams.iter().filter(is_own));
        if !own.is_empty() {
            return Ok(own);
        }
        let team = match identity {
            Some(identity) => {
                format!("`{{owner: {}, environment: {}}}`", identity.owner, identity.environment)
            }
            None if self.limits.environments.is_empty() => "the team".to_owned(),
            None => "the team, with its `environment`,".to_owned(),
        };
        Err(format!("uses {resource}: an admin has to add {team} to its `teams`"))
    }

    fn target_violation(&self, name: &TargetName, usage: TargetUse<'_>) -> Option<String> {
        let target = self.state.targets().get(name)?;
        let identity = if let TargetUse::Declare(identity)
        | TargetUse::User(identity, _)
        | TargetUse::Administrator(identity, _) = usage
        {
            identity
        } else {
            None
        };
        let teams = self.state.teams_at_target(name);
        let own = match self.own_entries(&teams, identity, &format!("target `{name}`")) {
            Ok(own) => own,
            Err(reason) => return Some(reason),
        };
        let (is_allowed, action, entry) = match usage {
            TargetUse::Subscribe | TargetUse::Declare(_) => return None,
            TargetUse::User(_, user) => (
                own.iter().any(|team| team.may_take_over(user, &teams, &target.break_glass_roles)),
                format!("takes over `{user}` without its current password (`adoptPassword`)"),
                "that name to the team's `users`",
            ),
            TargetUse::Administrator(_, user) => (
                own.iter().any(|team| team.has_every_user() || team.users.iter().any(|it| it == user)),
                format!("takes over the administrator `{user}`"),
                "that exact name to the team's `users`",
            ),
            TargetUse::BreakGlass(role) => (
                own.iter().any(|team| matches_any(&team.break_glass_roles, role)),
                format!("uses the break-glass role `{role}`"),
                "that role to the team's `breakGlassRoles`",
            ),
            TargetUse::Everything => (
                own.iter().any(|team| team.has_every_user()),
                "can affect every team".to_owned(),
                "`*` to the team's `users`",
            ),
        };
        (!is_allowed).then(|| format!("{action} at target `{name}`: {}", self.advice(entry)))
    }

    fn store_violation(&self, placement: &SecretPlacement, identity: Option<&Identity>) -> Option<String> {
        let SecretPlacement { store, path, .. } = placement;
        self.state.stores().get(store)?;
        let teams = self.state.teams_at_store(store);
        match self.own_entries(&teams, identity, &format!("store `{store}`")) {
            Ok(own) if own.iter().any(|team| team.may_write_to(path, &teams)) => None,
            Ok(_) => Some(format!(
                "writes to `{path}` in store `{store}`: {}",
                self.advice("that path to the team's `paths`")
            )),
            Err(reason) => Some(reason),
        }
    }

    fn advice(&self, entry: &str) -> String {
        if self.state.level() < Level::SIXTH {
            return replay::TEAM_ADVICE_BELOW_LEVEL_6.to_owned();
        }
        format!("an admin has to add {entry} there")
    }

    /// A consumer can delay the rotations of all that it subscribes to, so all of that must be the team's own.
    fn consumer_violation(&self, subscriber: Subscriber<'_>) -> Option<String> {
        let (Subscriber { name, owner, settings, .. }, limits) = (subscriber, self.limits);
        let other_owners = self.state.teams_of(&format!("consumer/{name}"));
        if !matches_filter(&limits.owners, owner) {
            return Some(format!("changes consumer `{name}` of {owner}"));
        }
        if !settings.environment.is_empty() && !matches_filter(&limits.environments, &settings.environment) {
            return Some(format!("changes consumer `{name}` in {}", settings.environment));
        }
        if subscriber.all {
            return Some("changes a subscription to everything".to_owned());
        }
        if let Some(other) = other_owners.iter().find(|team| !matches_filter(&limits.owners, &team.owner)) {
            return Some(format!(
                "changes consumer `{name}`, which also receives the credentials of {}",
                other.owner
            ));
        }
        let mut named = subscriber.named.iter().map(ChangeScope::Credential);
        if let Some(reason) = named.find_map(|scope| self.describe_violation(&scope)) {
            return Some(reason);
        }
        // A consumer's `environment` does not restrict the credentials that it receives from `other_owners`.
        let is_in_one_environment = !settings.environment.is_empty() && other_owners.is_empty();
        let cause = self.reason_to_cover_other_teams(subscriber, is_in_one_environment)?;
        let is_shared = |target: &TargetName| self.target_violation(target, TargetUse::Everything).is_some();
        (!subscriber.labels.is_empty() || subscriber.targets.iter().any(is_shared)).then(|| {
            format!("changes a subscription by labels or targets that can cover other teams' credentials, because {cause}")
        })
    }

    /// Why a subscription by labels or targets would not be restricted to what this role may change.
    fn reason_to_cover_other_teams(
        &self,
        subscriber: Subscriber<'_>,
        is_in_one_environment: bool,
    ) -> Option<&'static str> {
        if self.state.level() < Level::SIXTH {
            return Some(replay::UNRESTRICTED_SUBSCRIPTION_BELOW_LEVEL_6);
        }
        if subscriber.settings.listen_only {
            return Some("the consumer is `listenOnly`");
        }
        let lacks_environment = !self.limits.environments.is_empty() && !is_in_one_environment;
        lacks_environment.then_some("the consumer is not restricted to one `environment`")
    }

    fn freeze_violation(
        &self,
        name: &FreezeName,
        owner: &str,
        selector: &ResourceSelector,
    ) -> Option<String> {
        let limits = self.limits;
        if !matches_filter(&limits.owners, owner) {
            return Some(format!("changes freeze `{name}` of {owner}"));
        }
        let lists = [
            ("owners", &limits.owners, &selector.owners),
            ("environments", &limits.environments, &selector.environments),
        ];
        lists.into_iter().find_map(|(field, limit, selected)| {
            let is_narrow = !selected.is_empty() && selected.iter().all(|entry| matches_filter(limit, entry));
            (!limit.is_empty() && !is_narrow).then(|| {
                format!("changes freeze `{name}`, whose `selector` does not keep its `{field}` within these limits")
            })
        })
    }
}
