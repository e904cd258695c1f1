//! Resolves the secrets with which Revolve logs in to targets and stores: either the declared ones, or the value of the
//! credential that rotates them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use model::{
    State,
    process::{
        attempt::{FailureClass, Liveness, Step, StepFailure, StepOutcome},
        rotation::RotationStage,
    },
    resource::{
        credential::{Credential, ManagedSystem, Strategy},
        store::Store,
        target::Target,
    },
    sealed::associated,
    time::Span,
};
use provider_sdk::{Fault, Login, Material, preflight::fail_if_blocking, secret::PASSWORD, target::kind_of};
use secrecy::{ExposeSecret as _, SecretString};
use workers::{
    StepTask, StepTools,
    task::{LoginProbeRequest, StepSubject},
};

use super::{
    SecretCipher, TaskError, next_access, open_secret, open_version,
    shared_access::{admin_credential, shared_admin_issues},
};

/// How many times a refused step is retried, because Revolve's own password may have just changed.
const MAX_REFUSAL_RETRIES: u32 = 2;

pub(crate) fn target_access(
    state: &State,
    secrets: &dyn SecretCipher,
    target: &Target,
) -> Result<Option<Material>, TaskError> {
    let declared = declared_access(state, secrets, target)?;
    match admin_credential(state, secrets, target)? {
        Some(admin_login) => access_with_version(
            state,
            secrets,
            declared,
            admin_login,
            possibly_valid_versions(state, admin_login).first().copied(),
        ),
        None => Ok(declared),
    }
}

pub(super) fn declared_access(
    state: &State,
    secrets: &dyn SecretCipher,
    target: &Target,
) -> Result<Option<Material>, TaskError> {
    let opened = target
        .admin
        .as_ref()
        .map(|sealed| open_secret(state, secrets, sealed, &associated::target(&target.name)));
    Ok(opened.transpose()?.map(Material::from_text))
}

/// Returns a store's access secrets as a JSON object.
pub(super) fn store_access(
    state: &State,
    secrets: &dyn SecretCipher,
    store: &Store,
) -> Result<Option<SecretString>, TaskError> {
    match state.access_credential(&ManagedSystem::Store(store.name.clone())) {
        Some(admin_login) => store_access_with(
            state,
            secrets,
            store,
            admin_login,
            possibly_valid_versions(state, admin_login).first().copied(),
        ),
        None => declared_store_access(state, secrets, store),
    }
}

pub(super) fn declared_store_access(
    state: &State,
    secrets: &dyn SecretCipher,
    store: &Store,
) -> Result<Option<SecretString>, TaskError> {
    store
        .access
        .as_ref()
        .map(|sealed| open_secret(state, secrets, sealed, &associated::store(&store.name)))
        .transpose()
}

pub(super) fn parse_store_access(
    store: &Store,
    json: Option<SecretString>,
) -> Result<Option<Material>, TaskError> {
    let fields =
        json.map(|json| serde_json::from_str::<BTreeMap<String, SecretString>>(json.expose_secret()));
    let fields = fields
        .transpose()
        .map_err(|_| TaskError::NotFound(format!("the access of store `{}`", store.name)))?;
    Ok(fields.map(Material::new))
}

pub(super) fn store_access_with(
    state: &State,
    secrets: &dyn SecretCipher,
    store: &Store,
    admin_login: &Credential,
    number: Option<u32>,
) -> Result<Option<SecretString>, TaskError> {
    let declared = parse_store_access(store, declared_store_access(state, secrets, store)?)?;
    Ok(access_with_version(state, secrets, declared, admin_login, number)?.map(|access| {
        let fields: BTreeMap<_, _> =
            access.iter().map(|(name, secret)| (name, secret.expose_secret())).collect();
        serde_json::to_string(&fields).expect("strings serialize to JSON").into()
    }))
}

/// Performs a step. `Install` fails if the rotation would lock Revolve out anywhere. If it rotates Revolve's own access,
/// `Verify` fails when the new version cannot do all that the old one does.
pub async fn perform_with_valid_access(
    state: &State,
    secrets: &dyn SecretCipher,
    task: StepTask,
    tools: &Arc<dyn StepTools>,
    timeout: Duration,
) -> Result<StepOutcome, TaskError> {
    let StepSubject::Rotation(rotation) = &task.subject else {
        return perform_step(state, secrets, task, tools, timeout).await;
    };
    let credential = match state.credentials().get(&rotation.credential) {
        // If no current value is left, its users are locked out already, and the checks below would only prolong that.
        Some(credential) if rotation.current.is_some() => credential,
        _ => return perform_step(state, secrets, task, tools, timeout).await,
    };
    let failed = |fault: Fault, retry_after| {
        Ok(StepOutcome::Failed { failure: StepFailure::new(fault.class, fault.message), retry_after })
    };
    if task.step == Step::Install
        && let Err(fault) = fail_if_blocking(&shared_admin_issues(state, secrets, credential))
    {
        return failed(fault, Span::minutes(1));
    }
    let candidate = rotation.candidate.as_ref().map(|version| version.number);
    let must_test_access = task.step == Step::Verify
        && credential.settings.access_for.is_some()
        && credential.strategy.has_overlap();
    let started = tokio::time::Instant::now();
    let outcome = perform_step(state, secrets, task, tools, timeout).await?;
    let is_verified = matches!(outcome, StepOutcome::Done { .. } | StepOutcome::Observed { .. })
        && outcome.repeat_after().is_none();
    let number = match candidate {
        Some(number) if must_test_access && is_verified => number,
        _ => return Ok(outcome),
    };
    let remaining = timeout.saturating_sub(started.elapsed());
    match next_access::find_problem(state, secrets, credential, number, tools, remaining).await? {
        Some(fault) => failed(fault, Span::seconds(2)),
        None => Ok(outcome),
    }
}

