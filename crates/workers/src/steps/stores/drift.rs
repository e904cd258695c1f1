//! Compares a stored secret with the published version, and decides whether it may be replaced.

use provider_sdk::{Login, Material, Probe, Provider, bundle::Bundle};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::{Map, Value};

use crate::task::Publication;

/// How a stored secret differs from the published version.
pub(super) struct StoreDrift {
    /// A description that completes "consumers read …".
    pub(super) description: String,
    pub(super) kind: DriftKind,
}

pub(super) enum DriftKind {
    /// The login is missing, or one of our declared keys has another value.
    OwnedKeys,
    /// One of the former logins, which are ended or about to be.
    Former,
    /// A login that is not known to be one of our versions.
    Login(Login),
    /// It has the number of an earlier or aborted version. Its user name may be the id of a key. A restored cluster may
    /// have used that number for another value, so the target still has to refuse this one.
    Outdated(Login),
    /// A later version that is not known to be aborted: this task is stale, or a restore has lost that version.
    Newer,
}

/// Compares a stored secret with the published version. Returns `None` if they match, or no rotation has written it
/// yet.
pub(super) fn find_drift(
    published: &Publication,
    bundle: &Bundle,
    stored_fields: &Map<String, Value>,
) -> Option<StoreDrift> {
    if is_unmarked_copy(bundle, stored_fields) {
        return None;
    }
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
        if !published.is_written {
            return None;
        }
        let (key, _) = bundle.extra_keys.iter().find(|(key, value)| text(key) != value.expose_secret())?;
        let description = format!("another value under `{key}`");
        return Some(StoreDrift { description, kind: DriftKind::OwnedKeys });
    }
    if published.former_logins.iter().any(|former| is_same_login(former, &login)) {
        return Some(StoreDrift::of_former_login(&login));
    }
    // In a store that holds only strings, the version is a string too.
    let version =
        stored_fields.get("version").and_then(|it| it.as_u64().or_else(|| it.as_str()?.parse().ok()));
    let version = version.unwrap_or_default();
    let is_ours = text("credential") == bundle.credential.as_str();
    if is_ours && published.aborted_versions.iter().any(|aborted| u64::from(*aborted) == version) {
        let description = format!("the aborted version {version}");
        return Some(StoreDrift { description, kind: DriftKind::Outdated(login) });
    }
    if is_ours && version > u64::from(bundle.version) {
        return Some(StoreDrift { description: format!("version {version}"), kind: DriftKind::Newer });
    }
    if is_ours && version < u64::from(bundle.version) {
        let description = format!("an earlier login of `{}`", user.escape_debug());
        return Some(StoreDrift { description, kind: DriftKind::Outdated(login) });
    }
    Some(StoreDrift::of_other_login(login))
}

/// Whether Revolve has not written the secret (it has no key `credential`), but it already holds the bundle's login.
/// A key that the secret lacks does not count as a difference, as long as some key holds each field of the login.
fn is_unmarked_copy(bundle: &Bundle, stored_fields: &Map<String, Value>) -> bool {
    let Login { principal, material, .. } = &bundle.login;
    let agrees =
        |key: &str, value: &str| stored_fields.get(key).is_none_or(|stored| stored.as_str() == Some(value));
    let has_field = |field: &str| {
        stored_fields.contains_key(field)
            || bundle
                .templates
                .iter()
                .any(|(key, source)| source.contains(field) && stored_fields.contains_key(key))
    };
    !stored_fields.contains_key("credential")
        && agrees("username", principal)
        && material.iter().all(|(name, _)| has_field(name))
        && material
            .iter()
            .chain(bundle.extra_keys.iter())
            .all(|(key, value)| agrees(key, value.expose_secret()))
}

pub(super) fn find_drift_in_place(
    published: &Publication,
    bundle: &Bundle,
    stored: &SecretString,
) -> Option<StoreDrift> {
    let is_current = |login: &Login| {
        login.principal == bundle.login.principal && login.password() == bundle.login.password()
    };
    let login = bundle.logins_in(stored).into_iter().find(|login| !is_current(login))?;
    // Only the passwords are compared, because the secret may hold a key without its id.
    let is_former = published.former_logins.iter().any(|former| former.password() == login.password());
    Some(if is_former { StoreDrift::of_former_login(&login) } else { StoreDrift::of_other_login(login) })
}

impl StoreDrift {
    fn of_former_login(login: &Login) -> Self {
        let description = format!("the replaced login of `{}`", login.principal.escape_debug());
        Self { description, kind: DriftKind::Former }
    }

    fn of_other_login(login: Login) -> Self {
        let description = format!("another login of `{}`", login.principal.escape_debug());
        Self { description, kind: DriftKind::Login(login) }
    }

    /// `password` is what readers get from a store of single values, of which at least one has changed.
    pub(super) fn of_value(published: &Publication, password: SecretString) -> Self {
        let (current, text) = (&published.version.login, password.expose_secret());
        let kind = if text.is_empty() || text == current.password() {
            DriftKind::OwnedKeys
        } else if published.former_logins.iter().any(|former| former.password() == text) {
            DriftKind::Former
        } else {
            DriftKind::Login(Login::new(&current.principal, password))
        };
        Self { description: "another value".to_owned(), kind }
    }

    /// Whether replacing is safe: the published login works, and the stored one does not or is about to be retired.
    pub(super) async fn may_be_replaced(&self, published: &Publication, provider: &dyn Provider) -> bool {
        let login = match &self.kind {
            DriftKind::Newer => return false,
            DriftKind::OwnedKeys | DriftKind::Former => None,
            DriftKind::Login(login) | DriftKind::Outdated(login) => Some(login),
        };
        // At a manual target, a person has confirmed that the login works.
        let does_published_work = published.is_written
            && (published.target.is_manual()
                || provider.probe(&published.version.login).await == Probe::Live);
        if !does_published_work {
            return false;
        }
        let Some(login) = login else { return true };
        let is_own_user = matches!(self.kind, DriftKind::Outdated(_))
            || login.principal == published.version.login.principal
            || published.users.contains(&login.principal);
        is_own_user && matches!(provider.probe(login).await, Probe::Refused(_))
    }
}

fn is_same_login(one: &Login, other: &Login) -> bool {
    let texts = |login: &Login| login.material.to_text();
    one.principal == other.principal && texts(one).expose_secret() == texts(other).expose_secret()
}
