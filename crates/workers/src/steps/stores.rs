//! Detects and repairs drift in stores: checks that they are still writable and hold the published version. Other writers
//! may bring back an old value that the target refuses.

mod drift;
mod single_value;

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use model::{
    process::attempt::FailureClass,
    resource::credential::FirstServers,
    time::{Span, Time},
};
use provider_sdk::{
    Fault, IssueSeverity, Login, Material, PreflightIssue,
    bundle::{Bundle, parse_json_object},
    secret_document::{PasswordSearch, SecretDocument},
    store::{Store, StoredSecret, find_store_kind},
};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::Value;

use self::drift::{DriftKind, StoreDrift, find_drift, find_drift_in_place};
pub(super) use self::single_value::StoredLogins;
use super::{StepTools, key_ring};
use crate::{
    deadline::respond_within,
    placement::{ReaderLogin, StorePlacement},
    task::Publication,
    thread_pool,
};

/// A secret of this length is never part of another value by coincidence.
const LONG_SECRET_BYTES: usize = 32;
/// Stores round their times, and their servers' clocks differ a little.
const CHANGE_TIME_TOLERANCE: Span = Span::seconds(5);
const WRITE_ONLY_NOTICE: &str = "this store cannot be read back, so it is unproven that it holds the version in use; a \
    rotation overwrites the secret, and changes by others can go unnoticed";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreCheckReport {
    /// Remaining problems and notices, each with its store and secret.
    pub issues: Vec<PreflightIssue>,
    /// Problems that were repaired.
    pub repaired: Vec<String>,
    /// The servers that have to be recorded.
    pub first_servers: Vec<FirstServers>,
}

impl StoreCheckReport {
    /// Returns the problems in one line, without notices.
    #[must_use]
    pub fn summary(&self) -> String {
        let problems: Vec<&str> = self
            .issues
            .iter()
            .filter(|issue| issue.severity != IssueSeverity::Notice)
            .map(|issue| issue.message.as_str())
            .collect();
        problems.join("; ")
    }
}

/// Whether a value that is out of date is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairMode {
    Never,
    /// Not in this check, which only reports the problem. Another check follows as soon as the problem is recorded.
    AfterRecording,
    /// Only if no consumer can lose a working login.
    WhereSafe,
}

/// Checks each store within its share of `within`.
pub async fn check_stores(
    published: Publication,
    tools: Arc<dyn StepTools>,
    within: Duration,
    repair_mode: RepairMode,
) -> StoreCheckReport {
    let per_store = within / u32::try_from(published.stores.len().max(1)).unwrap_or(u32::MAX);
    let secrets = published.secrets();
    let report = thread_pool::run(secrets, async move {
        let mut report = StoreCheckReport::default();
        for placement in &published.stores {
            let mut remarks = StoreRemarks::default();
            let status = respond_within(
                per_store,
                check_store(&published, placement, &*tools, repair_mode, &mut remarks),
            )
            .await;
            let StoreRemarks { notices, refusal, first_servers, deletion } = remarks;
            report.first_servers.extend(first_servers);
            let location = format!("store `{}`, secret `{}`", placement.store.name, placement.path);
            report
                .issues
                .extend(refusal.map(|message| PreflightIssue::refused(format!("{location}: {message}"))));
            report.issues.extend(deletion.map(|time| deletion_issue(&published, &location, time)));
            match status.flatten() {
                Ok(StoreStatus::InSync) => {}
                Ok(StoreStatus::Repaired(description)) => {
                    report.repaired.push(format!("{location}: {description}"))
                }
                Ok(StoreStatus::Problem(issue)) => {
                    report
                        .issues
                        .push(PreflightIssue { message: format!("{location}: {}", issue.message), ..issue });
                }
                Err(fault) => report.issues.push(missing_issue(fault.with_context(&location).message)),
            }
            report
                .issues
                .extend(notices.iter().map(|notice| PreflightIssue::notice(format!("{location}: {notice}"))));
        }
        report
    });
    report.await.unwrap_or_else(|fault| StoreCheckReport {
        issues: vec![missing_issue(fault.message)],
        ..StoreCheckReport::default()
    })
}

pub(super) enum StoreStatus {
    InSync,
    Repaired(String),
    Problem(PreflightIssue),
}

pub(super) fn missing_issue(message: impl Into<String>) -> PreflightIssue {
    PreflightIssue { severity: IssueSeverity::Missing, message: message.into(), fix: None }
}

/// What a check has found so far, even if it then fails or times out.
#[derive(Default)]
struct StoreRemarks {
    notices: Vec<String>,
    /// A problem that stops the next rotation, but not a repair.
    refusal: Option<String>,
    first_servers: Option<FirstServers>,
    /// When the store is going to delete the value.
    deletion: Option<Time>,
}

