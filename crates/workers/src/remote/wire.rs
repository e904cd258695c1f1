//! The JSON forms of the arguments and results of remote calls. Nodes and workers are upgraded separately, so a field must keep its
//! name, and a new field needs a default.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    features::usage::ObservedUsage,
    resource::{credential::Strategy, permissions::LeasePermissions},
    time::{Span, Time},
};
use provider_sdk::{
    ClosedSessions, Fault, InstallRequest, IssueRequest, IssuedKey, KeyRights, Login, LoginActivity,
    Material, Probe, Requirements, RetireRequest, TemporaryUser, Verification,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// An argument as the worker has received it.
pub(super) trait Argument {
    /// What the provider's method takes, or takes a reference to.
    type View<'a>
    where
        Self: 'a;

    fn view(&self) -> Self::View<'_>;

    /// The secrets to redact from messages.
    fn secrets(&self) -> Vec<&Material> {
        Vec::new()
    }
}

/// Passes an [`Argument::View`] by value or by reference, whichever the method takes.
pub(super) trait FromView<'a, T> {
    fn from_view(view: &'a T) -> Self;
}

impl<T: Copy> FromView<'_, T> for T {
    fn from_view(view: &T) -> T {
        *view
    }
}

impl<'a, T> FromView<'a, T> for &'a T {
    fn from_view(view: &'a T) -> &'a T {
        view
    }
}

/// What a provider's method returns. On the wire it is always a `Result`, because any call can fail on its way.
pub(super) trait Response {
    type Sent: Serialize + DeserializeOwned;

    fn into_sent(self) -> Result<Self::Sent, Fault>;

    fn from_sent(sent: Result<Self::Sent, Fault>) -> Self;
}

/// An argument without secrets, which is sent as it is.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Plain<T>(T);

