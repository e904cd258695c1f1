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
use provider_sdk::{
    IssueSeverity, Login, Material, PreflightIssue, preflight::fail_if_blocking, secret::PASSWORD,
};
use secrecy::{ExposeSecret as _, SecretString};
use workers::{
    StepTask, StepTools,
    task::{LoginProbeRequest, StepSubject},
};

use super::{SecretCipher, TaskError, open_secret, open_version};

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
            candidate_versions(state, admin_login).first().copied(),
        ),
        None => Ok(declared),
    }
}

/// Finds the credential that rotates a target's administrative login. It may be declared for another target on the same
/// server. In that case both targets must be declared with the same user and secret, which proves that this target is
/// entitled to the login.
fn admin_credential<'a>(
    state: &'a State,
    secrets: &dyn SecretCipher,
    target: &'a Target,
) -> Result<Option<&'a Credential>, TaskError> {
    let credential_for =
        |target: &Target| state.access_credential(&ManagedSystem::Target(target.name.clone()));
    if let Some(admin_login) = credential_for(target) {
        return Ok(Some(admin_login));
    }
    for other in state.targets_with_same_admin(target) {
        if let Some(admin_login) = credential_for(other)
            && has_same_declared_secret(state, secrets, target, other)?
        {
            return Ok(Some(admin_login));
        }
    }
    Ok(None)
}

fn has_same_declared_secret(
    state: &State,
    secrets: &dyn SecretCipher,
    one: &Target,
    other: &Target,
) -> Result<bool, TaskError> {
    let (Some(one), Some(other)) =
        (declared_access(state, secrets, one)?, declared_access(state, secrets, other)?)
    else {
        return Ok(false);
    };
    let (one, other) = (one.get(PASSWORD).as_bytes(), other.get(PASSWORD).as_bytes());
    Ok(!one.is_empty() && aws_lc_rs::constant_time::verify_slices_are_equal(one, other).is_ok())
}

/// Reports, for each other target with the same administrative user, whether it follows the rotation of `credential`.
pub(crate) fn shared_admin_issues(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
) -> Vec<PreflightIssue> {
    let Some(ManagedSystem::Target(name)) = credential.settings.access_for.as_ref().map(|link| &link.system)
    else {
        return Vec::new();
    };
    let Some(target) = state.targets().get(name) else { return Vec::new() };
    let describe = |other: &Target| {
        let shares = format!("target `{}` has the same administrative user", other.name);
        match has_same_declared_secret(state, secrets, target, other) {
            Ok(true) => PreflightIssue::notice(format!("{shares}, and follows this credential")),
            Ok(false) => PreflightIssue {
                severity: IssueSeverity::Missing,
                message: format!(
                    "{shares}, but was declared with another password, so a rotation would lock Revolve out there: declare \
                     it with the `adminPassword` of `{name}`"
                ),
                fix: None,
            },
            Err(error) => PreflightIssue::notice(format!("{shares}, and was not checked: {error}")),
        }
    };
    state.targets_with_same_admin(target).map(describe).collect()
}

fn declared_access(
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
    let declared = store
        .access
        .as_ref()
        .map(|sealed| open_secret(state, secrets, sealed, &associated::store(&store.name)));
    let declared = declared.transpose()?;
    let Some(admin_login) = state.access_credential(&ManagedSystem::Store(store.name.clone())) else {
        return Ok(declared);
    };
    let fields =
        declared.map(|json| serde_json::from_str::<BTreeMap<String, SecretString>>(json.expose_secret()));
    let fields = fields
        .transpose()
        .map_err(|_| TaskError::NotFound(format!("the access of store `{}`", store.name)))?;
    let access = access_with_version(
        state,
        secrets,
        fields.map(Material::new),
        admin_login,
        candidate_versions(state, admin_login).first().copied(),
    )?;
    Ok(access.map(|access| {
        let fields: BTreeMap<_, _> =
            access.iter().map(|(name, secret)| (name, secret.expose_secret())).collect();
        serde_json::to_string(&fields).expect("strings serialize to JSON").into()
    }))
}

/// Performs a step. While the target's administrative password is being rotated, test logins determine which version is
/// valid.
pub async fn perform_with_valid_access(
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
    if task.step == Step::Install
        && matches!(&task.subject, StepSubject::Rotation(rotation) if rotation.credential == admin_login.name)
        && let Err(fault) = fail_if_blocking(&shared_admin_issues(state, secrets, admin_login))
    {
        let failure = StepFailure { class: fault.class, message: fault.message };
        return Ok(StepOutcome::Failed { failure, retry_after: Span::minutes(1) });
    }
    let started = tokio::time::Instant::now();
    let mut numbers = candidate_versions(state, admin_login);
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
fn candidate_versions(state: &State, admin_login: &Credential) -> Vec<u32> {
    let rotation = admin_login.rotation.and_then(|id| state.rotations().get(&id));
    let order = match rotation.filter(|_| matches!(admin_login.strategy, Strategy::SingleUser { .. })) {
        Some(rotation) if rotation.completed_stages.contains(RotationStage::Install) => {
            [rotation.to, state.version_in_use(rotation)]
        }
        Some(rotation) => [admin_login.current, rotation.to],
        None => [admin_login.current, None],
    };
    order.into_iter().flatten().collect()
}

fn access_with_version(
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
    // An AWS key changes its id with its secret.
    if access.field == "secret_access_key" {
        fields.insert("access_key_id".to_owned(), login.principal.into());
        fields.remove("session_token");
    }
    Ok(Some(Material::new(fields)))
}
