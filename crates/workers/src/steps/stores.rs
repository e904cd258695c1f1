//! Detects and repairs drift in stores: checks that they are still writable and hold the published version. Other writers
//! may bring back an old value that the target refuses.

use std::{sync::Arc, time::Duration};

use provider_sdk::{
    Fault, IssueSeverity, Login, Material, PreflightIssue, Probe, Provider, UsernameChange,
    bundle::{Bundle, parse_json_object},
    secret_document::{PasswordSearch, SecretDocument},
    store::find_store_kind,
};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::{Map, Value};

use super::{StepTools, key_ring};
use crate::{
    deadline::respond_within,
    placement::{ReaderLogin, StorePlacement},
    task::Publication,
    thread_pool,
};

/// A secret of this length is never part of another value by coincidence.
const LONG_SECRET_BYTES: usize = 32;
const MISSING_USERNAME: &str = "each rotation changes the user name or key id, but this store gets only the password: \
    add a key with `{{username}}` to the store's `keys` in the credential";
const WRITE_ONLY_NOTICE: &str = "this store cannot be read back, so it is unproven that it holds the version in use; a \
    rotation overwrites the secret, and changes by others go unnoticed";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreCheckReport {
    /// Remaining problems and notices, each with its store and secret.
    pub issues: Vec<PreflightIssue>,
    /// Problems that were repaired.
    pub repaired: Vec<String>,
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
            let (mut notices, mut refusal) = (Vec::new(), None);
            let status = respond_within(
                per_store,
                check_store(&published, placement, &*tools, repair_mode, &mut notices, &mut refusal),
            )
            .await;
            let location = format!("store `{}`, secret `{}`", placement.store.name, placement.path);
            report
                .issues
                .extend(refusal.map(|message| PreflightIssue::refused(format!("{location}: {message}"))));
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
        repaired: Vec::new(),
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

/// Sets `refusal` to a problem that stops the next rotation, but not a repair.
async fn check_store(
    published: &Publication,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    repair_mode: RepairMode,
    notices: &mut Vec<String>,
    refusal: &mut Option<String>,
) -> Result<StoreStatus, Fault> {
    let (store, path) = (tools.store(placement).await?, placement.path.as_str());
    let bundle = published.bundle(placement)?;
    let stored = store.read(path).await?;
    check_kind(published, placement, tools, notices)?;
    if let Some(stored) = &stored
        && let Err(fault) = placement.claims.check(path, stored, &bundle)
    {
        return Ok(StoreStatus::Problem(PreflightIssue::refused(fault.message)));
    }
    let data = stored.as_ref().and_then(|stored| stored.data.as_ref());
    notices.extend(bundle.address_notices(data));
    let expected = bundle.keeping_address_of(data)?;
    store.check(path, &bundle).await?;
    let readers =
        ReaderLogin::new(tools.key_rules(&published.target).has_id_as_username, Some(&bundle.login));
    if let Some(stored) = &stored
        && let Err(fault) = readers.check(&published.users, stored, &bundle)
    {
        // A repair would be the first write to this secret, and break its readers as a rotation would.
        if !parse_json_object(data).contains_key("credential") {
            return Ok(StoreStatus::Problem(PreflightIssue::refused(fault.message)));
        }
        *refusal = Some(fault.message);
    }
    if let Some(time) = store.deletion_time(path).await? {
        notices.push(format!("the store deletes this value at {time}: rotate sooner, or turn that off"));
    }
    if let Some(expiry_warning) = store.renew_access().await? {
        return Ok(StoreStatus::Problem(missing_issue(expiry_warning)));
    }
    let Some(stored) = stored.filter(|_| !bundle.login.material.is_empty()) else {
        return Ok(StoreStatus::InSync);
    };
    if published.ring.is_some() {
        return key_ring::repair_store(store.as_ref(), path, &stored, &bundle, repair_mode).await;
    }
    let text = stored.data.clone().unwrap_or_default();
    if let Some(message) = describe_unwritten_copy(published, &bundle, &text) {
        return Ok(StoreStatus::Problem(missing_issue(message)));
    }
    let drift = if bundle.is_in_place() {
        find_drift_in_place(&bundle, &text)
    } else {
        find_drift(published, &expected, &parse_json_object(Some(&text)))
    };
    let Some(drift) = drift else {
        return Ok(StoreStatus::InSync);
    };
    let provider = tools.provider(&published.target, published.access.as_ref())?;
    if !drift.may_be_replaced(published, provider.as_ref()).await {
        let description = drift.description;
        return Ok(StoreStatus::Problem(missing_issue(format!(
            "consumers read {description} there, until the next rotation overwrites it"
        ))));
    }
    let (description, version) = (drift.description, published.version.number);
    if repair_mode == RepairMode::Never {
        return Ok(StoreStatus::Problem(missing_issue(format!(
            "consumers read {description} there; version {version} will be restored within 15 minutes, or after any rotation in progress"
        ))));
    }
    store.replace(path, &stored, &bundle).await?;
    Ok(StoreStatus::Repaired(format!("it held {description}, and has version {version} again")))
}

/// Reports the limits that follow from the kind of store.
fn check_kind(
    published: &Publication,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    notices: &mut Vec<String>,
) -> Result<(), Fault> {
    let Ok(kind) = find_store_kind(&placement.store.kind) else { return Ok(()) };
    if kind.holds_only_password(&placement.store) && !has_username_key(published, placement) {
        let origin = tools.capabilities(&published.target)?.origin;
        match tools.key_rules(&published.target).username_change(origin, published.users.len()) {
            Some(UsernameChange::AlternatingUsers) => return Err(Fault::rejected(MISSING_USERNAME)),
            Some(UsernameChange::KeyId) => notices.push(MISSING_USERNAME.to_owned()),
            None => {}
        }
    }
    notices.extend((!kind.can_read_back()).then(|| WRITE_ONLY_NOTICE.to_owned()));
    notices.extend(
        kind.takes_effect().map(|effect| format!("a write does not switch an application. {effect}")),
    );
    Ok(())
}

/// Whether one of the credential's keys in this store has the user name.
fn has_username_key(published: &Publication, placement: &StorePlacement) -> bool {
    let siblings = published.stores.iter().filter(|other| other.store.name == placement.store.name);
    siblings.flat_map(|other| other.keys.values()).any(|source| source.contains("username"))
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
    // The search leaves out long secrets, and short ones under a key that looks like a name.
    let holds = |text: &str, secret: &str| {
        text == secret || secret.len() >= LONG_SECRET_BYTES && text.contains(secret)
    };
    let holds_any = |text: &str| login.material.iter().any(|(_, secret)| holds(text, secret.expose_secret()));
    let equal =
        fields.iter().find(|(_, value)| value.as_str().is_some_and(holds_any)).map(|(key, _)| key.clone());
    let others = Value::from(fields).to_string();
    let key = equal.or_else(|| Some(search.find(&SecretDocument::parse(&others)).first()?.0.to_owned()));
    key.map(|key| key.escape_debug().to_string())
}

/// How a stored secret differs from the published version.
struct StoreDrift {
    /// A description that completes "consumers read …".
    description: String,
    kind: DriftKind,
}

enum DriftKind {
    /// The login is missing, or one of our declared keys has another value.
    OwnedKeys,
    Login(Login),
    /// One of our earlier versions. Its user name may be the id of a key.
    Earlier(Login),
    /// A version that is newer than ours: this node is behind.
    Newer,
}

/// Compares a stored secret with the published version. Returns `None` if they match, or no rotation has written it
/// yet.
fn find_drift(
    published: &Publication,
    bundle: &Bundle,
    stored_fields: &Map<String, Value>,
) -> Option<StoreDrift> {
    let text = |key: &str| stored_fields.get(key).and_then(Value::as_str).unwrap_or_default();
    let names = bundle.login.material.iter().map(|(name, _)| name);
    let material = Material::new(names.map(|name| (name.to_owned(), text(name).into())));
    let user = text("username");
    let is_complete = !user.is_empty() && material.iter().all(|(name, _)| !text(name).is_empty());
    if !is_complete {
        let description = "no login".to_owned();
        return published.is_written.then_some(StoreDrift { description, kind: DriftKind::OwnedKeys });
    }
    let login = Login::new(user, material);
    if is_same_login(&login, &bundle.login) {
        let other = bundle.extra_keys.iter().find(|(key, value)| text(key) != value.expose_secret());
        let describe = |(key, _)| format!("another value under `{key}`");
        return other
            .filter(|_| published.is_written)
            .map(|key| StoreDrift { description: describe(key), kind: DriftKind::OwnedKeys });
    }
    let version = stored_fields.get("version").and_then(Value::as_u64).unwrap_or_default();
    let is_ours = text("credential") == bundle.credential.as_str();
    if is_ours && version > u64::from(bundle.version) {
        return Some(StoreDrift { description: format!("version {version}"), kind: DriftKind::Newer });
    }
    let description = format!("another login of `{}`", user.escape_debug());
    // A secret of strings holds its version as text.
    let is_earlier = is_ours && text("version").parse::<u64>().unwrap_or(version) < u64::from(bundle.version);
    let kind = if is_earlier { DriftKind::Earlier(login) } else { DriftKind::Login(login) };
    Some(StoreDrift { description, kind })
}

fn find_drift_in_place(bundle: &Bundle, stored: &SecretString) -> Option<StoreDrift> {
    let is_current = |login: &Login| {
        login.principal == bundle.login.principal && login.password() == bundle.login.password()
    };
    let login = bundle.logins_in(stored).into_iter().find(|login| !is_current(login))?;
    let description = format!("another login of `{}`", login.principal.escape_debug());
    Some(StoreDrift { description, kind: DriftKind::Login(login) })
}

impl StoreDrift {
    /// Whether replacing is safe: the published login works, and the stored one does not or is about to be retired.
    async fn may_be_replaced(&self, published: &Publication, provider: &dyn Provider) -> bool {
        let login = match &self.kind {
            DriftKind::Newer => return false,
            DriftKind::OwnedKeys => None,
            DriftKind::Login(login) | DriftKind::Earlier(login) => Some(login),
        };
        if !published.is_written || !matches!(provider.probe(&published.version.login).await, Probe::Live) {
            return false;
        }
        let Some(login) = login else { return true };
        let is_own_user = matches!(self.kind, DriftKind::Earlier(_))
            || login.principal == published.version.login.principal
            || published.users.contains(&login.principal);
        published.former_logins.iter().any(|former| is_same_login(former, login))
            || (is_own_user && matches!(provider.probe(login).await, Probe::Refused(_)))
    }
}

fn is_same_login(one: &Login, other: &Login) -> bool {
    let texts = |login: &Login| login.material.to_text();
    one.principal == other.principal && texts(one).expose_secret() == texts(other).expose_secret()
}

#[cfg(test)]
mod tests;
