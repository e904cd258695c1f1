//! The users that a directory reports over SCIM. They grant no access, and only record who has left under which names.

use serde::{Deserialize, Serialize};

use super::departure::{DIRECTORY_REASON, Departure, DepartureSource};
use crate::{
    Actor, State,
    access::{scope::ChangeScope, token::Role},
    apply::{Apply, check, refuse},
    caps,
    level::Level,
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    table::Row,
    time::Time,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryUser {
    /// Stays the same across renames, and is never reused.
    pub id: String,
    pub name: String,
    /// The directory's own id; empty if it has sent none.
    pub external_id: String,
    /// The value that the directory last reported; `None` if it removed the attribute.
    pub active: Option<bool>,
    /// Oldest first.
    pub earlier_names: Vec<EarlierName>,
    /// A deleted user is kept, so that a successor gets another id.
    pub deleted: Option<Time>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierName {
    pub name: String,
    /// When the user was renamed.
    pub until: Time,
    /// Whether the directory has given the name to another user since.
    pub is_taken: bool,
}

impl Row for DirectoryUser {
    /// The id.
    type Key = String;
    const TAG: u8 = 195;
    const SINCE: Level = Level::FOURTH;
    const IN_LEDGER: bool = true;
}

impl DirectoryUser {
    #[must_use]
    pub fn new(id: String, name: String) -> Self {
        let (external_id, earlier_names) = (String::new(), Vec::new());
        Self { id, name, external_id, active: Some(true), earlier_names, deleted: None }
    }

    /// The current name, followed by the earlier ones.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.name.as_str())
            .chain(self.earlier_names.iter().map(|earlier| earlier.name.as_str()))
    }

    #[must_use]
    pub fn has_had_name(&self, name: &str) -> bool {
        self.names().any(|known| is_same_name(known, name))
    }

    pub(super) fn earlier_name(&self, name: &str) -> Option<&EarlierName> {
        self.earlier_names.iter().find(|earlier| is_same_name(&earlier.name, name))
    }
}

/// Compares the names of people, ignoring case.
#[must_use]
pub fn is_same_name(one: &str, other: &str) -> bool {
    one.chars().flat_map(char::to_lowercase).eq(other.chars().flat_map(char::to_lowercase))
}

/// Applies one SCIM request, including any departure or return that it implies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeDirectoryUser {
    pub id: String,
    /// The name before the change. The user may have no row yet, if the directory received their id below level 4.
    pub name: String,
    pub operation: UserOperation,
    pub changes: UserChanges,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserOperation {
    Create,
    Update,
    Delete,
}

/// Holds only the attributes that a request sets, so that concurrent requests do not undo each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChanges {
    pub name: Option<String>,
    /// An empty string removes the attribute.
    pub external_id: Option<String>,
    pub active: ActiveChange,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ActiveChange {
    #[default]
    Keep,
    Activate,
    Deactivate,
    /// Removes the attribute, which is neither a departure nor a return.
    Remove,
}

impl Apply for ChangeDirectoryUser {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("owner/{}", self.name)
    }

    fn detail(&self) -> String {
        let verb = match self.operation {
            UserOperation::Create => "created",
            UserOperation::Update => "updated",
            UserOperation::Delete => "deleted",
        };
        let new_name = self.changes.name.as_ref().filter(|name| **name != self.name);
        let renamed = new_name.map(|name| format!(", renamed to {name}")).unwrap_or_default();
        let active = match self.changes.active {
            ActiveChange::Activate => ", active",
            ActiveChange::Deactivate => ", inactive",
            ActiveChange::Keep | ActiveChange::Remove => "",
        };
        format!("directory user {} {verb}{renamed}{active}", self.id)
    }

    fn context(&self, state: &State) -> String {
        if self.changes.active != ActiveChange::Activate {
            return String::new();
        }
        let overruling = state.departure_of(self.changes.name.as_ref().unwrap_or(&self.name));
        overruling
            .map(|departure| format!("the departure that {} recorded stays", departure.by))
            .unwrap_or_default()
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Directory]
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let may_reactivate = state.may_reactivate_users(actor);
        let actor = actor.principal.as_str();
        let before = self.user_before(state)?;
        let user = self.user_after(before.clone(), state)?;
        let is_renamed = !is_same_name(&before.name, &user.name);
        let is_new = !state.directory_users().contains(&user.id);
        if is_new || is_renamed {
            state.check_name_is_free(&user.name)?;
        }
        let evicted = if is_new { self.user_to_evict(state)? } else { None };

        let (digest_before, had_left) = (state.content_digest(), state.has_left(&user.name));
        let leaver = state.resolve_leaver(&user.name, Some(&user));
        let inherited = if is_renamed { state.departure_of(&before.name).cloned() } else { None };
        if let Some(departure) = self.departure(state, &user, inherited, actor) {
            state.record_departure(&leaver, &departure)?;
        } else if self.changes.active == ActiveChange::Activate || (is_renamed && user.active == Some(true)) {
            let mut departures = leaver.names.iter().filter_map(|name| state.departure_of(name));
            if !may_reactivate && departures.any(|departure| may_lift(&user, departure)) {
                let message = format!(
                    "`{}` has left: reactivating them needs an admin, or a token with `--environment scim`",
                    user.name
                );
                return refuse(Code::PermissionDenied, message);
            }
            state.record_return(&leaver, |departure| may_lift(&user, departure));
        }
        if state.has_left(&user.name) != had_left {
            let detail = format!("{}: {DIRECTORY_REASON}", if had_left { "is back" } else { "has left" });
            state.append_audit_record(
                digest_before,
                actor,
                "owner.leave",
                format!("owner/{}", user.name),
                detail,
                None,
            );
        }

        if let Some(id) = evicted {
            state.features.people.directory_users.remove(&id);
        }
        if is_new || is_renamed {
            state.mark_name_taken(&user);
        }
        if state.directory_users().get(&user.id) != Some(&user) {
            state.features.people.directory_users.put(user.id.clone(), user);
        }
        Ok(if state.content_digest() == digest_before {
            CommandEffect::Unchanged
        } else {
            CommandEffect::Changed
        })
    }
}

