//! The list of the providers that Revolve is built with. To add one, create its crate in `crates/providers`, and name
//! it here and in `Cargo.toml`.
//!
//! A binary or test that needs the providers links this crate with `use provider_registry as _;`.

#[cfg(any(feature = "fuzz", all(test, feature = "full")))]
pub mod fuzz;

use provider_sdk::{KindRegistry, RuntimeKinds};

inventory::submit!(RuntimeKinds(&provider_recipe::Recipes));

inventory::submit!(KindRegistry {
    targets: &[
        &provider_demo::Demo,
        &provider_exec::ExecTarget,
        &provider_http::HttpTarget,
        &provider_manual::Manual,
        &provider_mysql::MySql,
        &provider_postgres::Postgres,
        &provider_redis::Redis,
        &provider_signing_key::SigningKey,
    ],
    stores: &[&provider_exec::ExecStore],
    notifiers: &[
        &provider_notifiers::pagerduty::PagerDuty,
        &provider_notifiers::slack::SLACK,
        &provider_notifiers::smtp::Smtp,
        &provider_notifiers::teams::TEAMS,
        &provider_notifiers::webhook::WebhookNotifier,
        &provider_notifiers::audit::http::HttpAuditSink,
        &provider_notifiers::audit::otlp::OtlpAuditSink,
        &provider_notifiers::audit::syslog::SyslogAuditSink,
    ],
    key_wrappers: &[&provider_exec::CommandKeyWrapper],
});

#[cfg(feature = "full")]
const FULL_ONLY: KindRegistry = KindRegistry {
    targets: &[
        &provider_certificates::ACME,
        &provider_aws::AwsIam,
        &provider_kafka::Kafka,
        &provider_ldap::Ldap,
        &provider_mongodb::MongoDb,
        &provider_rabbitmq::RabbitMq,
        &provider_ssh::Ssh,
        &provider_certificates::TrustBundle,
        &provider_certificates::VAULT_PKI,
    ],
    stores: &[
        &provider_aws::AwsSecretsManager,
        &provider_kubernetes::KubernetesSecret,
        &provider_vault::VaultKv,
    ],
    notifiers: &[],
    key_wrappers: &[&provider_aws::AwsKms, &provider_vault::VaultTransit],
};

#[cfg(feature = "full")]
inventory::submit!(FULL_ONLY);

/// The names of the kinds that only the full build has.
#[cfg(any(test, not(feature = "full")))]
const FULL_ONLY_NAMES: &[&str] = &[
    "acme",
    "aws-iam",
    "kafka",
    "ldap",
    "mongodb",
    "rabbitmq",
    "ssh",
    "trust-bundle",
    "vault-pki",
    "aws-secrets-manager",
    "kubernetes-secret",
    "vault-kv",
    "aws-kms",
    "vault-transit",
];

#[cfg(not(feature = "full"))]
inventory::submit!(provider_sdk::OmittedKinds(FULL_ONLY_NAMES));

#[cfg(all(test, feature = "full"))]
mod tests {
    use std::collections::BTreeMap;

    use provider_sdk::{notify, params::ParamType, store, target};

    use super::{FULL_ONLY, FULL_ONLY_NAMES};

    #[test]
    fn the_slim_build_knows_the_name_of_every_kind_that_it_leaves_out() {
        let targets = FULL_ONLY.targets.iter().map(|kind| kind.description().name);
        let stores = FULL_ONLY.stores.iter().map(|kind| kind.description().name);
        let wrappers = FULL_ONLY.key_wrappers.iter().map(|kind| kind.description().name);
        assert_eq!(targets.chain(stores).chain(wrappers).collect::<Vec<_>>(), FULL_ONLY_NAMES);
        assert!(FULL_ONLY.notifiers.is_empty(), "a slim node checks only targets and stores");
    }

    #[test]
    fn each_kind_names_the_access_that_outlives_a_revocation() {
        let expected = BTreeMap::from([
            ("acme", "OCSP"),
            ("aws-iam", "temporary credentials"),
            ("exec", "cached login"),
            ("http", "cached login"),
            ("kafka", "delegation tokens"),
            ("ldap", "Kerberos"),
            ("rabbitmq", "rabbit_auth_backend_cache"),
            ("signing-key", "jwksMaxAge"),
            ("ssh", "other account"),
            ("vault-pki", "OCSP"),
        ]);
        let without_note = ["demo", "manual", "mongodb", "mysql", "postgres", "redis", "trust-bundle"];
        for kind in target::target_kinds() {
            let (name, access) = (kind.description().name, kind.remaining_access());
            if without_note.contains(&name) {
                assert_eq!(access, None, "{name}");
            } else {
                // All other kinds are recipes.
                let phrase = expected.get(name).copied().unwrap_or(target::UNKNOWN_REMAINING_ACCESS);
                assert!(access.is_some_and(|text| text.contains(phrase)), "{name}: {access:?}");
            }
        }
    }

    #[test]
    fn only_the_listed_parameters_are_marked_as_unable_to_redirect_secrets() {
        let kinds = target::target_kinds().into_iter().map(|kind| kind.description());
        let kinds = kinds.chain(store::store_kinds().into_iter().map(|kind| kind.description()));
        let kinds = kinds.chain(notify::notifier_kinds().into_iter().map(|kind| kind.description()));
        let mut harmless = Vec::new();
        for kind in kinds {
            for param in kind.params {
                let new = BTreeMap::from([(param.name.to_owned(), "another".to_owned())]);
                match kind.redirecting_change(&BTreeMap::new(), &new) {
                    Some(name) => assert_eq!(name, param.name),
                    None if matches!(param.param_type, ParamType::Count(_) | ParamType::Duration) => {}
                    None => harmless.push(format!("{} {}", kind.name, param.name)),
                }
            }
        }
        let listed = [
            "acme addresses",
            "demo admin_user",
            "kafka admin_user",
            "ldap directory",
            "ldap admin_user",
            "manual assignee",
            "manual install",
            "manual retire",
            "manual rollback",
            "mongodb admin_user",
            "mysql database",
            "mysql admin_user",
            "postgres database",
            "postgres admin_user",
            "rabbitmq admin_user",
            "redis admin_user",
            "vault-pki addresses",
            "pagerduty severity",
            "smtp from",
            "smtp to",
            "webhook url",
            "webhook ca_file",
        ];
        assert_eq!(harmless, listed);
    }
}
