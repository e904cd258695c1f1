//! Extends the proof that a login has ended to the servers that its target named before the address changed.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use model::{
    State, Work,
    process::attempt::{AtPlace, Failure, FailureClass, Job, PlaceStatus, Sight, Step, StepOutcome},
    resource::{former_server::FormerServer, target::Target},
    time::Span,
};
use provider_sdk::{Fault, Login, Material};
use secrecy::SecretString;
use workers::{
    Task, Tools,
    steps::{FormerLogin, end_at_former_server},
    task::{Subject, Trial},
};

use super::task::{Secrets, TaskError, opened};

/// How the name of such a place begins.
const PLACE_PREFIX: &str = "old server ";
const RETRY_AFTER: Span = Span::seconds(15);

/// One login to end on one former server.
pub(super) struct FormerServerLogin {
    /// The version of the credential; 0 for the login of a grant.
    version: u32,
    place: String,
    login: FormerLogin,
}

/// What a step has to end on former servers. Only the proof does anything there.
pub(super) fn endings(
    state: &State,
    secrets: &dyn Secrets,
    work: &Work,
    task: &Task,
) -> Result<Vec<FormerServerLogin>, TaskError> {
    let mut endings = Vec::new();
    let mut add = |version: u32, created, login: &Login, survivors: &[Login], role: Option<&String>| {
        endings.extend(state.former_servers_of(&task.target.name, created).map(|server| FormerServerLogin {
            version,
            place: format!("{PLACE_PREFIX}{}", server.address),
            login: FormerLogin {
                trial: trial(task, server, login),
                can_administer: server.has_same_access,
                survivors: survivors.to_vec(),
                temporary_role: role.cloned(),
            },
        }));
    };
    match (&task.subject, work.job, work.step) {
        (Subject::Rotation(rotation), _, Step::ProveRefused) => {
            let name = &rotation.credential;
            let mut survivors = Vec::new();
            for version in state.versions_of(name).filter(|it| it.state.is_live() && it.sealed.is_some()) {
                survivors.extend(opened(state, secrets, name, version.number)?.map(|it| it.login));
            }
            for held in &rotation.retiring {
                if let Some(version) = state.versions().get(&(name.clone(), held.number)) {
                    add(held.number, version.created, &held.login, &survivors, None);
                }
            }
        }
        (Subject::Grant(grant), Job::Grant(id), Step::ProveRefused) => {
            if let (Some(login), Some(row)) = (&grant.login, state.grants().get(&id)) {
                add(0, row.requested, login, &[], Some(&grant.role));
            }
        }
        (Subject::Rotation(_) | Subject::Grant(_), _, _) => {}
    }
    Ok(endings)
}

fn trial(task: &Task, server: &FormerServer, login: &Login) -> Trial {
    let target =
        Target { params: server.params.clone(), network: server.network.clone(), ..task.target.clone() };
    let placeholder = |access: &Material| {
        Material::new(access.iter().map(|(name, _)| (name.to_owned(), SecretString::from("withheld"))))
    };
    let access =
        if server.has_same_access { task.access.clone() } else { task.access.as_ref().map(placeholder) };
    Trial { target, access, login: login.clone() }
}

/// Whether a step would repeat at the current server what is only owed at former ones. That would cut sessions that are in use.
pub(super) fn is_needless(state: &State, work: &Work) -> bool {
    let (Job::Rotation(id), Step::Retire | Step::Sever) = (work.job, work.step) else { return false };
    let Some(rotation) = state.rotations().get(&id) else { return false };
    let is_retry = state.credentials().get(&rotation.credential).is_some_and(|row| row.owed == Some(id));
    let versions =
        rotation.retiring.iter().filter_map(|it| state.versions().get(&(rotation.credential.clone(), *it)));
    let mut unreached = versions.flat_map(|version| version.unreached()).peekable();
    is_retry && unreached.peek().is_some() && unreached.all(|at| at.place.starts_with(PLACE_PREFIX))
}

/// Ends the logins, and adds the results to the `outcome` of the proof at the current server.
pub(super) async fn end(
    endings: Vec<FormerServerLogin>,
    outcome: StepOutcome,
    job: Job,
    tools: &Arc<dyn Tools>,
    within: Duration,
) -> StepOutcome {
    let (mut note, mut places) = match &outcome {
        StepOutcome::Done { note } if !endings.is_empty() => (note.clone(), Vec::new()),
        StepOutcome::Seen { note, places } if !endings.is_empty() => (note.clone(), places.clone()),
        StepOutcome::Done { .. }
        | StepOutcome::Seen { .. }
        | StepOutcome::Prepared { .. }
        | StepOutcome::Failed { .. }
        | StepOutcome::Unknown { .. }
        | StepOutcome::Probed(_)
        | StepOutcome::StillLive { .. }
        | StepOutcome::Reserved { .. }
        | StepOutcome::Issued { .. }
        | StepOutcome::InUse { .. } => return outcome,
    };
    let results =
        join_all(endings.iter().map(|it| end_at_former_server(it.login.clone(), Arc::clone(tools), within)));
    for (ending, result) in endings.iter().zip(results.await) {
        let (found, detail) = match result {
            Ok(refusal) => (PlaceStatus::Refused, refusal),
            Err(fault) => (PlaceStatus::NotReached, with_advice(ending, &fault)),
        };
        if let (Job::Grant(_), PlaceStatus::NotReached) = (job, found) {
            let failure =
                Failure { class: FailureClass::Unreachable, message: format!("{}: {detail}", ending.place) };
            return StepOutcome::Failed { failure, retry_after: RETRY_AFTER };
        }
        note.push_str(&format!("; at {}: {}, {detail}", ending.place, found.as_str()));
        places.push(Sight {
            version: ending.version,
            at: AtPlace { place: ending.place.clone(), found, note: detail },
        });
    }
    if let Job::Grant(_) = job {
        places.retain(|sight| !sight.at.place.starts_with(PLACE_PREFIX));
    }
    if places.is_empty() { StepOutcome::Done { note } } else { StepOutcome::Seen { note, places } }
}

/// The advice comes first, because long notes are truncated.
fn with_advice(ending: &FormerServerLogin, fault: &Fault) -> String {
    format!(
        "(if it is gone, run `revolve target forget-old-servers {}`) {fault}",
        ending.login.trial.target.name
    )
}
