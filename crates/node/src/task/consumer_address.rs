//! Overrides a target's parameters with a credential's own database and consumer address.

use document::FieldError;
use model::resource::{credential::ConsumerAddress, target::Target};

/// The parameters that can name the database for consumers, in order of preference.
const DATABASE_PARAMS: [&str; 3] = ["consumer_database", "database", "vhost"];

/// Fails if the target's kind has no parameter for a part of the address.
pub(crate) fn apply_consumer_address(
    target: &Target,
    address: Option<&ConsumerAddress>,
) -> Result<Target, FieldError> {
    let mut target = target.clone();
    let (Some(address), Ok(kind)) = (address, provider_sdk::target::find_target_kind(&target.provider))
    else {
        return Ok(target);
    };
    let port = if address.port == 0 { String::new() } else { address.port.to_string() };
    let parts: [(&str, &[&str], &String); 3] = [
        ("database", &DATABASE_PARAMS, &address.database),
        ("consumerHost", &["consumer_host"], &address.host),
        ("consumerPort", &["consumer_port"], &port),
    ];
    for (field, candidates, value) in parts.into_iter().filter(|(_, _, value)| !value.is_empty()) {
        let is_known = |name: &&&str| kind.description().params.iter().any(|param| param.name == **name);
        let unsupported =
            || FieldError::new(field, format!("a `{}` target has no such setting", target.provider));
        let param = candidates.iter().find(is_known).ok_or_else(unsupported)?;
        target.params.insert((*param).to_owned(), value.clone());
    }
    Ok(target)
}