impl ChangeDirectoryUser {
    fn is_leaving(&self) -> bool {
        self.operation == UserOperation::Delete || self.changes.active == ActiveChange::Deactivate
    }

    fn user_before(&self, state: &State) -> Result<DirectoryUser, Refusal> {
        let is_created = self.operation == UserOperation::Create;
        if is_created {
            state.check_name_is_free(&self.name)?;
        }
        match state.directory_users().get(&self.id) {
            Some(user) if !is_created && user.deleted.is_none() => Ok(user.clone()),
            None if is_created
                || !state.directory_users().values().any(|user| user.has_had_name(&self.name)) =>
            {
                check::required_text("id", &self.id, Code::TextRequired)?;
                check_name(&self.name)?;
                Ok(DirectoryUser::new(self.id.clone(), self.name.clone()))
            }
            Some(_) | None => {
                refuse(Code::Conflict, format!("another request has just changed the user `{}`", self.name))
            }
        }
    }

    fn user_after(&self, mut user: DirectoryUser, state: &State) -> Result<DirectoryUser, Refusal> {
        if let Some(name) = &self.changes.name {
            check_name(name)?;
            let earlier = std::mem::replace(&mut user.name, name.clone());
            user.earlier_names.push(EarlierName { name: earlier, until: state.now(), is_taken: false });
            user.earlier_names.retain(|earlier| !is_same_name(&earlier.name, name));
        }
        if user.earlier_names.len() > caps::MAX_EARLIER_NAMES {
            // Keep every name that has a valid token, or the token would outlive a departure.
            let is_unused = |earlier: &EarlierName| state.live_tokens_of(&earlier.name).is_empty();
            let Some(unused) = user.earlier_names.iter().position(is_unused) else {
                let message = format!(
                    "`{}` has tokens under {} earlier names; revoke those of one name first",
                    self.name,
                    caps::MAX_EARLIER_NAMES
                );
                return refuse(Code::TooLong, message);
            };
            user.earlier_names.remove(unused);
        }
        if let Some(external_id) = &self.changes.external_id {
            check::max_length("externalId", external_id, caps::DIRECTORY_TEXT_BYTES)?;
            user.external_id.clone_from(external_id);
        }
        user.active = match self.changes.active {
            ActiveChange::Keep => user.active,
            ActiveChange::Activate => Some(true),
            ActiveChange::Deactivate => Some(false),
            ActiveChange::Remove => None,
        };
        user.deleted = (self.operation == UserOperation::Delete).then(|| state.now());
        Ok(user)
    }

