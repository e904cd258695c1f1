//! What an admin has declared about the teams that may use a target or store, and about the other teams whose
//! credentials a consumer may receive.
//!
//! - A target or store that names no team belongs to the admins and the unlimited operators.
//! - Below feature level 6 nothing can be declared, and a target belongs to the owners of its credentials. The upgrade
//!   to that level records the access that limited tokens had until then.

use std::{borrow::Cow, collections::BTreeSet};

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::{
    Actor, State,
    access::{
        scope::{matches_any, matches_filter},
        token::ScopedRole,
    },
    apply::{Apply, check, put_if_changed, refuse},
    caps,
    level::Level,
    name::{StoreName, TargetName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::{ResourceKind, identity::Identity, notification::ResourceSelector, replay},
    table::Row,
};

/// Stands for every owner, environment, user, role or path.
pub const EVERYTHING: &str = "*";

/// What one team may do. A `*` at the end of a user, role or path matches any further text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TeamAccess {
    /// If this is empty, the entry applies only to tokens that are not limited by owner. If it lists several owners,
    /// separated by commas, a token must have them all.
    pub owner: String,
    /// Is matched in the same way as the owner.
    pub environment: String,
    /// The users of a target that the team may manage without knowing their passwords.
    pub users: Vec<String>,
    pub break_glass_roles: Vec<String>,
    /// The paths in a store that the team's credentials may be written to.
    pub paths: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceTeams {
    pub teams: Vec<TeamAccess>,
    /// Whether the upgrade to level 6 recorded these teams, and they let one team reach what belongs to another.
    pub needs_review: bool,
}

impl Row for ResourceTeams {
    /// The kind and name, such as `target/orders-pg`.
    type Key = SmolStr;
    const TAG: u8 = 236;
    const SINCE: Level = Level::SIXTH;

    fn is_marked(&self) -> bool {
        self.needs_review
    }
}

/// Replaces the teams of a target, store or consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTeams {
    /// The kind and name.
    pub resource: String,
    pub teams: Vec<TeamAccess>,
}

impl TeamAccess {
    /// Whether the holder of these limits belongs to the team.
    pub(crate) fn serves(&self, limits: &ScopedRole) -> bool {
        is_within(&limits.owners, &self.owner) && is_within(&limits.environments, &self.environment)
    }

    pub(crate) fn includes(&self, identity: &Identity) -> bool {
        includes_name(&self.owner, &identity.owner) && includes_name(&self.environment, &identity.environment)
    }

    /// Whether the entry names exactly one owner, and the selector matches that owner and the entry's environment.
    pub(crate) fn is_selected_by(&self, selector: &ResourceSelector) -> bool {
        let is_single = !self.owner.is_empty() && self.owner != EVERYTHING && !self.owner.contains(',');
        is_single
            && selector.matches_owner(&self.owner)
            && is_within(&selector.environments, &self.environment)
    }

    /// Whether the team may manage every user, so that the target is its own.
    pub(crate) fn has_every_user(&self) -> bool {
        self.users.iter().any(|pattern| pattern == EVERYTHING)
    }

    /// Whether the team may manage `user` without its password. A pattern other than `*` leaves out the target's
    /// break-glass roles, and the names that one of its `teams` claims more narrowly.
    pub(crate) fn may_take_over(&self, user: &str, teams: &[Self], break_glass_roles: &[String]) -> bool {
        if self.has_every_user() {
            return true;
        }
        let Some(own) = longest_match(&self.users, user) else { return false };
        let is_contested = break_glass_roles.iter().any(|role| role == user)
            || teams.iter().any(|team| longest_match(&team.users, user) > Some(own));
        own == usize::MAX || !is_contested
    }

