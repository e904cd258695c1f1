//! Offboarding: revokes the access of a person who has left, and rotates the secrets that they know.
//!
//! - A departure applies to all of the person's known names, ignoring case. A directory cannot lift one that a person
//!   has recorded or confirmed.
//! - Personal tokens and unsealed break-glass grants are revoked. Machine tokens and tokens that the person issued keep
//!   working, and a finding lists them. A departure that would revoke the last non-expiring admin token is refused.
//! - From feature level 6 on, a token that is limited to owners is revoked when the last of them leaves.
//! - A person knows a secret if they read or supplied a version that is still live, or own a login that has not been
//!   rotated yet. No rotation starts during a pause, a hold, a rotation exception or an unconfirmed restore.
//! - The secrets of targets and stores are only reported: those that the person supplied until a rotation replaces them or
//!   a person closes the finding, and earlier ones and those with an unknown supplier once, at the departure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::token::Token,
    apply::{Apply, check, refuse},
    caps,
    features::people::{directory::is_same_name, leaver::DepartedPerson},
    finding::Kind,
    level::Level,
    name::{CredentialName, IdentityName, ScheduleName, TokenName},
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    process::{
        grant::{Grant, GrantEnd},
        rotation::RotationCause,
    },
    refusal::{Code, Refusal},
    resource::credential::{Credential, Version, VersionState},
    restore::ReplacementDoubt,
    stored,
    table::Row,
    time::Time,
};

/// The reason of every departure that a directory reports.
pub const DIRECTORY_REASON: &str = "the directory says so";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    pub owner: String,
    pub at: Time,
    pub by: String,
    pub reason: String,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub source: DepartureSource,
}

/// Who recorded a departure, which decides who may lift it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DepartureSource {
    /// The departure was recorded below level 4.
    #[default]
    Unrecorded,
    Person,
    /// A directory deactivated or deleted the user with this id.
    Directory {
        user: String,
    },
}

impl Row for Departure {
    /// The owner in lower case.
    type Key = String;
    const TAG: u8 = 76;
    const IN_LEDGER: bool = true;
}

impl Departure {
    #[must_use]
    pub fn is_from_directory(&self) -> bool {
        match self.source {
            // Fallback for stored data: below feature level 4, only the reason identifies a directory's departure.
            DepartureSource::Unrecorded => self.reason == DIRECTORY_REASON,
            DepartureSource::Person => false,
            DepartureSource::Directory { .. } => true,
        }
    }
}

/// Records that an owner has left or returned, under all of their known names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDeparture {
    pub owner: String,
    pub has_left: bool,
    pub reason: String,
}

impl Apply for RecordDeparture {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("owner/{}", self.owner)
    }

    fn detail(&self) -> String {
        format!("{}: {}", if self.has_left { "has left" } else { "is back" }, self.reason)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("owner", &self.owner, Code::OwnerRequired)?;
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let leaver = state.resolve_leaver(&self.owner, state.directory_user_known_as(&self.owner));
        if !self.has_left {
            return Ok(state.record_return(&leaver, |_| true));
        }
        let source = state.departure_source_below_level_4().unwrap_or(DepartureSource::Person);
        let (owner, reason) = (self.owner.clone(), self.reason.clone());
        let departure = Departure { owner, at: state.now(), by: actor.to_owned(), reason, source };
        state.record_departure(&leaver, &departure)
    }
}

impl State {
    #[must_use]
    pub fn has_left(&self, principal: &str) -> bool {
        !self.departures().is_empty() && self.departure_of(principal).is_some()
    }

    #[must_use]
    pub fn departure_of(&self, principal: &str) -> Option<&Departure> {
        self.departures().get(&principal.to_lowercase())
    }

    /// Whether an owner has left according to the directory only: no person has recorded it under any of their names.
    #[must_use]
    pub fn has_left_by_directory_alone(&self, owner: &str) -> bool {
        let is_from_directory =
            |name: &String| self.departure_of(name).is_none_or(Departure::is_from_directory);
        self.has_left(owner) && self.names_of(owner).iter().all(is_from_directory)
    }

    /// Records `departure` under each name of the leaver, and revokes their access. A refusal changes nothing.
    pub(super) fn record_departure(
        &mut self,
        leaver: &DepartedPerson,
        departure: &Departure,
    ) -> CommandOutcome {
        let digest_before = self.content_digest();
        let new_names: Vec<String> =
            leaver.names.iter().filter(|name| !self.has_left(name)).cloned().collect();
        let is_new = !new_names.is_empty();
        self.offboard(leaver, departure, &new_names)?;
        for owner in new_names {
            self.features
                .people
                .departures
                .put(owner.to_lowercase(), Departure { owner, ..departure.clone() });
        }
        if is_new {
            self.rotate_exposed();
        }
        Ok(if self.content_digest() == digest_before {
            CommandEffect::Unchanged
        } else {
            CommandEffect::Changed
        })
    }

