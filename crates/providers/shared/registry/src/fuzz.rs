//! Fuzzing entry points for the parameters and secrets of every kind. Each takes arbitrary text and must return.
//! `tokio-postgres` and the AWS SDK parse server responses and have their own fuzzers.

use std::collections::BTreeMap;

use provider_sdk::{store, target};
use types::{
    store::Store,
    target::{SecretPolicy, Target},
};

/// Parses the text as a store's access secret.
pub fn access(text: &str) {
    let access = text.to_owned().into();
    for kind in store::store_kinds() {
        let _ = kind.check_access(&access);
    }
}

/// Parses target and store parameters, one `name=value` per line.
pub fn params(text: &str) {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let params: BTreeMap<String, String> =
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    for kind in target::target_kinds() {
        let name = "db".parse().expect("a valid name");
        let provider = kind.description().name.to_owned();
        let (params, secrets) = (params.clone(), SecretPolicy::default());
        let _ = kind.check(&Target {
            name,
            provider,
            params,
            admin: None,
            secrets,
            break_glass_roles: Vec::new(),
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        });
    }
    for kind in store::store_kinds() {
        let name = "files".parse().expect("a valid name");
        let store =
            Store { name, kind: kind.description().name.to_owned(), params: params.clone(), access: None };
        let _ = kind.check(&store);
    }
}

#[cfg(test)]
mod tests {
    use fuzzing::{INPUTS, survives_text};

    use super::*;

    #[test]
    fn arbitrary_access_secrets_are_parsed_or_rejected() {
        let json = r#"{"access_key_id": "AKIA", "secret_access_key": "s", "session_token": "é"}"#;
        survives_text(INPUTS, &[json, "a-plain-token"], access);
    }

    #[test]
    fn arbitrary_parameters_are_parsed_or_rejected() {
        let seeds = [
            "host=db.example\nport=5432\ndatabase=app\nusername=revolve\ntls=verify-full\nca=-----BEGIN",
            "port=1\nusername=admin\nroles=reader,writer",
            "region=eu-west-1\nendpoint=http://localhost:5000/\nkms_key=alias/é",
            "host=::1\nport=99999\ntls=off",
            "url=https://a\nrequests={install: {method: PUT, path: '/{account}?a={password}', body: ['{{}}']}, \
             probe: {path: /, basic: 'é{x}:{password}'}, retire: {method: PUT, path: '/{account}'}}",
        ];
        survives_text(INPUTS, &seeds, params);
    }
}
