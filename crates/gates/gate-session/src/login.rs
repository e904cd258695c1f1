//! Upstream logins, and the callers that hold them.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use api::v1;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use gate_policy::{Caller, Refusal, RefusalCause};
use secrecy::{ExposeSecret as _, SecretString};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::{
    end_signal::EndSignal,
    lock,
    responses::{ResponseLog, RouteHash},
};

/// A handle to an upstream login. The rotation that replaces it is not acknowledged while a clone exists, so hold it
/// for as long as the upstream uses it.
#[derive(Clone)]
pub struct UpstreamLogin(Arc<LoginHolder>);

struct LoginHolder {
    id: u64,
    version: Arc<LoginVersion>,
}

/// One version of a credential, or the login of a lease.
pub(super) struct LoginVersion {
    /// 0 for a lease.
    pub number: u32,
    fields: UpstreamLoginFields,
    pub superseded: CancellationToken,
    pub end: EndSignal,
    holders: Mutex<BTreeMap<u64, Arc<Caller>>>,
    next_holder: AtomicU64,
    /// Why holders cannot move to a newer version, by holder.
    blockers: Mutex<BTreeMap<u64, String>>,
    pub responses: Mutex<ResponseLog>,
    /// Notified when the last holder of an ended or superseded version is dropped, and when a route first accepts it.
    released: Arc<Notify>,
}

pub(super) struct UpstreamLoginFields {
    pub username: String,
    pub password: SecretString,
    /// Host, port and the like.
    pub connection: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, SecretString>,
}

/// Why a login does not work at an upstream.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct VerifyLoginError {
    pub message: String,
    /// Whether some callers could still use it.
    pub works_elsewhere: bool,
}

impl UpstreamLogin {
    /// Creates a login for a test connection. Holding it does not delay any rotation.
    #[must_use]
    pub fn for_verification(secret: v1::GetSecretResponse) -> Self {
        Self(Arc::new(LoginHolder {
            id: 0,
            version: LoginVersion::new(secret.version, secret.into(), Arc::default()),
        }))
    }

    #[must_use]
    pub fn username(&self) -> &str {
        &self.0.version.fields.username
    }

    #[must_use]
    pub fn password(&self) -> &SecretString {
        &self.0.version.fields.password
    }

    /// Returns a field by name: `username`, `password`, `host`, `port`, `dbname`, `engine`, or an additional secret.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&str> {
        self.0.version.fields.iter().find(|(field, _)| *field == name).map(|(_, text)| text)
    }

    /// Returns the password and the additional secrets, which must not reach a caller.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretString> {
        let UpstreamLoginFields { password, secrets, .. } = &self.0.version.fields;
        std::iter::once(password).chain(secrets.values()).filter(|secret| !secret.expose_secret().is_empty())
    }

    /// Whether a newer version is ready. If so, connections should move to it when idle.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.0.version.superseded.is_cancelled()
    }

    pub async fn superseded(&self) {
        self.0.version.superseded.cancelled().await;
    }

    /// Resolves when the version is revoked, put on hold or retired, or `overlapMax` after it was replaced. Everything
    /// that uses it must then be closed.
    pub async fn ended(&self) -> Refusal {
        self.0.version.end.wait().await
    }

    /// Replaces `{{field}}`, `{{field|url}}`, `{{field|json}}`, and `{{basic}}` for base64 of `username:password`.
    pub fn fill_template(&self, template: &str) -> Result<SecretString, Refusal> {
        let field = |name: &str| match self.field(name) {
            Some(text) => Ok(text.to_owned()),
            None if name == "basic" => {
                Ok(STANDARD.encode(format!("{}:{}", self.username(), self.password().expose_secret())))
            }
            None => {
                let known: Vec<&str> = self.0.version.fields.iter().map(|(name, _)| name).collect();
                Err(format!("the login has no field `{name}`; it has {}", known.join(", ")))
            }
        };
        let to_refusal =
            |message| Refusal::new(RefusalCause::Unavailable, message, "fix the gate's configuration");
        text::placeholder::fill(template, field)
            .map(SecretString::from)
            .map_err(|error| to_refusal(error.to_string()))
    }

    /// Records why this holder cannot move to a newer version, so that the cluster can show it.
    pub fn set_blocker(&self, reason: &str) {
        lock(&self.0.version.blockers).insert(self.0.id, reason.to_owned());
    }

    /// Records the status of a response from an HTTP upstream that has a single endpoint.
    pub fn record_response(&self, status: u16) {
        self.record_response_to("", "", status);
    }

    /// Records the status of an HTTP response. The gate cannot test a key by itself, so its callers' requests do.
    pub fn record_response_to(&self, method: &str, path: &str, status: u16) {
        let (version, route) = (&self.0.version, RouteHash::new(method, path));
        let is_first_success = lock(&version.responses).record(route, status);
        if is_first_success {
            version.released.notify_one();
        }
    }

    /// Records that a server process with this login has responded to a request, or else that it has failed.
    pub fn record_process(&self, has_responded: bool) {
        lock(&self.0.version.responses).record_process(has_responded);
    }

    pub(super) fn has_version(&self, version: &Arc<LoginVersion>) -> bool {
        Arc::ptr_eq(&self.0.version, version)
    }
}

