//! The steps of a rotation.

use model::{
    process::attempt::{FailureClass, Liveness, ProbeResult, Step, StepOutcome, UnfinishedStep},
    resource::credential::Strategy,
    sealed::associated,
    time::Span,
};
use provider_sdk::{
    ClosedSessions, Effect, Fault, InstallRequest, KeyRules, Login, Probe, Provider, Requirements,
    RetireRequest, ValueOrigin, bundle::Bundle, secret::contains_name_part,
};

use super::{
    StepTools, certificate, done, inherited, join_notes, keys,
    lost_value::{self, UserChoice},
    no_such_step, open_sessions, own_keys, placeholder, places, proof, proxy, publish, readers, reissued,
    retry_delay, rollback, steady, wait_for_delay, watch,
};
use crate::{
    crash::crash_point,
    task::{OpenedVersion, RotationContext, StepTask},
};

const MAX_PASSWORD_RETRIES: usize = 8;

pub(super) async fn step(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
) -> Result<StepOutcome, Fault> {
    let origin = tools.capabilities(&task.target)?.origin;
    if task.step == Step::Prepare && origin == ValueOrigin::Generated {
        return match Box::pin(lost_value::choose_user(task, rotation, tools)).await? {
            UserChoice::Chosen(user) => prepare(task, rotation, user, tools),
            UserChoice::Postponed(outcome) => Ok(outcome),
        };
    }
    let provider = tools.provider(&task.target, task.access.as_ref());
    if task.step == Step::Rollback {
        return rollback::rollback(task, rotation, tools, provider).await;
    }
    let provider = provider?;
    let provider = provider.as_ref();
    if task.step == Step::Retire
        && let Some(outcome) = Box::pin(readers::check_before_retiring(task, rotation, tools, provider)).await
    {
        return Ok(outcome);
    }
    let rules = tools.key_rules(&task.target);
    let is_certificate = task.target.profile().is_certificate;
    match task.step {
        Step::Watch if is_certificate => certificate::watch(rotation, provider).await,
        Step::Retire if is_certificate => certificate::retire(task, rotation, tools, provider).await,
        Step::ProveRefused if is_certificate => certificate::prove_refused(rotation, provider).await,
        Step::Prepare => keys::reserve(rotation, rules, provider).await,
        Step::Install if origin == ValueOrigin::Issued => keys::issue(task, rotation, tools, provider).await,
        Step::Install => install(task, rotation, tools, provider).await,
        Step::Probe => Ok(probe(task, rotation, tools, provider).await),
        Step::Verify => match verify(task, rotation, tools, provider).await {
            Err(fault)
                if origin == ValueOrigin::Generated && is_overwritten(rotation, &fault, provider).await =>
            {
                Ok(StepOutcome::Unfinished(UnfinishedStep::Overwritten))
            }
            Err(fault) if rotation.proof.was_installed_again && fault.class == FailureClass::Retryable => {
                Err(fault.with_advice(advice_after_second_install(task)))
            }
            verified => verified,
        },
        Step::Publish => publish::publish(task, rotation, tools, provider).await,
        Step::Retire => {
            if let Some(unfinished) = placeholder::issue_if_needed(task, rotation, rules, provider).await? {
                return Ok(unfinished);
            }
            let accepted = proof::last_acceptances(task, rotation, tools, provider).await;
            let note = retire(task, rotation, origin, rules, provider).await?;
            let outcome = places::outcome_with_places(note, accepted);
            inherited::retire_users(task, rotation, tools, provider, outcome).await
        }
        Step::Sever => {
            let outcome = sever(task, rotation, tools, provider).await?;
            Box::pin(places::install_survivor_where_missed(rotation, rules, &outcome, provider)).await;
            inherited::retire_users(task, rotation, tools, provider, outcome).await
        }
        Step::ProveRefused => {
            let proven = proof::prove_refused(task, rotation, tools, provider).await;
            // Testing the old password counts towards the lockout of a user that stays in use.
            if let Some(survivor) = rotation.survivor.as_ref().map(|version| &version.login)
                && rotation.retiring.iter().any(|version| version.login.principal == survivor.principal)
            {
                provider.accounts().clear_failures(survivor).await;
            }
            proven
        }
        Step::Watch => Box::pin(watch::watch(task, rotation, tools, provider)).await,
        Step::Rollback | Step::Remove => Err(no_such_step(task.step, "rotation")),
    }
}