fn deletion_issue(published: &Publication, location: &str, time: Time) -> PreflightIssue {
    let message = format!("{location}: the store deletes this value at {time}");
    if published.next_rotation.is_some_and(|next| next < time) {
        PreflightIssue::notice(format!("{message}, so the next rotation must not be late"))
    } else {
        missing_issue(format!("{message}, before any rotation replaces it: rotate sooner, or turn that off"))
    }
}

async fn check_store(
    published: &Publication,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    repair_mode: RepairMode,
    StoreRemarks { notices, refusal, first_servers, deletion }: &mut StoreRemarks,
) -> Result<StoreStatus, Fault> {
    let (store, path) = (tools.store(placement).await?, placement.path.as_str());
    let bundle = published.bundle(placement)?;
    let stored = store.read(path).await?;
    // Renewed before any check can return early, so that the access does not expire while the secret has a problem.
    let renewal = store.renew_access().await;
    check_kind(published, placement, &bundle.login, tools, notices)?;
    if let Some(stored) = &stored
        && let Err(fault) = placement.claims.check(path, stored, &bundle)
    {
        return Ok(StoreStatus::Problem(PreflightIssue::refused(fault.message)));
    }
    let data = stored.as_ref().and_then(|stored| stored.data.as_ref());
    notices.extend(bundle.address_notices(data));
    // Called only to fail if the secret could not be rewritten.
    bundle.keeping_address_of(data)?;
    *first_servers = data
        .and_then(|data| placement.claims.logins.servers_to_record(data, &bundle))
        .map(|servers| FirstServers { store: placement.store.name.clone(), path: path.to_owned(), servers });
    store.check(path, &bundle).await?;
    let readers =
        ReaderLogin::new(tools.key_rules(&published.target).has_id_as_username, Some(&bundle.login));
    if let Some(stored) = &stored
        && let Err(fault) = readers.check(&published.users, stored, &bundle)
    {
        // Without the key `credential`, Revolve has never written this secret, so a repair would break its readers too.
        if !parse_json_object(data).contains_key("credential") {
            return Ok(StoreStatus::Problem(PreflightIssue::refused(fault.message)));
        }
        *refusal = Some(fault.message);
    }
    *deletion = store.deletion_time(path).await?;
    if let Some(overlap) = published.overlap_max
        && let Some(lease) = store.cache_time(path).await?
        && lease > overlap
    {
        notices.push(format!(
            "readers may cache the secret for its lease of {lease}, but the overlap is only {overlap}: give the \
             secret a shorter `ttl` key, or raise the schedule's `overlapMax`"
        ));
    }
    match renewal {
        Ok(None) => {}
        Ok(Some(expiry_warning)) => return Ok(StoreStatus::Problem(missing_issue(expiry_warning))),
        Err(fault) if fault.class == FailureClass::RejectedByTarget => {
            notices.push(format!("Revolve may not renew its own access or read its expiry: {fault}"));
        }
        Err(fault) => return Err(fault),
    }
    let stored = match stored {
        Some(stored) if !bundle.login.material.is_empty() => stored,
        Some(_) | None => {
            return repair_values(published, placement, tools, store.as_ref(), repair_mode).await;
        }
    };
    if published.ring.is_some() {
        return key_ring::repair_store(published, store.as_ref(), path, &stored, &bundle, repair_mode).await;
    }
    let text = stored.data.clone().unwrap_or_default();
    if let Some(message) = describe_unwritten_copy(published, &bundle, &text) {
        return Ok(StoreStatus::Problem(missing_issue(message)));
    }
    let status = repair_drift(published, placement, tools, store.as_ref(), &stored, repair_mode).await?;
    if matches!(status, StoreStatus::InSync) {
        match store.confirm_replicas(path).await {
            Err(fault) if fault.class.is_transient() => notices.push(fault.message),
            result => result?,
        }
    }
    Ok(status)
}

