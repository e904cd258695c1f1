//! Findings about old logins that still work or are still in use.

use std::collections::BTreeSet;

use super::{
    Finding, Kind,
    derive::{Search, seconds},
    quoted,
};
use crate::{
    name::TargetName,
    process::{
        attempt::{AtPlace, Retry, STILL_LIVE},
        grant::{Grant, GrantStage},
        rotation::{Order, Rotation, Stage},
    },
    resource::{credential::Version, schedule::OverlapEnd},
};

/// In an ordinary rotation, the old version becomes a finding after it has still logged in for this many rounds.
const REFUTED_ROUNDS: u32 = 3;

impl<'a> Search<'a> {
    /// Logins that an attempt failed to disable.
    pub(super) fn ends_outstanding(self) -> impl Iterator<Item = Finding> + 'a {
        let rotations = self.rotations().filter_map(move |row| self.version_lives_on(row));
        let grants = self.grants().filter_map(move |row| self.grant_lives_on(row));
        rotations.chain(grants).chain(self.happened(Kind::EndOutstanding))
    }

    fn version_lives_on(self, row: &Rotation) -> Option<Finding> {
        let is_ending = matches!(row.stage, Stage::Retire | Stage::Sever | Stage::ProveRefused);
        let owner = is_ending.then(|| self.owner_of(&row.credential))??;
        let version = |number: &u32| self.state.versions.get(&(row.credential.clone(), *number));
        let ending = || row.retiring.iter().filter_map(version);
        let unreached: BTreeSet<String> = ending().flat_map(Version::unreached).map(describe_place).collect();
        let reason = if unreached.is_empty() {
            failure(&row.progress.retry).or_else(|| still_live(row))?
        } else {
            let all: Vec<String> = unreached.into_iter().collect();
            format!(
                "{}. Start the unreachable server, or remove it from the target if it no longer exists",
                all.join("; ")
            )
        };
        let since = ending().filter_map(|version| version.revoked).min().unwrap_or(row.started);
        let versions: Vec<String> =
            row.retiring.iter().map(|number| format!("`{}@{number}`", row.credential)).collect();
        let has = if versions.len() == 1 { "has" } else { "have" };
        let text = format!(
            "{} {has} not been disabled everywhere, and Revolve is retrying: {}{}",
            versions.join(", "),
            quoted(&reason),
            self.sessions_left(
                &self.state.credentials.get(&row.credential)?.target,
                ending().map(|it| &it.principal)
            )
        );
        let (id, next) = (row.id, format!("revolve rotation get {}", row.id));
        let object = format!("rotation/{id}/end");
        Some(Finding::new(Kind::EndOutstanding, object, since, text, next).of([owner]))
    }

    fn grant_lives_on(self, row: &Grant) -> Option<Finding> {
        let is_ending =
            matches!(row.stage, GrantStage::Retire | GrantStage::Sever | GrantStage::ProveRefused);
        let still_live = || row.notes.iter().rfind(|note| note.starts_with(STILL_LIVE)).cloned();
        let reason = is_ending.then(|| failure(&row.progress.retry).or_else(still_live))??;
        let owners = self.owners_at(&row.target)?;
        let since = row.ended.as_ref().map_or(row.requested, |(_, at)| *at);
        let text = format!(
            "the login of {} at `{}` has not been disabled, and Revolve is retrying: {}{}",
            row.id,
            row.target,
            quoted(&reason),
            self.sessions_left(&row.target, &row.principal)
        );
        let next = if row.lease.is_some() {
            format!("revolve target check {}", row.target)
        } else {
            format!("revolve breakglass get {}", row.id)
        };
        let object = format!("grant/{}/end", row.id);
        Some(Finding::new(Kind::EndOutstanding, object, since, text, next).of(owners))
    }

    /// Returns a message suffix with the addresses that these users were connected from at the last check of the
    /// target.
    fn sessions_left<'u>(self, target: &TargetName, users: impl IntoIterator<Item = &'u String>) -> String {
        let rows =
            users.into_iter().filter_map(|user| self.state.accounts.get(&(target.clone(), user.clone())));
        let clients: BTreeSet<&str> = rows.flat_map(|row| &row.clients).map(String::as_str).collect();
        if clients.is_empty() {
            return "; open sessions may continue".to_owned();
        }
        format!("; sessions from {} may continue", quoted(&Vec::from_iter(clients).join(", ")))
    }

    pub(super) fn old_login_used(self, row: &Rotation) -> Option<Finding> {
        let is_used = row.stage == Stage::Drain && !row.used_by.is_empty();
        let owner = is_used.then(|| self.owner_of(&row.credential))??;
        let action = match self.state.overlap_end_of(row) {
            OverlapEnd::Retire => "it is retired",
            OverlapEnd::Hold => "a person must decide",
            OverlapEnd::Abort => "the rotation rolls back",
        };
        let end = row.drain_until.map_or_else(String::new, |end| format!("; {action} at {}", seconds(end)));
        let end = match row.last_used {
            Some(_) => format!(
                "{end}, unless it is idle for {} before",
                self.state.overlap_quiet_of(&row.credential)
            ),
            None => end,
        };
        let text = format!(
            "every consumer of `{}` reports that it has switched, but the old login is still used{end}: {}",
            row.credential,
            quoted(&row.used_by)
        );
        let next = format!("revolve rotation get {}", row.id);
        let object = format!("rotation/{}/used", row.id);
        Some(Finding::new(Kind::OldLoginUsed, object, row.last_moved(), text, next).of([owner]))
    }
}

/// Describes the evidence that a retired version can still log in. After an ordinary overlap a replica may lag briefly,
/// so that case is reported only when it is seen repeatedly.
fn still_live(row: &Rotation) -> Option<String> {
    let is_overlap_end = row.order == Order::OverlapFirst;
    if row.refuted < if is_overlap_end { REFUTED_ROUNDS } else { 1 } {
        return None;
    }
    let seen = row.history.iter().rposition(|entry| entry.note.starts_with(STILL_LIVE))?;
    let retired = row.history[..seen].iter().rfind(|entry| entry.stage == Stage::Retire);
    let retired = retired.map_or_else(String::new, |entry| format!(" (`retire` was {})", entry.note));
    let blocked = if row.order == Order::RevokeFirst { ". No new version is created until then" } else { "" };
    Some(format!("{}{retired}. Disable it at the target{blocked}", row.history[seen].note))
}

fn failure(retry: &Retry) -> Option<String> {
    retry.last.as_ref().map(|failure| failure.message.clone())
}

fn describe_place(at: &AtPlace) -> String {
    format!("{}: {}", at.place, at.note)
}
