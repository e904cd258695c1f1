//! The steps of a rotation.

use model::{
    process::attempt::{FailureClass, Liveness, ProbeResult, Step, StepOutcome},
    resource::credential::Strategy,
    sealed::associated,
    time::Span,
};

use super::{Tools, cut, done, inherited, joined, no_such_step, places, publish, wait};
use crate::{
    bundle::Bundle,
    crash::crash_point,
    fault::{Effect, Fault},
    secret::{Login, Material},
    target::{ClosedSessions, InstallRequest, Origin, Probe, Provider, Requirements, RetireRequest, Use},
    task::{OpenedVersion, Rotation, Task},
};

/// Interval between checks for users of an old version.
const WATCHED_AGAIN_AFTER: Span = Span::seconds(5);

pub(super) async fn step(task: &Task, rotation: &Rotation, tools: &dyn Tools) -> Result<StepOutcome, Fault> {
    let origin = tools.capabilities(&task.target)?.origin;
    if task.step == Step::Prepare && origin == Origin::Generated {
        return prepare(task, rotation, tools);
    }
    let provider = tools.provider(&task.target, task.access.as_ref())?;
    let provider = provider.as_ref();
    match task.step {
        Step::Prepare => reserve(rotation, provider).await,
        Step::Install if origin == Origin::Issued => issue(task, rotation, tools, provider).await,
        Step::Install => install(task, rotation, tools, provider).await,
        Step::Probe => Ok(probe(task, rotation, tools, provider).await),
        Step::Verify => places::verify(rotation, provider).await,
        Step::Publish => publish::publish(task, rotation, tools, provider).await,
        Step::Retire => {
            let known = done(retire(rotation, provider).await?);
            inherited::end(task, rotation, tools, provider, known).await
        }
        Step::Sever => {
            let known = sever(rotation, provider).await?;
            inherited::end(task, rotation, tools, provider, known).await
        }
        Step::ProveRefused => {
            let proven = places::prove_refused(task, tools, &rotation.retiring, provider).await;
            if let Some(survivor) = rotation.survivor.as_ref().map(|held| &held.login)
                && rotation.retiring.iter().any(|held| held.login.principal == survivor.principal)
            {
                provider.clear_failures(survivor).await;
            }
            proven
        }
        Step::Watch => watch(rotation, provider).await,
        Step::Rollback => rollback(task, rotation, tools, provider).await,
        Step::Remove => Err(no_such_step(task.step, "rotation")),
    }
}

/// Whom the next version logs in as.
fn successor(rotation: &Rotation) -> &str {
    rotation.strategy.successor_of(rotation.former_user.as_deref())
}

fn prepare(task: &Task, rotation: &Rotation, tools: &dyn Tools) -> Result<StepOutcome, Fault> {
    let place = associated::version(&rotation.credential, rotation.next_version);
    let sealed = task.seal(&tools.password(&task.target.secrets).into(), &place)?;
    Ok(StepOutcome::Prepared { principal: successor(rotation).to_owned(), sealed })
}

/// Ensures that every value at the target is recorded. An unrecorded one found later then comes from an attempt whose
/// response was lost.
async fn reserve(rotation: &Rotation, provider: &dyn Provider) -> Result<StepOutcome, Fault> {
    let account = successor(rotation);
    let unknown = unrecorded(rotation, account, provider).await?;
    if unknown.is_empty() {
        return Ok(StepOutcome::Reserved { principal: account.to_owned() });
    }
    let named = unknown.join("`, `");
    let fault = Fault::rejected(format!(
        "`{account}` has values that no version records: `{named}`; remove them at the target"
    ));
    let removals: Vec<_> = unknown.iter().filter_map(|one| provider.removal(account, one)).collect();
    Err(if removals.is_empty() { fault } else { fault.advised(&format!("run: {}", removals.join("; "))) })
}

async fn unrecorded(
    rotation: &Rotation,
    account: &str,
    provider: &dyn Provider,
) -> Result<Vec<String>, Fault> {
    let mut there = provider.issued(account).await?;
    there.retain(|principal| !rotation.recorded.contains(principal));
    Ok(there)
}

pub(super) async fn take_back_unrecorded(
    rotation: &Rotation,
    account: &str,
    provider: &dyn Provider,
) -> Result<(), Fault> {
    for principal in unrecorded(rotation, account, provider).await? {
        let login = Login::new(principal, Material::default());
        provider.retire(&RetireRequest { login: &login, survivor: None }).await?;
    }
    Ok(())
}

async fn issue(
    task: &Task,
    rotation: &Rotation,
    tools: &dyn Tools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let reserved = candidate(rotation)?;
    let account = &reserved.login.principal;
    provider.preflight(wanted(rotation)).await.map_err(harmless)?;
    take_back_unrecorded(rotation, account, provider).await.map_err(harmless)?;
    let like = bundle(task, rotation, reserved)?;
    for placed in &rotation.placements {
        let within = |fault| harmless(at_store(fault, placed.store.name.as_str(), &placed.path));
        let store = tools.store(placed).await.map_err(within)?;
        store.check(&placed.path, &like).await.map_err(within)?;
    }
    let key = format!("{}-{}", rotation.credential, reserved.number);
    let login = provider.issue(account, &key).await?;
    crash_point!("install.issued");
    let place = associated::version(&rotation.credential, reserved.number);
    let sealed = task.seal(&login.material, &place)?;
    Ok(StepOutcome::Issued { principal: login.principal, sealed })
}

