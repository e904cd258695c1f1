//! `revolve rotate`: rotates a credential now, and shows the steps as they happen.

use api::v1::{self, GetRotationRequest, TriggerScheduleRequest, resource::Kind as Message};
use document::{
    Rotation, Span, TestResult, WaitCode,
    evidence::find_exceptions,
    kind::Kind,
    rotation::{has_code, has_unseen_clients, step_result},
    wording,
};
use model::{
    caps,
    evidence::{UNSEEN_CLIENTS, describe_login_use},
    note::NoteCode,
    process::attempt::PlaceStatus,
    refusal::Code,
    time::Time,
};
use revolve_client::{Client, Error};

use super::{non_empty, readers, rotation::note_wait};
use crate::{
    app::{self, App},
    exit::{CommandError, CommandResult, ExitKind},
    output::{escape_line, time_format::format_utc},
    query::{self, unexpected_response},
    show::rotation::list_waits,
    wait::{self, PollStatus},
};

const KEPT: &str = "Revolve keeps the old login";
const START_CONSUMER_ADVICE: &str = ". Start the application with `revolve exec`, an agent or a client";

#[derive(Debug, clap::Args)]
pub struct RotateArgs {
    /// Credential name
    #[arg(value_parser = non_empty())]
    name: String,
    /// Stop watching after this time; the rotation continues
    #[arg(long, default_value = wait::DEFAULT_TIMEOUT, value_name = "SPAN")]
    timeout: Span,
}

pub async fn run(app: &App, args: RotateArgs) -> CommandResult {
    let client = app.client()?;
    let v1::Schedule { name, credential, policy, .. } = find_schedule(&client, &args.name).await?;
    let id = match client.trigger_schedule(TriggerScheduleRequest { name }).await {
        Ok(started) => started.rotation,
        Err(Error::Refused(mut refused)) => {
            let open = fetch_open_rotation(&client, &credential).await;
            if let Some(remedy) = advise_on_refusal(&refused.code, open.as_ref()) {
                refused.remedy = remedy;
            }
            return Err(Error::Refused(refused).into());
        }
        Err(error) => return Err(error.into()),
    };
    app.output.print_note(&format!("Rotating `{}` ({id})", args.name));
    let rotation = follow_rotation(app, &client, &id, 0, args.timeout).await?;
    let credential = query::fetch_credential(&client, &rotation.credential).await?;
    if is_in_overlap(&rotation)
        && (waits_for_store_readers(&rotation)
            || !readers::has_required_consumer(&client, &credential).await?)
    {
        app.output.print_text(&Rotation::from(&rotation), &format!("{}\n", describe_overlap(&rotation)))?;
        let on_overlap_end = policy.unwrap_or_default().on_overlap_end;
        readers::print_protection(app, &client, &rotation, &credential, &on_overlap_end).await;
        return Ok(ExitKind::Done);
    }
    let has_replaced_value = rotation.stage == "settled" && rotation.from_version > 0;
    if has_replaced_value && credential.strategy == "single-user" && !credential.stores.is_empty() {
        app.output.print_note(&readers::ReaderProtection::NoOverlap.describe(""));
    }
    let (sentence, exit) = describe_outcome(&rotation, &credential);
    if rotation.switch_unconfirmed && rotation.stage == "settled" {
        app.output.print_note(
            "warning: no application has been seen with a login that Revolve delivered, so one that ignores it is now locked out. \
             `requireUse: true` in the schedule's `policy` prevents that.",
        );
    }
    app.output.print_text(&Rotation::from(&rotation), &format!("{}\n", escape_line(&sentence)))?;
    if rotation.stage == "drain" && !rotation.used_by.is_empty() {
        let declared = policy.map(|policy| policy.overlap_quiet_ms).filter(|quiet| *quiet > 0);
        let quiet = declared.map_or(caps::OVERLAP_QUIET, model::time::Span);
        app.output.print_note(&format!(
            "The old version counts as unused once it has been idle for {quiet} (the schedule's `policy.overlapQuiet`)."
        ));
    }
    Ok(exit)
}

