//! The picture on a credential's page. Each row links a version to its holders and to what its target last answered.

use document::{TestResult, Tone, evidence, wording};
use maud::{Html, html};
use model::{
    State,
    process::{
        attempt::{Liveness, PlaceStatus},
        rotation::Rotation,
    },
    resource::{
        credential::{Credential, ManagedSystem, Version, VersionState},
        health::HealthStatus,
    },
    time::Time,
};

use super::holders::{VersionHolder, find_holders};
use crate::{
    components::{badge, render_message, render_time, tone_class},
    forms::capitalize,
    menu::render_icon,
};

/// The maximum number of holders and places in a row, and of instances in a holder.
const MAX_ITEMS: usize = 6;

/// What one place of the target answered.
struct TargetAnswer {
    place: String,
    tone: Tone,
    result: String,
    /// Why the result is not the expected one.
    note: String,
    at_ms: u64,
}

pub(crate) struct VersionMap {
    pub(crate) picture: Html,
    /// The numbers of the versions in the picture.
    pub(super) versions: Vec<u32>,
}

/// Shows the versions that are not destroyed, were found enabled again or have a holder, and the newest one that has ended.
pub(crate) fn render_map(
    state: &State,
    credential: &Credential,
    rotations: &[&Rotation],
    now: Time,
) -> VersionMap {
    let holders = find_holders(state, credential, rotations, now);
    let holds = |holder: &VersionHolder<'_>, version: &Version| holder.status.version == Some(version.number);
    let last_ended =
        state.versions_of(&credential.name).rfind(|row| !row.state.is_live()).map(|row| row.number);
    let versions = state.versions_of(&credential.name).rev().filter(|version| {
        version.state != VersionState::Destroyed
            || Some(version.number) == last_ended
            || version.evidence.as_ref().is_some_and(|evidence| evidence.revived.is_some())
            || holders.iter().any(|holder| holds(holder, version))
    });
    let versions: Vec<&Version> = versions.collect();
    let unplaced: Vec<_> =
        holders.iter().filter(|holder| !versions.iter().any(|row| holds(holder, row))).collect();
    let picture = html! {
        section.version-map #version-map aria-labelledby="version-map-title" {
            h2.hidden #version-map-title { "Who holds which version" }
            div.lane.headings aria-hidden="true" { span { "Applications and stores" } span { "Version" } span { "Last test at the target" } }
            @for version in &versions {
                div class={ "lane is-" (version.state.as_str()) } id={ "lane-" (version.number) } {
                    div.version {
                        h3 { "v" (version.number) " " span { (describe_state(state, credential, version)) } }
                        (render_version_facts(version, now))
                    }
                    (render_holders(&Vec::from_iter(holders.iter().filter(|holder| holds(holder, version))), now))
                    (render_answers(credential, &find_answers(state, credential, version), now))
                }
            }
            @if !unplaced.is_empty() || versions.is_empty() {
                div.lane #lane-unknown {
                    div.version { h3 { span { @if versions.is_empty() { "No version yet" } @else { "Version not known" } } } }
                    (render_holders(&unplaced, now))
                }
            }
            @if state.has_key_ring(credential) {
                p.hint { "Applications and stores hold a whole key ring. They are shown at the key that signs." }
            }
        }
    };
    VersionMap { picture, versions: versions.iter().map(|version| version.number).collect() }
}

fn render_version_facts(version: &Version, now: Time) -> Html {
    let seen_in_use = version.evidence.as_ref().and_then(|evidence| evidence.seen_in_use);
    let has_expired = version.times.expires.is_some_and(|at| at <= now);
    let while_live = [
        ("Seen in use", seen_in_use),
        ("Last used", version.times.last_used),
        (if has_expired { "Expired" } else { "Expires" }, version.times.expires),
    ];
    html! {
        small.below { code { (version.principal) } ", created " (render_time(version.created.0, now)) }
        @if version.state.is_live() {
            @for (label, time) in while_live {
                @if let Some(at) = time { small.below { (label) " " (render_time(at.0, now)) } }
            }
        }
    }
}

fn describe_state(state: &State, credential: &Credential, version: &Version) -> &'static str {
    if version.state.is_live() && state.is_held(&credential.name, version.number) {
        "on hold"
    } else if version.state == VersionState::Prepared && state.has_key_ring(credential) {
        "next key"
    } else {
        wording::version_state(version.state.as_str())
    }
}

