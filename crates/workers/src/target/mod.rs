//! Targets: the systems whose credentials Revolve rotates. To add a kind, add a folder and a line in [`KINDS`]. A kind has a
//! description, which drives validation and help, and idempotent operations.

#[cfg(feature = "aws")]
pub mod aws_iam;
mod certificate;
pub mod demo;
pub mod exec;
pub mod http;
pub mod ldap;
pub mod manual;
pub mod mysql;
mod network;
mod obstacle;
pub mod postgres;
mod provider;
pub mod rabbitmq;
pub(crate) mod rds_host;
pub mod redis;
mod shell;
mod tls;
mod users;
mod values;

use std::path::{Path, PathBuf};

use model::{
    process::attempt::FailureClass,
    resource::{credential::Strategy, target::Target},
};

pub(crate) use network::is_loopback;
pub use obstacle::{Obstacle, Requirements, Weight, pass};
pub use provider::{
    ClosedSessions, InstallRequest, Place, PlaceKind, Probe, Provider, RetireRequest, Rights,
    TEMPORARY_PREFIX, Temporary, Use, Verification,
};
pub(crate) use tls::{CA_CERT, CA_FILE, TrustedCa, client_config, client_config_as, trusted};

use crate::{
    fault::Fault,
    params::{Description, ParamError},
    secret::Material,
};

/// Every kind of target there is.
pub static KINDS: [&dyn Kind; 9 + cfg!(feature = "aws") as usize] = [
    #[cfg(feature = "aws")]
    &aws_iam::AwsIam,
    &demo::Demo,
    &exec::Exec,
    &http::Http,
    &ldap::Ldap,
    &manual::Manual,
    &mysql::MySql,
    &postgres::Postgres,
    &rabbitmq::RabbitMq,
    &redis::Redis,
];

/// Checks that the administrative login of `target` can replace its own secret by `strategy`.
pub fn check_own_login(target: &Target, strategy: &Strategy, has_value: bool) -> Result<(), String> {
    let kind = kind(&target.provider).map_err(|error| error.to_string())?;
    if kind.capabilities(target).origin == Origin::Issued {
        return Err(
            "this target issues its secrets, and cannot take over its own; rotate it through a second target"
                .into(),
        );
    }
    let user = strategy.successor_of(None);
    let params = crate::params::Params::read(&target.params, kind.description());
    if kind.description().params.iter().any(|param| param.name == "admin_user")
        && let Ok(admin) = params.and_then(|params| params.required("admin_user"))
        && admin != user
    {
        return Err(format!("the administrative user is `{admin}`, not `{user}`"));
    }
    if !has_value {
        return Err(
            "give the present password as `adoptPassword`, so that a failed rotation can return to it".into(),
        );
    }
    // Each Redis server is changed by itself: a failure in between would leave two different passwords.
    if target.provider == "redis" && !matches!(strategy, Strategy::Overlapping { .. }) {
        return Err("Redis needs `strategy: overlapping` for it".into());
    }
    Ok(())
}

pub trait Kind: Send + Sync {
    fn description(&self) -> &'static Description;

    /// Validates a target's parameters and break-glass roles.
    fn check(&self, target: &Target) -> Result<(), ParamError>;

    /// Checks that the strategy can be run at a target.
    fn supports(&self, target: &Target, strategy: &Strategy) -> Result<(), String>;

    fn capabilities(&self, target: &Target) -> Capabilities;

    /// Whether its providers list sessions and rights.
    fn shows_sessions(&self) -> bool {
        false
    }

    /// Whether [`Provider::usage`] sees activity on a session that was opened earlier. If not, a session that was seen once
    /// counts as in use for as long as it is open.
    fn sees_session_activity(&self) -> bool {
        true
    }

    /// Where consumers find a target.
    fn address(&self, target: &Target) -> Result<Address, ParamError>;

    /// The server's own address. A login there proves nothing about another server.
    fn server(&self, target: &Target) -> Result<Address, ParamError> {
        self.address(target)
    }

    /// The servers, as `host:port`, that may take over from the one at [`Kind::address`].
    fn standbys(&self, _: &Target) -> Vec<String> {
        Vec::new()
    }

    /// How many steps one node may take at a target at the same time.
    fn steps_at_once(&self, _: &Target) -> usize {
        usize::MAX
    }

