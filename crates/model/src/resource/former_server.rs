//! Servers that a target pointed to before its address changed. They may still accept the logins of that time, so
//! those logins are also retired and probed there.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    level::Level,
    name::{NetworkName, TargetName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::{credential::VersionState, target::Target},
    table::Row,
    time::Time,
};

/// The parameter of a target that consists of independent hosts.
const HOSTS_PARAM: &str = "hosts";
/// The file in which those hosts keep the keys.
const KEY_FILE_PARAM: &str = "authorized_keys_file";
const DEFAULT_KEY_FILE: &str = ".ssh/authorized_keys";

/// The former servers of one target, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerServers(Vec<FormerServer>);

impl Row for FormerServers {
    type Key = TargetName;
    const TAG: u8 = 181;
    const SINCE: Level = Level::FOURTH;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerServer {
    /// `host:port`, the host of a URL, or a comma-separated list of hosts.
    pub address: String,
    /// The target's parameters at that time.
    pub params: BTreeMap<String, String>,
    pub network: Option<NetworkName>,
    /// When the target's address changed. Logins created later never existed on this server.
    pub until: Time,
    /// False once the target was given another administrative secret, which must not be sent to this server.
    pub has_same_access: bool,
}

/// Declares that the former servers of a target no longer exist, or that their logins no longer matter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetOldServers {
    pub name: TargetName,
    pub reason: String,
}

impl Apply for ForgetOldServers {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("target/{}", self.name)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Shared("a target")]
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        state.require_target(&self.name)?;
        let removed = state.resource.former_servers.remove(&self.name);
        Ok(if removed.is_some() { CommandEffect::Changed } else { CommandEffect::Unchanged })
    }
}

impl State {
    /// Returns the former servers of a target that may still accept a login created at `created`.
    pub fn former_servers_of<'a>(
        &'a self,
        target: &TargetName,
        created: Time,
    ) -> impl Iterator<Item = &'a FormerServer> + use<'a> {
        let servers = self.former_servers().get(target).into_iter().flat_map(|servers| &servers.0);
        servers.filter(move |server| created <= server.until)
    }

    /// Returns the creation time of the oldest version or grant at a target whose secret has not been destroyed.
    #[must_use]
    pub fn oldest_login_at(&self, target: &TargetName) -> Option<Time> {
        let versions = self.index.credentials_at(target).flat_map(|name| self.versions_of(name));
        let versions = versions
            .filter(|version| version.state != VersionState::Destroyed)
            .map(|version| version.created);
        let grants = self.grants().values().filter(|grant| grant.target == *target && grant.sealed.is_some());
        versions.chain(grants.map(|grant| grant.requested)).min()
    }

    /// Records the server of `old` as a former server if `new` has a different address, or fewer hosts.
    pub(super) fn record_target_move(&mut self, old: &Target, new: &Target) -> Result<(), Refusal> {
        // Former servers are recorded from level 4 on.
        if self.level() < Level::FOURTH {
            return Ok(());
        }
        let left_server = if old.is_manual() { None } else { server_left_by(old, new, self.level()) };
        if left_server.is_none() && !self.former_servers().contains(&old.name) {
            return Ok(());
        }
        let new_address = server_address(new);
        let oldest = self.oldest_login_at(&old.name).unwrap_or(Time::MAX);
        let mut servers: Vec<FormerServer> = self
            .former_servers_of(&old.name, oldest)
            .filter(|server| server.address != new_address)
            .cloned()
            .collect();
        let has_logins = oldest <= self.now();
        if has_logins && let Some((address, params)) = left_server {
            servers.retain(|server| server.address != address);
            servers.push(FormerServer {
                address,
                params,
                network: old.network.clone(),
                until: self.now(),
                has_same_access: true,
            });
        }
        if servers.len() > caps::MAX_FORMER_SERVERS {
            let message = format!(
                "target `{0}` has logins on {1} former servers: rotate them, or run `revolve target forget-old-servers {0}`",
                old.name,
                caps::MAX_FORMER_SERVERS
            );
            return refuse(Code::InUse, message);
        }
        for server in &mut servers {
            server.has_same_access &= old.admin == new.admin;
        }
        if servers.is_empty() {
            self.resource.former_servers.remove(&old.name);
        } else {
            self.resource.former_servers.put(old.name.clone(), FormerServers(servers));
        }
        Ok(())
    }
}

/// Returns the server's address, regardless of the network through which it is reached.
fn server_address(target: &Target) -> String {
    if let Some(url) = target.params.get("url") {
        // The host and port are the third part of `scheme://host:port/path`.
        return url.split('/').nth(2).unwrap_or(url).to_lowercase();
    }
    // Most parameters of a web service, such as a key's scopes, do not lead to another server.
    let profile = target.profile.filter(|profile| !profile.is_identified_by_params);
    let (_, host, port) = Target { network: None, profile, ..target.clone() }.server_key();
    if port.is_empty() { host } else { format!("{host}:{port}") }
}

/// Returns the address and parameters of the server, key file or hosts that `target` uses and `new` no longer does.
fn server_left_by(target: &Target, new: &Target, level: Level) -> Option<(String, BTreeMap<String, String>)> {
    let (address, mut params) = (server_address(target), target.params.clone());
    if address != server_address(new) {
        return Some((address, params));
    }
    // The hosts may go on reading the former file.
    let has_other_key_file = params.get(KEY_FILE_PARAM) != new.params.get(KEY_FILE_PARAM);
    if level >= Level::FIFTH && has_other_key_file {
        let default = if level < Level::SIXTH { "the default file" } else { DEFAULT_KEY_FILE };
        let file = params.get(KEY_FILE_PARAM).map_or(default, String::as_str);
        return Some((format!("{} ({file})", Vec::from_iter(listed_hosts(target)).join(",")), params));
    }
    let is_removed = |host: &&str| !listed_hosts(new).any(|kept| kept.eq_ignore_ascii_case(host));
    let removed = listed_hosts(target).filter(is_removed).collect::<Vec<_>>().join(",");
    params.insert(HOSTS_PARAM.to_owned(), removed.clone());
    (!removed.is_empty()).then_some((removed, params))
}

fn listed_hosts(target: &Target) -> impl Iterator<Item = &str> {
    let hosts = target.params.get(HOSTS_PARAM).into_iter().flat_map(|hosts| hosts.split(','));
    hosts.map(str::trim).filter(|host| !host.is_empty())
}
