//! Findings about old logins that still work or are still in use.

use std::collections::BTreeSet;

use super::{
    Finding, Kind,
    alert::first_attempt_in,
    derive::FindingSearch,
    sanitize_line,
    wording::{describe_grant, describe_span, quote},
};
use crate::{
    hooks,
    name::TargetName,
    note::{Note, NoteCode},
    process::{
        attempt::{FailureClass, KeepReason, PlaceObservation, PlaceStatus, RetryState},
        grant::{Grant, GrantStage},
        rotation::{Rotation, RotationOrder, RotationStage},
    },
    resource::{credential::Version, schedule::OverlapEndAction},
    time::Span,
};

/// In an ordinary rotation, the old version becomes a finding after it has still logged in for this many rounds.
const STILL_LIVE_ROUNDS: u32 = 3;
const RETRY_ADVICE: &str =
    "Revolve keeps trying, so fix the cause or disable the login at the target yourself.";
const UNPROVEN_GRACE: Span = Span::minutes(1);
const ENDING_STAGES: [RotationStage; 3] =
    [RotationStage::Retire, RotationStage::Sever, RotationStage::ProveRefused];

impl<'a> FindingSearch<'a> {
    /// Logins that an attempt failed to disable.
    pub(super) fn ends_outstanding(self) -> impl Iterator<Item = Finding> + 'a {
        let rotations = self.open_rotations().filter_map(move |rotation| self.version_still_live(rotation));
        let grants = self.open_grants().filter_map(move |grant| self.grant_still_live(grant));
        rotations.chain(grants)
    }

    fn version_still_live(self, rotation: &Rotation) -> Option<Finding> {
        // A version that is kept on purpose is reported as a failing rotation, because nobody should disable it.
        if !ENDING_STAGES.contains(&rotation.stage) || self.state.reason_to_keep_old_value(rotation).is_some()
        {
            return None;
        }
        let owner = self.selected_owner_of(&rotation.credential)?;
        let version = |number: &u32| self.state.versions().get(&(rotation.credential.clone(), *number));
        let retiring = || rotation.retiring.iter().filter_map(version);
        let unreachable: BTreeSet<String> =
            retiring().flat_map(Version::unreachable_places).map(describe_place).collect();
        let target = &self.state.credentials().get(&rotation.credential)?.target;
        let is_server_down = !unreachable.is_empty() && rotation.order == RotationOrder::OverlapFirst;
        let alert_group =
            if is_server_down { self.outage_group(target, FailureClass::Unreachable) } else { None };
        let (advice, reason, next_step) = if unreachable.is_empty() {
            let failure =
                last_failure_message(&rotation.progress.retry).or_else(|| describe_still_live(rotation));
            let reason = failure.or_else(|| {
                retiring()
                    .filter(|version| !self.is_unused_candidate(version))
                    .flat_map(Version::provisional_places)
                    .find_map(|place| self.describe_unproven(place))
            })?;
            (self.advise_on_retirement(rotation), reason, format!("revolve rotation get {}", rotation.id))
        } else {
            // A proof that finds the version working records no places, so only the history names that server.
            let last_proof =
                rotation.history.iter().rfind(|entry| entry.stage == RotationStage::ProveRefused);
            let still_live =
                last_proof.filter(|entry| entry.is_still_live).map(|entry| entry.note.describe());
            let all: Vec<String> = still_live.into_iter().chain(unreachable).collect();
            let advice = if self.state.is_certificate(&rotation.credential) {
                "check that the issuer has revoked it and that the target's `addresses` serve its replacement"
            } else {
                "start the unreachable server (if it no longer exists, remove it from the target)"
            };
            ("Revolve keeps trying.", all.join("; "), advice.to_owned())
        };
        let since = first_attempt_in(rotation, &ENDING_STAGES);
        let numbers = Vec::from_iter(rotation.retiring.iter().map(u32::to_string));
        let (noun, verb) = if numbers.len() == 1 { ("Version", "has") } else { ("Versions", "have") };
        let text = format!(
            "{noun} {} of `{}` {verb} not been disabled everywhere, and {}. {advice}{}",
            numbers.join(", "),
            rotation.credential,
            self.describe_open_sessions(target, retiring().map(|version| &version.principal)),
            quote("The last attempt found", &sanitize_line(&reason))
        );
        let object = format!("rotation/{}/end", rotation.id);
        let finding = Finding::new(Kind::EndOutstanding, object, since, text, next_step).with_owners([owner]);
        let mut events = retiring().filter_map(|version| self.state.events().get(&version.revoked_revision?));
        let is_about_revocation =
            rotation.order == RotationOrder::RevokeFirst || events.any(|event| event.revocation.is_some());
        Some(self.with_failure_cause(rotation, Finding { is_about_revocation, alert_group, ..finding }))
    }

    fn advise_on_retirement(self, rotation: &Rotation) -> &'static str {
        let blocks_replacement = rotation.order == RotationOrder::RevokeFirst
            && rotation.ring.is_none()
            && rotation.failed_retirements > 0;
        if blocks_replacement {
            "Disable the login at the target yourself, because Revolve creates no new version until then."
        } else if self.state.may_delay_retirement(rotation) {
            "Revolve keeps trying, so fix the cause. Applications may still need it, so check that they \
             work with the new version before you disable it yourself."
        } else {
            RETRY_ADVICE
        }
    }

    /// New versions that a rotation's own test has found refused, unless a login check already reports that.
    pub(super) fn new_logins_refused(self) -> impl Iterator<Item = Finding> + 'a {
        self.open_rotations().filter_map(move |rotation| {
            let name = &rotation.credential;
            if self.state.reason_to_keep_old_value(rotation) != Some(KeepReason::NewValueRefused)
                || self.state.is_current_refused(self.state.credentials().get(name)?)
            {
                return None;
            }
            let limit = self.state.exposed_value_deadline(rotation).map_or_else(String::new, |end| {
                format!(" The old value is exposed, so it ends {} at the latest.", self.describe_time(end))
            });
            let text = format!(
                "The current value of `{name}` no longer works, so Revolve keeps the old one working. Find \
                 out what changed it at the target.{limit}{}",
                quote(
                    "The last attempt found",
                    &sanitize_line(&last_failure_message(&rotation.progress.retry)?)
                )
            );
            let (object, next_step) =
                (format!("credential/{name}"), format!("revolve rotation get {}", rotation.id));
            let since = first_attempt_in(rotation, &[rotation.stage]);
            let finding = Finding::new(Kind::LoginRefused, object, since, text, next_step);
            Some(finding.with_owners([self.selected_owner_of(name)?]))
        })
    }

    /// Whether no test has ever accepted the version, and the same test has proven the refusal of one that was revoked
    /// with it. It gets its own control with the next value.
    fn is_unused_candidate(self, version: &Version) -> bool {
        let mut others = self.state.versions_of(&version.credential);
        self.state.acceptances_of(version).is_empty()
            && others
                .any(|other| other.revoked == version.revoked && other.is_login_refused(self.state.level()))
    }

    /// A refusal may lack its control for a moment, while the replacement is being created.
    fn describe_unproven(self, place: &PlaceObservation) -> Option<String> {
        let is_lasting = place.test.steady_since.is_some_and(|since| self.now.since(since) >= UNPROVEN_GRACE);
        (place.found == PlaceStatus::NotProven && is_lasting)
            .then(|| format!("the refusal is not proven ({})", describe_place(place)))
    }

    fn grant_still_live(self, grant: &Grant) -> Option<Finding> {
        if !matches!(grant.stage, GrantStage::Retire | GrantStage::Sever | GrantStage::ProveRefused) {
            return None;
        }
        let still_live = || grant.still_live_note().map(Note::describe);
        let reason = last_failure_message(&grant.progress.retry).or_else(still_live)?;
        let owners = self.selected_owners_of_grant(grant)?;
        let is_unproven = grant.stage != GrantStage::Retire && grant.progress.retry.last_failure.is_some();
        let since = grant.ended.as_ref().map_or(grant.requested, |(_, at)| *at);
        let status = if is_unproven {
            "was disabled, but no test has shown that it is refused"
        } else {
            "has not been disabled"
        };
        let text = format!(
            "The login of {} at `{}` {status}, and {}. {RETRY_ADVICE}{}",
            describe_grant(grant.id),
            grant.target,
            self.describe_open_sessions(&grant.target, &grant.principal),
            quote("The last attempt found", &sanitize_line(&reason))
        );
        let next_step = if grant.lease.is_some() {
            format!("revolve target check {}", grant.target)
        } else {
            format!("revolve breakglass get {}", grant.id)
        };
        let object = format!("grant/{}/end", grant.id);
        let finding = Finding::new(Kind::EndOutstanding, object, since, text, next_step).with_owners(owners);
        let is_about_revocation = grant.revocation.is_some();
        Some(self.with_grant_failure_cause(grant, Finding { is_about_revocation, ..finding }))
    }

    /// Returns a clause with the addresses that these users were connected from at the last check of the
    /// target.
    fn describe_open_sessions<'u>(
        self,
        target: &TargetName,
        users: impl IntoIterator<Item = &'u String>,
    ) -> String {
        let clients = hooks::session_addresses(self.state, target, users);
        if clients.is_empty() {
            return "open sessions may continue".to_owned();
        }
        format!("sessions from {} may continue", sanitize_line(&Vec::from_iter(clients).join(", ")))
    }

    pub(super) fn old_login_used(self, rotation: &Rotation) -> Option<Finding> {
        let is_used = (rotation.stage == RotationStage::Drain && !rotation.used_by.is_empty())
            || self.state.is_retirement_waiting_for_users(rotation);
        let advice = self.state.first_use_advice(rotation);
        if !is_used && advice.is_none() {
            return None;
        }
        let owner = self.selected_owner_of(&rotation.credential)?;
        let (name, users) = (&rotation.credential, sanitize_line(&rotation.used_by));
        let text = if !is_used {
            format!(
                "No application has been seen with the new login of `{name}`, so the old login keeps \
                 working. Send the application some requests, and check that it reads the login that \
                 Revolve delivers."
            )
        } else if self.state.is_certificate(name) {
            let seen = self.describe_time(rotation.last_used.unwrap_or_else(|| rotation.last_entry_at()));
            format!(
                "When Revolve checked {seen}, not every address served the current certificate of \
                 `{name}`. Reload the servers that still have the old one. The check found: {users}"
            )
        } else if rotation.is_reverted() {
            let end = self.describe_overlap_end(rotation, "that version");
            format!(
                "A client still uses the aborted version of `{name}`. {end} Restart that client with the \
                 current login. When it was last seen, the target reported: {users}"
            )
        } else {
            let new_use = match rotation.is_new_login_seen() {
                Some(true) => ", although another application has switched to the new one",
                Some(false) => ", and no application has been seen with the new one yet",
                None => ", and it is not known whether any application uses the new one",
            };
            let end = self.describe_overlap_end(rotation, "the old login");
            format!(
                "A client still uses the old login of `{name}`{new_use}. {end} Restart that client with \
                 the new login. When it was last seen, the target reported: {users}"
            )
        };
        let next_step = format!("revolve rotation get {}", rotation.id);
        let object = format!("rotation/{}/used", rotation.id);
        let since = super::alert::first_attempt_in(rotation, &[RotationStage::Drain]);
        Some(Finding::new(Kind::OldLoginUsed, object, since, text, next_step).with_owners([owner]))
    }

    pub(super) fn stores_changed(self) -> impl Iterator<Item = Finding> + 'a {
        self.open_rotations().filter_map(move |rotation| {
            let (name, change) = (&rotation.credential, rotation.readers.store_change.as_ref()?);
            if !self.state.must_confirm_stores(rotation) {
                return None;
            }
            let text = format!(
                "A store may not hold the new value of `{name}`, so Revolve keeps the old value working \
                 for its readers. Fix the store, and check the credential again.{}",
                quote("The last check found", &sanitize_line(change))
            );
            let (object, next_step) =
                (format!("rotation/{}/store", rotation.id), format!("revolve credential check {name}"));
            let finding = Finding::new(Kind::StoreOutdated, object, rotation.started, text, next_step);
            Some(finding.with_owners([self.selected_owner_of(name)?]))
        })
    }

    /// A sentence about what happens to `login`, which the rotation is going to end, if it stays in use.
    fn describe_overlap_end(self, rotation: &Rotation, login: &str) -> String {
        // A rotation that has taken over an overlap counts from its own start, and only `retire` ends its wait.
        let deadline = if rotation.stage == RotationStage::Retire {
            let is_limited = rotation.policy.on_overlap_end == OverlapEndAction::Retire;
            is_limited.then_some(rotation.started.plus(rotation.policy.overlap_max))
        } else {
            rotation.drain_until
        };
        let Some(deadline) = deadline else {
            return format!("Revolve keeps {login} working.");
        };
        let when = if deadline <= self.now { "soon".to_owned() } else { self.describe_time(deadline) };
        let is_timed = rotation.watch.is_active && self.state.is_timed_overlap(rotation);
        match self.state.overlap_end_of(rotation) {
            OverlapEndAction::Hold if is_timed => format!(
                "Revolve keeps {login} working until it has been idle for {}.",
                describe_span(self.state.quiet_period_of(rotation))
            ),
            OverlapEndAction::Hold => format!(
                "Revolve keeps {login} working. If it is still in use {when}, Revolve asks you \
                 whether to disable it anyway."
            ),
            OverlapEndAction::Retire => {
                format!("Revolve disables {login} {when}, even if it is still in use.")
            }
            OverlapEndAction::Abort => {
                format!("Revolve rolls the rotation back {when} if {login} is still in use.")
            }
        }
    }
}

