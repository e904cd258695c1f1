//! The operations of a target. [`Provider`] has the five that every target needs, and [`optional`] has the others. A
//! target consists of places that accept logins, such as a primary and its replicas. An operation acts at every place
//! that is reachable.

pub mod optional;

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
pub use types::target::TEMPORARY_PREFIX;
use types::{
    observation::{FailureClass, Liveness},
    permissions::LeasePermissions,
    target::SecretPolicy,
    time::Time,
};

use self::optional::{AccountControl, Inspector, KeyIssuer, TemporaryUsers, Topology, Unsupported};
use crate::{Fault, Login, Password, PreflightIssue, Requirements, preflight::fail_if_blocking};

/// Consecutive logins, each on a new connection, that must succeed before a version counts as verified.
const VERIFY_LOGIN_COUNT: u32 = 2;

/// Starts the message of [`Probe::lagging`]. Nodes and workers of release 0.4 recognize the lag by it.
const LAGGING_PREFIX: &str = "the change has not been replicated there yet";

/// The result of a login attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Probe {
    /// The login succeeded and the session was usable.
    Live,
    /// The password was accepted, so the credential is valid, but the server opened no session. Holds the reason.
    Admitted(String),
    Refused(String),
    /// The attempt failed without showing whether the login works.
    Unknown(Fault),
    /// The login can never be tested from this node, for example because the account is restricted to another network.
    /// Holds the reason.
    #[serde(rename = "Unasked")]
    Untestable(String),
}

impl Probe {
    /// A replica refuses a login that it will accept once it has caught up. This is not a separate variant, because
    /// nodes and workers of the previous release could not deserialize it.
    #[must_use]
    pub fn lagging(reason: &str) -> Self {
        let fault = Fault::unreachable(format!("{LAGGING_PREFIX}: {reason}"));
        Self::Unknown(Fault { cause: Some(crate::FaultCause::ReplicaLag), ..fault })
    }

    #[must_use]
    pub fn is_lagging(&self) -> bool {
        let Self::Unknown(fault) = self else { return false };
        match fault.cause {
            Some(cause) => cause == crate::FaultCause::ReplicaLag,
            // Fallback for released nodes: a worker of release 0.4 sends no cause.
            None => fault.message.starts_with(LAGGING_PREFIX),
        }
    }

    #[must_use]
    pub const fn is_accepted(&self) -> bool {
        matches!(self, Self::Live | Self::Admitted(_))
    }

    #[must_use]
    pub const fn liveness(&self) -> Liveness {
        match self {
            Self::Live | Self::Admitted(_) => Liveness::Live,
            Self::Refused(_) => Liveness::Refused,
            Self::Unknown(_) | Self::Untestable(_) => Liveness::Unknown,
        }
    }
}

/// Where logins of a target are accepted: a server, an account, or the address that consumers are given.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetPlace {
    /// The display name, such as `db-2:5432` or `app@10.%`. [`Topology::probe_everywhere`] uses the same names.
    pub name: String,
    pub kind: PlaceKind,
    /// Why the place is currently unavailable, for display.
    #[serde(rename = "hindrance")]
    pub unavailable_reason: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlaceKind {
    Server,
    Account,
    /// Where consumers connect, such as a pooler.
    ForConsumers,
}

impl PlaceKind {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Account => "account",
            Self::ForConsumers => "for consumers",
        }
    }
}

/// A request to make a target accept a new value.
#[derive(Clone, Copy, Debug)]
pub struct InstallRequest<'a> {
    pub login: &'a Login,
    /// The value in use. If an account can have several values, this one keeps working alongside the new one.
    pub current: Option<&'a Login>,
    /// If passwords expire at the target, the new one must stay valid until this time.
    pub needed_until: Time,
    /// No login works now, so skip unreachable places. Otherwise they fail the install before anything changes.
    pub is_urgent: bool,
    /// Whether to add the value to the account's existing ones, at a target that can also replace them.
    pub overlaps: bool,
}

impl<'a> InstallRequest<'a> {
    /// A request for an account without a known current value.
    #[must_use]
    pub const fn initial(login: &'a Login) -> Self {
        Self { login, current: None, needed_until: Time(0), is_urgent: false, overlaps: false }
    }
}

/// A login that was proven to work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// A summary of the check, for display.
    pub note: String,
    /// The result at each place, if there are several. Places that must accept the login were tried first.
    pub places: Vec<(String, Probe)>,
}

