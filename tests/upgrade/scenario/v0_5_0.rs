//! An adoption that is undone, an operator's declaration, and a drill of the continuous backup.

use harness::eventually;

use super::Scenario;
use crate::cli::{DEADLINE, describe};

const IDENTITY: &str = "{apiVersion: revolve/v1, kind: Identity, metadata: {name: previews}, \
    spec: {owner: team-shop, purpose: has no review date, workload: previews, environment: staging}}";

pub async fn run(scenario: &mut Scenario) {
    adopt_and_give_back(scenario).await;
    let admin = scenario.admin.clone();
    admin.run("token issue pipeline --role operator --out pipeline.token").await;
    scenario.write_file("0.5.0.yaml", IDENTITY);
    admin.with_token("pipeline").run("apply -f 0.5.0.yaml").await;

    scenario.record("rotation get shop-db").await;
    scenario.record("target kinds").await;
    let drill = "cluster snapshot drill --config node-1.toml";
    eventually("a backup that passes the drill", DEADLINE, async || {
        let output = admin.output(drill).await;
        if output.status.success() { Ok(()) } else { Err(describe(&output)) }
    })
    .await;
    scenario.record(drill).await;
}

async fn adopt_and_give_back(scenario: &Scenario) {
    scenario.sql("CREATE ROLE blog LOGIN PASSWORD 'adopted-password'").await;
    scenario.sql("CREATE DATABASE blog OWNER blog").await;
    let (host, port) = (scenario.postgres_address.ip(), scenario.postgres_address.port());
    let login = format!("'host={host} port={port} user=blog dbname=blog sslmode=disable'");
    let superuser = "--superuser-password-file superuser.password --yes";
    let answers = "--name blog --owner team-blog --password-file adopted.password";
    scenario.admin.run(&format!("adopt {login} {answers} {superuser}")).await;
    scenario.admin.run(&format!("unadopt blog {superuser}")).await;
}
