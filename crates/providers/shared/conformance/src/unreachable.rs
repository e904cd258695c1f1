//! Derives a target that cannot be reached.

use std::net::Ipv4Addr;

use model::resource::target::Target;
use provider_sdk::{params::Requiredness, target::find_target_kind};

/// Points the target's `port` and URLs at a closed loopback port. Returns `None` if it has neither.
pub(crate) fn with_closed_port(target: &Target, closed_port: u16) -> Option<Target> {
    let mut unreachable = target.clone();
    let definitions =
        find_target_kind(&target.provider).map(|kind| kind.description().params).unwrap_or_default();
    let defaults = definitions.iter().filter_map(|param| match param.requiredness {
        Requiredness::Default(value) => Some((param.name, value)),
        Requiredness::Required | Requiredness::Optional => None,
    });
    let declared = target.params.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    for (name, url) in defaults.chain(declared).filter(|(name, _)| name.ends_with("url")) {
        let Some((scheme, rest)) = url.split_once("://") else { continue };
        let path = rest.find('/').map_or("", |start| &rest[start..]);
        unreachable
            .params
            .insert(name.to_owned(), format!("{scheme}://{}:{closed_port}{path}", Ipv4Addr::LOCALHOST));
    }
    if let Some(port) = unreachable.params.get_mut("port") {
        *port = closed_port.to_string();
    }
    if unreachable == *target {
        return None;
    }
    // These parameters would let the provider reach the target's other servers.
    for name in ["endpoints", "sentinels", "standbys"] {
        unreachable.params.remove(name);
    }
    if let Some(host) = unreachable.params.get_mut("host") {
        *host = Ipv4Addr::LOCALHOST.to_string();
    }
    Some(unreachable)
}