/// Describes the evidence that a retired version can still log in. After an ordinary overlap a replica may lag briefly,
/// so that case is reported only when it is seen repeatedly.
fn describe_still_live(rotation: &Rotation) -> Option<String> {
    let is_overlap_end = rotation.order == RotationOrder::OverlapFirst;
    if rotation.failed_retirements < if is_overlap_end { STILL_LIVE_ROUNDS } else { 1 } {
        return None;
    }
    let still_live_index = rotation
        .history
        .iter()
        .rposition(|entry| entry.is_still_live || entry.note.has_code(NoteCode::StillLive))?;
    let retired =
        rotation.history[..still_live_index].iter().rfind(|entry| entry.stage == RotationStage::Retire);
    let retired = retired.map_or_else(String::new, |entry| {
        format!(" (the step `retire` reported: {})", entry.note.describe())
    });
    Some(format!("{}{retired}", rotation.history[still_live_index].note.describe()))
}

fn last_failure_message(retry: &RetryState) -> Option<String> {
    retry.last_failure.as_ref().map(|failure| failure.message.describe())
}

fn describe_place(observation: &PlaceObservation) -> String {
    match observation.place.as_str() {
        "" => observation.note.describe(),
        place => format!("{place}: {}", observation.note.describe()),
    }
}
