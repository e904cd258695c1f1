//! Turns pending work into a task for the workers: looks up everything that one step needs, and opens its secrets.

pub(crate) mod access;
pub(crate) mod certificates;
pub(crate) mod consumer_address;
pub(crate) mod key_ring;
mod next_access;
mod proof;
pub(crate) mod shared_access;
pub(crate) mod written_secrets;

use std::{error::Error as _, sync::Arc};

pub use access::perform_with_valid_access;
use model::{
    State, WorkItem,
    name::{CredentialName, GrantId, RotationId, TargetName},
    process::{
        attempt::{FailureClass, Job, PlaceholderKey, Step, StepFailure, StepOutcome},
        rotation::{self, RotationOrder, RotationStage, TargetChange},
    },
    resource::{
        credential::{Credential, Version, VersionState},
        target::Target,
        template::LeaseTemplate,
    },
    sealed::{Ciphertext, associated},
    time::{Span, Time},
};
use provider_sdk::{Login, Material, store};
use secrecy::SecretString;
pub use shared_access::admin_credential;
use workers::{
    Seal, StepTask,
    placement::{OwnLogins, SecretOwnership, StorePlacement},
    task::{
        ComparisonContext, GrantContext, InstallProgress, LoginProbeRequest, OpenedVersion, Publication,
        RotationContext, StepSubject, TargetCheck, TemplateAccess,
    },
};

use crate::keys::{KeyError, Keyring};

/// How long a new password must stay valid beyond the next overlap.
const VALIDITY_MARGIN: Span = Span::days(30);

/// Opens the sealed secrets of a state, and seals new ones.
pub trait SecretCipher: Send + Sync {
    /// Fails when the key is unavailable, or the secret was sealed with other `associated_data`.
    fn open(
        &self,
        state: &State,
        sealed: &Ciphertext,
        associated_data: &[u8],
    ) -> Result<SecretString, KeyError>;

    /// Fails when the cluster has no data key yet, or this node cannot open it.
    fn sealing_key(&self, state: &State) -> Result<Arc<dyn Seal>, KeyError>;
}

impl SecretCipher for Keyring {
    fn open(
        &self,
        state: &State,
        sealed: &Ciphertext,
        associated_data: &[u8],
    ) -> Result<SecretString, KeyError> {
        Self::open(self, state, sealed, associated_data)
    }

    fn sealing_key(&self, state: &State) -> Result<Arc<dyn Seal>, KeyError> {
        Ok(Arc::new(self.active_sealing_key(state)?))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    #[error("{0} is gone")]
    NotFound(String),
    #[error("a secret of {object} cannot be opened")]
    CannotOpen {
        object: String,
        #[source]
        source: KeyError,
    },
}

impl TaskError {
    /// Whether the task may succeed on another node.
    pub(crate) const fn may_work_elsewhere(&self) -> bool {
        match self {
            Self::NotFound(_) => false,
            Self::CannotOpen { source, .. } => source.may_work_elsewhere(),
        }
    }

    /// Converts the error to the outcome of the step that could not start.
    #[must_use]
    pub fn to_outcome(&self) -> StepOutcome {
        let class = if self.may_work_elsewhere() { FailureClass::Retryable } else { FailureClass::Permanent };
        let failure = StepFailure::new(class, self.to_string_with_causes());
        StepOutcome::Failed { failure, retry_after: Span::seconds(1) }
    }

