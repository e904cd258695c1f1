//! A workload exchanges a token that it already has for a login, which is valid for one task and no longer.

use std::time::{Duration, Instant};

use api::v1;
use harness::{
    eventually,
    http::json_request,
    stage::{
        AUDIENCE, GROUP, Issuer, LOOPBACK, Login, ROLES, ROTATOR_PASSWORD, SUBJECT, Setup, Stage, TARGET,
        WITHIN, is_session_alive,
    },
    surroundings,
};
use jsonwebtoken::get_current_timestamp;
use provider_sdk::http::OutboundHttpClient;
use revolve_client::v1 as released;
use serde_json::{Value, json};

const IDENTITY: &str = "nightly-report";
/// A login must be refused within this time after its task ends.
const REVOCATION_DEADLINE: Duration = Duration::from_secs(10);

/// Starts a fixture in which the workload may lease the read privileges of [`GROUP`].
async fn start_fixture(issuer: &Issuer, nodes: u64) -> Stage {
    let cluster = harness::Setup { nodes, configuration: LOOPBACK.to_owned(), ..harness::Setup::default() };
    let stage = Stage::start_empty(Setup { cluster, ..Setup::default() }).await;
    let authentication = v1::Authentication {
        issuer: issuer.name(),
        audience: AUDIENCE.into(),
        claims: [("sub".to_owned(), SUBJECT.to_owned())].into(),
        keys: String::new(),
        ..Default::default()
    };
    let identity = v1::Identity {
        name: IDENTITY.into(),
        authentication: Some(authentication),
        ..harness::stage::identity()
    };
    let other = v1::Identity { name: "other".into(), ..harness::stage::identity() };
    let template = v1::LeaseTemplate {
        name: "read-orders".into(),
        target: TARGET.into(),
        role: GROUP.into(),
        max_ttl_ms: 3_600_000,
        identities: vec![IDENTITY.into()],
        ..Default::default()
    };
    let target = stage.target(ROTATOR_PASSWORD);
    let resources = vec![identity.into(), other.into(), target.into(), template.into()];
    stage
        .call_with_retry("the declarations", async || {
            let request = v1::ApplyRequest { resources: resources.clone(), ..Default::default() };
            stage.client.apply_resources(request).await
        })
        .await;
    stage
}

/// Exchanges a proof for a cluster token at a node (RFC 8693).
async fn exchange_token(stage: &Stage, node: u64, proof: &str) -> (u16, Value) {
    let http = OutboundHttpClient::new(None, WITHIN).unwrap();
    let url = format!("http://{}/oauth/token", stage.cluster.client_address(node));
    let form = format!(
        "grant_type=urn:ietf:params:oauth:grant-type:token-exchange&subject_token={proof}\
         &subject_token_type=urn:ietf:params:oauth:token-type:jwt"
    );
    let request = http.request("POST".parse().unwrap(), &url);
    let request = request.header("content-type", "application/x-www-form-urlencoded").body(form);
    let reply = http.send(request).await.unwrap();
    (reply.status.as_u16(), reply.json().unwrap())
}