/// While the target's administrative password is being rotated, test logins determine which version is valid.
async fn perform_step(
    state: &State,
    secrets: &dyn SecretCipher,
    mut task: StepTask,
    tools: &Arc<dyn StepTools>,
    timeout: Duration,
) -> Result<StepOutcome, TaskError> {
    let declared_target = task.target.clone();
    let Some(admin_login) = admin_credential(state, secrets, &declared_target)? else {
        return Ok(workers::perform_step(task, Arc::clone(tools), timeout).await);
    };
    let started = tokio::time::Instant::now();
    let mut numbers = possibly_valid_versions(state, admin_login);
    let is_own_step = matches!(&task.subject, StepSubject::Rotation(rotation) if rotation.credential == admin_login.name)
        && admin_login.is_admin_of_own_target();
    if is_own_step || numbers.len() > 1 {
        let candidate = admin_login.rotation.and_then(|id| state.rotations().get(&id)?.to);
        numbers.extend(candidate.filter(|number| !numbers.contains(number)));
        let declared = declared_access(state, secrets, &task.target)?;
        // Try the declared secret last. It lets an operator recover after the password was changed outside Revolve.
        for number in numbers.into_iter().map(Some).chain([None]) {
            let access = access_with_version(state, secrets, declared.clone(), admin_login, number)?;
            let (Some(material), Some(link)) = (&access, &admin_login.settings.access_for) else { continue };
            let login = Login::new(
                admin_login.strategy.next_username(None),
                SecretString::from(material.get(&link.field)),
            );
            let probe_request =
                LoginProbeRequest { target: task.target.clone(), access: access.clone(), login };
            // There are at most three test logins, so half of the time is left for the step.
            if workers::try_login(probe_request, Arc::clone(tools), timeout / 6).await.0 == Liveness::Live {
                task.access = access;
                break;
            }
        }
    }
    let may_retry = task.failures < MAX_REFUSAL_RETRIES;
    let mut outcome =
        workers::perform_step(task, Arc::clone(tools), timeout.saturating_sub(started.elapsed())).await;
    if let StepOutcome::Failed { failure, retry_after } = &mut outcome
        && failure.class == FailureClass::WrongCredential
        && may_retry
    {
        (failure.class, *retry_after) = (FailureClass::Retryable, Span::seconds(1));
    }
    Ok(outcome)
}

/// Returns the versions that may be valid, most likely first.
fn possibly_valid_versions(state: &State, admin_login: &Credential) -> Vec<u32> {
    if !matches!(admin_login.strategy, Strategy::SingleUser { .. }) {
        return Vec::from_iter(admin_login.current);
    }
    let order = match admin_login.rotation.and_then(|id| state.rotations().get(&id)) {
        Some(rotation) if rotation.completed_stages.contains(RotationStage::Install) => {
            [rotation.to, state.version_in_use(rotation)]
        }
        Some(rotation) => [admin_login.current, rotation.to],
        None => [admin_login.current, None],
    };
    order.into_iter().flatten().collect()
}

/// Returns the `declared` secrets, with the rotated field taken from version `number` of `admin_login` if it has a value.
pub(super) fn access_with_version(
    state: &State,
    secrets: &dyn SecretCipher,
    declared: Option<Material>,
    admin_login: &Credential,
    number: Option<u32>,
) -> Result<Option<Material>, TaskError> {
    let version =
        number.map(|number| open_version(state, secrets, &admin_login.name, number)).transpose()?.flatten();
    let login = version.map(|version| version.login).filter(|login| !login.material.is_empty());
    let (Some(login), Some(access)) = (login, &admin_login.settings.access_for) else { return Ok(declared) };
    let mut fields: BTreeMap<_, _> = declared
        .iter()
        .flat_map(Material::iter)
        .map(|(name, secret)| (name.to_owned(), secret.clone()))
        .collect();
    let value = [access.field.as_str(), PASSWORD].map(|name| login.material.get(name));
    fields.extend(
        value
            .into_iter()
            .find(|secret| !secret.is_empty())
            .map(|secret| (access.field.clone(), secret.into())),
    );
    let target = match &access.system {
        ManagedSystem::Target(name) => state.targets().get(name),
        ManagedSystem::Store(_) => None,
    };
    let id_param = target.and_then(|target| kind_of(target).ok()?.access_id_param(&access.field));
    // The principal of an issued key is its id, which may follow the name of its account.
    let is_issued_key = !admin_login.strategy.usernames().contains(&login.principal.as_str());
    let id = if is_issued_key { login.principal.rsplit('/').next() } else { None };
    fields.extend(id_param.zip(id).map(|(param, id)| (param.to_owned(), id.into())));
    // An AWS key changes its id with its secret.
    if access.field == "secret_access_key" {
        fields.insert("access_key_id".to_owned(), login.principal.into());
        fields.remove("session_token");
    }
    Ok(Some(Material::new(fields)))
}
