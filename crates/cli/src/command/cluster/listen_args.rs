//! Address and systemd flags shared by `cluster init` and `cluster join`.

use std::{
    io,
    net::{IpAddr, SocketAddr},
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
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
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

    /// Returns a warning if the node advertises a host at which its loopback listeners cannot be reached.
    pub fn loopback_warning(&self) -> Option<String> {
        let host = self.advertise.as_deref()?;
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        if host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.is_loopback()) {
            return None;
        }
        let listeners = [("--listen-client", self.listen_client), ("--listen-peer", self.listen_peer)];
        let (addresses, flags): (Vec<_>, Vec<_>) = listeners
            .into_iter()
            .filter(|(_, address)| address.ip().is_loopback())
            .map(|(flag, address)| (address.to_string(), format!("{flag} 0.0.0.0:{}", address.port())))
            .unzip();
        (!flags.is_empty()).then(|| {
            format!(
                "warning: the node advertises `{host}` but listens on loopback ({}), where other hosts cannot reach it; \
                 change the listen addresses in its configuration file, or start again with {}",
                addresses.join(", "),
                flags.join(" ")
            )
        })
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

/// Refuses a host with a port, because clients and nodes use different ports.
fn parse_host(text: &str) -> anyhow::Result<String> {
    let is_ipv6 = text.trim_matches(['[', ']']).parse::<std::net::Ipv6Addr>().is_ok();
    anyhow::ensure!(
        is_ipv6 || !text.contains(':'),
        "give only the host; the ports are those of the listen addresses"
    );
    Ok(text.to_owned())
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
    fn advertising_another_host_while_listening_on_loopback_is_reported() {
        let warning = |peer, advertise| listen_args(peer, advertise).loopback_warning();
        let both = warning("127.0.0.1:7801", Some("node-1.example")).unwrap();
        assert!(both.ends_with("--listen-client 0.0.0.0:7800 --listen-peer 0.0.0.0:7801"), "{both}");
        assert!(!warning("0.0.0.0:7801", Some("10.0.0.4")).unwrap().contains("--listen-peer"));
        for local in [None, Some("localhost"), Some("127.0.0.2"), Some("::1"), Some("[::1]")] {
            assert_eq!(warning("127.0.0.1:7801", local), None);
        }
        let listen_client = "0.0.0.0:7800".parse().unwrap();
        assert_eq!(
            ListenArgs { listen_client, ..listen_args("[::]:7801", Some("a")) }.loopback_warning(),
            None
        );
    }

    #[test]
    fn an_advertised_host_has_no_port() {
        let accepted = ["node-1", "fd00::1", "[fd00::1]", "node-1:7800", "[fd00::1]:7800"]
            .map(|host| parse_host(host).is_ok());
        assert_eq!(accepted, [true, true, true, false, false]);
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