/// Returns `None` after an error too, because the rotation is only needed for better advice.
async fn fetch_open_rotation(client: &Client, credential: &str) -> Option<v1::Rotation> {
    let id = query::fetch_credential(client, credential).await.ok()?.rotation;
    if id.is_empty() {
        return None;
    }
    client.get_rotation(GetRotationRequest { id }).await.ok()?.rotation
}

/// Replaces the general advice for a refusal if a window, a freeze, a hold or a manual step is in the way.
fn advise_on_refusal(code: &str, open: Option<&v1::Rotation>) -> Option<String> {
    if code == Code::InUse.as_str() {
        return Some("see the reason for the hold with `revolve revocation list`".to_owned());
    }
    if code != Code::RotationInFlight.as_str() {
        return None;
    }
    let v1::Rotation { id, deferred_until_ms, by_hand, .. } = open?;
    if *deferred_until_ms > 0 {
        let start = format_utc(Time(*deferred_until_ms));
        Some(format!(
            "{id} waits for its window or a freeze until {start}; run it now with `revolve rotation retry {id}`"
        ))
    } else {
        (!by_hand.is_empty()).then(|| format!("{id} is waiting for {by_hand}"))
    }
}

/// Returns the schedule of the credential `name`, or else the schedule of that name.
async fn find_schedule(client: &Client, name: &str) -> Result<v1::Schedule, CommandError> {
    let schedules = query::fetch_schedules(client).await?;
    let of_credential = schedules.iter().find(|schedule| schedule.credential == name);
    if let Some(schedule) = of_credential.or_else(|| schedules.iter().find(|schedule| schedule.name == name))
    {
        return Ok(schedule.clone());
    }
    query::fetch_credential(client, name).await?;
    Err(CommandError::refused(
        format!("credential `{name}` has no schedule, which holds the policy of its rotations"),
        "declare a `Schedule` for it; see `revolve help rotations`",
    ))
}

/// Prints each step of a rotation from `since_ms` on, once. Returns when the rotation has ended or will wait for a long time.
pub async fn follow_rotation(
    app: &App,
    client: &Client,
    id: &str,
    since_ms: u64,
    timeout: Span,
) -> Result<v1::Rotation, CommandError> {
    let mut printed: Vec<v1::Passage> = Vec::new();
    let mut has_key_ring = false;
    let mut awaiting_consumers = None;
    let result = wait::poll_until(&app.output, timeout, &format!("revolve rotation get {id}"), async || {
        awaiting_consumers = None;
        let rotation = client.get_rotation(GetRotationRequest { id: id.to_owned() }).await?.rotation;
        let rotation = rotation.ok_or_else(unexpected_response)?;
        has_key_ring |= is_key_rotation(&rotation);
        // Only the line of the `publish` step depends on the stores, so the credential is fetched just for that.
        let is_newly_published =
            rotation.history.iter().any(|it| it.stage == "publish" && !printed.contains(it));
        let has_no_store = is_newly_published
            && query::fetch_credential(client, &rotation.credential)
                .await
                .is_ok_and(|it| it.stores.is_empty());
        for passage in rotation.history.iter().filter(|it| it.at_ms >= since_ms && !printed.contains(it)) {
            wait::print_step(&describe_step(passage, has_key_ring, has_no_store));
        }
        printed.clone_from(&rotation.history);
        let document = Rotation::from(&rotation);
        let awaited = list_waits(&document, is_reported_separately);
        awaiting_consumers = (!rotation.waiting_for.is_empty()).then(|| Rotation::from(&rotation));
        let advice = if rotation.never_connected.is_empty() { "" } else { START_CONSUMER_ADVICE };
        let has_ended = ["settled", "aborted", "quarantined"].contains(&rotation.stage.as_str());
        let waits_long = !rotation.by_hand.is_empty()
            || rotation.deferred_until_ms > 0
            || !rotation.first_use_advice.is_empty()
            || is_key_wait_long(&rotation)
            || rotation.failed_attempts > 1 && is_served_despite_failure(client, &rotation).await?
            || (rotation.stage == "drain"
                && !has_key_ring
                && awaited.is_empty()
                && is_overlap_long(client, &rotation).await?);
        Ok(if has_ended || waits_long {
            PollStatus::Done(rotation)
        } else if !rotation.failure.is_empty() {
            PollStatus::Pending(format!("  retrying: {}", escape_line(&rotation.failure)))
        } else if !rotation.waiting_for_delivery.is_empty() {
            let status = if rotation.stage == "drain" { KEPT } else { "nothing has changed yet" };
            let advice = format!("{status}, and `revolve rotation retry {id}` forces the rotation");
            PollStatus::Pending(format!("  waiting for {}; {advice}", escape_line(&awaited)))
        } else if awaited.is_empty() && rotation.stage == "drain" && rotation.switch_unconfirmed {
            PollStatus::Pending(format!("  the new login has not been seen in use yet; {KEPT}"))
        } else if awaited.is_empty() {
            PollStatus::Pending(String::new())
        } else if let Some(phase) = document.describe_phase() {
            PollStatus::Pending(format!("  {phase}; waiting for {awaited}{advice}"))
        } else {
            let is_overwritten = rotation.stage == "drain"
                && query::fetch_credential(client, &rotation.credential).await?.strategy == "single-user";
            let status = if is_overwritten { "the old login has already stopped working" } else { KEPT };
            PollStatus::Pending(format!("  waiting for {awaited}; {status}{advice}"))
        })
    })
    .await;
    if let (Err(CommandError::Local { exit: ExitKind::TimedOut, .. }), Some(rotation)) =
        (&result, awaiting_consumers)
    {
        note_wait(app, client, rotation).await;
    }
    result
}