/// Secrets that can be serialized, which [`Material`] itself cannot.
#[derive(Serialize, Deserialize)]
pub(super) struct SentMaterial(#[serde(with = "exposed")] pub(super) Material);

#[derive(Serialize, Deserialize)]
pub(super) struct SentLogin(#[serde(with = "LoginFields")] Login);

#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Vec<SentLogin>", into = "Vec<SentLogin>")]
pub(super) struct SentLogins(Vec<Login>);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Login")]
struct LoginFields {
    principal: String,
    #[serde(with = "exposed")]
    material: Material,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SentRequirements {
    strategy: Option<Strategy>,
    roles: Vec<String>,
    current: Option<SentLogin>,
    lifetime: Option<Span>,
    is_own_login: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    inherited: Option<KeyRights>,
    #[serde(skip_serializing_if = "Option::is_none")]
    started_ago: Option<Span>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verified_age: Option<Span>,
    #[serde(skip_serializing_if = "Option::is_none")]
    candidate: Option<SentLogin>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SentInstall {
    login: SentLogin,
    current: Option<SentLogin>,
    needed_until: Time,
    is_urgent: bool,
    overlaps: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SentIssue {
    account: String,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<SentLogin>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lifetime: Option<Span>,
    #[serde(skip_serializing_if = "Option::is_none")]
    needed_until: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    inherited: Option<KeyRights>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    dropped_roots: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SentIssuedKey {
    principal: String,
    material: SentMaterial,
    expires: Option<Time>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SentRetire {
    login: SentLogin,
    survivor: Option<SentLogin>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SentTemporary {
    login: SentLogin,
    role: String,
    may: Option<LeasePermissions>,
    valid_until: Time,
}

impl Argument for String {
    type View<'a> = &'a str;

    fn view(&self) -> &str {
        self
    }
}

impl Argument for Vec<String> {
    type View<'a> = &'a [String];

    fn view(&self) -> &[String] {
        self
    }
}

impl Argument for Time {
    type View<'a> = Self;

    fn view(&self) -> Self {
        *self
    }
}

impl<T: Clone> From<&T> for Plain<T> {
    fn from(value: &T) -> Self {
        Self(value.clone())
    }
}

impl<T: 'static> Argument for Plain<T> {
    type View<'a> = &'a T;

    fn view(&self) -> &T {
        &self.0
    }
}

impl From<&Login> for SentLogin {
    fn from(login: &Login) -> Self {
        Self(login.clone())
    }
}

impl Argument for SentLogin {
    type View<'a> = &'a Login;

    fn view(&self) -> &Login {
        &self.0
    }

    fn secrets(&self) -> Vec<&Material> {
        vec![&self.0.material]
    }
}

impl From<&[Login]> for SentLogins {
    fn from(logins: &[Login]) -> Self {
        Self(logins.to_vec())
    }
}

impl From<Vec<SentLogin>> for SentLogins {
    fn from(logins: Vec<SentLogin>) -> Self {
        Self(logins.into_iter().map(|login| login.0).collect())
    }
}

impl From<SentLogins> for Vec<SentLogin> {
    fn from(logins: SentLogins) -> Self {
        logins.0.into_iter().map(SentLogin).collect()
    }
}

impl Argument for SentLogins {
    type View<'a> = &'a [Login];

    fn view(&self) -> &[Login] {
        &self.0
    }

    fn secrets(&self) -> Vec<&Material> {
        self.0.iter().map(|login| &login.material).collect()
    }
}

impl From<Requirements<'_>> for SentRequirements {
    fn from(requirements: Requirements<'_>) -> Self {
        let Requirements {
            strategy,
            break_glass_roles,
            current,
            lifetime,
            is_own_login,
            inherited,
            started_ago,
            verified_age,
            candidate,
        } = requirements;
        let (strategy, roles) = (strategy.cloned(), break_glass_roles.to_vec());
        Self {
            strategy,
            roles,
            current: current.map(SentLogin::from),
            lifetime,
            is_own_login,
            inherited: inherited.cloned(),
            started_ago: Some(started_ago).filter(|ago| *ago > Span(0)),
            verified_age,
            candidate: candidate.map(SentLogin::from),
        }
    }
}

impl Argument for SentRequirements {
    type View<'a> = Requirements<'a>;

    fn view(&self) -> Requirements<'_> {
        Requirements {
            strategy: self.strategy.as_ref(),
            break_glass_roles: &self.roles,
            current: self.current.as_ref().map(SentLogin::view),
            lifetime: self.lifetime,
            is_own_login: self.is_own_login,
            inherited: self.inherited.as_ref(),
            started_ago: self.started_ago.unwrap_or_default(),
            verified_age: self.verified_age,
            candidate: self.candidate.as_ref().map(SentLogin::view),
        }
    }

    fn secrets(&self) -> Vec<&Material> {
        self.current.iter().chain(&self.candidate).flat_map(SentLogin::secrets).collect()
    }
}

impl From<&InstallRequest<'_>> for SentInstall {
    fn from(request: &InstallRequest<'_>) -> Self {
        let InstallRequest { login, current, needed_until, is_urgent, overlaps } = *request;
        Self { login: login.into(), current: current.map(SentLogin::from), needed_until, is_urgent, overlaps }
    }
}

impl Argument for SentInstall {
    type View<'a> = InstallRequest<'a>;

    fn view(&self) -> InstallRequest<'_> {
        let Self { ref login, ref current, needed_until, is_urgent, overlaps } = *self;
        let (login, current) = (login.view(), current.as_ref().map(SentLogin::view));
        InstallRequest { login, current, needed_until, is_urgent, overlaps }
    }

    fn secrets(&self) -> Vec<&Material> {
        self.current.iter().chain([&self.login]).flat_map(SentLogin::secrets).collect()
    }
}

impl From<&IssueRequest<'_>> for SentIssue {
    fn from(request: &IssueRequest<'_>) -> Self {
        let IssueRequest {
            account,
            idempotency_key,
            current,
            lifetime,
            needed_until,
            inherited,
            dropped_roots,
        } = *request;
        let (account, key) = (account.to_owned(), idempotency_key.to_owned());
        Self {
            account,
            key,
            current: current.map(SentLogin::from),
            lifetime,
            needed_until: Some(needed_until),
            inherited: inherited.cloned(),
            dropped_roots: dropped_roots.to_vec(),
        }
    }
}

impl Argument for SentIssue {
    type View<'a> = IssueRequest<'a>;

    fn view(&self) -> IssueRequest<'_> {
        IssueRequest {
            account: &self.account,
            idempotency_key: &self.key,
            current: self.current.as_ref().map(SentLogin::view),
            lifetime: self.lifetime,
            needed_until: self.needed_until.unwrap_or_default(),
            inherited: self.inherited.as_ref(),
            dropped_roots: &self.dropped_roots,
        }
    }

    fn secrets(&self) -> Vec<&Material> {
        self.current.iter().flat_map(SentLogin::secrets).collect()
    }
}

impl From<&RetireRequest<'_>> for SentRetire {
    fn from(request: &RetireRequest<'_>) -> Self {
        Self { login: request.login.into(), survivor: request.survivor.map(SentLogin::from) }
    }
}