/// Makes sure that the readers of a store get the published version, before its former logins are ended.
pub(super) async fn confirm_store(
    published: &Publication,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    repair_mode: RepairMode,
) -> Result<StoreStatus, Fault> {
    let (store, path) = (tools.store(placement).await?, placement.path.as_str());
    let bundle = published.bundle(placement)?;
    let stored = match store.read(path).await? {
        Some(stored) if !bundle.login.material.is_empty() => stored,
        Some(_) | None => {
            return repair_values(published, placement, tools, store.as_ref(), repair_mode).await;
        }
    };
    let writable = placement
        .claims
        .check(path, &stored, &bundle)
        .and_then(|()| bundle.keeping_address_of(stored.data.as_ref()));
    if let Err(fault) = writable {
        return Ok(StoreStatus::Problem(PreflightIssue::refused(fault.message)));
    }
    // A repair must not change the format of the secret, or leave an outdated user name in it.
    let readers = ReaderLogin::new(
        tools.key_rules(&published.target).has_id_as_username,
        published.former_logins.first(),
    );
    let is_written_by_revolve = parse_json_object(stored.data.as_ref()).contains_key("credential");
    if !is_written_by_revolve
        && !bundle.is_in_place()
        && let Err(fault) = readers.check(&published.users, &stored, &bundle)
    {
        return Ok(StoreStatus::Problem(PreflightIssue::refused(fault.message)));
    }
    let status = repair_drift(published, placement, tools, store.as_ref(), &stored, repair_mode).await?;
    // A field that the published version shares with a former login keeps working, so only the others are searched for.
    if matches!(status, StoreStatus::InSync)
        && let Some(text) = &stored.data
        && let Some(key) = published.former_logins.iter().find_map(|former| {
            let ending = former
                .material
                .iter()
                .filter(|(name, secret)| bundle.login.material.get(name) != secret.expose_secret());
            let ending = Material::new(ending.map(|(name, secret)| (name.to_owned(), secret.clone())));
            find_undeclared_key(&bundle, &Login::new(&former.principal, ending), text)
        })
    {
        return Ok(StoreStatus::Problem(missing_issue(format!(
            "`{key}` still holds the previous password, and no rotation writes it: update or remove that key"
        ))));
    }
    Ok(status)
}

/// Writes a write-only store again if its secret has changed since Revolve's last write. Durations are compared instead
/// of times, so that the clocks of the store and the cluster need not agree.
pub(super) async fn confirm_unchanged(
    published: &Publication,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    store: &dyn Store,
    written_ago: Span,
    repair_mode: RepairMode,
) -> Result<StoreStatus, Fault> {
    let (bundle, path) = (published.bundle(placement)?, placement.path.as_str());
    let age = store.time_since_change(path, &bundle).await?;
    let is_changed = age.is_some_and(|age| age.0.saturating_add(CHANGE_TIME_TOLERANCE.0) < written_ago.0);
    if !is_changed || !published.is_written {
        return Ok(StoreStatus::InSync);
    }
    let drift =
        StoreDrift { description: "a change by another writer".to_owned(), kind: DriftKind::OwnedKeys };
    write_if_safe(published, tools, drift, repair_mode, store.promote(path, &bundle)).await
}

/// Returns a note for each store whose content Revolve has not seen, so that a step does not imply that it has.
pub(super) fn describe_write_only_stores(placements: &[StorePlacement]) -> Vec<String> {
    let write_only = placements
        .iter()
        .filter(|it| find_store_kind(&it.store.kind).is_ok_and(|kind| !kind.can_read_back()));
    let notes = write_only.map(|StorePlacement { store, path, .. }| {
        format!(
            "store `{}` cannot be read back, so a change of `{path}` by someone else can go unnoticed",
            store.name
        )
    });
    notes.collect()
}

/// Compares a secret that is the credential's own with the published version, and replaces it if that is safe.
async fn repair_drift(
    published: &Publication,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    store: &dyn Store,
    stored: &StoredSecret,
    repair_mode: RepairMode,
) -> Result<StoreStatus, Fault> {
    let (bundle, text) = (published.bundle(placement)?, stored.data.clone().unwrap_or_default());
    let drift = if bundle.is_in_place() {
        find_drift_in_place(published, &bundle, &text)
    } else {
        find_drift(
            published,
            &bundle.keeping_address_of(stored.data.as_ref())?,
            &parse_json_object(Some(&text)),
        )
    };
    let Some(drift) = drift else {
        return Ok(StoreStatus::InSync);
    };
    // A password that the target refuses may work at the server that the secret names.
    if matches!(drift.kind, DriftKind::Login(_) | DriftKind::Outdated(_))
        && let Some(server) = placement.claims.logins.find_unknown_server(&text, &bundle)
    {
        return Ok(StoreStatus::Problem(missing_issue(format!(
            "consumers read {} there, for `{server}`, which may be another server: put the login in use back, or \
             remove the store from the credential",
            drift.description
        ))));
    }
    let write = store.replace(&placement.path, stored, &bundle);
    let status = write_if_safe(published, tools, drift, repair_mode, write).await?;
    if matches!(status, StoreStatus::Repaired(_)) && stored.data.is_none() {
        return Ok(StoreStatus::Repaired(format!(
            "it was missing or empty, and now has version {} with only Revolve's keys: if it was deleted, restore its \
             other keys and check its address",
            published.version.number
        )));
    }
    Ok(status)
}

