//! Entry points for the fuzz targets in `fuzz/`. Each must return for any input. The tests below run them briefly.

use node::{auth::bearer_token::BearerToken, config::NodeConfig, join::JoinToken};
use secrecy::ExposeSecret as _;

use crate::restore::consumer_file;

/// Panics if the token parses but does not round-trip to the same text.
pub fn bearer(text: &str) {
    if let Ok(bearer) = BearerToken::parse(text) {
        assert_eq!(bearer.to_text().expose_secret(), text, "a token has one form");
    }
}

/// Panics if the token parses but does not round-trip to the same text.
pub fn join_token(text: &str) {
    if let Ok(token) = JoinToken::parse(text) {
        assert_eq!(token.to_text().expose_secret(), text, "a join token has one form");
    }
}

pub fn key_set(text: &str) {
    if let Some(keys) = node::service::exchange::key_set::KeySet::parse(text.as_bytes()) {
        assert!(!keys.refresh_after.is_zero(), "an endpoint could make nodes poll it without a pause");
    }
}

pub fn config(text: &str) {
    if let Ok(config) = toml::from_str::<NodeConfig>(text) {
        let _ = (config.check(), config.peer_addresses(), config.schedule_floor());
    }
}

/// Panics when the record holds an event after its last revision.
pub fn consumer_file(text: &str) {
    if let Ok(record) = consumer_file::read_from(text.as_bytes()) {
        assert!(record.events().all(|event| (1..=record.revision()).contains(&event.revision)));
        assert!(record.complete_up_to(0) <= record.revision());
    }
}

pub fn scim_filter(text: &str) {
    if let Ok(filter) = http_api::scim::filter::UserFilter::parse(text) {
        let user = model::features::people::directory::DirectoryUser::new("id".to_owned(), text.to_owned());
        filter.matches(&model::State::default(), &user);
    }
}

#[cfg(test)]
mod tests {
    use fuzzing::{INPUTS, survives_text};

    use super::*;

    #[test]
    fn arbitrary_tokens_are_parsed_or_rejected() {
        let valid = BearerToken::generate("ci.deploy-1".parse().unwrap()).to_text();
        survives_text(INPUTS, &[valid.expose_secret(), "rvlt_a.", "rvlt_é.AAAA"], bearer);
    }

    #[test]
    fn arbitrary_join_tokens_are_parsed_or_rejected() {
        let pinned = JoinToken::generate("rack.7".parse().unwrap(), Some([7; 32])).to_text();
        let plain = JoinToken::generate("rack.7".parse().unwrap(), None).to_text();
        let valid = [pinned.expose_secret(), plain.expose_secret(), "rvj_a.", "rvj_é.AAAA.-"];
        survives_text(INPUTS, &valid, join_token);
    }

    #[test]
    fn arbitrary_scim_filters_are_parsed_or_rejected() {
        let valid = r#"userName eq "é\"\u00e9" and active ne true or externalId pr"#;
        survives_text(INPUTS, &[valid], scim_filter);
    }

    #[test]
    fn arbitrary_key_sets_are_parsed_or_rejected() {
        let valid = r#"{"spiffe_refresh_hint": 0, "keys": [{"use": "x509-svid", "kty": "EC", "x5c": ["MAA="]},
            {"use": "jwt-svid", "kty": "OKP", "crv": "Ed25519", "kid": "one", "x": "AA"}]}"#;
        survives_text(INPUTS, &[valid], key_set);
    }

    #[test]
    fn arbitrary_configurations_are_parsed_or_rejected() {
        let valid = r#"
            node = 1
            data = "data"
            root_key_file = "root.key"
            [listen]
            client = "127.0.0.1:7800"
            peer = "[::1]:7801"
            [peers]
            1 = "127.0.0.1:7801"
            [tls]
            cert_file = "c"
            key_file = "k"
            [timing]
            heartbeat_ms = 150
            [limits]
            schedule_floor_ms = 60000
        "#;
        survives_text(INPUTS / 4, &[valid], config);
    }

    #[test]
    fn arbitrary_consumer_records_are_parsed_or_rejected() {
        let event = r#"{"type":"event","revision":1,"at":"2026-09-21T14:13:20.123Z","kind":"credential-revoked","credential":"orders-db","version":2,"target":"pg","reasonCode":"hold","revocation":"rev-4","deadline":null}"#;
        let grant = r#"{"type":"event","revision":2,"kind":"grant-ended","grant":"bg-3","target":"pg","reasonCode":"break-glass-ended"}"#;
        let snapshot = r#"{"type":"snapshot","revision":3,"versions":[{"credential":"orders-db","version":3,"state":"active"}]}"#;
        let valid = [event, grant, snapshot, r#"{"type":"heartbeat","revision":4}"#].join("\n");
        survives_text(INPUTS, &[&valid[..], event, grant], super::consumer_file);
    }
}