fn render_holders(holders: &[&VersionHolder<'_>], now: Time) -> Html {
    html! {
        ul.holders aria-label="Applications and stores" {
            @for VersionHolder { kind, name, parts, status } in holders.iter().take(MAX_ITEMS) {
                li class=(tone_class(status.tone)) {
                    a href={ "/ui/" (kind.plural()) "/" (name) } { (render_icon(&kind.plural())) (name) }
                    @for part in parts.iter().take(MAX_ITEMS) { " " code { (part) } }
                    @if parts.len() > MAX_ITEMS { " " small { "and " (parts.len() - MAX_ITEMS) " more" } }
                    span.below {
                        (render_message(&capitalize(&status.note)))
                        @if let Some(at) = status.confirmed_at { " " (render_time(at.0, now)) }
                    }
                }
            }
            @if holders.len() > MAX_ITEMS { li.plain { "And " (holders.len() - MAX_ITEMS) " more" } }
        }
    }
}

fn render_answers(credential: &Credential, answers: &[TargetAnswer], now: Time) -> Html {
    html! {
        ul.answers aria-label="Last test at the target" {
            @for answer in answers.iter().take(MAX_ITEMS) {
                li class=(tone_class(answer.tone)) {
                    @if answers.len() > 1 || answer.place != credential.target.as_str() { b.below { (render_icon("targets")) (answer.place) } }
                    (badge(answer.tone, &answer.result))
                    @if answer.at_ms > 0 { " " small { (render_time(answer.at_ms, now)) } }
                    @if answer.tone != Tone::Good && !answer.note.is_empty() { small.below { (render_message(&answer.note)) } }
                }
            }
            @if answers.len() > MAX_ITEMS { li.plain { "And " (answers.len() - MAX_ITEMS) " more" } }
        }
    }
}

/// Returns the unexpected answers first.
fn find_answers(state: &State, credential: &Credential, version: &Version) -> Vec<TargetAnswer> {
    let at_target = |tone, result: &str, note: &str, at_ms| {
        let (place, result, note) = (credential.target.to_string(), result.to_owned(), note.to_owned());
        vec![TargetAnswer { place, tone, result, note, at_ms }]
    };
    // An earlier success does not show that the login works now if the target has stopped answering. The same holds for a
    // version that is being replaced, because only the current one is tested again.
    let target_status = state.health_of(&ManagedSystem::Target(credential.target.clone())).status;
    let is_target_down = matches!(target_status, HealthStatus::Unreachable | HealthStatus::Refused);
    let working_tone =
        if is_target_down || version.state == VersionState::Tainted { Tone::Plain } else { Tone::Good };
    let is_live = version.state.is_live();
    if version.state == VersionState::Tainted && !credential.strategy.has_overlap() {
        return at_target(Tone::Warn, "overwritten, not tested yet", "", 0);
    }
    let check = state.login_checks().get(&(credential.name.clone(), version.number));
    // Show the latest login check of a live version, unless its verification is more recent.
    if let Some(check) = check.filter(|check| is_live && Some(check.at) >= version.verified) {
        return match check.found {
            Liveness::Live => at_target(working_tone, "accepted", "", check.at.0),
            Liveness::Refused | Liveness::Absent => at_target(Tone::Bad, "refused", &check.note, check.at.0),
            Liveness::Unknown => at_target(Tone::Warn, "could not be checked", &check.note, check.at.0),
        };
    }
    let tests =
        if is_live { evidence::verification(state, version) } else { evidence::of_version(state, version) };
    let answers = tests.iter().map(TestResult::from).map(|test| {
        let (tone, result) =
            match (test.has_status(PlaceStatus::Works), test.has_status(PlaceStatus::Refused)) {
                (true, _) => (if is_live { working_tone } else { Tone::Bad }, "accepted".to_owned()),
                (_, true) => (if is_live { Tone::Bad } else { Tone::Good }, "refused".to_owned()),
                _ => (Tone::Warn, test.describe_result()),
            };
        TargetAnswer { place: test.place, tone, result, note: test.note, at_ms: test.at.0 }
    });
    let mut answers: Vec<_> = answers.collect();
    answers.sort_by_key(|answer| answer.tone == Tone::Good);
    match (answers.is_empty(), is_live) {
        (false, _) => answers,
        (true, true) => at_target(Tone::Plain, "no test on record", "", 0),
        (true, false) => at_target(Tone::Warn, "may still work", "", 0),
    }
}
