//! Refuses at `apply` what could never let a workload in: an issuer that nodes may not ask, unreadable keys, fields that contradict
//! each other.

use api::FieldError;
use jsonwebtoken::jwk::JwkSet;
use model::resource::identity::{Authentication, Identity, KeySource};
use provider_sdk::http::guard::Reach;

use super::claims::{is_trust_domain, trust_domain};

/// Fields are named from `authentication` on.
pub(crate) fn check(identity: &Identity, reach: &Reach) -> Result<(), FieldError> {
    let Some(by) = &identity.authentication else { return Ok(()) };
    let from = identity.keys_from.as_deref();
    let is_vouched_for = !by.certificate.is_empty() && (from.is_some() || !by.authorities.is_empty());
    if is_vouched_for && !by.certificate.starts_with("spiffe://") {
        let problem = "is no SPIFFE ID such as `spiffe://corp/reports`, which `authorities` would vouch for";
        return Err(FieldError::new("certificate", problem));
    }
    match from {
        Some(from) => check_source(by, from, reach),
        None if is_vouched_for => tls::verifier_of([by.authorities.as_str()])
            .map(drop)
            .map_err(|_| FieldError::new("authorities", "holds no certificate of an authority, as PEM")),
        None if !by.certificate.is_empty() => Ok(()),
        None if is_trust_domain(&by.issuer) && by.keys.is_empty() => Err(endpoint_missing()),
        None => check_issuer(&by.issuer, &by.keys, reach),
    }
}

pub(crate) fn check_issuer(issuer: &str, keys: &str, reach: &Reach) -> Result<(), FieldError> {
    if keys.is_empty() {
        return reach.check_url(issuer).map_err(|error| FieldError::new("issuer", error));
    }
    let read = serde_json::from_str::<JwkSet>(keys);
    read.map(drop).map_err(|_| FieldError::new("keys", r#"is not a JWKS such as {"keys": [...]}"#))
}

fn check_source(by: &Authentication, from: &KeySource, reach: &Reach) -> Result<(), FieldError> {
    let KeySource { url, ca_file, token_file, spiffe_id } = from;
    let is_spiffe = !by.certificate.is_empty() || is_trust_domain(&by.issuer);
    if is_spiffe && url.is_empty() {
        return Err(endpoint_missing());
    }
    let is_relative = |file: &str| !file.is_empty() && !file.starts_with('/');
    let has_id = !spiffe_id.is_empty();
    let mistakes = [
        (
            !by.keys.is_empty() || !by.authorities.is_empty(),
            "",
            "replaces `keys` and `authorities`: leave one away",
        ),
        (is_relative(ca_file), ".caFile", "is not an absolute path on the nodes"),
        (is_relative(token_file), ".tokenFile", "is not an absolute path on the nodes"),
        (!token_file.is_empty() && url.is_empty(), ".url", "is missing: the token goes to no other address"),
        (
            has_id && trust_domain(spiffe_id).is_none(),
            ".spiffeId",
            "is no SPIFFE ID such as `spiffe://corp/spire/server`",
        ),
        (has_id && !url.starts_with("https://"), ".url", "has to be `https` with `spiffeId`"),
        (
            has_id && ca_file.is_empty(),
            ".caFile",
            "is missing: with `spiffeId` it holds the first bundle, as PEM",
        ),
    ];
    if let Some((_, field, problem)) = mistakes.into_iter().find(|(is_made, ..)| *is_made) {
        return Err(FieldError::new(format!("keysFrom{field}"), problem));
    }
    if url.is_empty() {
        return check_issuer(&by.issuer, "", reach);
    }
    reach.check_url(url).map_err(|error| FieldError::new("keysFrom.url", error))
}

fn endpoint_missing() -> FieldError {
    FieldError::new("keysFrom.url", "is missing: give the bundle endpoint of the trust domain")
}

#[cfg(test)]
mod tests {
    use api::v1;

    use super::*;

    fn wrong_field(issuer: &str, certificate: &str, keys: &str, from: [&str; 4]) -> Option<String> {
        let [url, ca_file, token_file, spiffe_id] = from.map(str::to_owned);
        let authentication = Some(v1::Authentication {
            issuer: issuer.into(),
            certificate: certificate.into(),
            keys: keys.into(),
            keys_from: Some(v1::KeySource { url, ca_file, token_file, spiffe_id }),
            ..Default::default()
        });
        let wire = v1::Identity { name: "report".into(), authentication, ..Default::default() };
        check(&wire.try_into().unwrap(), &Reach::default()).err().map(|error| error.field().to_owned())
    }

    #[test]
    fn a_source_of_keys_that_cannot_work_is_refused() {
        let (url, server) = ("https://keys.example", "spiffe://corp/server");
        for (issuer, certificate, keys, from, expected) in [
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
            let found = wrong_field(issuer, certificate, keys, from);
            assert_eq!(found.as_deref(), expected, "{issuer}{certificate} {from:?}");
        }
    }
}
