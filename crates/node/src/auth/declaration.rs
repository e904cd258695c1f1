//! Validates an identity's authentication settings at `apply`. Rejects settings that could never authenticate a
//! workload: an issuer that nodes may not contact, unreadable keys, or contradictory fields.

use document::FieldError;
use jsonwebtoken::jwk::JwkSet;
use model::resource::identity::{Identity, KeySource, WorkloadAuthentication};
use provider_sdk::http::guard::AddressGuard;

use super::claims::{is_trust_domain, trust_domain};

/// Field paths in errors are relative to `authentication`.
pub fn check_authentication(identity: &Identity, address_guard: &AddressGuard) -> Result<(), FieldError> {
    let Some(auth) = &identity.authentication else { return Ok(()) };
    let source = identity.keys_from.as_deref();
    let has_external_ca = !auth.certificate.is_empty() && (source.is_some() || !auth.authorities.is_empty());
    if has_external_ca && !auth.certificate.starts_with("spiffe://") {
        let problem =
            "must be a SPIFFE ID such as `spiffe://corp/reports` to be verified against `authorities`";
        return Err(FieldError::new("certificate", problem));
    }
    match source {
        Some(source) => check_key_source(auth, source, address_guard),
        None if has_external_ca => tls::build_client_verifier([auth.authorities.as_str()])
            .map(drop)
            .map_err(|_| FieldError::new("authorities", "contains no PEM-encoded CA certificate")),
        None if !auth.certificate.is_empty() => Ok(()),
        None if is_trust_domain(&auth.issuer) && auth.keys.is_empty() => Err(missing_endpoint_error()),
        None => check_issuer(&auth.issuer, &auth.keys, address_guard),
    }
}

pub(crate) fn check_issuer(issuer: &str, keys: &str, address_guard: &AddressGuard) -> Result<(), FieldError> {
    if keys.is_empty() {
        return address_guard.check_url(issuer).map_err(|error| FieldError::new("issuer", error));
    }
    let parsed = serde_json::from_str::<JwkSet>(keys);
    parsed.map(drop).map_err(|_| FieldError::new("keys", r#"is not a JWKS such as {"keys": [...]}"#))
}

fn check_key_source(
    auth: &WorkloadAuthentication,
    source: &KeySource,
    address_guard: &AddressGuard,
) -> Result<(), FieldError> {
    let KeySource { url, ca_file, token_file, spiffe_id } = source;
    let is_spiffe = !auth.certificate.is_empty() || is_trust_domain(&auth.issuer);
    if is_spiffe && url.is_empty() {
        return Err(missing_endpoint_error());
    }
    let is_relative = |file: &str| !file.is_empty() && !file.starts_with('/');
    let has_id = !spiffe_id.is_empty();
    let checks = [
        (
            !auth.keys.is_empty() || !auth.authorities.is_empty(),
            "",
            "replaces `keys` and `authorities`: set only one of them",
        ),
        (is_relative(ca_file), ".caFile", "is not an absolute path on the nodes"),
        (is_relative(token_file), ".tokenFile", "is not an absolute path on the nodes"),
        (!token_file.is_empty() && url.is_empty(), ".url", "is missing: the token is sent only to this URL"),
        (
            has_id && trust_domain(spiffe_id).is_none(),
            ".spiffeId",
            "is not a SPIFFE ID such as `spiffe://corp/spire/server`",
        ),
        (has_id && !url.starts_with("https://"), ".url", "must use `https` when `spiffeId` is set"),
        (
            has_id && ca_file.is_empty(),
            ".caFile",
            "is missing: with `spiffeId` it must contain the initial bundle, as PEM",
        ),
    ];
    if let Some((_, field, problem)) = checks.into_iter().find(|(is_violated, ..)| *is_violated) {
        return Err(FieldError::new(format!("keysFrom{field}"), problem));
    }
    if url.is_empty() {
        return check_issuer(&auth.issuer, "", address_guard);
    }
    address_guard.check_url(url).map_err(|error| FieldError::new("keysFrom.url", error))
}

fn missing_endpoint_error() -> FieldError {
    FieldError::new("keysFrom.url", "is missing: give the bundle endpoint of the trust domain")
}

#[cfg(test)]
mod tests {
    use api::v1;

    use super::*;

    fn invalid_field(issuer: &str, certificate: &str, keys: &str, key_source: [&str; 4]) -> Option<String> {
        let [url, ca_file, token_file, spiffe_id] = key_source.map(str::to_owned);
        let authentication = Some(v1::Authentication {
            issuer: issuer.into(),
            certificate: certificate.into(),
            keys: keys.into(),
            keys_from: Some(v1::KeySource { url, ca_file, token_file, spiffe_id }),
            ..Default::default()
        });
        let wire = v1::Identity { name: "report".into(), authentication, ..Default::default() };
        check_authentication(&document::FromRequest::from_request(wire).unwrap(), &AddressGuard::default())
            .err()
            .map(|error| error.field().to_owned())
    }

    #[test]
    fn an_invalid_key_source_is_refused() {
        let (url, server) = ("https://keys.example", "spiffe://corp/server");
        for (issuer, certificate, keys, key_source, expected) in [
            ("kubernetes/serviceaccount", "", "", [url, "/ca", "/token", ""], None),
            (url, "", "", ["", "/ca", "", ""], None),
            ("spiffe://corp", "", "", [url, "/ca", "", server], None),
            ("", "spiffe://corp/reports", "", [url, "", "", ""], None),
            ("spiffe://corp", "", "", [""; 4], Some("keysFrom.url")),
            ("", "spiffe://corp/reports", "", ["", "/ca", "", ""], Some("keysFrom.url")),
            ("", "reports", "", [url, "", "", ""], Some("certificate")),
            (url, "", r#"{"keys": []}"#, [url, "", "", ""], Some("keysFrom")),
            (url, "", "", ["", "", "/token", ""], Some("keysFrom.url")),
            (url, "", "", ["http://keys.example", "", "/token", ""], Some("keysFrom.url")),
            (url, "", "", ["https://127.0.0.1", "", "", ""], Some("keysFrom.url")),
            (url, "", "", [url, "", "token", ""], Some("keysFrom.tokenFile")),
            ("spiffe://corp", "", "", [url, "", "", server], Some("keysFrom.caFile")),
            ("spiffe://corp", "", "", [url, "/ca", "", "server"], Some("keysFrom.spiffeId")),
        ] {
            let found = invalid_field(issuer, certificate, keys, key_source);
            assert_eq!(found.as_deref(), expected, "{issuer}{certificate} {key_source:?}");
        }
    }
}
