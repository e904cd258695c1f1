//! Findings about old logins that still work or are still in use.

use std::collections::BTreeSet;

use super::{
    Finding, Kind,
    derive::{FindingSearch, format_to_second},
    sanitize_line,
};
use crate::{
    name::TargetName,
    process::{
        attempt::{PlaceObservation, RetryState, STILL_LIVE_PREFIX},
        grant::{Grant, GrantStage},
        rotation::{Rotation, RotationOrder, RotationStage},
    },
    resource::{credential::Version, schedule::OverlapEndAction},
};

/// In an ordinary rotation, the old version becomes a finding after it has still logged in for this many rounds.
const STILL_LIVE_ROUNDS: u32 = 3;

impl<'a> FindingSearch<'a> {
    /// Logins that an attempt failed to disable.
    pub(super) fn ends_outstanding(self) -> impl Iterator<Item = Finding> + 'a {
        let rotations = self.open_rotations().filter_map(move |row| self.version_still_live(row));
        let grants = self.open_grants().filter_map(move |row| self.grant_still_live(row));
        rotations.chain(grants).chain(self.recorded_findings(Kind::EndOutstanding))
    }

    fn version_still_live(self, row: &Rotation) -> Option<Finding> {
        let is_ending =
            matches!(row.stage, RotationStage::Retire | RotationStage::Sever | RotationStage::ProveRefused);
        let owner = is_ending.then(|| self.selected_owner_of(&row.credential))??;
        let version = |number: &u32| self.state.versions.get(&(row.credential.clone(), *number));
        let ending = || row.retiring.iter().filter_map(version);
        let unreached: BTreeSet<String> =
            ending().flat_map(Version::unreachable_places).map(describe_place).collect();
        let reason = if unreached.is_empty() {
            last_failure_message(&row.progress.retry).or_else(|| describe_still_live(row))?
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
            sanitize_line(&reason),
            self.describe_open_sessions(
                &self.state.credentials.get(&row.credential)?.target,
                ending().map(|it| &it.principal)
            )
        );
        let (id, next) = (row.id, format!("revolve rotation get {}", row.id));
        let object = format!("rotation/{id}/end");
        Some(Finding::new(Kind::EndOutstanding, object, since, text, next).with_owners([owner]))
    }

    fn grant_still_live(self, row: &Grant) -> Option<Finding> {
        let is_ending =
            matches!(row.stage, GrantStage::Retire | GrantStage::Sever | GrantStage::ProveRefused);
        let still_live = || row.notes.iter().rfind(|note| note.starts_with(STILL_LIVE_PREFIX)).cloned();
        let reason = is_ending.then(|| last_failure_message(&row.progress.retry).or_else(still_live))??;
        let owners = self.selected_owners_at(&row.target)?;
        let since = row.ended.as_ref().map_or(row.requested, |(_, at)| *at);
        let text = format!(
            "the login of {} at `{}` has not been disabled, and Revolve is retrying: {}{}",
            row.id,
            row.target,
            sanitize_line(&reason),
            self.describe_open_sessions(&row.target, &row.principal)
        );
        let next = if row.lease.is_some() {
            format!("revolve target check {}", row.target)
        } else {
            format!("revolve breakglass get {}", row.id)
        };
        let object = format!("grant/{}/end", row.id);
        Some(Finding::new(Kind::EndOutstanding, object, since, text, next).with_owners(owners))
    }

    /// Returns a message suffix with the addresses that these users were connected from at the last check of the
    /// target.
    fn describe_open_sessions<'u>(
        self,
        target: &TargetName,
        users: impl IntoIterator<Item = &'u String>,
    ) -> String {
        let rows =
            users.into_iter().filter_map(|user| self.state.accounts.get(&(target.clone(), user.clone())));
        let clients: BTreeSet<&str> = rows.flat_map(|row| &row.clients).map(String::as_str).collect();
        if clients.is_empty() {
            return "; open sessions may continue".to_owned();
        }
        format!("; sessions from {} may continue", sanitize_line(&Vec::from_iter(clients).join(", ")))
    }

    pub(super) fn old_login_used(self, row: &Rotation) -> Option<Finding> {
        let is_used = row.stage == RotationStage::Drain && !row.used_by.is_empty();
        let owner = is_used.then(|| self.selected_owner_of(&row.credential))??;
        let action = match self.state.overlap_end_of(row) {
            OverlapEndAction::Retire => "it is retired",
            OverlapEndAction::Hold => "a person must decide",
            OverlapEndAction::Abort => "the rotation rolls back",
        };
        let end = row
            .drain_until
            .map_or_else(String::new, |end| format!("; {action} at {}", format_to_second(end)));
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
            sanitize_line(&row.used_by)
        );
        let next = format!("revolve rotation get {}", row.id);
        let object = format!("rotation/{}/used", row.id);
        Some(
            Finding::new(Kind::OldLoginUsed, object, row.stage_entered_at(), text, next).with_owners([owner]),
        )
    }
}

/// Describes the evidence that a retired version can still log in. After an ordinary overlap a replica may lag briefly,
/// so that case is reported only when it is seen repeatedly.
fn describe_still_live(row: &Rotation) -> Option<String> {
    let is_overlap_end = row.order == RotationOrder::OverlapFirst;
    if row.refuted < if is_overlap_end { STILL_LIVE_ROUNDS } else { 1 } {
        return None;
    }
    let seen = row.history.iter().rposition(|entry| entry.note.starts_with(STILL_LIVE_PREFIX))?;
    let retired = row.history[..seen].iter().rfind(|entry| entry.stage == RotationStage::Retire);
    let retired = retired.map_or_else(String::new, |entry| format!(" (`retire` was {})", entry.note));
    let blocked =
        if row.order == RotationOrder::RevokeFirst { ". No new version is created until then" } else { "" };
    Some(format!("{}{retired}. Disable it at the target{blocked}", row.history[seen].note))
}

fn last_failure_message(retry: &RetryState) -> Option<String> {
    retry.last.as_ref().map(|failure| failure.message.clone())
}

fn describe_place(at: &PlaceObservation) -> String {
    format!("{}: {}", at.place, at.note)
}
