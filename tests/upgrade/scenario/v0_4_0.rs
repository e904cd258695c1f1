//! An adopted login, key rings, several windows, break-glass without an approver, and the response to a leak.

use super::Scenario;
use crate::cli::EXIT_ATTENTION;

pub async fn run(scenario: &mut Scenario) {
    adopt_login(scenario).await;
    let admin = scenario.admin.clone();
    scenario.write_file("card-data.key", "the key that has encrypted the card data so far");
    scenario.write_resources("0.4.0.yaml", include_str!("v0_4_0.yaml"));
    admin.run("apply -f 0.4.0.yaml").await;
    admin.run("rotate access-tokens").await;
    for schedule in ["access-tokens", "forum"] {
        admin.run(&format!("schedule pause {schedule} --reason 'before the upgrade'")).await;
    }

    admin.run("token issue scanner --role scanner").await;
    admin.run("token issue published --role auditor --out published.token").await;
    admin.run_expecting(EXIT_ATTENTION, "leak check published.token").await;
    admin.run("leak revoke published.token --reason 'found in a repository' --yes").await;

    scenario.write_file("exported.yaml", &admin.run("export").await);
    admin.run("plan -f exported.yaml").await;
    scenario.state_queries.extend(["leak list", "secret get forum", "secret get card-data"]);
}

async fn adopt_login(scenario: &Scenario) {
    scenario.sql("CREATE ROLE forum LOGIN PASSWORD 'adopted-password'").await;
    scenario.sql("CREATE DATABASE forum OWNER forum").await;
    scenario.write_file("superuser.password", scenario.postgres.password());
    let url = format!("postgres://forum@{}/forum?sslmode=disable", scenario.postgres_address);
    let passwords = "--password-file adopted.password --superuser-password-file superuser.password";
    scenario.admin.run(&format!("adopt {url} --owner team-forum {passwords} --yes")).await;
}