/// Stores first: whatever the target may accept can be read by someone.
async fn install(
    task: &Task,
    rotation: &Rotation,
    tools: &dyn Tools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let held = candidate(rotation)?;
    provider.preflight(wanted(rotation)).await.map_err(harmless)?;
    let bundle = bundle(task, rotation, held)?;
    for placed in &rotation.placements {
        let staged = match tools.store(placed).await {
            Ok(store) => store.stage(&placed.path, &bundle).await,
            Err(fault) => Err(fault),
        };
        // A value that is staged and not installed does no harm, so the outcome is not in doubt.
        staged.map_err(|fault| harmless(at_store(fault, placed.store.name.as_str(), &placed.path)))?;
    }
    crash_point!("install.staged");
    let overlaps = matches!(rotation.strategy, Strategy::Overlapping { .. });
    provider.install(&InstallRequest { overlaps, ..installing(rotation, &held.login) }).await.map(done)
}

async fn probe(task: &Task, rotation: &Rotation, tools: &dyn Tools, provider: &dyn Provider) -> StepOutcome {
    let mut seen = [Liveness::Absent; 2];
    for (seen, held) in seen.iter_mut().zip([&rotation.candidate, &rotation.current]) {
        // A value that was never recorded cannot be used: the next install takes it back.
        if let Some(held) = held.as_ref().filter(|held| !held.login.material.is_empty()) {
            *seen = match rotation.current {
                Some(_) => provider.probe(&held.login).await.liveness(),
                None => places::liveness_where_it_answers(&held.login, provider).await,
            };
        }
    }
    let [candidate, current] = seen;
    let retry_after = wait(task, tools, FailureClass::Unreachable);
    StepOutcome::Probed(ProbeResult { candidate, current, retry_after })
}

async fn retire(rotation: &Rotation, provider: &dyn Provider) -> Result<String, Fault> {
    let mut notes = Vec::new();
    for held in &rotation.retiring {
        notes.push(provider.retire(&ending(rotation, held)).await?);
    }
    Ok(joined(notes))
}

async fn sever(rotation: &Rotation, provider: &dyn Provider) -> Result<StepOutcome, Fault> {
    let mut all = ClosedSessions::default();
    for held in &rotation.retiring {
        let ending = ending(rotation, held);
        let cut = match rotation.owed_at(held.number) {
            Some(places) => provider.sever_at(&ending, &places).await?,
            None => provider.sever(&ending).await?,
        };
        all.count += cut.count;
        all.missed.extend(cut.missed);
    }
    Ok(places::severed(&rotation.retiring, &all, provider.unseen().await?))
}

/// Finds clients that have used old versions since the new one was published. Versions of the same user are
/// indistinguishable.
async fn watch(rotation: &Rotation, provider: &dyn Provider) -> Result<StepOutcome, Fault> {
    let newest = rotation.survivor.as_ref().map(|held| &held.login.principal);
    let mut users = Vec::new();
    let mut is_told = false;
    for held in rotation.retiring.iter().filter(|held| Some(&held.login.principal) != newest) {
        match provider.usage(&held.login, rotation.published).await? {
            Use::Untold => {}
            Use::Unseen => is_told = true,
            Use::Seen(by) => users.push(format!("`{}`: {by}", held.login.principal)),
        }
    }
    Ok(match (users.is_empty(), is_told) {
        (false, _) => StepOutcome::InUse { by: users.join("; "), retry_after: WATCHED_AGAIN_AFTER },
        (true, true) => done("nobody was seen to use the old version since the new one was published"),
        (true, false) => done("the target does not tell who uses the old version"),
    })
}