    /// Whether the team may write to `path`. A pattern other than `*` leaves out the paths that one of the store's `teams`
    /// claims more narrowly. That comparison ignores case, because some stores do.
    pub(crate) fn may_write_to(&self, path: &str, teams: &[Self]) -> bool {
        if self.paths.iter().any(|pattern| pattern == EVERYTHING) {
            return true;
        }
        let claim = |team: &Self| {
            let patterns = Vec::from_iter(team.paths.iter().map(|pattern| pattern.to_ascii_lowercase()));
            longest_match(&patterns, &path.to_ascii_lowercase())
        };
        matches_any(&self.paths, path) && teams.iter().map(claim).max() <= Some(claim(self))
    }

    fn check(&self, kind: ResourceKind) -> Result<(), Refusal> {
        check::optional_text("owner", &self.owner)?;
        check::optional_text("environment", &self.environment)?;
        if self.owner.trim().is_empty() && self.environment.trim().is_empty() {
            return refuse(Code::OwnerRequired, "each team needs an `owner`, an `environment` or both");
        }
        if kind == ResourceKind::Store && self.paths.is_empty() {
            return refuse(Code::TextRequired, "each team of a store needs `paths`, such as `shop/*`");
        }
        let lists = [
            ("users", &self.users, ResourceKind::Target),
            ("breakGlassRoles", &self.break_glass_roles, ResourceKind::Target),
            ("paths", &self.paths, ResourceKind::Store),
        ];
        for (field, patterns, suitable_kind) in lists {
            if kind != suitable_kind && !patterns.is_empty() {
                let message = format!("only the teams of a {} have `{field}`", suitable_kind.as_str());
                return refuse(Code::InvalidRequest, message);
            }
            check::max_count(field, patterns.len(), caps::MAX_LIST_ENTRIES)?;
            for pattern in patterns {
                check::required_text(field, pattern, Code::TextRequired)?;
                if pattern.strip_suffix('*').unwrap_or(pattern).contains('*') {
                    let message =
                        format!("`{field}` has `{pattern}`, but `*` can only be the last character");
                    return refuse(Code::InvalidRequest, message);
                }
            }
        }
        Ok(())
    }
}

/// Whether a token's list of owners or environments has all of `names`.
pub(crate) fn is_within(limits: &[String], names: &str) -> bool {
    names == EVERYTHING
        || matches_filter(limits, names)
        || names.split(',').all(|name| matches_filter(limits, name.trim()))
}

/// Whether `declared` is `*`, or equals `name` apart from case.
pub(crate) fn is_named(declared: &str, name: &str) -> bool {
    declared == EVERYTHING || is_same_name(declared, name)
}

/// Whether a team's owner or environment, which may be empty or a list, includes `name`.
fn includes_name(names: &str, name: &str) -> bool {
    names.is_empty() || is_named(names, name) || names.split(',').any(|part| is_named(part.trim(), name))
}

/// Whether two owners or environments are equal apart from case.
#[must_use]
pub fn is_same_name(one: &str, other: &str) -> bool {
    one == other || one.to_lowercase() == other.to_lowercase()
}

/// A name with `..` or `%` matches no prefix, because a store could resolve it to a path outside that prefix.
pub(crate) fn matches_pattern(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix) && !name.contains("..") && !name.contains('%'),
        None => name == pattern,
    }
}

/// The length of the longest pattern that matches `name`, or `usize::MAX` if the name itself is listed.
fn longest_match(patterns: &[String], name: &str) -> Option<usize> {
    let matching = patterns.iter().filter(|pattern| matches_pattern(pattern, name));
    matching.map(|pattern| if pattern == name { usize::MAX } else { pattern.len() }).max()
}

impl Apply for SetTeams {
    const SINCE: Level = Level::SIXTH;
    const CHANGES_DECLARATION: bool = true;

    fn object(&self) -> String {
        self.resource.clone()
    }

