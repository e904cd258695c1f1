//! Rotations, revocations with acknowledgements, break-glass access and tokens.

use super::Scenario;
use crate::cli::{EXIT_ATTENTION, EXIT_UNAUTHENTICATED};

pub async fn run(scenario: &mut Scenario) {
    declare_resources(scenario).await;
    issue_tokens(scenario).await;
    rotate_and_revoke(scenario).await;
    break_glass(scenario).await;
    scenario.admin.run("schedule pause stock-db --reason 'month end'").await;
    scenario.admin.run("schedule pause shop-db --reason 'database migration'").await;
    scenario.state_queries.extend([
        "identity list",
        "target list",
        "store list",
        "credential list",
        "schedule list",
        "consumer list",
        "rotation list",
        "revocation list",
        "breakglass list",
        "token list",
        "audit list",
        "secret get shop-db",
    ]);
}

async fn declare_resources(scenario: &Scenario) {
    scenario
        .sql(
            "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'admin-password';
             GRANT pg_signal_backend, pg_read_all_stats TO revolve;
             CREATE ROLE shop;
             CREATE ROLE shop_a LOGIN IN ROLE shop PASSWORD 'adopted-password';
             CREATE ROLE shop_b LOGIN IN ROLE shop;
             CREATE ROLE stock LOGIN",
        )
        .await;
    scenario.write_file("admin.password", "admin-password");
    scenario.write_file("adopted.password", "adopted-password");
    scenario.write_resources("0.1.0.yaml", include_str!("v0_1_0.yaml"));
    scenario.admin.run_expecting(EXIT_ATTENTION, "plan -f 0.1.0.yaml").await;
    scenario.admin.run("apply -f 0.1.0.yaml").await;
}

async fn issue_tokens(scenario: &Scenario) {
    let admin = &scenario.admin;
    admin.run("token issue shop-api --role consumer --consumer shop-api --out shop-api.token").await;
    admin.run("token issue partner --role consumer --consumer partner --out partner.token").await;
    admin.run("token issue approver --role approver --principal alice --out approver.token").await;
    admin.run("token issue temporary --role auditor --ttl 1h").await;
    admin.run("token revoke temporary --reason 'audit finished' --yes").await;

    // A refused request fills the field `refused` of an audit record.
    scenario.write_file("invalid.token", "not-a-token");
    admin.with_token("invalid").run_expecting(EXIT_UNAUTHENTICATED, "credential list").await;
    let has_refusal = |list: &serde_json::Value| !super::all(list, |record| record["refused"].is_null());
    admin.wait_until("audit list", has_refusal).await;
}

async fn rotate_and_revoke(scenario: &mut Scenario) {
    let (shop_api, partner) = (scenario.watch_feed("shop-api"), scenario.watch_feed("partner"));
    let admin = scenario.admin.clone();
    admin.run("schedule trigger stock-db --wait -o name").await;

    // These rotations retire the old version only after the required consumer has acknowledged the new one.
    for version in [2, 3] {
        admin.run("schedule trigger shop-db -o name").await;
        let event = shop_api.wait_for("credential-rotated", "shop-db", version).await;
        shop_api.acknowledge_up_to(event["revision"].as_u64().unwrap()).await;
        scenario.wait_until_rotations_settle().await;
    }
    let event = shop_api.wait_for("credential-revoked", "shop-db", 2).await;
    shop_api.acknowledge_up_to(event["revision"].as_u64().unwrap()).await;
    scenario.recording.transient.insert("feed watch".into(), event);

    admin
        .run("revocation create version stock-db@1 --reason-code key-compromise --reason leaked --yes")
        .await;
    let revision = partner.wait_for("credential-rotated", "stock-db", 2).await["revision"].as_u64().unwrap();
    scenario.wait_until_rotations_settle().await;
    partner.acknowledge_up_to(revision - 1).await;
    partner.cli.run(&format!("feed ack --stage failed --detail 'cache is down' {revision}")).await;
}

async fn break_glass(scenario: &Scenario) {
    let (admin, approver) = (&scenario.admin, scenario.admin.with_token("approver"));
    let request = "breakglass request --target pg --role shop";
    admin.run(&format!("{request} --duration 30m --ticket INC-1 --reason 'checkout is failing'")).await;
    approver.run("breakglass approve bg-1").await;
    admin.wait_until("breakglass list", |list| list[0]["stage"] == "active").await;
    admin.run("breakglass reveal bg-1").await;
    admin.run("breakglass end bg-1 --reason fixed --yes").await;
    admin.wait_until("breakglass list", |list| list[0]["stage"] == "awaiting-review").await;
    approver.run("breakglass review bg-1 --note justified").await;

    admin.run(&format!("{request} --duration 4h --ticket INC-2 --reason 'a slow query'")).await;
    approver.run("breakglass deny bg-2 --reason 'not an emergency'").await;
}