impl fmt::Debug for UpstreamLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a login of `{}`", self.username())
    }
}

impl Drop for LoginHolder {
    fn drop(&mut self) {
        let version = &self.version;
        lock(&version.blockers).remove(&self.id);
        let mut holders = lock(&version.holders);
        holders.remove(&self.id);
        if holders.is_empty() && (version.end.reason().is_some() || version.superseded.is_cancelled()) {
            version.released.notify_one();
        }
    }
}

impl LoginVersion {
    pub fn new(number: u32, fields: UpstreamLoginFields, released: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self {
            number,
            fields,
            superseded: CancellationToken::new(),
            end: EndSignal::default(),
            holders: Mutex::default(),
            next_holder: AtomicU64::new(0),
            blockers: Mutex::default(),
            responses: Mutex::default(),
            released,
        })
    }

    pub fn acquire_login(self: &Arc<Self>, caller: &Arc<Caller>) -> UpstreamLogin {
        let id = self.next_holder.fetch_add(1, Ordering::Relaxed);
        lock(&self.holders).insert(id, Arc::clone(caller));
        UpstreamLogin(Arc::new(LoginHolder { id, version: Arc::clone(self) }))
    }

    /// Returns the number of holders and the oldest one, or `None` if there are none.
    pub fn holder_summary(&self) -> Option<(usize, Arc<Caller>)> {
        let holders = lock(&self.holders);
        holders.values().next().map(|first| (holders.len(), Arc::clone(first)))
    }

    /// Why the oldest holder that has given a reason cannot move.
    pub fn blocker(&self) -> Option<String> {
        lock(&self.blockers).values().next().cloned()
    }

    /// Whether an HTTP upstream accepts this version, if any response has shown that.
    pub fn works_over_http(&self) -> Option<bool> {
        let responses = lock(&self.responses);
        if responses.refusal().is_some() { Some(false) } else { responses.was_accepted().then_some(true) }
    }

    /// Whether this version can be used if the login in `fields` fails. It must be another user at the same servers.
    pub fn is_fallback_for(&self, fields: &UpstreamLoginFields) -> bool {
        self.fields.username != fields.username && self.fields.connection == fields.connection
    }

    pub fn matches(&self, number: u32, fields: &UpstreamLoginFields) -> bool {
        self.number == number && self.fields.iter().eq(fields.iter())
    }
}

impl From<v1::GetSecretResponse> for UpstreamLoginFields {
    fn from(secret: v1::GetSecretResponse) -> Self {
        let v1::GetSecretResponse { username, password, connection, secrets, .. } = secret;
        let secrets = secrets.into_iter().map(|(name, text)| (name, text.into())).collect();
        Self { username, password: password.into(), connection, secrets }
    }
}

impl UpstreamLoginFields {
    fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let password = Some(("password", self.password.expose_secret())).filter(|(_, text)| !text.is_empty());
        let connection = self.connection.iter().map(|(name, text)| (name.as_str(), text.as_str()));
        let secrets = self.secrets.iter().map(|(name, text)| (name.as_str(), text.expose_secret()));
        std::iter::once(("username", self.username.as_str())).chain(password).chain(connection).chain(secrets)
    }
}
