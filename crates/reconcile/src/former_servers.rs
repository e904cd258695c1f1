//! Invalidates a login, and proves that it is refused, on the servers that its target pointed to before its address
//! changed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use model::{
    State, WorkItem,
    evidence::RefusalControl,
    process::attempt::{
        FailureClass, Job, PlaceObservation, PlaceStatus, Step, StepFailure, StepOutcome, VersionObservation,
    },
    resource::{credential::Credential, former_server::FormerServer, target::Target},
    time::{Span, Time},
};
use node::task::{SecretCipher, TaskError, admin_credential, open_version};
use provider_sdk::{Fault, Login, Material};
use secrecy::SecretString;
use workers::{
    StepTask, StepTools,
    steps::{ControlledPlaces, FormerLogin, FormerRefusal, end_at_former_server},
    task::{LoginProbeRequest, RotationContext, StepSubject},
};

/// Begins the name of a former server's place. Versions store their evidence under that name, so it must not change.
const PLACE_PREFIX: &str = "old server ";
const RETRY_AFTER: Span = Span::seconds(15);

/// One login to invalidate on one former server.
pub(super) struct FormerServerLogin {
    /// The version of the credential; 0 for the login of a grant.
    version: u32,
    place: String,
    login: FormerLogin,
    /// When this server last accepted the login.
    accepted: Option<Time>,
}

impl FormerServerLogin {
    /// The login to end, given what the proof has found at the target's current places.
    fn given(&self, current: &[VersionObservation]) -> FormerLogin {
        let mut login = self.login.clone();
        if let ControlledPlaces::Current(names) = &mut login.controlled_places {
            let tested = current.iter().filter(|it| it.version == self.version);
            names.extend(tested.map(|it| it.observation.place.clone()));
        }
        login
    }
}

/// Returns the logins that a step must invalidate on former servers. Only `ProveRefused` has any.
pub(super) fn logins_to_invalidate(
    state: &State,
    secrets: &dyn SecretCipher,
    work: &WorkItem,
    task: &StepTask,
) -> Result<Vec<FormerServerLogin>, TaskError> {
    let mut logins = Vec::new();
    if work.step != Step::ProveRefused {
        return Ok(logins);
    }
    let rotated =
        state.credential_rotating_admin(&task.target).or(admin_credential(state, secrets, &task.target)?);
    let mut add = |version: u32,
                   (created, retired): (Time, Option<Time>),
                   accepted: BTreeMap<String, Time>,
                   login: &Login,
                   survivors: &[Login],
                   role: Option<&String>| {
        logins.extend(state.former_servers_of(&task.target.name, created).map(|server| {
            let (place, has_access) = (place_of(server), may_receive_access(state, rotated, server));
            let is_fresh = accepted.get(&place).zip(retired).is_some_and(|(at, retired)| *at >= retired);
            let controlled_places =
                if is_fresh { ControlledPlaces::All } else { ControlledPlaces::Current(Vec::new()) };
            // A target with one place records it under the empty name, which meant this server until the target was moved.
            let accepted =
                accepted.get(&place).or(accepted.get("").filter(|at| **at <= server.until)).copied();
            let login = FormerLogin {
                probe_request: build_probe_request(task, server, login, has_access),
                can_administer: has_access,
                survivors: survivors.to_vec(),
                temporary_role: role.cloned(),
                was_accepted: accepted.is_some(),
                controlled_places,
                now: state.now(),
            };
            FormerServerLogin { version, place, login, accepted }
        }));
    };
    match (&task.subject, work.job, work.step) {
        (StepSubject::Rotation(rotation), _, Step::ProveRefused) => {
            let (name, survivors) = (&rotation.credential, live_logins(state, secrets, rotation)?);
            for retiring in rotation.retiring.iter().filter(|it| !rotation.proof.is_spared(it.number)) {
                if let Some(version) = state.versions().get(&(name.clone(), retiring.number)) {
                    let times = (version.created, version.evidence.as_ref().and_then(|it| it.retired));
                    add(
                        retiring.number,
                        times,
                        state.acceptances_of(version),
                        &retiring.login,
                        &survivors,
                        None,
                    );
                }
            }
        }
        (StepSubject::Grant(grant), Job::Grant(id), Step::ProveRefused) => {
            if let (Some(login), Some(stored_grant)) = (&grant.login, state.grants().get(&id)) {
                let accepted = grant.accepted.clone().unwrap_or_default();
                add(0, (stored_grant.requested, None), accepted, login, &[], Some(&grant.role));
            }
        }
        (StepSubject::Rotation(_) | StepSubject::Grant(_), _, _) => {}
    }
    Ok(logins)
}

fn live_logins(
    state: &State,
    secrets: &dyn SecretCipher,
    rotation: &RotationContext,
) -> Result<Vec<Login>, TaskError> {
    let (name, mut logins) = (&rotation.credential, Vec::new());
    for version in state.versions_of(name).filter(|it| it.state.is_live() && it.sealed.is_some()) {
        logins.extend(open_version(state, secrets, name, version.number)?.map(|opened| opened.login));
    }
    Ok(logins)
}

fn place_of(server: &FormerServer) -> String {
    format!("{PLACE_PREFIX}{}", server.address)
}

fn is_former_place(place: &str) -> bool {
    place.starts_with(PLACE_PREFIX)
}

/// A former server gets no administrative secret that is newer than the move, whether it was declared or rotated.
fn may_receive_access(state: &State, rotated: Option<&Credential>, server: &FormerServer) -> bool {
    let mut versions = rotated.into_iter().flat_map(|credential| state.versions_of(&credential.name));
    server.has_same_access && versions.all(|version| version.created <= server.until)
}