impl From<String> for Verification {
    fn from(note: String) -> Self {
        Self { note, places: Vec::new() }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedSessions {
    pub count: u64,
    /// The places that did not respond, each with the reason. Sessions may still be open there.
    pub missed: Vec<(String, String)>,
    /// Whether the target logs the sessions out at their next command, and cannot count them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_uncounted: bool,
    /// Whether the user's sessions were left open, because they cannot be told from those of its new password.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_spared: bool,
}

impl ClosedSessions {
    pub fn record_missed(&mut self, place: String, fault: &Fault) {
        let reason = fault.message_without_place(&place).to_owned();
        self.missed.push((place, reason));
    }
}

/// Sums the results of closing sessions at each place.
impl FromIterator<(String, Result<u64, Fault>)> for ClosedSessions {
    fn from_iter<I: IntoIterator<Item = (String, Result<u64, Fault>)>>(results: I) -> Self {
        let mut closed = Self::default();
        for (place, result) in results {
            match result {
                Ok(count) => closed.count += count,
                Err(fault) => closed.record_missed(place, &fault),
            }
        }
        closed
    }
}

impl From<u64> for ClosedSessions {
    fn from(count: u64) -> Self {
        Self { count, ..Self::default() }
    }
}

/// Whether a login has been used since a given time. The serialized names are those that released workers send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginActivity {
    /// The target does not report this, or not for a single login.
    #[serde(rename = "Untold")]
    Unsupported,
    #[serde(rename = "Unseen")]
    Idle,
    /// Holds a description of the clients for display: addresses, application names and counts.
    #[serde(rename = "Seen")]
    Active(String),
}

impl LoginActivity {
    /// Combines the answers of a target's servers. A login is idle only if every server says so.
    pub fn merge(results: impl IntoIterator<Item = Result<Self, Fault>>) -> Result<Self, Fault> {
        let (mut clients, mut others, mut faults) = (Vec::new(), Vec::new(), Vec::new());
        for result in results {
            match result {
                Ok(Self::Active(client)) => clients.push(client),
                Ok(other) => others.push(other),
                Err(fault) => faults.push(fault),
            }
        }
        // An outage must not hide the fault of a server that is up.
        match faults.into_iter().min_by_key(|fault| fault.class == FailureClass::Unreachable) {
            _ if !clients.is_empty() => Ok(Self::Active(clients.join(", "))),
            Some(fault) if others.is_empty() => Err(fault),
            Some(fault) => Err(fault.with_cause(crate::FaultCause::PartlyObserved)),
            None if others.is_empty() || others.contains(&Self::Unsupported) => Ok(Self::Unsupported),
            None => Ok(Self::Idle),
        }
    }

    /// Adds `gap`, which says why the clients of one place were not seen, to the result at the other places.
    pub fn with_hidden_clients(result: Result<Self, Fault>, gap: Fault) -> Result<Self, Fault> {
        let gap = gap.with_cause(crate::FaultCause::HiddenClients);
        match result {
            Ok(Self::Idle) => Err(gap),
            Ok(activity @ (Self::Active(_) | Self::Unsupported)) => Ok(activity),
            // A rotation may go on without a server that is down, which must not end its wait for the gap.
            Err(fault) if fault.class == FailureClass::Unreachable && gap.class.is_transient() => {
                Err(gap.with_advice(&fault.message))
            }
            Err(fault) => Err(fault.with_advice(&gap.message)),
        }
    }
}

/// The privileges of users and roles, by name. Each string is one privilege, and never contains a password hash.
pub type RightsByName = BTreeMap<String, BTreeSet<String>>;

/// A request to retire a login or to close its sessions.
#[derive(Clone, Copy, Debug)]
pub struct RetireRequest<'a> {
    /// The login to retire.
    pub login: &'a Login,
    /// The login of the same credential that must keep working, if any. After a rotation, this is the new login.
    pub survivor: Option<&'a Login>,
}

/// A user that expires.
#[derive(Clone, Debug)]
pub struct TemporaryUser {
    /// Its name begins with [`TEMPORARY_PREFIX`].
    pub login: Login,
    /// The role that the user becomes a member of, unless `permissions` is set.
    pub role: String,
    /// The user's exact permissions (`may` in a lease template), instead of a role.
    pub permissions: Option<LeasePermissions>,
    /// The target itself refuses the login from then on, as a second safeguard.
    pub valid_until: Time,
}

/// The operations that every target has. All are idempotent and run under the caller's deadline. None may rely on
/// state that an earlier call left in the provider, because different remote workers may perform them.
#[async_trait]
pub trait Provider: Send + Sync {
    /// Lists unmet requirements. Changes nothing.
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault>;

    /// Makes the target accept a login. Returns a note for users.
    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault>;

    /// Attempts a login on a connection of its own.
    async fn probe(&self, login: &Login) -> Probe;

    /// Makes the target refuse a login from now on. Open sessions are not closed. Fails only if no place responds:
    /// [`Topology::probe_everywhere`] finds the places that were missed.
    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault>;

    /// Severs a login: closes its sessions at each place that responds, and returns once they are gone.
    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault>;

    /// Runs at the start of an install, and fails if a requirement is not met. It changes no login, but may prepare an
    /// idle user if the target's declaration allows that.
    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        fail_if_blocking(&self.check(requirements).await?)
    }

    /// Proves that `login` is accepted and that a wrong password is not.
    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        verify(self, login).await.map(Verification::from)
    }

    fn accounts(&self) -> &dyn AccountControl {
        &Unsupported
    }

    fn inspector(&self) -> &dyn Inspector {
        &Unsupported
    }

    fn issuer(&self) -> &dyn KeyIssuer {
        &Unsupported
    }

    fn temporary_users(&self) -> &dyn TemporaryUsers {
        &Unsupported
    }

    /// `None` if the target is a single place.
    fn topology(&self) -> Option<&dyn Topology> {
        None
    }
}