    fn detail(&self) -> String {
        let teams = self.teams.iter().map(|team| {
            let words = [&team.owner, &team.environment].into_iter();
            let words = words.chain(&team.users).chain(&team.break_glass_roles).chain(&team.paths);
            Vec::from_iter(words.filter(|word| !word.is_empty()).map(String::as_str)).join(" ")
        });
        Vec::from_iter(teams).join("; ")
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let (noun, name) = self.resource.split_once('/').unwrap_or_default();
        let kind = match ResourceKind::named(noun) {
            Some(kind @ (ResourceKind::Target | ResourceKind::Store | ResourceKind::Consumer))
                if state.resource_scopes(&self.resource).is_some() =>
            {
                kind
            }
            Some(_) | None => {
                let message = format!("`{}` is not an existing target, store or consumer", self.resource);
                return refuse(Code::InvalidRequest, message);
            }
        };
        check::max_count("teams", self.teams.len(), caps::MAX_LIST_ENTRIES)?;
        self.teams.iter().try_for_each(|team| team.check(kind))?;
        let key = SmolStr::from(&self.resource);
        let effect = if self.teams.is_empty() {
            state.resource.teams.remove(&key).map_or(CommandEffect::Unchanged, |_| CommandEffect::Changed)
        } else {
            put_if_changed(
                &mut state.resource.teams,
                key,
                ResourceTeams { teams: self.teams.clone(), needs_review: false },
            )
        };
        if kind == ResourceKind::Consumer
            && let Ok(consumer) = name.parse()
        {
            state.resolve_subscription_again(&consumer);
        }
        Ok(effect)
    }
}

impl State {
    /// The teams that are declared for `kind/name`.
    #[must_use]
    pub fn teams_of(&self, resource: &str) -> &[TeamAccess] {
        self.teams().get_by_text(resource).map_or(&[], |row| &row.teams)
    }

    #[must_use]
    pub fn teams_need_review(&self, resource: &str) -> bool {
        self.teams().get_by_text(resource).is_some_and(|row| row.needs_review)
    }

    pub(crate) fn remove_teams(&mut self, resource: &str) {
        if self.teams().get_by_text(resource).is_some() {
            self.resource.teams.remove(&resource.into());
        }
    }