    /// Builds a provider without connecting.
    fn connect(
        &self,
        target: &Target,
        access: Material,
        node: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault>;
}

/// What a target can do, as far as rotations depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities {
    pub origin: Origin,
    /// Whether sessions can be attributed to one of a user's several values.
    pub tells_sessions_apart: bool,
    /// Whether a temporary user ends at its time although no node runs.
    pub ends_by_itself: bool,
}

/// Who makes a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Revolve generates it and commits it before sending it to the target.
    Generated,
    /// The target makes it: one that no version records is taken back.
    Issued,
}

/// Where consumers find a target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Address {
    /// The protocol, such as `postgres`.
    pub engine: String,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub database: Option<String>,
}

/// What a node's own configuration allows its targets and stores.
#[derive(Clone, Debug, Default)]
pub struct NodeSettings {
    /// The folder of the programs that kind `exec` may run; `None` if it is not set.
    pub exec_folder: Option<PathBuf>,
    /// The files, or folders of files, that stores may log in with; any where it is not set.
    pub store_files: Option<Vec<PathBuf>>,
}

impl NodeSettings {
    /// Whether a store may log in with the file.
    pub fn check_store_file(&self, file: &Path) -> Result<(), Fault> {
        let Some(allowed) = &self.store_files else { return Ok(()) };
        // A symlink or `..` may escape the folder. The reader reports a missing file.
        let Ok(place) = file.canonicalize() else { return Ok(()) };
        let is_allowed = |it: &PathBuf| it.canonicalize().is_ok_and(|it| place.starts_with(it));
        if allowed.iter().any(is_allowed) {
            return Ok(());
        }
        let file = file.display();
        Err(Fault::permanent(format!(
            "this node lets no store read `{file}`: `store_files` of its configuration says which"
        )))
    }
}

pub fn kind(name: &str) -> Result<&'static dyn Kind, ParamError> {
    let found = KINDS.into_iter().find(|kind| kind.description().name == name);
    found.ok_or_else(|| ParamError::UnknownKind {
        given: name.to_owned(),
        known: KINDS.map(|kind| kind.description().name).join(", "),
    })
}

/// Builds a provider without connecting.
pub fn connect(
    target: &Target,
    access: Option<&Material>,
    node: &NodeSettings,
) -> Result<Box<dyn Provider>, Fault> {
    let kind = kind(&target.provider)
        .map_err(|error| Fault::permanent(format!("target `{}`: {error}", target.name)))?;
    match access {
        None if kind.description().needs_access() => {
            let message = format!("target `{}` has no administrative password", target.name);
            Err(Fault::new(FailureClass::WrongCredential, message))
        }
        access => kind.connect(target, access.cloned().unwrap_or_default(), node),
    }
}

/// Refuses to retire or disconnect the administrative user, unless it keeps another password. `is_admin` recognizes its name.
fn protect_admin(request: &RetireRequest<'_>, is_admin: impl Fn(&str) -> bool) -> Result<(), Fault> {
    let name = &request.login.principal;
    if is_admin(name) && !request.survivor.is_some_and(|survivor| is_admin(&survivor.principal)) {
        return Err(Fault::permanent(format!(
            "`{name}` is the administrative user and cannot end itself: give the target another `admin_user` first"
        )));
    }
    Ok(())
}

/// A validated parameter can still be rejected by a different build.
fn refused(target: &Target, error: &ParamError) -> Fault {
    Fault::permanent(format!("target `{}`: {error}", target.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_log_in_with_the_files_that_a_node_allows() {
        let folder = tempfile::tempdir().unwrap();
        let place = |name: &str| folder.path().join(name);
        std::fs::create_dir(place("tokens")).unwrap();
        for file in ["tokens/a", "root.key"] {
            std::fs::write(place(file), "x").unwrap();
        }
        std::os::unix::fs::symlink(place("root.key"), place("tokens/b")).unwrap();
        let allowed = |node: &NodeSettings, file: &str| node.check_store_file(&place(file)).is_ok();
        assert!(allowed(&NodeSettings::default(), "root.key"));
        let node = NodeSettings { store_files: Some(vec![place("tokens")]), ..NodeSettings::default() };
        assert!(allowed(&node, "tokens/a") && !allowed(&node, "root.key"));
        assert!(!allowed(&node, "tokens/../root.key") && !allowed(&node, "tokens/b"), "nor by a detour");
    }
}