/// The operations of [`Topology`] for any target. One that has no topology is a single place without a name.
impl dyn Provider + '_ {
    pub async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        match self.topology() {
            Some(topology) => topology.places().await,
            None => Ok(Vec::new()),
        }
    }

    pub async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        match self.topology() {
            Some(topology) => topology.probe_everywhere(login).await,
            None => vec![(String::new(), self.probe(login).await)],
        }
    }

    pub async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        self.topology()?.probe_for_consumers(login).await
    }

    pub async fn sever_at(
        &self,
        request: &RetireRequest<'_>,
        places: &[String],
    ) -> Result<ClosedSessions, Fault> {
        match self.topology() {
            Some(topology) => topology.sever_at(request, places).await,
            None => self.sever(request).await,
        }
    }
}

/// Concatenates the lists that several servers returned. Fails only if all servers failed. Prefer
/// [`crate::PartialRead::merge`], which keeps the failure of a single server.
pub fn merge_server_lists<T>(
    responses: impl IntoIterator<Item = Result<Vec<T>, Fault>>,
) -> Result<Vec<T>, Fault> {
    let (lists, faults): (Vec<_>, Vec<_>) = responses.into_iter().partition(Result::is_ok);
    match faults.into_iter().next() {
        Some(fault) if lists.is_empty() => fault,
        Some(_) | None => Ok(lists.into_iter().flatten().flatten().collect()),
    }
}

#[must_use]
pub fn unknown_password_fault() -> Fault {
    Fault::permanent("this target can only revoke passwords that Revolve knows")
}

/// Disables a user at a target where [`Provider::retire`] without a survivor revokes all of the user's passwords.
pub async fn close_user(provider: &dyn Provider, stand_in: &Login, is_admin: bool) -> Result<String, Fault> {
    if is_admin {
        return Err(Fault::permanent("it is the administrative user and cannot revoke its own login"));
    }
    provider.retire(&RetireRequest { login: stand_in, survivor: None }).await
}

/// Logs in several times on new connections, then once with a wrong password, because a target that accepts any
/// password proves nothing. A password also counts as verified if it is accepted but the server opens no session.
pub async fn verify<P: Provider + ?Sized>(provider: &P, login: &Login) -> Result<String, Fault> {
    let name = &login.principal;
    // A temporary user has no earlier password that a server might still be using.
    let login_count = if name.starts_with(TEMPORARY_PREFIX) { 1 } else { VERIFY_LOGIN_COUNT };
    let mut no_session_reason = None;
    for _ in 0..login_count {
        no_session_reason = require_accepted(name, provider.probe(login).await)?.or(no_session_reason);
    }
    check_wrong_password_refused(provider, login).await?;
    Ok(match no_session_reason {
        None if login_count == 1 => format!("`{name}` logged in; a wrong password was refused"),
        None => format!("`{name}` logged in {login_count} times; a wrong password was refused"),
        Some(reason) => format!(
            "the password of `{name}` was accepted and a wrong one refused, though it was given no session: {reason}"
        ),
    })
}

/// Fails unless the password of `name` was accepted. If the server opened no session, returns the reason.
pub fn require_accepted(name: &str, probe: Probe) -> Result<Option<String>, Fault> {
    match probe {
        Probe::Live => Ok(None),
        Probe::Admitted(reason) => Ok(Some(reason)),
        // A replica or a cache in between may lag behind, so a retry can succeed.
        Probe::Refused(reason) => Err(Fault::retryable(format!("`{name}` is refused: {reason}"))),
        Probe::Unknown(fault) => Err(fault),
        Probe::Untestable(reason) => Err(Fault::permanent(format!("`{name}` cannot be tested: {reason}"))),
    }
}

/// Checks that the target rejects a wrong password.
pub async fn check_wrong_password_refused<P: Provider + ?Sized>(
    provider: &P,
    login: &Login,
) -> Result<(), Fault> {
    let name = &login.principal;
    let wrong_login =
        Login::new(name, login.material.with_all_replaced(&Password::generate(&SecretPolicy::default())));
    match provider.probe(&wrong_login).await {
        Probe::Refused(_) => Ok(()),
        Probe::Live | Probe::Admitted(_) => Err(Fault::permanent(format!(
            "the target accepts any password for `{name}`, so changing its password would prove nothing"
        ))),
        Probe::Unknown(fault) if fault.class == FailureClass::RejectedByTarget => {
            Err(fault
                .with_context("the response to a deliberately wrong password does not count as `refused`"))
        }
        Probe::Unknown(fault) => Err(fault),
        Probe::Untestable(reason) => Err(Fault::permanent(format!("`{name}` cannot be tested: {reason}"))),
    }
}