#[tokio::test]
async fn pipeline_lease_is_revoked_with_its_task_despite_leader_failure() {
    let issuer = Issuer::start().await;
    let mut stage = start_fixture(&issuer, 3).await;
    let node = stage.cluster.leader().await;

    let unknown_issuer = Issuer::start().await;
    for (case, proof) in [
        ("another branch", issuer.token(&[("sub", "repo:shop/reports:ref:refs/heads/mine".into())])),
        ("another audience", issuer.token(&[("aud", "sts.example".into())])),
        ("an expired token", issuer.token(&[("exp", (get_current_timestamp() - 600).into())])),
        ("another issuer's key", unknown_issuer.token(&[("iss", issuer.name().into())])),
        ("an unknown issuer", unknown_issuer.token(&[])),
    ] {
        let (status, refused) = exchange_token(&stage, node, &proof).await;
        assert_eq!((status, refused["error"].as_str()), (400, Some("invalid_request")), "{case}: {refused}");
    }
    let (status, exchanged) = exchange_token(&stage, node, &issuer.token(&[])).await;
    assert_eq!((status, &exchanged["expires_in"]), (200, &json!(600)), "{exchanged}");
    let token = exchanged["access_token"].as_str().unwrap();

    let lease_request = json!({ "target": TARGET, "role": GROUP, "task": "nightly-2031", "ttl": "15m" });
    let (status, issued) =
        json_request(&stage.cluster, node, "/v1/leases", token, Some(&lease_request)).await.unwrap();
    assert_eq!(status, 200, "{issued}");
    let text = |name: &str| issued[name].as_str().unwrap().to_owned();
    let login = Login { version: 0, username: text("username"), password: text("password") };
    let session = login.session(&stage.postgres).await;
    let member = format!("SELECT pg_has_role(current_user, '{GROUP}', 'MEMBER')");
    assert!(session.query_one(&member, &[]).await.unwrap().get::<_, bool>(0));

    for (what, body) in [
        ("another identity", json!({ "target": TARGET, "role": GROUP, "task": "t", "identity": "other" })),
        ("another role", json!({ "target": TARGET, "role": "postgres", "task": "t" })),
    ] {
        let (status, refused) =
            json_request(&stage.cluster, node, "/v1/leases", token, Some(&body)).await.unwrap();
        assert_eq!(status, 403, "{what}: {refused}");
    }
    let (status, _) = json_request(&stage.cluster, node, "/v1/credentials", token, None).await.unwrap();
    assert_eq!(status, 403, "the token cannot list credentials");

    stage.cluster.kill_node(node);
    let new_leader = stage.cluster.leader().await;
    let task_ended_at = Instant::now();
    let done = json!({ "task": "nightly-2031", "reason": "the report is written" });
    eventually("the request to end the task to be accepted", WITHIN, async || {
        match json_request(&stage.cluster, new_leader, "/v1/leases/end", token, Some(&done)).await {
            Ok((204, _)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    eventually("the login to be refused", WITHIN, async || !login.works(&stage.postgres).await).await;
    assert!(task_ended_at.elapsed() < REVOCATION_DEADLINE, "it took {:?}", task_ended_at.elapsed());
    eventually("the lease's role to be dropped", WITHIN, async || {
        let roles = stage.postgres.roles().await;
        if roles == ROLES { Ok(()) } else { Err(format!("{roles:?}")) }
    })
    .await;
    assert!(!is_session_alive(&session).await, "the lease's session was terminated");

    let issued: Vec<_> = stage.audit(&format!("identity/{IDENTITY}")).await;
    let issued = issued.iter().filter(|record| record.action == "lease.issue" && record.refused.is_empty());
    assert_eq!(issued.map(|record| record.actor.as_str()).collect::<Vec<_>>(), [IDENTITY]);
    let events = stage.events().await;
    assert_eq!(
        events.iter().map(released::Event::kind).collect::<Vec<_>>(),
        [released::EventKind::GrantEnded]
    );
}

#[tokio::test]
async fn exec_leases_a_login_with_a_pipeline_proof() {
    let issuer = Issuer::start().await;
    let stage = start_fixture(&issuer, 1).await;
    let proof = stage.cluster.folder().join("pipeline.token");
    std::fs::write(&proof, issuer.token(&[]) + "\n").unwrap();
    let addresses: Vec<String> = stage
        .cluster
        .ids()
        .into_iter()
        .map(|id| format!("http://{}", stage.cluster.client_address(id)))
        .collect();
    let lease = format!("{TARGET}/{GROUP}");
    let output = tokio::process::Command::new(surroundings::revolve_bin())
        .args(["exec", "--lease", &lease, "--task", "nightly", "--env", "PGPASSWORD=password", "--proof"])
        .arg(&proof)
        .args(["--", "sh", "-c", "echo $LEASE_USERNAME $PGPASSWORD; exit 3"])
        .env("REVOLVE_ADDR", addresses.join(","))
        .env_remove("REVOLVE_TOKEN")
        .output()
        .await
        .unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(3), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    let (username, password) = stdout.trim().split_once(' ').unwrap();
    let login = Login { version: 0, username: username.into(), password: password.into() };
    eventually("the login to be refused", WITHIN, async || !login.works(&stage.postgres).await).await;
    eventually("the lease's role to be dropped", WITHIN, async || {
        let roles = stage.postgres.roles().await;
        if roles == ROLES { Ok(()) } else { Err(format!("{roles:?}")) }
    })
    .await;
}