    /// Revokes the leaver's access, if the table of departures has room for `new_names`.
    fn offboard(
        &mut self,
        leaver: &DepartedPerson,
        departure: &Departure,
        new_names: &[String],
    ) -> Result<(), Refusal> {
        if self.level() < Level::FOURTH {
            return self.offboard_below_level_4(departure, new_names);
        }
        let is_new = !new_names.is_empty();
        if is_new {
            let count = self.departures().len() + new_names.len();
            check::max_count("owners who have left", count, caps::MAX_DEPARTURES)?;
        }
        let (to_revoke, to_keep) = self.partition_leaver_tokens(leaver, departure);
        self.revoke_leaver_access(leaver, departure, &to_revoke, &to_keep, is_new)?;
        self.replace_directory_departure(leaver, departure);
        Ok(())
    }

    /// Lifts the leaver's departures for which `may_lift` returns true.
    pub(super) fn record_return(
        &mut self,
        leaver: &DepartedPerson,
        may_lift: impl Fn(&Departure) -> bool,
    ) -> CommandEffect {
        let mut effect = CommandEffect::Unchanged;
        for name in &leaver.names {
            if self.departure_of(name).is_some_and(&may_lift) {
                self.features.people.departures.remove(&name.to_lowercase());
                effect = CommandEffect::Changed;
            }
        }
        effect
    }

    /// A later departure replaces a directory's, so that the directory cannot lift what a person has confirmed.
    fn replace_directory_departure(&mut self, leaver: &DepartedPerson, departure: &Departure) {
        for name in &leaver.names {
            let replaced = self.departure_of(name).filter(|departure| departure.is_from_directory());
            if let Some(old) = replaced.filter(|old| old.source != departure.source) {
                let updated = Departure { owner: old.owner.clone(), at: old.at, ..departure.clone() };
                self.features.people.departures.put(name.to_lowercase(), updated);
            }
        }
    }

    /// Rewrites all departures so that they enter the ledger, which does not record them below level 4.
    pub(crate) fn enter_departures_in_ledger(&mut self) {
        for (key, departure) in self.departures().clone().iter() {
            self.features.people.departures.put(key.clone(), departure.clone());
        }
    }

    fn rotate_exposed(&mut self) {
        let exposed =
            self.credentials().values().filter(|credential| self.exposing_departure(credential).is_some());
        // Leave a rotation for an earlier departure alone, so that it keeps its overlap.
        let needs_rotation = |credential: &&Credential| {
            self.open_rotation_of(&credential.name).is_none_or(|rotation| {
                let is_shortened = rotation.readers.is_waived && !rotation.is_reverted();
                (self.level() >= Level::SIXTH && rotation.is_aborting())
                    || (rotation.cause != RotationCause::Departure && !is_shortened)
            })
        };
        for name in
            exposed.filter(needs_rotation).map(|credential| credential.name.clone()).collect::<Vec<_>>()
        {
            self.rotate_if_exposed(&name);
        }
    }

    /// Splits the tokens under a leaver's names into those to revoke and those to keep.
    fn partition_leaver_tokens(
        &self,
        leaver: &DepartedPerson,
        departure: &Departure,
    ) -> (Vec<TokenName>, Vec<TokenName>) {
        let is_directory_itself = |token: &Token| {
            departure.is_from_directory()
                && token.acts_under_own_name()
                && is_same_name(&token.principal, &departure.by)
        };
        let (mut to_revoke, mut to_keep) = (Vec::new(), Vec::new());
        for token in leaver.live_tokens(self) {
            if self.is_personal_token(token) && !is_directory_itself(token) {
                to_revoke.push(token.name.clone());
            } else if !token.is_exchanged_by_workload() {
                to_keep.push(token.name.clone());
            }
        }
        (to_revoke, to_keep)
    }