fn advice_after_second_install(task: &StepTask) -> &'static str {
    if task.target.profile().has_key_ring {
        "make sure that the verifier has reloaded its keys"
    } else {
        "it was installed twice, so another writer may be changing it: stop that, and then retry the rotation"
    }
}

/// Returns the user of the next version.
pub(super) fn next_user(rotation: &RotationContext) -> &str {
    rotation.strategy.next_username(rotation.former_user.as_deref())
}

fn prepare(
    task: &StepTask,
    rotation: &RotationContext,
    user: &str,
    tools: &dyn StepTools,
) -> Result<StepOutcome, Fault> {
    let associated_data = associated::version(&rotation.credential, rotation.next_version);
    if let Some(value) = tools.generate_value(&task.target)? {
        let sealed = task.seal(&value, &associated_data)?;
        return Ok(StepOutcome::Prepared { principal: user.to_owned(), sealed });
    }
    // Active Directory rejects a password that contains a part of the user's name. Generating another one would not help
    // if the fixed prefix of findable passwords contains such a part, so the prefix is then left out.
    let mut policy = task.target.secrets.clone();
    if contains_name_part(provider_sdk::findable::PREFIX, user) {
        policy.findable = None;
    }
    let mut password = tools.generate_password(&policy);
    for _ in 0..MAX_PASSWORD_RETRIES {
        if contains_name_part(password.expose(), user) {
            password = tools.generate_password(&policy);
        }
    }
    Ok(StepOutcome::Prepared {
        principal: user.to_owned(),
        sealed: task.seal(&password.into(), &associated_data)?,
    })
}

/// Stages the candidate in the stores before installing it, so that any value the target accepts can be recovered.
async fn install(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let version = candidate(rotation)?;
    preflight(rotation, &version.login, provider).await.map_err(without_effect)?;
    let bundle = bundle(task, rotation, version)?;
    for placement in &rotation.placements {
        let staged = async {
            let store = publish::open_protected_store(task, rotation, placement, tools).await?;
            store.stage(&placement.path, &bundle).await
        };
        publish::prepare_store(task, rotation, placement, staged).await?;
    }
    crash_point!("install.staged");
    let overlaps = matches!(rotation.strategy, Strategy::Overlapping { .. });
    let mut request = InstallRequest { overlaps, ..install_request(rotation, &version.login) };
    request.is_urgent &= places::will_catch_up(rotation, tools.key_rules(&task.target));
    provider.install(&request).await.map(done).map_err(|fault| advise_on_rejection(rotation, version, fault))
}

/// Most targets do not report in a usable form whether it was their password policy that rejected a change.
fn advise_on_rejection(rotation: &RotationContext, candidate: &OpenedVersion, fault: Fault) -> Fault {
    if fault.class != FailureClass::RejectedByTarget || candidate.login.password().is_empty() {
        return fault;
    }
    // The replacement of a revoked password cannot be aborted.
    let next_step = if publish::is_replacement(rotation) {
        format!(
            "run `revolve revocation create version {}@{} --reason-code superseded --reason REASON`",
            rotation.credential, candidate.number
        )
    } else {
        "abort the rotation and start a new one".to_owned()
    };
    fault.with_advice(&format!(
        "a retry sends the same password, so if a password policy rejects it, change the target's `secrets`, then \
         {next_step}"
    ))
}

/// A problem of the second user does not hold up the replacement of a revoked value for the first.
async fn preflight(rotation: &RotationContext, login: &Login, provider: &dyn Provider) -> Result<(), Fault> {
    check_user_is_ours(rotation, login, provider).await?;
    let mut requirements = Requirements { candidate: Some(login), ..preflight_requirements(rotation) };
    // A refused user is not in use, so the provider may recreate it if a restore has lost it.
    if rotation.proof.is_current_refused && rotation.strategy.usernames().len() > 1 && !rotation.is_own_login
    {
        requirements.current = None;
    }
    let is_first_of_two = matches!(rotation.strategy.usernames()[..], [first, _] if first == login.principal);
    match provider.preflight(requirements).await {
        Err(fault)
            if fault.class == FailureClass::RejectedByTarget
                && is_first_of_two
                && publish::is_replacement(rotation) =>
        {
            let alone = Strategy::SingleUser { username: login.principal.clone() };
            provider.preflight(Requirements { strategy: Some(&alone), ..requirements }).await
        }
        result => result,
    }
}