/// Whether consumers already get the new version although publishing it has failed somewhere. This happens when it
/// replaces a version that no longer works.
pub async fn is_served_despite_failure(
    client: &Client,
    rotation: &v1::Rotation,
) -> Result<bool, CommandError> {
    Ok(matches!(rotation.stage.as_str(), "publish" | "quarantined")
        && !rotation.failure.is_empty()
        && query::fetch_credential(client, &rotation.credential).await?.current_version
            == rotation.to_version)
}

pub fn describe_partial_publication(rotation: &v1::Rotation) -> String {
    let v1::Rotation { id, credential: name, to_version: new, failure, .. } = rotation;
    let state = if rotation.stage == "quarantined" { "has stopped" } else { "is retrying" };
    format!(
        "Consumers of `{name}` get version {new}, but it has not arrived everywhere, and {id} {state}: {}.",
        escape_line(failure)
    )
}

/// Whether the command reports this wait as a step, a failure or its last sentence, instead of listing it.
const fn is_reported_separately(code: WaitCode) -> bool {
    code.is_overlap()
        || matches!(
            code,
            WaitCode::FirstUse
                | WaitCode::OldLoginInUse
                | WaitCode::ConclusiveTest
                | WaitCode::ContinuousBackup
                | WaitCode::Retry
        )
}

/// Whether two logins work side by side, with a deadline, and no person has to act.
fn is_in_overlap(rotation: &v1::Rotation) -> bool {
    rotation.stage == "drain"
        && rotation.drain_until_ms > 0
        && rotation.by_hand.is_empty()
        && rotation.first_use_advice.is_empty()
        && !is_key_rotation(rotation)
}