fn build_probe_request(
    task: &StepTask,
    server: &FormerServer,
    login: &Login,
    has_access: bool,
) -> LoginProbeRequest {
    let target =
        Target { params: server.params.clone(), network: server.network.clone(), ..task.target.clone() };
    let placeholder = |access: &Material| {
        Material::new(access.iter().map(|(name, _)| (name.to_owned(), SecretString::from("withheld"))))
    };
    let access = if has_access { task.access.clone() } else { task.access.as_ref().map(placeholder) };
    LoginProbeRequest { target, access, login: login.clone() }
}

/// Whether a step would repeat on the current server what is outstanding only on former ones. That would close sessions
/// that are in use.
pub(super) fn is_only_for_former_servers(state: &State, work: &WorkItem) -> bool {
    let (Job::Rotation(id), Step::Retire | Step::Sever) = (work.job, work.step) else { return false };
    let Some(rotation) = state.rotations().get(&id) else { return false };
    let is_retry =
        state.credentials().get(&rotation.credential).is_some_and(|credential| credential.owed == Some(id));
    let versions = rotation
        .retiring
        .iter()
        .filter_map(|number| state.versions().get(&(rotation.credential.clone(), *number)));
    let mut unreachable_places = versions.flat_map(|version| version.unreachable_places()).peekable();
    is_retry
        && unreachable_places.peek().is_some()
        && unreachable_places.all(|observation| is_former_place(&observation.place))
}

/// Invalidates the logins, and merges the results into `outcome`, the result of the proof on the current server.
pub(super) async fn invalidate_logins(
    logins: Vec<FormerServerLogin>,
    outcome: StepOutcome,
    job: Job,
    keeps_evidence: bool,
    tools: &Arc<dyn StepTools>,
    timeout: Duration,
) -> StepOutcome {
    let (mut note, mut places) = match &outcome {
        StepOutcome::Done { note } if !logins.is_empty() => (note.clone(), Vec::new()),
        // The current hosts may still read a former key file, so end the login there too. The next proof shows the result.
        StepOutcome::StillLive { message, retry_after } if !logins.is_empty() => {
            let endings = logins
                .iter()
                .map(|former| end_at_former_server(former.login.clone(), Arc::clone(tools), timeout));
            let faults = logins
                .iter()
                .zip(join_all(endings).await)
                .filter_map(|(former, result)| Some(format!("; at {}: {}", former.place, result.err()?)));
            return StepOutcome::StillLive {
                message: format!("{message}{}", String::from_iter(faults)),
                retry_after: *retry_after,
            };
        }
        StepOutcome::Observed { note, places, .. } if !logins.is_empty() => (note.clone(), places.clone()),
        StepOutcome::Done { .. }
        | StepOutcome::Observed { .. }
        | StepOutcome::Prepared { .. }
        | StepOutcome::Failed { .. }
        | StepOutcome::Unknown { .. }
        | StepOutcome::Probed(_)
        | StepOutcome::StillLive { .. }
        | StepOutcome::Reserved { .. }
        | StepOutcome::Issued { .. }
        | StepOutcome::Unfinished(_)
        | StepOutcome::InUse { .. } => return outcome,
    };
    let results = join_all(
        logins.iter().map(|former| end_at_former_server(former.given(&places), Arc::clone(tools), timeout)),
    );
    for (former, result) in logins.iter().zip(results.await) {
        let (status, detail, control) = judge(former, result);
        if let (Job::Grant(_), PlaceStatus::NotReached) = (job, status) {
            let failure = StepFailure::new(FailureClass::Unreachable, format!("{}: {detail}", former.place));
            return StepOutcome::Failed { failure, retry_after: RETRY_AFTER };
        }
        note.push_str(&format!("; at {}: {}, {detail}", former.place, status.as_str()));
        // Below feature level 5, a grant records only the places of its present target.
        if keeps_evidence || !matches!(job, Job::Grant(_)) {
            let mut observation = PlaceObservation::new(&former.place, status, detail);
            observation.test.control = control;
            places.push(VersionObservation { version: former.version, observation });
        }
    }
    if places.is_empty() { StepOutcome::Done { note } } else { StepOutcome::observed(note, places) }
}

fn judge(
    former: &FormerServerLogin,
    result: Result<FormerRefusal, Fault>,
) -> (PlaceStatus, String, Option<RefusalControl>) {
    let FormerRefusal { reason, control, untested, uncontrolled } = match result {
        Ok(refusal) => refusal,
        Err(fault) => return (PlaceStatus::NotReached, with_advice(former, &fault), None),
    };
    if !uncontrolled.is_empty() {
        let detail = format!(
            "every value may be refused at {}, so check by hand that the login is gone there; {reason}",
            uncontrolled.join(", ")
        );
        return (PlaceStatus::NotProven, detail, None);
    }
    let control = control.or(former.accepted.map(RefusalControl::AcceptedBefore));
    if !untested.is_empty() {
        (PlaceStatus::CannotBeAsked, untested.join("; "), control)
    } else if control.is_some() {
        (PlaceStatus::Refused, reason, control)
    } else {
        (PlaceStatus::NotProven, format!("this test has not accepted any value here; {reason}"), None)
    }
}

/// The advice comes first, because long notes are truncated.
fn with_advice(former: &FormerServerLogin, fault: &Fault) -> String {
    format!(
        "(if it is gone, run `revolve target forget-old-servers {}`) {fault}",
        former.login.probe_request.target.name
    )
}
