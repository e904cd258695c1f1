//! What a certificate may be used for: its names and its extended key usages.

use std::net::IpAddr;

use provider_sdk::{KeyRights, rights};
use serde_json::json;
use x509_parser::prelude::GeneralName;

use crate::{
    chain::{CertificateChain, parse_checked},
    settings::{CertificateSettings, DOMAINS, USAGES},
};

pub fn describe(chain: &CertificateChain) -> KeyRights {
    let leaf = parse_checked(chain.leaf());
    let names = leaf.subject_alternative_name().ok().flatten().map(|names| &names.value.general_names);
    let names: Vec<_> = names.into_iter().flatten().map(format_name).collect();
    // A certificate without this extension is not limited, and no CA would issue such a successor.
    let usages = leaf.extended_key_usage().ok().flatten().filter(|usage| !usage.value.any).map(|usage| {
        let all = [("server", usage.value.server_auth), ("client", usage.value.client_auth)];
        Vec::from_iter(all.into_iter().filter_map(|(name, is_allowed)| is_allowed.then_some(name)))
    });
    rights::describe([(DOMAINS.name, json!(names)), (USAGES.name, json!(usages))])
}

pub fn declared(settings: &CertificateSettings) -> KeyRights {
    let normalize =
        |name: &String| name.parse::<IpAddr>().map_or_else(|_| name.clone(), |address| address.to_string());
    let names: Vec<_> = settings.domains.iter().map(normalize).collect();
    rights::describe([(DOMAINS.name, json!(names)), (USAGES.name, json!(settings.usages))])
}

fn format_name(name: &GeneralName<'_>) -> String {
    if let GeneralName::DNSName(name) = name {
        return name.to_ascii_lowercase();
    }
    let GeneralName::IPAddress(octets) = name else { return name.to_string() };
    let address = <[u8; 4]>::try_from(*octets)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(*octets).map(IpAddr::from));
    address.map_or_else(|_| name.to_string(), |address| address.to_string())
}