/// Repeats the adoption's check of the second user, which may have been made a whole rotation period ago.
async fn check_user_is_ours(
    rotation: &RotationContext,
    login: &Login,
    provider: &dyn Provider,
) -> Result<(), Fault> {
    let user = &login.principal;
    if rotation.proof.unclaimed_user.as_ref() != Some(user)
        || !provider.inspector().list_logins().await?.contains(user)
    {
        return Ok(());
    }
    // An earlier attempt may have installed the candidate.
    match provider.probe(login).await {
        Probe::Live | Probe::Admitted(_) => Ok(()),
        Probe::Unknown(fault) => Err(fault),
        Probe::Refused(_) | Probe::Untestable(_) => Err(Fault::rejected(describe_foreign_user(user))),
    }
}

/// Whether ending a candidate that was never installed would lock out another application. In doubt it is ended, so that
/// no revocation waits for this check.
async fn is_foreign_user(rotation: &RotationContext, login: &Login, provider: &dyn Provider) -> bool {
    let user = &login.principal;
    rotation.proof.unclaimed_user.as_ref() == Some(user)
        && provider.inspector().list_logins().await.is_ok_and(|users| users.contains(user))
        && places::without_gaps(&provider.probe_everywhere(login).await)
            .all(|probe| matches!(probe, Probe::Refused(_)))
}

/// Says why a rotation does not take over a second user that has appeared since the adoption.
#[must_use]
pub fn describe_foreign_user(user: &str) -> String {
    format!(
        "`{user}` was created or enabled since the adoption, and may belong to another application: rename it, or \
         disable it to let Revolve take it over"
    )
}