    pub fn to_string_with_causes(&self) -> String {
        let mut text = self.to_string();
        let mut source = self.source();
        while let Some(cause) = source {
            text = format!("{text}: {cause}");
            source = cause.source();
        }
        text
    }
}

/// Fails when the state lacks something that `work` needs, or a secret cannot be opened.
pub fn build_task(state: &State, secrets: &dyn SecretCipher, work: &WorkItem) -> Result<StepTask, TaskError> {
    let key = secrets
        .sealing_key(state)
        .map_err(|source| TaskError::CannotOpen { object: "the cluster".into(), source })?;
    let (subject, target) = match work.job {
        Job::Rotation(id) => rotation_subject(state, secrets, id, work.step)?,
        Job::Grant(id) => grant_subject(state, secrets, id)?,
    };
    let access = access::target_access(state, secrets, &target)?;
    Ok(StepTask { step: work.step, subject, target, access, key, failures: work.failures })
}

pub fn build_login_probe(
    state: &State,
    secrets: &dyn SecretCipher,
    name: &CredentialName,
    number: u32,
) -> Result<LoginProbeRequest, TaskError> {
    let not_found = |object: String| TaskError::NotFound(object);
    let credential =
        state.credentials().get(name).ok_or_else(|| not_found(format!("credential `{name}`")))?;
    let target = key_ring::target_with_check_urls(state, credential, None)?;
    let access = access::target_access(state, secrets, &target)?;
    let opened =
        open_version(state, secrets, name, number)?.filter(|opened| !opened.login.material.is_empty());
    let opened = opened.ok_or_else(|| not_found(format!("the secret of `{name}@{number}`")))?;
    Ok(LoginProbeRequest { target, access, login: opened.login })
}

fn rotation_subject(
    state: &State,
    secrets: &dyn SecretCipher,
    id: RotationId,
    step: Step,
) -> Result<(StepSubject, Target), TaskError> {
    let rotation = state.rotations().get(&id).ok_or_else(|| TaskError::NotFound(id.to_string()))?;
    let name = &rotation.credential;
    let credential =
        state.credentials().get(name).ok_or_else(|| TaskError::NotFound(format!("credential `{name}`")))?;
    let open = |number: u32| open_version(state, secrets, name, number);
    let candidate = rotation.to.map(open).transpose()?.flatten();
    let is_installed = rotation.completed_stages.contains(RotationStage::Install);
    let current = credential.current.filter(|current| !rotation.retiring.contains(current));
    let survivor = match &candidate {
        Some(candidate) if is_installed => Some(candidate.clone()),
        _ => current.map(open).transpose()?.flatten(),
    };
    let watched_since = watched_since(state, rotation);
    let delay_start = if rotation.stage == RotationStage::Drain {
        watched_since
    } else {
        rotation.delay_starts_at().unwrap_or_default()
    };
    let mut subject = RotationContext {
        credential: name.clone(),
        strategy: credential.strategy.clone(),
        former_user: state.former_user(rotation).map(str::to_owned),
        next_version: state.next_version(name),
        candidate,
        install: install_progress(rotation),
        is_reverting: rotation.reverting.is_some() && rotation.order == RotationOrder::OverlapFirst,
        current: state.version_in_use(rotation).map(open).transpose()?.flatten(),
        retiring: rotation
            .retiring
            .iter()
            .filter_map(|number| open(*number).transpose())
            .filter(|version| version.as_ref().map_or(true, |version| !version.login.material.is_empty()))
            .collect::<Result<_, _>>()?,
        survivor,
        placements: open_stores_of(state, secrets, credential)?,
        inherited: rotation.inherited.clone(),
        is_own_login: credential.is_admin_of_own_target(),
        recorded_principals: [stored_principals(state, credential), foreign_keys(state, credential)].concat(),
        placeholder: credential.placeholder.as_deref().cloned(),
        waited: state.now().since(delay_start),
        needed_until: needed_until(state, name),
        ring: None,
        watched_since,
        last_used: rotation.last_used,
        lifetime: required_lifetime(state, name),
        places: state.versions_of(name).map(|version| (version.number, version.places.clone())).collect(),
        proof: proof::build_context(state, credential, rotation),
    };
    proof::add_stores(state, secrets, (credential, rotation), &mut subject)?;
    if state.has_key_ring(credential) {
        key_ring::add_ring(state, secrets, (credential, rotation), step, &mut subject)?;
    }
    let mut target = key_ring::target_with_check_urls(state, credential, Some(rotation))?;
    if step == Step::Install {
        key_ring::add_authorities(state, secrets, (credential, rotation), &mut target)?;
    }
    certificates::add_context(state, secrets, (credential, rotation), (&target, step), &mut subject)?;
    Ok((StepSubject::Rotation(subject), target))
}

/// The keys that the account already had when the running rotation prepared its candidate. They count as recorded, or the
/// rotation would retire them as leftovers of a failed attempt. The list is empty until there is a candidate, so that
/// `Prepare` examines the account's keys again.
fn foreign_keys(state: &State, credential: &Credential) -> Vec<String> {
    let rotation = credential.rotation.and_then(|id| state.rotations().get(&id));
    rotation.filter(|it| it.to.is_some()).map(|it| it.foreign_keys.clone()).unwrap_or_default()
}

fn install_progress(rotation: &rotation::Rotation) -> InstallProgress {
    if rotation.completed_stages.contains(RotationStage::Install) {
        InstallProgress::Installed
    } else if rotation.target_change == TargetChange::NotYet {
        InstallProgress::NotInstalled
    } else {
        InstallProgress::Uncertain
    }
}

/// Returns the principals of the versions whose secrets are still stored, and the id of the placeholder key.
fn stored_principals(state: &State, credential: &Credential) -> Vec<String> {
    let stored = state.versions_of(&credential.name).filter(|version| version.sealed.is_some());
    let mut principals: Vec<_> = stored.map(|version| version.principal.clone()).collect();
    if let Some(PlaceholderKey::Issued { id }) = credential.placeholder.as_deref() {
        principals.push(id.clone());
    }
    principals
}

/// Like [`stored_principals`], but `None` if the target's values cannot be compared with the stored ones: a person issues them,
/// or a rotation is issuing one now.
pub(crate) fn stored_principals_for_check(state: &State, credential: &Credential) -> Option<Vec<String>> {
    let is_manual = state.targets().get(&credential.target).is_some_and(|target| target.is_manual());
    let rotation = credential.rotation.and_then(|id| state.rotations().get(&id));
    let is_issuing = rotation
        .is_some_and(|rotation| matches!(rotation.stage, RotationStage::Install | RotationStage::Uncertain));
    (!is_manual && !is_issuing).then(|| stored_principals(state, credential))
}

/// A password with an expiry must outlive the next rotation.
fn needed_until(state: &State, credential: &CredentialName) -> Time {
    let schedule = state.schedule_of(credential);
    let next = schedule.and_then(|schedule| schedule.next).unwrap_or_default().max(state.now());
    let overlap = schedule.map_or(Span(0), |schedule| schedule.policy.overlap_max);
    next.plus(overlap).plus(VALIDITY_MARGIN)
}

/// Returns the time from which use of an old version counts.
fn watched_since(state: &State, rotation: &rotation::Rotation) -> Time {
    let target = state.target_of_job(Job::Rotation(rotation.id));
    let kind = target.and_then(|target| provider_sdk::target::find_target_kind(&target.provider).ok());
    if state.must_confirm_idle(rotation) {
        // The version being retired is the predecessor of `from`. Until `from` was verified, Revolve's own tests used it.
        let successor = rotation.from.and_then(|it| state.versions().get(&(rotation.credential.clone(), it)));
        let delay = kind.zip(target).map_or(0, |(kind, target)| kind.key_rules(target).last_use_delay.0);
        let quiet_period_start =
            Time(state.now().0.saturating_sub(state.quiet_period_of(rotation).0 + delay));
        return quiet_period_start.max(successor.and_then(|it| it.verified).unwrap_or_default());
    }
    if kind.is_some_and(provider_sdk::target::TargetKind::sees_session_activity)
        && let Some(last_used) = rotation.last_used
    {
        return last_used;
    }
    let publication_event = rotation.published_revision.and_then(|revision| state.events().get(&revision));
    publication_event.map_or(rotation.started, |event| event.at)
}

/// Returns how long each value must stay valid: the interval between two scheduled runs, plus the overlap.
pub(crate) fn required_lifetime(state: &State, credential: &CredentialName) -> Option<Span> {
    let schedule = state.schedule_of(credential)?;
    let first = schedule.timing.next_after(state.now())?;
    let second = schedule.timing.next_after(first)?;
    Some(Span(second.0 - first.0 + schedule.policy.overlap_max.0))
}

/// Collects the inputs for checking a target, or one credential at it.
pub fn build_check(
    state: &State,
    secrets: &dyn SecretCipher,
    target: &TargetName,
    credential: Option<&Credential>,
) -> Result<TargetCheck, TaskError> {
    let mut target = credential.map_or_else(
        || find_target(state, target),
        |credential| key_ring::target_with_check_urls(state, credential, None),
    )?;
    let access = access::target_access(state, secrets, &target)?;
    let Some(credential) = credential else {
        return Ok(TargetCheck {
            target,
            access,
            strategy: None,
            login: None,
            candidate: None,
            lifetime: None,
            is_own_login: false,
            recorded: None,
            recorded_rights: None,
            template: None,
        });
    };
    // The break-glass roles are checked with the target itself.
    target.break_glass_roles.clear();
    let open_login = |number: Option<u32>| {
        let opened = number.map(|number| open_version(state, secrets, &credential.name, number));
        opened.transpose().map(|opened| opened.flatten().map(|opened| opened.login))
    };
    let login = open_login(credential.current)?;
    let current =
        credential.current.and_then(|number| state.versions().get(&(credential.name.clone(), number)));
    let next = credential.rotation.and_then(|id| state.rotations().get(&id)?.to);
    let adopted = current.filter(|version| version.is_adopted());
    let candidate = open_login(adopted.map(|version| next.unwrap_or(version.number)))?;
    let lifetime = required_lifetime(state, &credential.name);
    Ok(TargetCheck {
        target,
        access,
        strategy: Some(credential.strategy.clone()),
        login,
        candidate,
        lifetime,
        is_own_login: credential.is_admin_of_own_target(),
        recorded: stored_principals_for_check(state, credential),
        recorded_rights: state.recorded_rights(&credential.name).cloned(),
        template: None,
    })
}

pub(crate) fn template_access(state: &State, template: &LeaseTemplate) -> TemplateAccess {
    let is_confined =
        template.identities.iter().any(|identity| state.requires_narrow_role(template, identity));
    TemplateAccess { role: template.role.clone(), permissions: template.may.clone(), is_confined }
}

fn grant_subject(
    state: &State,
    secrets: &dyn SecretCipher,
    id: GrantId,
) -> Result<(StepSubject, Target), TaskError> {
    let grant = state.grants().get(&id).ok_or_else(|| TaskError::NotFound(id.to_string()))?;
    let sealed = grant.sealed.as_ref();
    // The secret is erased once the end is proven; the name is still needed to remove the user.
    let material = match sealed.map(|sealed| open_secret(state, secrets, sealed, &associated::grant(id))) {
        Some(opened) => Material::from_text(opened?),
        None => Material::default(),
    };
    let login = grant.principal.as_ref().map(|principal| Login::new(principal, material));
    let mut comparison =
        state.baseline_for_step(grant).map(|baseline| ComparisonContext { baseline, values: Vec::new() });
    if let Some(ComparisonContext { baseline, values }) = &mut comparison {
        for version in state.managed_versions(grant, &baseline.logins) {
            let opened = open_version(state, secrets, &version.credential, version.number)?;
            values.extend(opened.map(|opened| (version.credential.clone(), opened)));
        }
    }
    let subject = GrantContext {
        id,
        role: grant.role.clone(),
        permissions: grant.may.as_deref().cloned(),
        is_confined: state.lease_requires_narrow_role(grant),
        login,
        valid_until: grant.expires.unwrap_or(Time(0)),
        accepted: state.keeps_evidence().then(|| grant.acceptances()),
        relies_on_other_lease: grant.relies_on_other_lease(),
        comparison,
        may_keep_user: state.level() >= model::level::Level::SIXTH,
    };
    Ok((StepSubject::Grant(subject), find_target(state, &grant.target)?))
}

/// Opens a version's secret, which is empty until the target has issued it. Returns `None` if the version is destroyed.
pub fn open_version(
    state: &State,
    secrets: &dyn SecretCipher,
    name: &CredentialName,
    number: u32,
) -> Result<Option<OpenedVersion>, TaskError> {
    let version = state.versions().get(&(name.clone(), number));
    let Some(version) = version.filter(|version| version.state != VersionState::Destroyed) else {
        return Ok(None);
    };
    let material = match &version.sealed {
        Some(sealed) => {
            Material::from_text(open_secret(state, secrets, sealed, &associated::version(name, number))?)
        }
        None => Material::default(),
    };
    Ok(Some(OpenedVersion { number, login: Login::new(&version.principal, material) }))
}

fn open_stores_of(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
) -> Result<Vec<StorePlacement>, TaskError> {
    let mut placements = open_placements(state, secrets, &credential.stores)?;
    for placement in &mut placements {
        let logins = OwnLogins::of(state, credential, placement);
        placement.claims.set_logins(logins);
        placement.claims.shared_secret =
            written_secrets::find_shared_secret(state, credential, &placement.store);
    }
    Ok(placements)
}

pub(crate) fn open_placements(
    state: &State,
    secrets: &dyn SecretCipher,
    placements: &[model::resource::credential::SecretPlacement],
) -> Result<Vec<StorePlacement>, TaskError> {
    let claims = secret_ownership(state);
    let place = |placement: &model::resource::credential::SecretPlacement| {
        let name = &placement.store;
        let store = state.stores().get(name).ok_or_else(|| TaskError::NotFound(format!("store `{name}`")))?;
        let access = access::store_access(state, secrets, store)?;
        let (path, keys) = (placement.path.clone(), placement.keys.clone());
        Ok(StorePlacement { store: store.clone(), access, path, keys, claims: claims.clone() })
    };
    placements.iter().map(place).collect()
}

/// Decides whether a secret in a store belongs to the credential that it names. It does unless that credential was
/// moved or removed. An unknown name may belong to another cluster.
fn secret_ownership(state: &State) -> SecretOwnership {
    let (credentials, versions) = (state.credentials().clone(), state.versions().clone());
    let stores = state.stores().clone();
    SecretOwnership::new(move |name, path| {
        let Ok(name) = name.parse::<CredentialName>() else { return false };
        let Some(credential) = credentials.get(&name) else {
            // Removing a credential leaves its versions in the state.
            let first = (name.clone(), 0);
            let was_removed = versions.range(first..).next().is_some_and(|((other, _), _)| *other == name);
            return !was_removed;
        };
        credential.stores.iter().any(|placement| {
            let kind =
                stores.get(&placement.store).and_then(|store| store::find_store_kind(&store.kind).ok());
            kind.is_some_and(|kind| kind.may_be_same_secret(&placement.path, path))
        })
    })
}

/// Like [`build_publication`], for a check outside a rotation. `now` is the cluster's clock, because the time of the state
/// stands still between commands.
pub fn build_publication_at(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
    now: Time,
) -> Result<Publication, TaskError> {
    let unchecked_write_age = state.unchecked_store_write(credential).map(|written| now.since(written));
    Ok(Publication { unchecked_write_age, ..build_publication(state, secrets, credential)? })
}

/// Returns what a credential's stores should contain: the current version, or else the next one, which has no secret
/// yet.
pub fn build_publication(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
) -> Result<Publication, TaskError> {
    let name = &credential.name;
    let current =
        credential.current.map(|current| open_version(state, secrets, name, current)).transpose()?;
    let version = current.flatten().unwrap_or_else(|| {
        let user = credential.strategy.next_username(None);
        OpenedVersion { number: state.next_version(name), login: Login::new(user, Material::default()) }
    });
    let stored = state.versions().get(&(name.clone(), version.number));
    let target = credential_target(state, credential)?;
    let aborted_versions = aborted_versions_after(state, name, version.number);
    let is_former = |stored: &&Version| {
        (stored.number < version.number || aborted_versions.contains(&stored.number))
            && stored.sealed.is_some()
    };
    let former = state.versions_of(name).filter(is_former);
    let former: Vec<_> =
        former.map(|stored| open_version(state, secrets, name, stored.number)).collect::<Result<_, _>>()?;
    Ok(Publication {
        credential: name.clone(),
        access: access::target_access(state, secrets, &target)?,
        target,
        is_written: stored.is_some_and(|stored| stored.verified.is_some()),
        unchecked_write_age: None,
        version,
        users: credential.strategy.usernames().into_iter().map(str::to_owned).collect(),
        former_logins: former.into_iter().flatten().map(|version| version.login).collect(),
        aborted_versions,
        ring: state
            .has_key_ring(credential)
            .then(|| key_ring::open_ring(state, secrets, credential))
            .transpose()?,
        overlap_max: state.schedule_of(name).map(|schedule| schedule.policy.overlap_max),
        next_rotation: state.schedule_of(name).and_then(|schedule| schedule.next),
        stores: open_stores_of(state, secrets, credential)?,
    })
}

/// The versions after `current` that the cluster has given up. That excludes a candidate, which may be in the stores
/// already, and a version that was in use when a restore lost it.
fn aborted_versions_after(state: &State, name: &CredentialName, current: u32) -> Vec<u32> {
    let is_aborted = |version: &&Version| {
        let is_lost = version.evidence.as_ref().is_some_and(|evidence| evidence.lost_as.is_some());
        let is_ending =
            matches!(version.state, VersionState::Tainted | VersionState::Revoked | VersionState::Destroyed);
        version.number > current && is_ending && !is_lost
    };
    state.versions_of(name).filter(is_aborted).map(|version| version.number).collect()
}

/// The target of a credential, with the credential's own address for consumers.
pub(crate) fn credential_target(state: &State, credential: &Credential) -> Result<Target, TaskError> {
    let target = find_target(state, &credential.target)?;
    // This cannot fail, because a declaration is refused if the target's kind lacks one of the parameters.
    Ok(consumer_address::apply_consumer_address(&target, credential.settings.address.as_deref())
        .unwrap_or(target))
}

fn find_target(state: &State, name: &TargetName) -> Result<Target, TaskError> {
    state.targets().get(name).cloned().ok_or_else(|| TaskError::NotFound(format!("target `{name}`")))
}

fn open_secret(
    state: &State,
    secrets: &dyn SecretCipher,
    sealed: &Ciphertext,
    associated_data: &[u8],
) -> Result<SecretString, TaskError> {
    secrets.open(state, sealed, associated_data).map_err(|source| TaskError::CannotOpen {
        object: String::from_utf8_lossy(associated_data).into_owned(),
        source,
    })
}