impl Argument for SentRetire {
    type View<'a> = RetireRequest<'a>;

    fn view(&self) -> RetireRequest<'_> {
        RetireRequest { login: self.login.view(), survivor: self.survivor.as_ref().map(SentLogin::view) }
    }

    fn secrets(&self) -> Vec<&Material> {
        self.survivor.iter().chain([&self.login]).flat_map(SentLogin::secrets).collect()
    }
}

impl From<&TemporaryUser> for SentTemporary {
    fn from(temporary: &TemporaryUser) -> Self {
        let TemporaryUser { login, role, permissions: may, valid_until } = temporary.clone();
        Self { login: SentLogin(login), role, may, valid_until }
    }
}

impl Argument for SentTemporary {
    type View<'a> = TemporaryUser;

    fn view(&self) -> TemporaryUser {
        let (login, role, may) = (self.login.0.clone(), self.role.clone(), self.may.clone());
        TemporaryUser { login, role, permissions: may, valid_until: self.valid_until }
    }

    fn secrets(&self) -> Vec<&Material> {
        self.login.secrets()
    }
}

/// A result without secrets, which is sent as it is.
pub(super) trait PlainResult: Serialize + DeserializeOwned {}

impl PlainResult for () {}
impl PlainResult for bool {}
impl PlainResult for String {}
impl PlainResult for ClosedSessions {}
impl PlainResult for ObservedUsage {}
impl PlainResult for LoginActivity {}
impl PlainResult for Verification {}
impl<T: Serialize + DeserializeOwned> PlainResult for Option<T> {}
impl<T: Serialize + DeserializeOwned> PlainResult for Vec<T> {}
impl<T: Serialize + DeserializeOwned> PlainResult for BTreeMap<String, T> {}
impl<T: Serialize + DeserializeOwned + Ord> PlainResult for BTreeSet<T> {}

impl<T: PlainResult> Response for Result<T, Fault> {
    type Sent = T;

    fn into_sent(self) -> Self {
        self
    }

    fn from_sent(sent: Self) -> Self {
        sent
    }
}

impl Response for Result<IssuedKey, Fault> {
    type Sent = SentIssuedKey;

    fn into_sent(self) -> Result<SentIssuedKey, Fault> {
        let IssuedKey { login: Login { principal, material }, expires } = self?;
        Ok(SentIssuedKey { principal, material: SentMaterial(material), expires })
    }

    fn from_sent(sent: Result<SentIssuedKey, Fault>) -> Self {
        sent.map(|key| IssuedKey { login: Login::new(key.principal, key.material.0), expires: key.expires })
    }
}

/// Defines the result that an infallible method returns when the remote call fails.
macro_rules! on_failure {
    ($response:ty, $convert:expr) => {
        impl Response for $response {
            type Sent = Self;

            fn into_sent(self) -> Result<Self, Fault> {
                Ok(self)
            }

            fn from_sent(sent: Result<Self, Fault>) -> Self {
                sent.unwrap_or_else($convert)
            }
        }
    };
}

on_failure!(Probe, Probe::Unknown);
on_failure!(Vec<(String, Probe)>, |fault| vec![(String::new(), Probe::Unknown(fault))]);
on_failure!(Option<(String, Probe)>, |fault| Some((String::new(), Probe::Unknown(fault))));
on_failure!((), |fault| tracing::info!(%fault, "failed logins still count at the target"));

/// Serializes a `Material` with its secrets in plain text.
mod exposed {
    use std::collections::BTreeMap;

    use provider_sdk::Material;
    use secrecy::{ExposeSecret as _, SecretString};
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(material: &Material, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(material.iter().map(|(name, secret)| (name, secret.expose_secret())))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Material, D::Error> {
        BTreeMap::<String, SecretString>::deserialize(deserializer).map(Material::new)
    }
}
