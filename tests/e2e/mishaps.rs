//! Every kind of secret goes through a rotation, an abort at each stage and a revocation, during each mishap.
//!
//! Real clients judge whether the applications have a working value. Revolve's own status only says when to look.

mod api_key;
mod certificate;
mod database;
mod signing_key;
mod single_user;
mod site;
mod ssh_key;

use self::{
    api_key::ApiKey,
    certificate::{Certificate, TrustBundle},
    database::DatabaseLogin,
    signing_key::SigningKey,
    site::{Mishap, SecretKind, Site},
    ssh_key::SshKey,
};

macro_rules! table {
    ($($module:ident, $kind:ident: $($name:ident)*;)*) => {$(
        mod $module {
            $(
                // The proxies must keep working while the test waits for a command.
                #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
                async fn $name() {
                    super::run::<super::$kind>(mishap!($name)).await;
                }
            )*
        }
    )*};
}

#[rustfmt::skip]
macro_rules! mishap {
    (a_place_is_down) => { super::Mishap::PlaceDown };
    (a_place_rejects_changes) => { super::Mishap::PlaceRejects };
    (a_consumer_is_dead) => { super::Mishap::ConsumerDead };
    (the_issuer_fails_once) => { super::Mishap::IssuerFails };
}

table! {
    // The sample that CI runs.
    suite_postgres, DatabaseLogin: a_consumer_is_dead;
    database_logins, DatabaseLogin: a_place_is_down a_place_rejects_changes the_issuer_fails_once;
    api_keys, ApiKey: a_place_is_down a_place_rejects_changes a_consumer_is_dead the_issuer_fails_once;
    ssh_keys, SshKey: a_place_is_down a_place_rejects_changes a_consumer_is_dead the_issuer_fails_once;
    certificates, Certificate: a_place_is_down a_place_rejects_changes a_consumer_is_dead the_issuer_fails_once;
    trust_bundles, TrustBundle: a_place_is_down a_place_rejects_changes a_consumer_is_dead the_issuer_fails_once;
    // Revolve itself issues signing keys.
    signing_keys, SigningKey: a_place_is_down a_place_rejects_changes a_consumer_is_dead;
}

async fn run<K: SecretKind>(mishap: Mishap) {
    let mut site = Site::<K>::start().await;
    rotate(&mut site, mishap).await;
    // This involves no mishap of the table, so once for each kind is enough.
    if mishap == Mishap::ConsumerDead {
        overwrite(&mut site).await;
    }
    for stage in ["prepare", "install", "distribute", "verify", "publish", "drain"] {
        if K::HAS_KEY_RING || stage != "distribute" {
            abort(&mut site, mishap, stage).await;
        }
    }
    revoke(&mut site, mishap).await;
}

async fn rotate<K: SecretKind>(site: &mut Site<K>, mishap: Mishap) {
    eprintln!("=== a rotation");
    site.keep_copy_of_value();
    site.begin(mishap).await;
    site.trigger();
    site.watch("a finding to name the cause", async |site| site.is_cause_named().await).await;
    site.end(mishap).await;
    site.watch("the rotation to finish", async |site| site.is_idle().await).await;
    site.assert_replaced().await;
}

async fn overwrite<K: SecretKind>(site: &mut Site<K>) {
    eprintln!("=== another program overwrites an agent's file after the acknowledgement");
    let stage = if K::HAS_KEY_RING { "distribute" } else { "drain" };
    let id = site.trigger_and_stop_in(stage).await;
    site.node.run("echo >>web2.value.new");
    site.watch("the rotation to halt", async |site| site.waits_for(&id, "web2").await).await;
    site.begin(Mishap::ConsumerDead).await;
    site.end(Mishap::ConsumerDead).await;
    site.watch("the restarted agent to end the halt", async |site| !site.waits_for(&id, "web2").await).await;
    site.release(stage);
    site.watch("the rotation to finish", async |site| site.is_idle().await).await;
}

async fn abort<K: SecretKind>(site: &mut Site<K>, mishap: Mishap, stage: &str) {
    eprintln!("=== an abort in `{stage}`");
    let before = site.current_version().await;
    let id = site.trigger_and_stop_in(stage).await;
    let published = site.current_version().await;
    site.begin(mishap).await;
    site.node.run(&format!("revolve rotation abort {id} --reason test --yes"));
    site.release(stage);
    site.watch("the abort to finish, or a finding to name the cause", async |site| {
        site.is_idle().await || site.is_cause_named().await
    })
    .await;
    site.end(mishap).await;
    site.watch("the abort to finish, or a store to get the old version", async |site| {
        site.is_idle().await || site.store_repair_finding().await.is_some()
    })
    .await;
    if let Some(finding) = site.store_repair_finding().await {
        // Applications may have read the aborted version there after they had acknowledged, so it gets the full overlap.
        assert!(published != before && !site.is_idle().await);
        site.node.run(&format!("revolve finding close {finding} --reason test --yes"));
        site.node.run(&format!(
            "revolve revocation create version shop@{published} --reason-code superseded --reason test --yes"
        ));
    }
    site.watch("the abort to finish", async |site| site.is_idle().await).await;
    assert_eq!(site.current_version().await, before);
}

async fn revoke<K: SecretKind>(site: &mut Site<K>, mishap: Mishap) {
    eprintln!("=== a revocation");
    site.keep_copy_of_value();
    site.begin(mishap).await;
    site.stop_judging();
    site.revoke();
    if mishap != Mishap::IssuerFails {
        site.wait_for_replacement(0).await;
    }
    site.watch("a finding to name the cause", async |site| site.is_cause_named().await).await;
    site.end(mishap).await;
    // The place or the application that was broken needs a moment to catch up.
    site.stop_judging();
    for application in 0..2 {
        site.wait_for_replacement(application).await;
    }
    site.watch("the revocation to finish", async |site| site.is_idle().await).await;
    site.assert_replaced().await;
}
