//! Refusals that prove nothing.

use harness::Slapd;
use provider_sdk::{Probe, RetireRequest};

use super::{ACCESS, ENTRIES, overlapping, provider, test_target};
use crate::{exam::TestTarget, mariadb::login};

#[tokio::test]
async fn a_refused_admin_observes_neither_replicas_nor_refusals() {
    let server = Slapd::start(ENTRIES, ACCESS).await;
    let directory =
        provider(&TestTarget { password: Some("outdated"), ..test_target(&server, overlapping()) });
    directory.places().await.unwrap_err();
    assert!(matches!(directory.probe(&login("orders", "wrong")).await, Probe::Unknown(_)));
    assert_eq!(directory.probe(&login("orders", "known to somebody")).await, Probe::Live);
}

#[tokio::test]
async fn a_denied_configuration_is_a_notice_and_does_not_limit_the_proof() {
    let server = Slapd::start_with_overlays(ENTRIES, ACCESS, "database config\naccess to * by * auth").await;
    let directory = provider(&test_target(&server, overlapping()));
    let issues = directory.check(provider_sdk::Requirements::default()).await.unwrap();
    assert!(issues.iter().any(|issue| issue.message.contains("could not be listed")), "{issues:?}");
    assert!(directory.places().await.unwrap().is_empty());
    let probes = directory.probe_everywhere(&login("orders", "wrong")).await;
    assert!(matches!(probes[..], [(_, Probe::Refused(_))]), "{probes:?}");
}

#[tokio::test]
async fn a_restored_temporary_entry_is_listed_and_removed_without_its_group() {
    let entries = format!(
        "{ENTRIES}\ndn: uid=revolve_bg_1_test,ou=people,dc=example,dc=com\nobjectClass: inetOrgPerson\n\
         uid: revolve_bg_1_test\ncn: revolve_bg_1_test\nsn: revolve_bg_1_test\nuserPassword: temporary\n"
    );
    let server = Slapd::start(&entries, ACCESS).await;
    let directory = provider(&test_target(&server, overlapping()));
    let users = directory.temporary_users();
    assert_eq!(users.list_users().await.unwrap().unwrap(), ["revolve_bg_1_test"]);
    users.remove_user("revolve_bg_1_test", "").await.unwrap();
    assert_eq!(users.list_users().await.unwrap(), Some(Vec::new()));
}

#[tokio::test]
async fn a_moved_entry_is_not_called_refused() {
    let entries = format!(
        "{ENTRIES}\ndn: uid=kept,ou=groups,dc=example,dc=com\nobjectClass: inetOrgPerson\nuid: kept\n\
         cn: revolve_bg_1_test\nsn: revolve_bg_1_test\nuserPassword: temporary\n"
    );
    let server = Slapd::start(&entries, ACCESS).await;
    let directory = provider(&test_target(&server, overlapping()));
    let [rotated, temporary, moved] = ["kept", "revolve_bg_1_test", "uid=kept,ou=groups,dc=example,dc=com"]
        .map(|name| login(name, "temporary"));
    // An entry that got another name cannot be found, and looks like one that was deleted.
    for gone in [rotated, login("renamed", "temporary")] {
        let probes = directory.probe_everywhere(&gone).await;
        assert!(matches!(probes[..], [(_, Probe::Refused(_)), (_, Probe::Untestable(_))]), "{probes:?}");
    }
    assert!(matches!(directory.probe_everywhere(&temporary).await[..], [(_, Probe::Admitted(_))]));

    directory.retire(&RetireRequest { login: &temporary, survivor: None }).await.unwrap();
    assert!(matches!(directory.probe(&moved).await, Probe::Refused(_)));
    assert!(matches!(directory.probe_everywhere(&temporary).await[..], [(_, Probe::Refused(_))]));
}