    /// Revokes a person's tokens and ends the break-glass grants that they requested. A repeated departure records a
    /// finding only if it revokes something.
    pub(super) fn revoke_leaver_access(
        &mut self,
        leaver: &DepartedPerson,
        departure: &Departure,
        to_revoke: &[TokenName],
        to_keep: &[TokenName],
        is_new: bool,
    ) -> Result<(), Refusal> {
        let (now, person) = (self.now(), &departure.owner);
        let is_permanent_admin = |token: &Token| token.is_non_expiring_admin(now);
        let admin_remains =
            self.tokens().values().any(|token| is_permanent_admin(token) && !to_revoke.contains(&token.name));
        if !admin_remains && self.tokens().values().any(is_permanent_admin) {
            let message = format!("`{person}` has the last admin token that does not expire");
            return refuse(Code::LastAdmin, message);
        }
        for name in to_revoke {
            self.mark_token_revoked(name);
        }
        // The person who sealed an envelope has never seen its login.
        let is_requested_by_leaver = |grant: &&Grant| {
            grant.lease.is_none()
                && !grant.is_sealed()
                && leaver.acted_as(self, &grant.requester, grant.requested)
        };
        let grants: Vec<Grant> = self.grants().values().filter(is_requested_by_leaver).cloned().collect();
        let end = GrantEnd::Ended { by: departure.by.clone() };
        // Fails only if the grant has already ended.
        let ended_grants =
            grants.into_iter().filter_map(|grant| self.end_grant_early(grant, end.clone()).ok()).count();
        let is_issued_by_leaver =
            |token: &&Token| token.is_live(now) && leaver.acted_as(self, &token.issued_by, token.issued);
        let issued_tokens: Vec<&str> =
            self.tokens().values().filter(is_issued_by_leaver).map(|token| token.name.as_str()).collect();
        let has_ended_access = to_revoke.len() + ended_grants > 0;
        let has_remaining_tokens = to_keep.len() + issued_tokens.len() > 0;
        let known_secrets = if is_new { self.describe_known_secrets(leaver, departure) } else { Vec::new() };
        if has_ended_access || (is_new && has_remaining_tokens) || !known_secrets.is_empty() {
            let mut text = note!(PersonLeft, person, to_revoke.len(), ended_grants);
            for note in known_secrets {
                text = Note::list([text, note]);
            }
            if !to_keep.is_empty() {
                let to_keep = to_keep.iter().map(TokenName::as_str).collect::<Vec<_>>().join(", ");
                text = Note::list([text, note!(TokensKept, to_keep)]);
            }
            if !issued_tokens.is_empty() {
                text = Note::list([text, note!(IssuedTokensWork, issued_tokens.join(", "))]);
            }
            self.record_finding(Kind::PersonLeft, format!("owner/{person}"), text, Vec::new());
        }
        Ok(())
    }

    /// Finds a leaver who knows a working value of this credential: they read it, or owned the login before its
    /// first rotation.
    pub(crate) fn exposing_departure(&self, credential: &Credential) -> Option<&Departure> {
        // Exposed secrets are tracked from level 3 on.
        if self.level() < Level::THIRD {
            return None;
        }
        if self.departures().is_empty() {
            return None;
        }
        let live = self.departed_readers(credential).filter(|(version, _)| version.state.is_live());
        let reader = live.map(|(_, departure)| departure).min_by_key(|departure| departure.at);
        reader.or_else(|| self.departures().get(&self.exposing_owner(credential)?))
    }

    /// The present or former owner who has left, if the credential still has a value from before Revolve managed it.
    fn exposing_owner(&self, credential: &Credential) -> Option<String> {
        let owner = self.former_and_present_owner(credential).find(|it| self.departures().contains(it))?;
        let is_adopted = self.versions_of(&credential.name).any(|version| {
            version.is_adopted() && matches!(version.state, VersionState::Active | VersionState::Tainted)
        });
        let was_never_rotated = self
            .versions_of(&credential.name)
            .all(|version| version.verified.is_none() && version.revoked_revision.is_none());
        (is_adopted || was_never_rotated || self.has_unrotated_user(credential)).then_some(owner)
    }

    /// The credential's former owner, if one is remembered, and its present one, in lower case.
    pub(crate) fn former_and_present_owner(&self, credential: &Credential) -> impl Iterator<Item = String> {
        let present = self.identities().get(&credential.identity).map(|it| it.owner.to_lowercase());
        let activity = self.identity_activities().get(&credential.identity);
        let former = activity.and_then(|it| it.former_owners.get(&credential.name)).cloned();
        former.into_iter().chain(present)
    }

    /// Must be called before an identity gets another owner, which does not change what the departed one knows.
    pub(crate) fn remember_departed_owner(&mut self, identity: &IdentityName) {
        if self.level() < Level::SIXTH || self.departures().is_empty() {
            return;
        }
        let credentials = self.index.credentials_of(identity).filter_map(|name| self.credentials().get(name));
        let known: BTreeMap<_, _> =
            credentials.filter_map(|it| Some((it.name.clone(), self.exposing_owner(it)?))).collect();
        if !known.is_empty() {
            self.update_activity(identity, |activity| activity.former_owners = known);
        }
    }