fn describe_overlap(rotation: &v1::Rotation) -> String {
    let v1::Rotation { credential: name, from_version: old, to_version: new, .. } = rotation;
    let deadline = format_utc(Time(rotation.drain_until_ms));
    let mut sentence = format!(
        "`{name}` now uses version {new}, and Revolve keeps version {old} during the overlap, whose deadline is {deadline}."
    );
    if waits_for_store_readers(rotation) {
        sentence.push_str(
            " No consumer represents the readers of its stores, so they get the full overlap. To shorten it, set the \
             schedule's `overlapMin` to the time that they need.",
        );
    }
    let unnamed = consumers_with_unnamed_replicas(rotation).join(", ");
    if !unnamed.is_empty() {
        sentence = format!(
            "{sentence} Not all replicas of {unnamed} send an instance name, so Revolve cannot determine when all have \
             switched. Give each replica a name; for `revolve exec`, add `--consumer`."
        );
    }
    let lost = lost_instances(rotation).join(", ");
    if lost.is_empty() {
        return sentence;
    }
    format!(
        "{sentence} These instances are disconnected and may still use it: {lost}. If they are gone, run \
         `revolve consumer forget NAME --reason REASON`."
    )
}

fn waits_for_store_readers(rotation: &v1::Rotation) -> bool {
    rotation.waits.iter().any(|wait| wait.code == WaitCode::OverlapForStoreReaders.as_str())
}

/// The disconnected instances for which the overlap runs its full length.
fn lost_instances(rotation: &v1::Rotation) -> Vec<String> {
    let waits = rotation.waits.iter().filter(|wait| wait.code == WaitCode::FullOverlap.as_str());
    waits.flat_map(|wait| wait.instances.iter().cloned()).collect()
}

fn consumers_with_unnamed_replicas(rotation: &v1::Rotation) -> Vec<String> {
    let waits = rotation.waits.iter().filter(|wait| wait.code == WaitCode::FullOverlap.as_str());
    waits.flat_map(|wait| wait.names.iter().cloned()).collect()
}

fn is_key_rotation(rotation: &v1::Rotation) -> bool {
    rotation.phase > 0 || rotation.history.iter().any(|passage| passage.stage == "distribute")
}

/// Whether a key rotation has all acknowledgements, but must still wait for re-encryption or for a time over a minute away.
fn is_key_wait_long(rotation: &v1::Rotation) -> bool {
    const LONG_WAIT_MS: u64 = 60_000;
    rotation.waiting_for.is_empty()
        && (rotation.awaits_reencryption || rotation.wait_until_ms > app::now().0 + LONG_WAIT_MS)
}

/// Whether the overlap will last more than a few seconds, given that no acknowledgement is outstanding.
async fn is_overlap_long(client: &Client, rotation: &v1::Rotation) -> Result<bool, CommandError> {
    /// After the last acknowledgement, the target is watched for a moment.
    const WATCH_MS: u64 = 5_000;
    if rotation.drain_until_ms == 0 {
        // An overlap without a deadline ends as soon as the old version is no longer in use.
        return Ok(!rotation.used_by.is_empty());
    }
    let credential = query::fetch_credential(client, &rotation.credential).await?;
    let has_required_consumer = readers::has_required_consumer(client, &credential).await?;
    let overlap_min_ms =
        query::fetch_all_resources(client, Kind::Schedule).await?.iter().find_map(|resource| {
            let Some(Message::Schedule(schedule)) = &resource.kind else { return None };
            if schedule.credential != rotation.credential {
                return None;
            }
            schedule.policy.as_ref().map(|policy| policy.overlap_min_ms)
        });
    Ok(!has_required_consumer || has_long_wait(rotation) || overlap_min_ms.is_some_and(|min| min > WATCH_MS))
}

/// Whether the rotation waits for applications whose switch no acknowledgement can confirm.
fn has_long_wait(rotation: &v1::Rotation) -> bool {
    waits_for_store_readers(rotation)
        || rotation.waits.iter().any(|wait| wait.code == WaitCode::FullOverlap.as_str())
        || !rotation.used_by.is_empty()
}

