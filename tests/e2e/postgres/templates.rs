//! Tests what a template may grant on a real server, and what happens to leases when it changes.

use api::v1;
use harness::eventually;

use harness::stage::{GROUP, Login, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN, identity};

const AGENT: &str = "agent";

#[tokio::test]
async fn agent_gets_only_template_data_unless_an_exception_allows_all() {
    let stage = Stage::start_empty(Setup::default()).await;
    let admin = stage.postgres.admin().await;
    let setup = format!(
        "CREATE SCHEMA shop; CREATE TABLE shop.orders (id int); CREATE TABLE shop.items (id int); \
         GRANT USAGE ON SCHEMA shop TO revolve WITH GRANT OPTION; \
         GRANT SELECT ON ALL TABLES IN SCHEMA shop TO revolve WITH GRANT OPTION; \
         GRANT {GROUP} TO revolve WITH ADMIN OPTION"
    );
    admin.batch_execute(&setup).await.unwrap();
    let agent = v1::Identity { name: AGENT.into(), autonomy: "autonomous".into(), ..identity() };
    let by_role = v1::LeaseTemplate { name: "by-role".into(), role: GROUP.into(), ..template() };
    let (target, both) = (stage.target(ROTATOR_PASSWORD), read_template(&["shop.orders", "shop.items"]));
    let resources = vec![agent.into(), target.into(), by_role.clone().into(), both.into()];
    let request = v1::ApplyRequest { resources, ..Default::default() };
    stage
        .call_with_retry("the declarations", async || stage.client.apply_resources(request.clone()).await)
        .await;

    let refused = declare(&stage, read_template(&["pg_catalog.pg_authid"])).await.unwrap_err();
    assert!(refused.contains("pg_authid"), "{refused}");
    let wide = lease(&stage, "shop").await.unwrap();
    wide.session(&stage.postgres).await.batch_execute("TABLE shop.items").await.unwrap();
    declare(&stage, read_template(&["shop.orders"])).await.unwrap();
    eventually("the wider lease to be revoked", WITHIN, async || !wide.works(&stage.postgres).await).await;
    let session = lease(&stage, "shop").await.unwrap().session(&stage.postgres).await;
    session.batch_execute("TABLE shop.orders").await.unwrap();
    session.batch_execute("TABLE shop.items").await.unwrap_err();

    // The role gains privileges on the server after its template was accepted.
    lease(&stage, GROUP).await.unwrap();
    admin.batch_execute(&format!("GRANT pg_read_all_data TO {GROUP}")).await.unwrap();
    let refused = lease(&stage, GROUP).await.unwrap_err();
    assert!(refused.contains("reaches all data (pg_read_all_data)"), "{refused}");
    let refused = declare(&stage, v1::LeaseTemplate { at_once: 9, ..by_role.clone() }).await.unwrap_err();
    assert!(refused.contains("`exception`"), "{refused}");
    let check_request = v1::CheckRequest { kind: v1::ResourceKind::Target.into(), name: TARGET.into() };
    let found = stage.client.check(check_request).await.unwrap().obstacles;
    assert!(found.iter().any(|it| it.weight == "refused" && it.what.contains("`by-role`")), "{found:?}");

    let exception =
        v1::SharedException { owner: "ann".into(), reason: "audit".into(), ends_ms: 4_000_000_000_000 };
    declare(&stage, v1::LeaseTemplate { exception: Some(exception), ..by_role }).await.unwrap();
    assert!(lease(&stage, GROUP).await.unwrap().works(&stage.postgres).await);
}

fn template() -> v1::LeaseTemplate {
    let identities = vec![AGENT.into()];
    v1::LeaseTemplate { target: TARGET.into(), max_ttl_ms: 600_000, identities, ..Default::default() }
}

fn read_template(tables: &[&str]) -> v1::LeaseTemplate {
    let may = v1::Permissions { read: tables.iter().map(|it| (*it).into()).collect(), ..Default::default() };
    v1::LeaseTemplate { name: "shop".into(), may: Some(may), ..template() }
}

async fn declare(stage: &Stage, template: v1::LeaseTemplate) -> Result<(), String> {
    let request = v1::ApplyRequest { resources: vec![template.into()], ..Default::default() };
    stage.client.apply_resources(request).await.map(drop).map_err(|error| error.to_string())
}

async fn lease(stage: &Stage, role: &str) -> Result<Login, String> {
    let request = v1::IssueLeaseRequest {
        identity: AGENT.into(),
        target: TARGET.into(),
        role: role.into(),
        task: "answer".into(),
        ..Default::default()
    };
    let issued = stage.client.issue_lease(request).await.map_err(|error| error.to_string())?;
    Ok(Login { version: 0, username: issued.username, password: issued.password })
}