/// Like [`repair_drift`], for a store whose secrets hold a single value each.
async fn repair_values(
    published: &Publication,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    store: &dyn Store,
    repair_mode: RepairMode,
) -> Result<StoreStatus, Fault> {
    if !published.is_written || published.ring.is_some() {
        return Ok(StoreStatus::InSync);
    }
    let (bundle, path) = (published.bundle(placement)?, placement.path.as_str());
    let Some(password) = store.find_changed_value(path, &bundle).await? else {
        let Some(written_ago) = published.unchecked_write_age else { return Ok(StoreStatus::InSync) };
        return confirm_unchanged(published, placement, tools, store, written_ago, repair_mode).await;
    };
    let drift = StoreDrift::of_value(published, password);
    write_if_safe(published, tools, drift, repair_mode, store.promote(path, &bundle)).await
}

async fn write_if_safe(
    published: &Publication,
    tools: &dyn StepTools,
    drift: StoreDrift,
    repair_mode: RepairMode,
    write: BoxFuture<'_, Result<(), Fault>>,
) -> Result<StoreStatus, Fault> {
    if repair_mode == RepairMode::AfterRecording {
        return Ok(StoreStatus::Problem(missing_issue(format!("it holds {}", drift.description))));
    }
    let provider = tools.provider(&published.target, published.access.as_ref())?;
    if !drift.may_be_replaced(published, provider.as_ref()).await {
        let description = drift.description;
        return Ok(StoreStatus::Problem(missing_issue(format!(
            "consumers read {description} there, until the next rotation overwrites it or you put the login in use back"
        ))));
    }
    let (description, version) = (drift.description, published.version.number);
    if repair_mode == RepairMode::Never {
        return Ok(StoreStatus::Problem(missing_issue(format!(
            "consumers read {description} there; version {version} is written at the next daily check, or about \
             a minute after you add the store or run `revolve credential check`, once no rotation is in progress"
        ))));
    }
    write.await?;
    Ok(StoreStatus::Repaired(format!("it held {description}, and has version {version} again")))
}

/// Reports the limits that follow from the kind of store.
fn check_kind(
    published: &Publication,
    placement: &StorePlacement,
    sample: &Login,
    tools: &dyn StepTools,
    notices: &mut Vec<String>,
) -> Result<(), Fault> {
    let Ok(kind) = find_store_kind(&placement.store.kind) else { return Ok(()) };
    let logins = StoredLogins {
        target: &published.target,
        user_count: published.users.len(),
        sample,
        placements: &published.stores,
    };
    notices.extend(logins.check_fit(placement, tools)?.map(str::to_owned));
    notices.extend((!kind.can_read_back()).then(|| WRITE_ONLY_NOTICE.to_owned()));
    notices.extend(
        kind.takes_effect().map(|effect| format!("a write does not switch an application. {effect}")),
    );
    Ok(())
}

/// Describes a copy of the current or a previous password that no rotation replaces.
fn describe_unwritten_copy(
    published: &Publication,
    bundle: &Bundle,
    stored: &SecretString,
) -> Option<String> {
    let advice = if bundle.is_in_place() {
        "move it into a key or a connection string of its own, or remove it"
    } else {
        "declare it under the store's `keys`, or remove it"
    };
    if let Some(key) = find_undeclared_key(bundle, &bundle.login, stored) {
        return Some(format!(
            "`{key}` holds the password in use as well, and no rotation would write it: {advice}"
        ));
    }
    let key =
        published.former_logins.iter().find_map(|former| find_undeclared_key(bundle, former, stored))?;
    Some(format!(
        "`{key}` still holds the previous password, which stops working when it is retired: {advice}"
    ))
}

/// Finds a key that Revolve does not write, but that contains a secret of `login`.
fn find_undeclared_key(bundle: &Bundle, login: &Login, stored: &SecretString) -> Option<String> {
    if bundle.is_in_place() {
        return bundle.find_unwritten_key(stored, login);
    }
    let search = PasswordSearch::new(login.material.iter().map(|(_, secret)| secret.expose_secret()));
    let mut fields = parse_json_object(Some(stored));
    fields.retain(|key, _| !bundle.owns_key(key));
    // `search` skips very long secrets, and short ones under a key that looks like a name, so this also compares directly.
    let holds = |text: &str, secret: &str| {
        text == secret || (secret.len() >= LONG_SECRET_BYTES && text.contains(secret))
    };
    let holds_any = |text: &str| login.material.iter().any(|(_, secret)| holds(text, secret.expose_secret()));
    let equal =
        fields.iter().find(|(_, value)| value.as_str().is_some_and(holds_any)).map(|(key, _)| key.clone());
    let others = Value::from(fields).to_string();
    let key = equal.or_else(|| Some(search.find(&SecretDocument::parse(&others)).first()?.0.to_owned()));
    key.map(|key| key.escape_debug().to_string())
}

#[cfg(test)]
mod tests;
