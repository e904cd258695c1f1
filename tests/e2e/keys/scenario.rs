//! What each example goes through: five rotations, an outage of its first service, two aborts and a revocation.

use harness::{
    console, eventually,
    stage::{WITHIN, describe_rotation},
};
use revolve_client::v1;

use super::{
    site::Site,
    traffic::{Proof, Traffic, Validity},
};

pub async fn rotate_and_revoke(site: &Site, validity: Validity) {
    let traffic = Traffic::new(site, validity);
    let rotations = async {
        for version in 2..=6 {
            let unused = Proof::from_each_signer(site).await;
            let id =
                if version == 4 { rotate_during_outage(site, &traffic).await } else { site.trigger().await };
            site.wait_for_ring(&format!("{version},{}", version - 1)).await;
            traffic.wait_for_rounds().await;
            site.shorten_token_lifetime().await;
            let history = describe_rotation(&site.stage.wait_until_settled(&id).await);
            assert!(history.contains("a test token got HTTP 401"), "{history}");
            site.wait_for_ring(&version.to_string()).await;
            assert_refused_everywhere(site, unused).await;
        }
        abort_before_signers_switch(site).await;
        abort_after_signers_switch(site, &traffic).await;
    };
    traffic.run_during(rotations).await;
    revoke(site).await;
}

/// The verifier first keeps serving without its agent, so traffic fails if a signer switches. Then it stops altogether.
async fn rotate_during_outage(site: &Site, traffic: &Traffic<'_>) -> String {
    let verifier = &site.services[0];
    let id = trigger_without_agent(site).await;
    traffic.wait_for_rounds().await;
    verifier.receives_traffic.set(false);
    traffic.wait_for_rounds().await;
    verifier.stop_application();
    traffic.wait_for_rounds().await;
    assert_eq!(site.stage.rotation(&id).await.stage, "distribute");

    site.start_application(verifier).await;
    site.start_agent(verifier);
    id
}

/// Returns a new rotation once only the first service holds it up.
async fn trigger_without_agent(site: &Site) -> String {
    let verifier = &site.services[0];
    verifier.kill_agent();
    let id = site.trigger().await;
    let is_blocked = |it: &v1::Rotation| {
        it.stage == "distribute" && it.waiting_for == [verifier.name] && it.wait_until_ms == 0
    };
    site.stage.wait_for_rotation_state(&id, "only the stopped verifier is missing", is_blocked).await;
    id
}

async fn abort_before_signers_switch(site: &Site) {
    let id = trigger_without_agent(site).await;
    site.run_guide_command("abort", &[("rot-7", &id)]).await;
    site.start_agent(&site.services[0]);
    site.stage.wait_for_rotation_stage(&id, "aborted").await;
    site.wait_for_ring("6").await;
}

async fn abort_after_signers_switch(site: &Site, traffic: &Traffic<'_>) {
    let id = site.trigger().await;
    site.wait_for_ring("8,6").await;
    traffic.wait_for_rounds().await;
    site.run_guide_command("abort", &[("rot-7", &id)]).await;
    site.wait_for_ring("6,8").await;
    traffic.wait_for_rounds().await;
    site.shorten_token_lifetime().await;
    site.stage.wait_for_rotation_stage(&id, "aborted").await;
    site.wait_for_ring("6").await;
}

async fn revoke(site: &Site) {
    let verifier = &site.services[0];
    let mut stolen = Proof::from_each_signer(site).await;
    verifier.kill_agent();
    let restore_verifier = async {
        let status = console::commands(&site.snippet("revocation-status")).remove(0);
        let line = status.output.replace("...\n", "").replace("orders", verifier.name);
        eventually("the status to name the verifier", WITHIN, async || {
            let (_, process) = site.try_run(&status.command).await;
            process.stdout().contains(&line).then_some(()).ok_or_else(|| process.tail())
        })
        .await;
        assert_eq!(stolen[0].present_to(verifier).await, 200, "it really does still trust the key");
        site.start_agent(verifier);
    };
    tokio::join!(site.run_guide_command("revoke", &[]), restore_verifier);
    assert_refused_everywhere(site, stolen).await;

    site.wait_for_ring("9").await;
    // A poller may have cached the JWKS without the replacement, and Gunicorn may still be replacing its workers.
    eventually("the replacement to be accepted everywhere", WITHIN, async || {
        let statuses = present_everywhere(site, Proof::from_each_signer(site).await).await;
        statuses.iter().all(|(_, status)| *status == 200).then_some(()).ok_or(statuses)
    })
    .await;
}

async fn assert_refused_everywhere(site: &Site, proofs: Vec<Proof>) {
    let statuses = present_everywhere(site, proofs).await;
    assert!(!statuses.is_empty() && statuses.iter().all(|(_, status)| *status == 401), "{statuses:?}");
}

async fn present_everywhere(site: &Site, proofs: Vec<Proof>) -> Vec<(&'static str, u16)> {
    let mut statuses = Vec::new();
    for mut proof in proofs {
        for verifier in site.verifiers() {
            statuses.push((verifier.name, proof.present_to(verifier).await));
        }
    }
    statuses
}