/// Describes a step with its result, unless the result only repeats the step.
fn describe_step(passage: &v1::Passage, has_key_ring: bool, has_no_store: bool) -> String {
    let result = step_result(passage);
    let is_plain_publication = passage.stage == "publish" && result.is_some() && has_no_store;
    let is_redundant = is_plain_publication || has_code(passage, NoteCode::Prepared);
    // The overlap has two entries: the acknowledgements, and then the result of watching the target.
    let is_watch = passage.stage == "drain" && result.is_some();
    let step = if has_key_ring {
        describe_key_stage(&passage.stage)
    } else if is_watch {
        "watch the old login"
    } else {
        describe_stage(&passage.stage)
    };
    let note = if is_redundant { "done" } else { result.unwrap_or(&passage.note) };
    format!("  {step:<24} {}", escape_line(note))
}

/// Describes what a rotation does in a stage.
fn describe_stage(stage: &str) -> &str {
    match stage {
        "prepare" => "generate a new value",
        "install" => "set it at the target",
        "uncertain" => "check whether it was set",
        "verify" => "test the new login",
        "publish" => "publish it",
        "drain" => "wait for applications",
        "retire" => "disable the old login",
        "sever" => "close its sessions",
        "prove-refused" => "test the old login",
        "settled" => "done",
        "rollback" => "roll back",
        other => wording::stage(other),
    }
}

fn describe_key_stage(stage: &str) -> &str {
    match stage {
        "prepare" => "prepare a new key",
        "install" => "add it to the key ring",
        "distribute" => "let verifiers accept it",
        "verify" => "test the new key",
        "drain" => "let signers switch",
        "retire" => "drop the old key",
        "prove-refused" => "test the old key",
        other => describe_stage(other),
    }
}

/// Returns the second half of the sentence about a settled rotation, which says what is known about the old version.
fn describe_proof(rotation: &v1::Rotation, credential: &v1::Credential, details: &str) -> (String, ExitKind) {
    let (name, old) = (&rotation.credential, rotation.from_version);
    let is_refused =
        credential.versions.iter().any(|version| version.number == old && version.refused_ms > 0);
    let tests = Rotation::from(rotation).evidence;
    let old_version_tests = || tests.iter().filter(|test| test.subject == format!("{name}@{old}"));
    let is_refused_so_far = old_version_tests().any(|test| test.has_status(PlaceStatus::RefusedSoFar))
        && old_version_tests()
            .all(|test| test.has_status(PlaceStatus::RefusedSoFar) || test.has_status(PlaceStatus::Refused));
    let proof = if is_refused && is_key_rotation(rotation) {
        format!("and the check URLs refuse version {old}.")
    } else if is_refused && old_version_tests().any(|test| test.is_of_certificate()) {
        format!("and version {old} is no longer valid at its issuer.")
    } else if is_refused {
        let limit =
            if has_unseen_clients(rotation) { format!(" But {UNSEEN_CLIENTS}.") } else { String::new() };
        format!("and the target refuses version {old}.{}{limit}", describe_fixed_passwords(&tests))
    } else if let Some(exceptions) = find_exceptions(old_version_tests()) {
        let listeners = describe_fixed_passwords(&tests);
        return (format!("and version {old} is {exceptions}; {details}.{listeners}"), ExitKind::Attention);
    } else if is_refused_so_far {
        format!(
            "and version {old} is refused so far. Revolve tests it until the target's delay has passed; {details}."
        )
    } else if old_version_tests().any(|test| test.has_status(PlaceStatus::Works)) {
        format!("but version {old} still worked at the last test; {details}.")
    } else {
        format!("but no test could show that version {old} is refused; {details}.")
    };
    // Some values cannot be tested at all, such as those of a manual target, so only a failed test needs attention.
    let has_failed_test = !is_refused
        && old_version_tests()
            .any(|test| test.has_status(PlaceStatus::Works) || test.has_status(PlaceStatus::NotReached));
    (proof, if has_failed_test { ExitKind::Attention } else { ExitKind::Done })
}

