//! People who leave: their tokens and break-glass logins end, and the secrets that they know are rotated.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::token::Token,
    apply::{Apply, check, refuse},
    caps,
    finding::Kind,
    level::Level,
    name::{CredentialName, TokenName},
    outcome::{CommandEffect, Outcome},
    process::{
        grant::{Grant, GrantEnd},
        rotation::Cause,
    },
    refusal::{Code, Refusal},
    resource::credential::{Credential, VersionState},
    table::Row,
    time::Time,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    pub owner: String,
    pub at: Time,
    pub by: String,
    pub reason: String,
}

impl Row for Departure {
    /// The owner in lower case.
    type Key = String;
    const TAG: u8 = 76;
}

/// Says that an owner has left, or is back, under every name with which they have signed in.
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

    fn apply(&self, state: &mut State, actor: &str) -> Outcome {
        check::text("owner", &self.owner, Code::OwnerRequired)?;
        check::text("reason", &self.reason, Code::TextRequired)?;
        let mut names = state.names_of(&self.owner);
        names.retain(|name| state.has_left(name) != self.has_left);
        if names.is_empty() {
            return Ok(CommandEffect::Unchanged);
        }
        if !self.has_left {
            for name in names {
                state.departures.remove(&name.to_lowercase());
            }
            return Ok(CommandEffect::Changed);
        }
        check::count("owners who have left", state.departures.len() + names.len(), caps::DEPARTURES)?;
        if state.level() >= Level::THIRD {
            state.shut_out(&self.owner, &names, actor)?;
        }
        for owner in names {
            let (key, reason) = (owner.to_lowercase(), self.reason.clone());
            state.departures.put(key, Departure { owner, at: state.now(), by: actor.to_owned(), reason });
        }
        let exposed = state.credentials.values().filter(|row| state.exposed_to(row).is_some());
        // What is being rotated for an earlier leaver keeps its overlap.
        let is_idle = |row: &&Credential| {
            row.rotation.and_then(|id| state.rotations.get(&id)).is_none_or(|it| it.cause != Cause::Departure)
        };
        for name in exposed.filter(is_idle).map(|row| row.name.clone()).collect::<Vec<_>>() {
            state.rotate_if_exposed(&name);
        }
        Ok(CommandEffect::Changed)
    }
}

impl State {
    #[must_use]
    pub fn has_left(&self, principal: &str) -> bool {
        !self.departures.is_empty() && self.departures.contains(&principal.to_lowercase())
    }

    /// Ends the tokens of a person, and the break-glass logins that they have asked for.
    fn shut_out(&mut self, person: &str, aliases: &[String], actor: &str) -> Result<(), Refusal> {
        let now = self.now();
        let is_them = |state: &Self, name: &str| aliases.iter().any(|it| state.is_same_person(name, it));
        let is_theirs = |token: &Token| token.is_live(now) && is_them(self, &token.principal);
        let names: BTreeSet<TokenName> =
            self.tokens.values().filter(|row| is_theirs(row)).map(|row| row.name.clone()).collect();
        let lasts = |row: &Token| row.is_lasting_admin(now);
        let stays = self.tokens.values().any(|row| lasts(row) && !names.contains(&row.name));
        if !stays && self.tokens.values().any(lasts) {
            let message = format!("`{person}` has the last admin token that does not expire");
            return refuse(Code::LastAdmin, message);
        }
        for name in &names {
            self.tokens.update(name, |token| token.revoked = Some(now));
        }
        // Whoever sealed an envelope has never seen its login.
        let asked = |row: &&Grant| row.lease.is_none() && !row.is_sealed() && is_them(self, &row.requester);
        let grants: Vec<Grant> = self.grants.values().filter(asked).cloned().collect();
        let end = GrantEnd::Ended { by: actor.to_owned() };
        // Fails only if the grant has already ended.
        let ended = grants.into_iter().filter_map(|grant| self.finish_early(grant, end.clone()).ok()).count();
        let is_seen = |row: &&Token| row.is_live(now) && is_them(self, &row.issued_by);
        let issued: Vec<&str> = self.tokens.values().filter(is_seen).map(|row| row.name.as_str()).collect();
        if names.len() + ended + issued.len() > 0 {
            let mut text = format!(
                "{person} has left; tokens ended: {}, break-glass grants ended: {ended}",
                names.len()
            );
            if !issued.is_empty() {
                text = format!(
                    "{text}; replace the tokens that they issued, which work on: {}",
                    issued.join(", ")
                );
            }
            self.note_finding(Kind::PersonLeft, format!("owner/{person}"), text, Vec::new());
        }
        Ok(())
    }

    /// Finds a leaver who knows a working value of this credential: they read it, or owned the login before its
    /// first rotation.
    pub(crate) fn exposed_to(&self, row: &Credential) -> Option<&Departure> {
        if self.departures.is_empty() || self.level() < Level::THIRD {
            return None;
        }
        let version = |number: u32| self.versions.get(&(row.name.clone(), number));
        let reads = self.standings.get(&row.identity).and_then(|it| it.read_by.get(&row.name));
        let live =
            reads.into_iter().flatten().filter(|(_, it)| version(**it).is_some_and(|it| it.state.is_live()));
        let reader = live.filter_map(|(person, _)| self.departures.get(person)).min_by_key(|it| it.at);
        reader.or_else(|| {
            let owner = self.departures.get(&self.identities.get(&row.identity)?.owner.to_lowercase())?;
            let is_adopted = self.versions_of(&row.name).any(|it| {
                it.verified.is_none() && matches!(it.state, VersionState::Active | VersionState::Tainted)
            });
            let is_untouched =
                self.versions_of(&row.name).all(|it| it.verified.is_none() && it.revoked_revision.is_none());
            (is_adopted || is_untouched || self.has_user_without_turn(row)).then_some(owner)
        })
    }

    /// Whether one of two users in turn still has its password from before Revolve.
    fn has_user_without_turn(&self, row: &Credential) -> bool {
        let had_turn = |user: &str| {
            self.versions_of(&row.name).any(|it| it.principal == user && Some(it.number) <= row.current)
        };
        matches!(row.strategy.usernames()[..], [one, other] if had_turn(one) != had_turn(other))
    }

    /// Starts a rotation when a leaver knows the value. It does not override a pause, a hold or a rotation
    /// exception; the finding `secret-exposed` reports those cases.
    pub(crate) fn rotate_if_exposed(&mut self, name: &CredentialName) {
        let Some(row) = self.credentials.get(name).filter(|row| self.exposed_to(row).is_some()) else {
            return;
        };
        let is_held_back = self.schedule_of(name).is_some_and(|it| it.paused.is_some())
            || row.unrotated.as_ref().is_some_and(|it| it.ends > self.now())
            || self.is_held(name, self.next_version(name))
            || self.is_observing();
        match self.rotation_in_the_way(name) {
            Some(id) => self.resume_deferred(id),
            None if is_held_back => {}
            None => {
                self.next_rotation(name, Cause::Departure, self.policy_of(name));
            }
        }
    }
}
