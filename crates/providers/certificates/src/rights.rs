//! What a certificate may be used for: its names, its subject and its extended key usages.

use std::net::IpAddr;

use provider_sdk::{KeyRights, rights};
use serde_json::json;
use x509_parser::{
    objects::{oid_registry, oid2abbrev},
    prelude::{GeneralName, X509Name},
};

use crate::{
    chain::{CertificateChain, parse_checked},
    settings::{CertificateSettings, DOMAINS, USAGES, choose_common_name},
};

const COMMON_NAME: &str = "common_name";
/// The attributes of a subject, other than its common name, by which servers authorize a client.
const CLIENT_ATTRIBUTES: [&str; 7] = ["C", "ST", "L", "O", "OU", "DC", "Email"];

/// The rights of an issued certificate. An aspect that is `None` is left out.
pub fn describe(chain: &CertificateChain, settings: &CertificateSettings) -> KeyRights {
    let leaf = parse_checked(chain.leaf());
    let names = leaf.subject_alternative_name().ok().flatten().map(|names| &names.value.general_names);
    let names: Vec<_> = names.into_iter().flatten().map(format_name).collect();
    // The usages of an unrestricted certificate are left out, because no CA would issue a successor that matches them.
    let usages = leaf.extended_key_usage().ok().flatten().filter(|usage| !usage.value.any).map(|usage| {
        let all = [("server", usage.value.server_auth), ("client", usage.value.client_auth)];
        Vec::from_iter(all.into_iter().filter_map(|(name, is_allowed)| is_allowed.then_some(name)))
    });
    // The subject counts as a right only if both this certificate and new ones can authenticate a client.
    let is_client = usages.as_ref().is_none_or(|usages| usages.contains(&"client"))
        && settings.usages.as_ref().is_none_or(|usages| usages.iter().any(|usage| usage == "client"));
    let client_subject = is_client.then(|| client_attributes(leaf.subject()));
    let common_name = leaf.subject().iter_common_name().find_map(|name| name.as_str().ok());
    let common_name = if settings.requests_common_name { common_name } else { None };
    rights::describe([
        (DOMAINS.name, json!(names)),
        (USAGES.name, json!(usages)),
        (COMMON_NAME, json!(common_name)),
        ("client_subject", json!(client_subject)),
    ])
}

/// The rights that the target's settings request for new certificates.
pub fn declared(settings: &CertificateSettings) -> KeyRights {
    let normalize =
        |name: &String| name.parse::<IpAddr>().map_or_else(|_| name.clone(), |address| address.to_string());
    let names: Vec<_> = settings.domains.iter().map(normalize).collect();
    let common_name =
        if settings.requests_common_name { choose_common_name(&settings.domains) } else { None };
    rights::describe([
        (DOMAINS.name, json!(names)),
        (USAGES.name, json!(settings.usages)),
        (COMMON_NAME, json!(common_name)),
    ])
}

fn client_attributes(subject: &X509Name<'_>) -> Vec<String> {
    let attributes = subject.iter_attributes().filter_map(|attribute| {
        let name = oid2abbrev(attribute.attr_type(), oid_registry()).ok()?;
        let value = String::from_utf8_lossy(attribute.as_slice());
        CLIENT_ATTRIBUTES.contains(&name).then(|| format!("{name}={value}"))
    });
    attributes.collect()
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