/// Names the gate listeners that still accept the old value as their fixed password, which is meant to outlive rotations.
fn describe_fixed_passwords(tests: &[TestResult]) -> String {
    let listeners: Vec<String> = tests
        .iter()
        .filter(|test| test.is_of_fixed_password())
        .map(|test| format!("the {} at {}", test.subject, test.place))
        .collect();
    if listeners.is_empty() {
        return String::new();
    }
    format!(" Its value still works as {}.", listeners.join(" and "))
}

/// Names the clients of the old login, and says whether the new one was seen too.
fn describe_old_login_use(rotation: &v1::Rotation, is_new_login_seen: Option<bool>) -> String {
    let v1::Rotation { id, credential: name, from_version: old, to_version: new, used_by, .. } = rotation;
    let seen = describe_login_use(is_new_login_seen, used_by);
    let advice = if is_new_login_seen == Some(true) {
        "Move that client to the new login, or stop it"
    } else {
        "Make sure that this client reads the login that Revolve delivers"
    };
    format!(
        "`{name}` has version {new}, and Revolve keeps version {old}: {seen}. {advice}; the rotation then continues. \
         Or lock the client out with `revolve revoke {name}@{old} --reason-code superseded`, or go back with \
         `revolve rotation abort {id} --reason REASON`."
    )
}

/// States the outcome in one sentence.
fn describe_outcome(rotation: &v1::Rotation, credential: &v1::Credential) -> (String, ExitKind) {
    let v1::Rotation { id, credential: name, from_version: old, to_version: new, .. } = rotation;
    let rotated = format!("`{name}` now uses version {new}");
    let details = format!("see `revolve rotation get {id}`");
    let is_new_login_seen = Rotation::from(rotation).evidence.iter().find_map(TestResult::is_seen_in_use);
    match rotation.stage.as_str() {
        "settled" if *old == 0 => (format!("{rotated}."), ExitKind::Done),
        "settled" => {
            let (proof, exit) = describe_proof(rotation, credential, &details);
            (format!("{rotated}, {proof}"), exit)
        }
        "drain" if !rotation.first_use_advice.is_empty() && rotation.used_by.is_empty() => {
            (format!("`{name}` has version {new}, but {}.", rotation.first_use_advice), ExitKind::Attention)
        }
        "quarantined" => (
            format!(
                "The rotation of `{name}` has stopped; fix the cause above and run `revolve rotation retry {id}`."
            ),
            ExitKind::Attention,
        ),
        "publish" => (describe_partial_publication(rotation), ExitKind::Attention),
        "aborted" if Rotation::from(rotation).ended_by_restore => {
            (format!("The rotation of `{name}` was ended by a restore; {details}."), ExitKind::Failed)
        }
        "aborted" => (format!("The rotation of `{name}` was aborted; {details}."), ExitKind::Failed),
        _ if !rotation.by_hand.is_empty() => {
            (format!("The rotation of `{name}` is waiting for {}.", rotation.by_hand), ExitKind::Attention)
        }
        _ if is_key_rotation(rotation) && rotation.deferred_until_ms == 0 => {
            let awaited = list_waits(&Rotation::from(rotation), is_reported_separately);
            if credential.current_version == *new {
                (format!("{rotated}, and the rotation is waiting for {awaited}."), ExitKind::Done)
            } else {
                (format!("`{name}` will use version {new} after waiting for {awaited}."), ExitKind::Attention)
            }
        }
        "drain" if rotation.used_by.is_empty() => (describe_overlap(rotation), ExitKind::Done),
        "drain" if rotation.switch_unconfirmed || is_new_login_seen.is_some() => {
            (describe_old_login_use(rotation, is_new_login_seen), ExitKind::Attention)
        }
        "drain" => (
            format!(
                "{rotated}, and version {old} keeps working because it is still in use ({}).",
                rotation.used_by
            ),
            ExitKind::Attention,
        ),
        _ => {
            let start = format_utc(Time(rotation.deferred_until_ms));
            (
                format!("The rotation of `{name}` waits for its window or a freeze until {start}."),
                ExitKind::Attention,
            )
        }
    }
}

#[cfg(test)]
mod tests;