async fn probe(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> StepOutcome {
    let mut results = [Liveness::Absent; 2];
    for (liveness, version) in results.iter_mut().zip([&rotation.candidate, &rotation.current]) {
        // A value that was never recorded cannot be used. The next install removes it.
        if let Some(version) = version.as_ref().filter(|version| !version.login.material.is_empty()) {
            *liveness = match rotation.current {
                Some(_) => provider.probe(&version.login).await.liveness(),
                None => places::liveness_at_reachable_places(&version.login, provider).await,
            };
        }
    }
    let [candidate, current] = results;
    let retry_after = retry_delay(task, tools, FailureClass::Unreachable);
    StepOutcome::Probed(ProbeResult { candidate, current, retry_after })
}

async fn verify(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let rules = tools.key_rules(&task.target);
    let verified = async {
        // Waiting for steady results costs nothing while the current value works. Otherwise, the first success is enough.
        if rules.usable_after > Span(0)
            && rotation.current.is_some()
            && rotation.strategy.has_overlap()
            && let Some(provisional) =
                steady::await_steady_success(task, rotation, tools, rules.usable_after).await?
        {
            return Ok(provisional);
        }
        places::verify(task, rotation, rules, provider).await
    };
    match verified.await {
        Err(fault) if !matches!(fault.class, FailureClass::Unreachable | FailureClass::Permanent) => {
            // A delayed request of an earlier attempt may have overwritten the candidate.
            let can_reissue = keys::overwrites_current(rotation, rules) && !rules.rotates_itself;
            let advice = "if the value was replaced again, abort the rotation to have another issued";
            wait_for_delay(rotation, rules.usable_after, "accept the new value")
                .ok_or_else(|| if can_reissue { fault.with_advice(advice) } else { fault })
        }
        verified => verified,
    }
}

/// Whether the target itself refuses the candidate, and installing it again can help. It cannot help with Revolve's own
/// login, because Revolve could not log in to install it.
async fn is_overwritten(rotation: &RotationContext, fault: &Fault, provider: &dyn Provider) -> bool {
    let Some(candidate) = &rotation.candidate else { return false };
    rotation.proof.may_install_again
        && fault.class == FailureClass::Retryable
        && !rotation.is_own_login
        && provider.probe(&candidate.login).await.liveness() == Liveness::Refused
}

/// A revoked candidate may have replaced the only password of its user. Putting the current one back is what ends it.
/// Returns a note if it did so.
async fn restore_overwritten(
    rotation: &RotationContext,
    version: &OpenedVersion,
    provider: &dyn Provider,
) -> Result<Option<String>, Fault> {
    let name = &version.login.principal;
    let overwritten = rotation.survivor.as_ref().filter(|survivor| {
        !rotation.strategy.has_overlap()
            && survivor.number < version.number
            && survivor.login.principal == *name
    });
    let Some(survivor) = overwritten else { return Ok(None) };
    match provider.probe(&version.login).await {
        Probe::Live | Probe::Admitted(_) => {
            provider.install(&install_request(rotation, &survivor.login)).await?;
            Ok(Some(format!("version {} was put back as the password of `{name}`", survivor.number)))
        }
        Probe::Unknown(fault) => Err(fault),
        Probe::Refused(_) | Probe::Untestable(_) => Ok(None),
    }
}

/// A server that is promoted before it has replayed a new password has the old one again. Only setting the new one ends
/// that. Returns a note if it did so.
async fn repeat_lost_install(
    rotation: &RotationContext,
    version: &OpenedVersion,
    provider: &dyn Provider,
) -> Result<Option<String>, Fault> {
    let name = &version.login.principal;
    let is_repeat = rotation.proof.evidence_of(version.number).retired.is_some();
    let Some(survivor) = rotation.survivor.as_ref().filter(|it| it.login.principal == *name) else {
        return Ok(None);
    };
    // If both are refused, a person may have disabled the user or changed its password on purpose.
    let is_lost = is_repeat
        && matches!(provider.probe(&survivor.login).await, Probe::Refused(_))
        && provider.probe(&version.login).await.is_accepted();
    if !is_lost {
        return Ok(None);
    }
    provider.install(&install_request(rotation, &survivor.login)).await?;
    Ok(Some(format!("version {} was set again as the password of `{name}`", survivor.number)))
}

async fn retire(
    task: &StepTask,
    rotation: &RotationContext,
    origin: ValueOrigin,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<String, Fault> {
    let mut notes = Vec::new();
    for version in &rotation.retiring {
        if Box::pin(is_foreign_user(rotation, &version.login, provider)).await {
            let name = &version.login.principal;
            notes.push(format!("`{name}` may belong to another application; it is unchanged"));
            continue;
        }
        if origin == ValueOrigin::Generated {
            notes.extend(restore_overwritten(rotation, version, provider).await?);
        }
        if rules.has_one_password {
            notes.extend(Box::pin(repeat_lost_install(rotation, version, provider)).await?);
        }
        if origin == ValueOrigin::Issued
            && let Some(reason) =
                Box::pin(own_keys::reason_to_keep(rotation, version, rules, provider)).await?
        {
            notes.push(reason);
            continue;
        }
        let request = retire_request(rotation, version);
        if origin == ValueOrigin::Issued
            && let Some(survivor) = rotation.survivor.as_ref().filter(|it| it.number > version.number)
            && reissued::shares_key_id(rotation, &version.login, &survivor.login)
        {
            notes.push(format!(
                "kept `{}`, which is now version {}",
                survivor.login.principal, survivor.number
            ));
            continue;
        }
        notes.push(match disables_admin(task, &request) {
            true => spare_admin(&version.login, provider).await?,
            false if rules.replaces_in_place => {
                keys::retire_in_place(rotation, version, rules, provider).await?
            }
            false => provider.retire(&request).await?,
        });
    }
    if origin == ValueOrigin::Issued {
        notes.extend(Box::pin(keys::retire_late_keys(rotation, rules, provider)).await);
    }
    notes.extend(readers::describe_unconfirmed_stores(rotation));
    Ok(join_notes(notes))
}

/// Whether ending a login would disable the user with which Revolve administers the target.
pub(super) fn disables_admin(task: &StepTask, request: &RetireRequest<'_>) -> bool {
    let name = &request.login.principal;
    task.target.params.get("admin_user").is_some_and(|admin| admin.trim() == name)
        && request.survivor.is_none_or(|survivor| survivor.principal != *name)
}

/// Succeeds if the login does not work anyway, as with a candidate that was never installed.
async fn spare_admin(login: &Login, provider: &dyn Provider) -> Result<String, Fault> {
    let name = &login.principal;
    match provider.probe(login).await {
        Probe::Refused(_) => {
            Ok(format!("`{name}` is the administrative user and does not have this value; it is unchanged"))
        }
        Probe::Unknown(fault) => Err(fault),
        Probe::Live | Probe::Admitted(_) | Probe::Untestable(_) => Err(admin_not_disabled(name)),
    }
}

pub(super) fn admin_not_disabled(name: &str) -> Fault {
    Fault::permanent(format!(
        "`{name}` is the administrative user and is never disabled: change its password at the target, and declare the \
         target with the new `adminPassword`"
    ))
}

/// Closes the open sessions of the retiring versions.
async fn sever(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let mut total = ClosedSessions::default();
    for version in &rotation.retiring {
        if rotation.is_reverting
            && !rollback::can_distinguish_sessions(task, tools, version, rotation.survivor.as_ref())?
        {
            continue;
        }
        let request = retire_request(rotation, version);
        if disables_admin(task, &request)
            || was_lost_by_target(rotation, version)
            || Box::pin(is_foreign_user(rotation, &version.login, provider)).await
        {
            continue;
        }
        let closed = match rotation.pending_places(version.number) {
            Some(places) if places.is_empty() => continue,
            Some(places) => provider.sever_at(&request, &places).await?,
            None => provider.sever(&request).await?,
        };
        total.count += closed.count;
        total.is_uncounted |= closed.is_uncounted;
        total.is_spared |= closed.is_spared;
        total.missed.extend(closed.missed);
    }
    let hidden = match open_sessions::describe(task, provider).await {
        // The step is repeated for the missed places anyway.
        Err(fault) if !total.missed.is_empty() => Some(fault.message),
        hidden => hidden?,
    };
    let proxy_clients = proxy::describe_unseen_clients(task).await;
    Ok(places::sever_outcome(task, rotation, &total, hidden, proxy_clients))
}

/// Whether the candidate has taken the place of a refused version at the same one of two users. That user's sessions then
/// belong to the candidate.
fn was_lost_by_target(rotation: &RotationContext, version: &OpenedVersion) -> bool {
    rotation.strategy.usernames().len() > 1
        && rotation.current.as_ref().is_some_and(|current| current.number == version.number)
        && rotation.candidate.as_ref().is_some_and(|new| new.login.principal == version.login.principal)
}

/// Returns the requirements that a rotation checks before it changes anything.
pub(super) fn preflight_requirements(rotation: &RotationContext) -> Requirements<'_> {
    let current = rotation.current.as_ref().map(|version| &version.login);
    Requirements {
        current,
        is_own_login: rotation.is_own_login,
        lifetime: rotation.lifetime,
        started_ago: rotation.proof.started_ago,
        verified_age: rotation.proof.verified_age,
        ..Requirements::rotation(&rotation.strategy)
    }
}

pub(super) fn install_request<'a>(rotation: &'a RotationContext, login: &'a Login) -> InstallRequest<'a> {
    let current = rotation.current.as_ref().map(|version| &version.login);
    let needed_until = rotation.needed_until;
    InstallRequest { login, current, needed_until, is_urgent: current.is_none(), overlaps: false }
}

pub(super) fn candidate(rotation: &RotationContext) -> Result<&OpenedVersion, Fault> {
    rotation.candidate.as_ref().ok_or_else(|| Fault::permanent("there is no candidate"))
}

pub(super) fn bundle(
    task: &StepTask,
    rotation: &RotationContext,
    version: &OpenedVersion,
) -> Result<Bundle, Fault> {
    Bundle::new(&rotation.credential, version.number, &task.target, &version.login)
        .map_err(|error| Fault::permanent(format!("target `{}`: {error}", task.target.name)))
}

pub(super) fn retire_request<'a>(
    rotation: &'a RotationContext,
    version: &'a OpenedVersion,
) -> RetireRequest<'a> {
    RetireRequest {
        login: &version.login,
        survivor: rotation.survivor.as_ref().map(|version| &version.login),
    }
}

/// Marks a fault as having happened before any lasting change at the target.
pub(super) fn without_effect(mut fault: Fault) -> Fault {
    fault.effect = Effect::None;
    fault
}

/// Marks a fault as a store's, and names the store and the secret in its message.
pub(super) fn with_store_context(fault: Fault, store: &str, path: &str) -> Fault {
    Fault { is_at_store: true, ..fault }.with_context(&format!("store `{store}`, secret `{path}`"))
}