    /// The versions that people who have left have read, each with the departure.
    pub(super) fn departed_readers<'a>(
        &'a self,
        credential: &Credential,
    ) -> impl Iterator<Item = (&'a Version, &'a Departure)> + use<'a> {
        let name = credential.name.clone();
        let activity = self.identity_activities().get(&credential.identity);
        let latest = activity.and_then(|activity| activity.read_by.get(&name)).into_iter().flatten();
        let earlier = activity.into_iter().flat_map(|activity| &activity.also_read);
        let earlier = earlier.filter(|(read, ..)| *read == name).map(|(_, person, number)| (person, number));
        let reads = Vec::from_iter(latest.chain(earlier));
        reads.into_iter().filter_map(move |(person, number)| {
            self.versions().get(&(name.clone(), *number)).zip(self.departures().get(person))
        })
    }

    pub(crate) fn was_read_by_leaver(&self, name: &CredentialName, number: u32) -> bool {
        let Some(credential) = self.credentials().get(name) else { return false };
        self.departed_readers(credential).any(|(version, _)| version.number == number)
    }

    /// Whether one of two alternating users still has its password from before Revolve managed it.
    pub(crate) fn has_unrotated_user(&self, credential: &Credential) -> bool {
        // A version that was verified has replaced its user's password, even if its rotation was then aborted.
        let was_installed = |version: &Version| {
            Some(version.number) <= credential.current
                || (self.level() >= Level::SIXTH && version.verified.is_some())
        };
        let was_rotated = |user: &str| {
            self.versions_of(&credential.name)
                .any(|version| version.principal == user && was_installed(version))
        };
        matches!(credential.strategy.usernames()[..], [one, other] if was_rotated(one) != was_rotated(other))
    }

    /// Starts the rotations that an unconfirmed restore has held back. If applications have a newer value that the restore
    /// has lost, a person chooses the moment.
    pub(crate) fn rotate_after_restore(&mut self) {
        let exposed = self.credentials().values().filter(|it| {
            self.exposing_departure(it).is_some()
                && self.replacement_doubt(&it.name) != Some(ReplacementDoubt::Lost)
        });
        for name in Vec::from_iter(exposed.map(|it| it.name.clone())) {
            self.rotate_after_pause(&name);
        }
    }

    /// Starts the rotation that a pause has held back. An open rotation keeps its overlap, and does this when it ends.
    pub(crate) fn rotate_after_pause(&mut self, name: &CredentialName) {
        let Some(credential) = self.credentials().get(name).filter(|_| self.level() >= Level::SIXTH) else {
            return;
        };
        if credential.rotation.is_none() {
            self.rotate_if_exposed(name);
        } else if self.exposing_departure(credential).is_some() {
            self.replace_after_abort(name);
        }
    }

    pub(super) fn is_departure_rotation_blocked(&self, credential: &Credential) -> bool {
        self.schedule_of(&credential.name).is_some_and(|schedule| schedule.paused.is_some())
            || self.is_blocked_apart_from_pause(credential)
    }

    /// The paused schedule of an exposed credential, if resuming it is enough for a rotation to follow.
    pub(super) fn schedule_to_resume(&self, credential: &Credential) -> Option<&ScheduleName> {
        if self.level() < Level::SIXTH || self.is_blocked_apart_from_pause(credential) {
            return None;
        }
        self.schedule_of(&credential.name).filter(|it| it.paused.is_some()).map(|it| &it.name)
    }

    fn is_blocked_apart_from_pause(&self, credential: &Credential) -> bool {
        let name = &credential.name;
        credential.unrotated.as_ref().is_some_and(|exception| exception.ends > self.now())
            || self.is_held(name, self.next_version(name))
            || self.is_withdrawn(name)
            || self.is_observing()
    }

    /// Starts a rotation when a leaver knows the value. It does not override a pause, a hold or a rotation
    /// exception; the finding `secret-exposed` reports those cases.
    pub(crate) fn rotate_if_exposed(&mut self, name: &CredentialName) {
        let Some(credential) =
            self.credentials().get(name).filter(|credential| self.exposing_departure(credential).is_some())
        else {
            return;
        };
        let is_blocked = self.is_departure_rotation_blocked(credential);
        self.replace_after_abort(name);
        match self.unfinished_rotation(name) {
            Some(id) => {
                self.waive_reader_guard(id);
                self.resume_deferred_rotation(id);
            }
            None if is_blocked => {}
            None => {
                if !self.shorten_overlap_for_caches(name) {
                    self.start_next_rotation(name, RotationCause::Departure, self.rotation_policy_of(name));
                }
            }
        }
    }
}