    pub(crate) fn teams_at_target(&self, target: &TargetName) -> Cow<'_, [TeamAccess]> {
        if self.level() < Level::SIXTH {
            return self.teams_at_target_below_level_6(target).into();
        }
        self.teams_of(&format!("target/{target}")).into()
    }

    /// Whether `owner` is one of the target's teams, and only others of them have this break-glass role.
    pub(crate) fn is_role_of_other_teams(&self, target: &TargetName, role: &str, owner: &str) -> bool {
        let teams = self.teams_of(&format!("target/{target}"));
        let has_role = |team: &TeamAccess| matches_any(&team.break_glass_roles, role);
        let is_own = |team: &TeamAccess| includes_name(&team.owner, owner);
        teams.iter().any(has_role)
            && teams.iter().any(is_own)
            && !teams.iter().any(|team| is_own(team) && has_role(team))
    }

    pub(crate) fn teams_at_store(&self, store: &StoreName) -> Cow<'_, [TeamAccess]> {
        if self.level() < Level::SIXTH {
            return replay::teams_at_store_below_level_6().into();
        }
        self.teams_of(&format!("store/{store}")).into()
    }

    /// Whether the store has teams, and none that includes `identity` may write to `path`.
    #[must_use]
    pub fn is_outside_team_paths(&self, store: &StoreName, identity: &Identity, path: &str) -> bool {
        let teams = self.teams_at_store(store);
        !teams.is_empty()
            && !teams.iter().any(|team| team.includes(identity) && team.may_write_to(path, &teams))
    }

    /// Whether a secret of `identity` at `path` contradicts the store's teams. An owner that the store does not list may use
    /// any path that no team has.
    pub(crate) fn contradicts_team_paths(&self, store: &StoreName, identity: &Identity, path: &str) -> bool {
        let is_concerned = |team: &TeamAccess| team.includes(identity) || matches_any(&team.paths, path);
        self.is_outside_team_paths(store, identity, path)
            && self.teams_at_store(store).iter().any(is_concerned)
    }

    pub(super) fn identities_at(&self, target: &TargetName) -> impl Iterator<Item = &Identity> {
        let credentials = self.index.credentials_at(target).filter_map(|name| self.credentials().get(name));
        credentials.filter_map(|credential| self.identities().get(&credential.identity))
    }

    /// Records the access that exists just before the cluster reaches feature level 6.
    pub(crate) fn record_effective_teams(&mut self) {
        let limits = self.limits_in_use();
        let in_use = |teams: Cow<'_, [TeamAccess]>| {
            let used = teams.iter().filter(|team| limits.iter().any(|limits| team.serves(limits)));
            Vec::from_iter(used.cloned())
        };
        let mut rows = Vec::new();
        if !limits.is_empty() {
            for target in self.targets().values() {
                let teams = in_use(self.teams_at_target(&target.name));
                let neighbours =
                    || self.index.targets_on_same_server(target).flat_map(|name| self.identities_at(name));
                let reaches_others =
                    |team: &TeamAccess| team.has_every_user() && neighbours().any(|it| !team.includes(it));
                let needs_review = teams.iter().any(reaches_others);
                rows.push((format!("target/{}", target.name), ResourceTeams { teams, needs_review }));
            }
        }
        for store in self.stores().keys() {
            let credentials =
                self.credentials().values().filter(|row| row.stores.iter().any(|it| it.store == *store));
            let owners: BTreeSet<_> =
                self.owners_of(credentials.map(|row| &row.identity)).into_iter().collect();
            let teams = in_use(self.teams_at_store(store));
            rows.push((format!("store/{store}"), ResourceTeams { teams, needs_review: owners.len() > 1 }));
        }
        // A consumer's owner may be just a contact or a third party. It counts as a team only if it also owns an
        // identity, or if a token is limited to it.
        let identity_owners = self.identities().values().map(|row| &row.owner);
        let token_owners = limits.iter().flat_map(|limits| &limits.owners);
        let team_names: BTreeSet<_> =
            identity_owners.chain(token_owners).map(|owner| owner.to_lowercase()).collect();
        for consumer in self.consumers().values() {
            let owners = self.foreign_owners_selected_by(consumer);
            let needs_review = team_names.contains(&consumer.owner.to_lowercase())
                && owners.iter().any(|owner| !is_same_name(owner, &consumer.owner));
            let teams = match owners.len() {
                0..=caps::MAX_LIST_ENTRIES => owners.into_iter().map(TeamAccess::of_owner).collect(),
                _ => vec![TeamAccess::of_owner(EVERYTHING)],
            };
            rows.push((format!("consumer/{}", consumer.name), ResourceTeams { teams, needs_review }));
        }
        for (resource, row) in rows.into_iter().filter(|(_, row)| !row.teams.is_empty()) {
            self.resource.teams.put(resource.into(), row);
        }
    }

    /// The limits of all tokens and pipelines. An expired token counts, because it may be issued again.
    fn limits_in_use(&self) -> BTreeSet<ScopedRole> {
        let tokens = self.tokens().values().filter(|token| token.revoked.is_none());
        let pipelines = self.identities().values().filter_map(|identity| identity.api_access.as_deref());
        let pipelines = pipelines.map(|access| ScopedRole {
            role: access.role,
            environments: access.environments.clone(),
            owners: access.owners.clone(),
        });
        let all = tokens.flat_map(|token| token.roles().into_owned()).chain(pipelines);
        all.filter(|limits| !limits.is_unlimited()).collect()
    }
}

impl TeamAccess {
    /// The entry by which a consumer receives this owner's credentials.
    #[must_use]
    pub fn of_owner(owner: &str) -> Self {
        Self { owner: owner.to_owned(), ..Self::default() }
    }
}
