//! The servers that a secret names. Revolve never connects to them, so it can distinguish a pooler from another server only
//! by comparing them with those that the secret named when it was taken over.

use secrecy::{ExposeSecret as _, SecretString};
use serde_json::Value;

use super::{
    Bundle,
    address::{KEPT_KEYS, value_to_text},
    parse_json_object,
};
use crate::{TargetAddress, connection_string::parse_host, secret_document::SecretDocument};

/// Like [`super::IN_PLACE`], but followed by the servers that the secret may name, separated by commas.
pub const IN_PLACE_AT: &str = "in-place at ";
/// Precedes the server in the list of kept keys. Older releases ignore that entry.
const SERVER_MARK: &str = "at=";

#[derive(Debug, Default)]
pub struct SecretServers {
    /// Where the readers of the secret log in.
    pub named: Vec<TargetAddress>,
    /// The servers that were accepted for this secret. Empty if none were recorded.
    pub recorded: Vec<TargetAddress>,
}

/// Formats an address as `host` or `host:port`.
#[must_use]
pub fn server_name(address: &TargetAddress) -> Option<String> {
    let host = address.host.as_deref()?;
    let port = address.port.map(|port| format!(":{port}")).unwrap_or_default();
    Some(if host.contains(':') { format!("[{host}]{port}") } else { format!("{host}{port}") })
}

impl Bundle {
    #[must_use]
    pub fn servers_in(&self, stored: &SecretString) -> SecretServers {
        if self.is_in_place() {
            let sites = SecretDocument::parse(stored.expose_secret())
                .logins_under(&self.login_keys(), &self.address.engine);
            let lists = self.templates.values().filter_map(|source| source.strip_prefix(IN_PLACE_AT));
            return SecretServers {
                named: sites
                    .into_iter()
                    .map(|site| site.address)
                    .filter(|address| address.host.is_some())
                    .collect(),
                recorded: lists.flat_map(|list| list.split(',')).map(parse_host).collect(),
            };
        }
        let fields = parse_json_object(Some(stored));
        let kept = fields.get(KEPT_KEYS).and_then(Value::as_str).unwrap_or_default();
        SecretServers {
            named: parse_server(fields.get("host"), fields.get("port")).into_iter().collect(),
            recorded: kept
                .split(',')
                .filter_map(|entry| entry.trim().strip_prefix(SERVER_MARK))
                .map(parse_host)
                .collect(),
        }
    }

    /// Records the server that is written, so that an edit can be distinguished from a move of the target.
    pub(super) fn server_mark(&self) -> Option<String> {
        let [_, (_, host), (_, port), _] = self.written_address();
        let name = server_name(&parse_server(host.as_ref(), port.as_ref())?)?;
        // Some targets accept any text as a host. A record that reads back differently would block every write.
        let is_readable = !name.contains(',') && server_name(&parse_host(&name)).as_ref() == Some(&name);
        is_readable.then(|| format!("{SERVER_MARK}{name}"))
    }
}

fn parse_server(host: Option<&Value>, port: Option<&Value>) -> Option<TargetAddress> {
    let mut server = parse_host(host?.as_str().filter(|host| !host.is_empty())?);
    server.port = server.port.or_else(|| value_to_text(port?).trim().parse().ok());
    Some(server)
}