/// The target first, then the stores, then the candidate's end: what consumers are sent back to must work.
async fn rollback(
    task: &Task,
    rotation: &Rotation,
    tools: &dyn Tools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let current = rotation.current.as_ref();
    let Some(candidate) = &rotation.candidate else { return Ok(done("nothing had been prepared")) };
    let has_value = !candidate.login.material.is_empty();
    // Retiring a candidate may disable its whole user, whose present password an application or Revolve may be using.
    if has_value && !rotation.is_installed && !is_accepted(task, tools, provider, &candidate.login).await? {
        restore(task, rotation, tools, candidate).await?;
        return Ok(done(format!(
            "the new value was not found at the target; `{}` is unchanged",
            candidate.login.principal
        )));
    }
    if rotation.is_own_login && current.is_none() {
        return Err(Fault::permanent("there is no older value of Revolve's own login to return to"));
    }
    if let Some(current) = current {
        if matches!(provider.probe(&current.login).await, Probe::Refused(_)) {
            provider.install(&installing(rotation, &current.login)).await?;
        }
        provider.verify(&current.login).await?;
    }
    crash_point!("rollback.target");
    if !has_value {
        take_back_unrecorded(rotation, &candidate.login.principal, provider).await?;
        return Ok(done("the target had not issued a value"));
    }
    restore(task, rotation, tools, candidate).await?;
    let ending = RetireRequest { login: &candidate.login, survivor: current.map(|held| &held.login) };
    let mut notes = vec![provider.retire(&ending).await?];
    if tells_sessions_apart(task, tools, candidate, current)? {
        notes.push(cut(&provider.sever(&ending).await?));
    }
    match provider.probe(&candidate.login).await {
        Probe::Refused(_) => {}
        Probe::Live | Probe::Admitted(_) => {
            return Err(Fault::retryable(format!("`{}` still logs in", candidate.login.principal)));
        }
        Probe::Unknown(fault) => return Err(fault),
        Probe::Unasked(why) => return Err(Fault::permanent(why)),
    }
    notes.push(match current {
        Some(held) => format!("version {} logs in", held.number),
        None => "there was no version before".to_owned(),
    });
    Ok(done(joined(notes)))
}

/// Whether some place of the target is seen to have this very value: it accepts the login, and not any password.
async fn is_accepted(
    task: &Task,
    tools: &dyn Tools,
    provider: &dyn Provider,
    login: &Login,
) -> Result<bool, Fault> {
    let (mut is_live, mut unanswered) = (false, None);
    for (_, probe) in provider.probe_everywhere(login).await {
        match probe {
            Probe::Live | Probe::Admitted(_) => is_live = true,
            Probe::Unknown(fault) => unanswered = Some(fault),
            Probe::Refused(_) | Probe::Unasked(_) => {}
        }
    }
    if !is_live {
        return unanswered.map_or(Ok(false), Err);
    }
    let wrong = Login::new(&login.principal, login.material.altered(&tools.password(&task.target.secrets)));
    match provider.probe(&wrong).await {
        Probe::Live | Probe::Admitted(_) => Ok(false),
        Probe::Refused(_) | Probe::Unasked(_) => Ok(true),
        Probe::Unknown(fault) => Err(fault),
    }
}

async fn restore(
    task: &Task,
    rotation: &Rotation,
    tools: &dyn Tools,
    candidate: &OpenedVersion,
) -> Result<(), Fault> {
    let back = rotation.current.as_ref().map(|held| bundle(task, rotation, held)).transpose()?;
    let bundle = bundle(task, rotation, candidate)?;
    for placed in &rotation.placements {
        let within = |fault| at_store(fault, placed.store.name.as_str(), &placed.path);
        let store = tools.store(placed).await.map_err(within)?;
        store.restore(&placed.path, &bundle, back.as_ref()).await.map_err(within)?;
    }
    Ok(())
}

/// Whether cutting the candidate's sessions spares those of the version that is wanted back.
fn tells_sessions_apart(
    task: &Task,
    tools: &dyn Tools,
    candidate: &OpenedVersion,
    current: Option<&OpenedVersion>,
) -> Result<bool, Fault> {
    let same_user = current.is_some_and(|current| current.login.principal == candidate.login.principal);
    Ok(!same_user || tools.capabilities(&task.target)?.tells_sessions_apart)
}

/// What a rotation asks of the target before it changes anything.
fn wanted(rotation: &Rotation) -> Requirements<'_> {
    let current = rotation.current.as_ref().map(|held| &held.login);
    Requirements {
        current,
        is_own_login: rotation.is_own_login,
        lifetime: rotation.lifetime,
        ..Requirements::rotation(&rotation.strategy)
    }
}

fn installing<'a>(rotation: &'a Rotation, login: &'a Login) -> InstallRequest<'a> {
    let current = rotation.current.as_ref().map(|held| &held.login);
    let needed_until = rotation.needed_until;
    InstallRequest { login, current, needed_until, is_urgent: current.is_none(), overlaps: false }
}

pub(super) fn candidate(rotation: &Rotation) -> Result<&OpenedVersion, Fault> {
    rotation.candidate.as_ref().ok_or_else(|| Fault::permanent("there is no candidate"))
}

pub(super) fn bundle(task: &Task, rotation: &Rotation, held: &OpenedVersion) -> Result<Bundle, Fault> {
    Bundle::new(&rotation.credential, held.number, &task.target, &held.login)
        .map_err(|error| Fault::permanent(format!("target `{}`: {error}", task.target.name)))
}

fn ending<'a>(rotation: &'a Rotation, held: &'a OpenedVersion) -> RetireRequest<'a> {
    RetireRequest { login: &held.login, survivor: rotation.survivor.as_ref().map(|held| &held.login) }
}

/// A failure before the target was asked for anything that lasts.
fn harmless(mut fault: Fault) -> Fault {
    fault.effect = Effect::None;
    fault
}

pub(super) fn at_store(fault: Fault, store: &str, path: &str) -> Fault {
    fault.within(&format!("store `{store}`, secret `{path}`"))
}
