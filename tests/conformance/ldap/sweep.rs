//! Fails each call to OpenLDAP in turn.

use harness::{
    Slapd, eventually,
    stage::WITHIN,
    sweep::{SweptCalls, WireProtocol},
};
use provider_sdk::{Login, Probe};
use secrecy::SecretString;

use super::{ACCESS, ADMIN, ENTRIES, alternating, overlapping, provider, start_with_policy, test_target};

#[tokio::test]
async fn an_account_that_gets_locked() {
    let server = start_with_policy("pwdLockout: TRUE\npwdMaxFailure: 100").await;
    let subject = test_target(&server, alternating("shop_a", "shop_b"));
    let lock = async |login: &Login| {
        let (directory, wrong) =
            (provider(&subject), Login::new(&login.principal, SecretString::from("wrong")));
        for _ in 0..100 {
            assert!(!directory.probe(&wrong).await.is_accepted());
        }
        assert!(matches!(directory.probe(login).await, Probe::Admitted(_)));
    };
    subject.sweep(&SweptCalls::default(), WireProtocol::Ldap).run_with(lock).await;
}

/// The target declares the replica, whose configuration names the server that accepts changes.
#[tokio::test]
async fn a_replica_with_a_discovered_source() {
    let (source, calls) =
        (Slapd::start_with_overlays(ENTRIES, ACCESS, "overlay syncprov").await, SweptCalls::default());
    let url = format!("ldap://127.0.0.1:{}", calls.relay(WireProtocol::Ldap, source.port()));
    let configuration = format!(
        "syncrepl rid=001 provider={url} type=refreshAndPersist retry=\"1 +\" searchbase=dc=example,dc=com \
         bindmethod=simple binddn={ADMIN} credentials=administrator\nupdateref {url}\n\
         database config\naccess to * by dn.exact={ADMIN} read"
    );
    let replica = Slapd::start_with_overlays("", ACCESS, &configuration).await;
    let subject = test_target(&replica, overlapping());
    eventually("the source to be discovered", WITHIN, async || {
        provider(&subject).places().await.is_ok_and(|it| it.len() == 2)
    })
    .await;
    let mut sweep = subject.sweep(&calls, WireProtocol::Ldap);
    // The test login goes on to the other server.
    sweep.optional_calls = &["login"];
    sweep.run().await;
}
