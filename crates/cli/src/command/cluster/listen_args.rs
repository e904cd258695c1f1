//! Address and systemd flags shared by `cluster init` and `cluster join`.

use std::{
    io,
    net::SocketAddr,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use crate::{environment::env_variable, exit::CommandError};

/// Where the systemd unit expects the configuration.
pub const SYSTEMD_CONFIG_DIR: &str = "/etc/revolve";
const SYSTEMD_CONFIG_FILE: &str = "node.toml";
/// The node's data directory under systemd, unless `REVOLVE_DATA` is set.
const SYSTEMD_DATA_DIR: &str = "/var/lib/revolve";

/// The listen and advertised addresses of a new node.
#[derive(Debug, clap::Args)]
pub struct ListenArgs {
    /// Prepare the node for `systemctl enable --now revolve`
    #[arg(long, requires = "advertise")]
    pub systemd: bool,
    /// Listen address for clients
    #[arg(
        long,
        value_name = "IP:PORT",
        default_value = "127.0.0.1:7800",
        default_value_if("systemd", "true", "0.0.0.0:7800")
    )]
    pub listen_client: SocketAddr,
    /// Listen address for other nodes
    #[arg(
        long,
        value_name = "IP:PORT",
        default_value = "127.0.0.1:7801",
        default_value_if("systemd", "true", "0.0.0.0:7801")
    )]
    pub listen_peer: SocketAddr,
    /// Name or IP at which clients and other nodes reach this host [default: the listen addresses]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
}

impl ListenArgs {
    /// Returns the node's data directory if `--systemd` is set.
    pub fn systemd_data_dir(&self) -> Option<PathBuf> {
        self.systemd
            .then(|| env_variable("REVOLVE_DATA").unwrap_or_else(|| SYSTEMD_DATA_DIR.to_owned()).into())
    }

    /// With `--systemd`, symlinks the configuration to the name that the unit expects.
    pub fn link_systemd_config(&self, configuration: &Path) -> io::Result<()> {
        let (Some(dir), Some(name)) = (configuration.parent(), configuration.file_name()) else {
            return Ok(());
        };
        if self.systemd { symlink(name, dir.join(SYSTEMD_CONFIG_FILE)) } else { Ok(()) }
    }

    /// Returns the command that starts the node.
    pub fn start_command(&self, configuration: &Path) -> String {
        if self.systemd {
            return "systemctl enable --now revolve".to_owned();
        }
        format!("revolve server --config {}", configuration.display())
    }

    /// Returns the address advertised to clients, if `--advertise` is set.
    pub fn client_address(&self) -> Option<String> {
        self.advertise.as_deref().map(|host| with_port(host, self.listen_client.port()))
    }

    /// Returns the address at which the other nodes reach this one.
    pub fn peer_address(&self) -> Result<String, CommandError> {
        match &self.advertise {
            Some(host) => Ok(with_port(host, self.listen_peer.port())),
            None if self.listen_peer.ip().is_unspecified() => Err(CommandError::usage(
                format!("the other nodes cannot reach this one at {}", self.listen_peer),
                "set --advertise to a name or IP that they can reach",
            )),
            None => Ok(self.listen_peer.to_string()),
        }
    }
}

fn with_port(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listen_args(peer: &str, advertise: Option<&str>) -> ListenArgs {
        ListenArgs {
            systemd: false,
            listen_client: "127.0.0.1:7800".parse().unwrap(),
            listen_peer: peer.parse().unwrap(),
            advertise: advertise.map(str::to_owned),
        }
    }

    #[test]
    fn advertised_addresses_follow_from_the_flags() {
        let address = |peer, advertise| listen_args(peer, advertise).peer_address().ok();
        assert_eq!(address("10.0.0.4:7801", None).unwrap(), "10.0.0.4:7801");
        assert_eq!(address("0.0.0.0:7801", Some("node-4.example")).unwrap(), "node-4.example:7801");
        assert_eq!(address("[::]:7801", Some("fd00::4")).unwrap(), "[fd00::4]:7801");
        assert_eq!(address("0.0.0.0:7801", None), None);
        assert_eq!(listen_args("[::]:1", Some("a")).client_address().unwrap(), "a:7800");
        assert_eq!(listen_args("[::]:1", None).client_address(), None);
    }
}