    /// When the table is full, returns the user who was deleted first. Leavers get a higher limit, so that a full table
    /// does not prevent offboarding.
    fn user_to_evict(&self, state: &State) -> Result<Option<String>, Refusal> {
        let count = state.directory_users().len();
        if count < caps::MAX_DIRECTORY_USERS {
            return Ok(None);
        }
        let deleted =
            state.directory_users().values().filter_map(|user| Some((user.deleted?, &user.id))).min();
        if deleted.is_none() {
            let limit =
                if self.is_leaving() { 2 * caps::MAX_DIRECTORY_USERS } else { caps::MAX_DIRECTORY_USERS };
            check::max_count("directory users", count + 1, limit)?;
        }
        Ok(deleted.map(|(_, id)| id.clone()))
    }

    /// The departure to record, if any. `inherited` is the departure under the user's name before a rename. It carries
    /// over to the new name, unless it is the directory's own and this request activates the user.
    fn departure(
        &self,
        state: &State,
        user: &DirectoryUser,
        inherited: Option<Departure>,
        actor: &str,
    ) -> Option<Departure> {
        let (owner, source) = (user.name.clone(), DepartureSource::Directory { user: user.id.clone() });
        match inherited {
            Some(previous) if !previous.is_from_directory() => Some(Departure { owner, ..previous }),
            Some(previous) if self.changes.active != ActiveChange::Activate => {
                Some(Departure { owner, source, ..previous })
            }
            Some(_) | None => self.is_leaving().then(|| Departure {
                owner,
                at: state.now(),
                by: actor.to_owned(),
                // From feature level 6 on, only `source` says why.
                reason: if state.level() < Level::SIXTH {
                    DIRECTORY_REASON.to_owned()
                } else {
                    String::new()
                },
                source,
            }),
        }
    }
}

/// A directory may lift only departures that it recorded: those of this user, and one that another user has left under
/// this user's current name.
fn may_lift(user: &DirectoryUser, departure: &Departure) -> bool {
    match &departure.source {
        DepartureSource::Directory { user: id } => {
            *id == user.id || is_same_name(&departure.owner, &user.name)
        }
        DepartureSource::Person | DepartureSource::Unrecorded => departure.is_from_directory(),
    }
}

fn check_name(name: &str) -> Result<(), Refusal> {
    check::required_text("userName", name, Code::TextRequired)?;
    check::max_length("userName", name, caps::DIRECTORY_TEXT_BYTES)
}

impl State {
    pub(super) fn existing_directory_users(&self) -> impl Iterator<Item = &DirectoryUser> {
        self.directory_users().values().filter(|user| user.deleted.is_none())
    }

    /// The user who has this name, or who had it earlier if it has not been reassigned.
    pub(super) fn directory_user_known_as(&self, name: &str) -> Option<&DirectoryUser> {
        self.existing_directory_users().find(|user| {
            is_same_name(&user.name, name)
                || user.earlier_name(name).is_some_and(|earlier| !self.has_successor(user, earlier))
        })
    }

    /// A person who returns may sign in with any role, so from feature level 6 on an ordinary operator cannot
    /// report a return in the directory's place.
    fn may_reactivate_users(&self, actor: &Actor) -> bool {
        let Some(name) = &actor.token else { return true };
        let token = name.parse().ok().and_then(|name| self.tokens().get(&name));
        self.level() < Level::SIXTH
            || token.is_some_and(|token| token.role == Role::Admin || token.is_for_directory())
    }

    fn check_name_is_free(&self, name: &str) -> Result<(), Refusal> {
        if self.existing_directory_users().any(|user| is_same_name(&user.name, name)) {
            return refuse(Code::AlreadyExists, format!("a user named `{name}` exists"));
        }
        Ok(())
    }

    fn mark_name_taken(&mut self, successor: &DirectoryUser) {
        let had_name = |user: &&DirectoryUser| {
            user.earlier_name(&successor.name).is_some_and(|earlier| !earlier.is_taken)
        };
        let ids: Vec<String> =
            self.directory_users().values().filter(had_name).map(|user| user.id.clone()).collect();
        for id in ids {
            self.features.people.directory_users.update(&id, |user| {
                for earlier in &mut user.earlier_names {
                    earlier.is_taken |= is_same_name(&earlier.name, &successor.name);
                }
            });
        }
    }
}
