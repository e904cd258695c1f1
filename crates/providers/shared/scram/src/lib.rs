//! What the MongoDB and Kafka providers share. Both are clusters that replicate their users, where a user has one
//! password and logs in with SCRAM.

mod connection;
mod provider;
mod sasl;

use async_trait::async_trait;
pub use connection::{Connection, Connector};
pub use provider::ScramProvider;
use provider_sdk::{
    Capabilities, Fault, Login, PreflightIssue, ValueOrigin,
    network::Endpoint,
    params::ParamError,
    target::{AccountNameError, StrategyError},
};
pub use sasl::{ScramExchange, ScramMechanism};
use types::{strategy::Strategy, target::Target};

pub const CAPABILITIES: Capabilities =
    Capabilities { origin: ValueOrigin::Generated, distinguishes_sessions: false, expires_users: false };

/// The operations from which [`ScramProvider`] is built. A refused login is a [`Fault::wrong_credential`].
#[async_trait]
pub trait ScramCluster: Send + Sync {
    fn connector(&self) -> &Connector;

    /// Lists the servers that accept logins, including those that are down.
    async fn list_members(&self, admin: &Login) -> Result<Vec<ClusterMember>, Fault>;

    /// Logs in where a change is visible first. This must work without the administrative login.
    async fn try_login(&self, login: &Login) -> Result<(), Fault>;

    async fn try_login_at(&self, server: &Endpoint, login: &Login) -> Result<(), Fault>;

    /// Checks the administrative user's rights, and that `users` exist and can replace each other.
    async fn check_users(&self, users: &[&str]) -> Result<Vec<PreflightIssue>, Fault>;

    /// Returns `false` if the user does not exist.
    async fn set_password(&self, login: &Login) -> Result<bool, Fault>;

    /// Like `set_password`, for a password that is not kept. Also leaves a mark by which `is_enabled` recognizes it.
    async fn disable(&self, discarded: &Login) -> Result<bool, Fault>;

    /// Whether the user has any password but the one from `disable`.
    async fn is_enabled(&self, user: &str) -> Result<bool, Fault>;

    /// Logs out the user's connections at all members, and returns whether the cluster allows that.
    async fn log_out(&self, user: &str) -> Result<bool, Fault>;

    /// Describes what happens to the open connections of a retired login. `None` if they can be logged out.
    async fn describe_open_connections(&self) -> Result<Option<String>, Fault>;
}

pub struct ClusterMember {
    pub endpoint: Endpoint,
    /// Applications do not connect to it, so a rotation does not wait for it to learn a password.
    pub is_hidden: bool,
    /// A change survives a failover only once most of the voters have it.
    pub is_voter: bool,
}

impl From<Endpoint> for ClusterMember {
    fn from(endpoint: Endpoint) -> Self {
        Self { endpoint, is_hidden: false, is_voter: false }
    }
}

/// Checks a strategy for `account`, a noun phrase such as "a Kafka user".
pub fn check_strategy(strategy: &Strategy, account: &'static str) -> Result<(), StrategyError> {
    match strategy {
        Strategy::Overlapping { .. } => Err(StrategyError::OnePassword { account }),
        Strategy::AlternatingUsers { usernames: [first, second] } if first == second => {
            Err(StrategyError::SameUserTwice { noun: "users", name: first.clone() })
        }
        Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } => {
            let is_invalid = |name: &&str| name.is_empty() || name.contains(char::is_control);
            strategy.usernames().into_iter().find(is_invalid).map_or(Ok(()), |name| {
                Err(AccountNameError::invalid(name, account, "it must be printable text").into())
            })
        }
    }
}

pub fn reject_break_glass_roles(target: &Target) -> Result<(), ParamError> {
    if target.break_glass_roles.is_empty() {
        return Ok(());
    }
    Err(ParamError::invalid(
        "breakGlassRoles",
        "this kind of target has no temporary users: remove the roles",
    ))
}
