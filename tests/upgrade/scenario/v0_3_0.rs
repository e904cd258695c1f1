//! Rotation windows, freezes, jobs, legacy keys, gates, workers, declared tasks with receipts, and sealed envelopes.

use std::process::Command;

use harness::surroundings;

use super::{Scenario, date_in};
use crate::cli::run_tool;

pub async fn run(scenario: &mut Scenario) {
    scenario
        .sql(
            "CREATE SCHEMA sales;
             CREATE TABLE sales.orders (id int, total int);
             INSERT INTO sales.orders VALUES (7, 100);
             GRANT USAGE ON SCHEMA sales TO revolve WITH GRANT OPTION;
             GRANT SELECT ON sales.orders TO revolve WITH GRANT OPTION;
             CREATE ROLE legacy LOGIN PASSWORD 'adopted-password';
             CREATE ROLE batch LOGIN",
        )
        .await;
    scenario.write_resources("0.3.0.yaml", include_str!("v0_3_0.yaml"));
    let admin = scenario.admin.clone();
    admin.run("apply -f 0.3.0.yaml").await;

    admin.run("schedule trigger batch-db --wait -o name").await;
    admin.run(&format!("schedule pause batch-db --until {} --reason migration", date_in(300))).await;
    admin.run("token issue importer --role consumer --consumer importer --out importer.token").await;
    admin.with_token("importer").run("job start import --credential batch-db --ttl 1h").await;
    admin.with_token("importer").run("job end import --credential batch-db").await;
    admin.run("token issue backups --role backup").await;
    admin.run("worker invite factory-1 --network factory --out worker.invitation --reason 'new site'").await;

    run_declared_task(scenario).await;
    seal_envelope(scenario).await;
    scenario.record("ledger head").await;
    let reach = "identity reach assistant";
    admin.wait_until(reach, |reach| reach["accesses"][1]["measured"].is_string()).await;
    scenario.record(reach).await;
    scenario.state_queries.push("freeze list");
}

async fn run_declared_task(scenario: &Scenario) {
    let (admin, assistant) = (&scenario.admin, scenario.admin.with_token("assistant"));
    admin.run("token issue assistant --role workload --identity assistant --out assistant.token").await;
    admin.run("task declare question-1 --identity assistant --step read=pg/read-sales").await;
    let query = format!(
        "'{}' -h {} -p {} -d postgres -XqtAc 'SELECT id FROM sales.orders'",
        surroundings::postgres_bin().join("psql").display(),
        scenario.postgres.host(),
        scenario.postgres.port()
    );
    let exec = "exec --task question-1 --step read --env PGUSER=username --env PGPASSWORD=password";
    assert_eq!(assistant.run(&format!("{exec} -- {query}")).await, "7\n");
    assistant.run("task complete question-1").await;
    admin.run("task receipt question-1 --wait --out question-1.receipt").await;
}

async fn seal_envelope(scenario: &Scenario) {
    for holder in ["bob", "carol"] {
        let key = scenario.cluster.path().join(format!("{holder}.key"));
        run_tool(Command::new("age-keygen").arg("-o").arg(&key));
        scenario
            .write_file(&format!("{holder}.pub"), &run_tool(Command::new("age-keygen").arg("-y").arg(&key)));
    }
    let admin = &scenario.admin;
    let seal = "breakglass seal --target pg --role shop --threshold 2 --reason 'loss of quorum'";
    let id = admin.run(&format!("{seal} --holder bob=bob.pub --holder carol=carol.pub -o name")).await;
    admin.with_token("approver").run(&format!("breakglass approve {id}")).await;
    admin.wait_until("breakglass list", |list| list[0]["stage"] == "sealed").await;
    admin.run(&format!("breakglass print {id}")).await;
}
