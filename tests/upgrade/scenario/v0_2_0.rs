//! Labels, leases, tasks, policies, sign-in, notifications and reviews.

use super::{Scenario, all, date_in};
use crate::cli::{EXIT_ATTENTION, describe};

pub async fn run(scenario: &mut Scenario) {
    let admin = scenario.admin.clone();
    scenario.write_resources("0.2.0.yaml", include_str!("v0_2_0.yaml"));
    admin.run_expecting(EXIT_ATTENTION, "plan -f 0.2.0.yaml").await;
    admin.run("apply -f 0.2.0.yaml").await;

    scenario.record("lease issue --identity reports --target pg --role shop --task report-1 --ttl 15m").await;
    admin.run("lease end --task report-1 --reason finished").await;
    admin.run("lease issue --identity reports --target pg --role shop --task report-2 --ttl 30m").await;
    admin.run("task start etl-1 --identity reports --step extract=pg/shop --step load=pg/shop").await;
    admin.run("task step etl-1 extract").await;
    admin.run("task complete etl-1").await;

    // The policy forbids leases at a high risk level, so the cluster revokes the lease that is still open.
    admin.run("identity risk reports high --reason 'requests from an unknown network'").await;
    admin
        .wait_until("lease list", |list| {
            all(list, |lease| lease["state"] == "ended" && lease["refused"].is_string())
        })
        .await;
    admin.run("identity risk reports low --reason 'the network is a new office'").await;

    let answers =
        "--may 'read orders' --when nightly --ends 'after an hour' --owner team-data --used yesterday";
    admin.run(&format!("identity review reports --next {} {answers}", date_in(9 * 365))).await;
    admin.run("owner leave team-stock --reason reorganisation").await;
    admin.run("owner return team-stock --reason 'reorganisation cancelled'").await;
    admin.run("consumer waive storefront --reason maintenance --for 2d").await;
    admin.run("policy simulate -f 0.2.0.yaml --since 1d").await;

    // From 0.3.0 on, the report includes a receipt for each task, which is created in the background.
    let evidence = "report evidence --identity reports";
    admin
        .wait_until(evidence, |report| report["receipts"].as_array().is_none_or(|list| list.len() == 3))
        .await;
    for line in [evidence, "identity get shop", "identity get reports"] {
        scenario.record(line).await;
    }
    // The exit code depends on the findings, and later releases know more kinds of them.
    let findings = admin.output("finding list -o json").await;
    assert!(matches!(findings.status.code(), Some(0 | EXIT_ATTENTION)), "{}", describe(&findings));
    scenario
        .recording
        .transient
        .insert("finding list".into(), serde_json::from_slice(&findings.stdout).unwrap());
    scenario.state_queries.extend([
        "notification list",
        "template list",
        "policy list",
        "sign-in list",
        "lease list",
    ]);
}
