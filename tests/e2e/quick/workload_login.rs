//! `exec`, the agent and the SDK sign in with a workload's own token instead of a static one.

use std::{fs, path::PathBuf, process::Command};

use api::v1;
use harness::{
    Child, Setup, eventually,
    stage::{CREDENTIAL, Issuer, WITHIN, demo::DemoStage, identity},
};
use provider_sdk::http::OutboundHttpClient;
use revolve_client::{Error, SubscribeOptions, WorkloadLogin};
use serde_json::Value;

use crate::verbs::succeed;

/// A cluster with the identity `pod`, whose token is in the file `proof`.
struct Pod {
    stage: DemoStage,
    issuer: Issuer,
}

impl Pod {
    async fn start() -> Self {
        let stage = DemoStage::with_credential(Setup::default()).await;
        let issuer = Issuer::start().await;
        let identity =
            v1::Identity { name: "pod".into(), authentication: Some(issuer.authentication()), ..identity() };
        stage.apply(vec![identity.into(), consumer("orders", "pod").into()]).await;
        let pod = Self { stage, issuer };
        fs::write(pod.file("proof"), pod.issuer.token(&[])).unwrap();
        pod
    }

    fn file(&self, name: &str) -> PathBuf {
        self.stage.cluster.folder().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.stage.cluster.command(line.split(' '));
        command.env_remove("REVOLVE_TOKEN_FILE").current_dir(self.stage.cluster.folder());
        command
    }

    fn assert_exec(&self, flags: &str, code: i32, expected: &str) {
        let output = self
            .command(&format!("exec --credential {CREDENTIAL} {flags} -- printenv ORDERS_DB_PASSWORD"))
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(code) && text.contains(expected),
            "{flags}: {}: {text}",
            output.status
        );
    }

    async fn wait_for_current_password(&self) {
        let password = self.stage.secret().await.password;
        eventually("the current password", WITHIN, async || {
            fs::read_to_string(self.file("db.env")).is_ok_and(|text| text.contains(&password))
        })
        .await;
    }

    /// Runs a command that writes `db.env` through a rotation, after its first token and proof have become invalid.
    async fn assert_signs_in_again(&self, command: Command) {
        let mut process = Child::spawn("workload", self.stage.cluster.folder(), command);
        self.wait_for_current_password().await;
        let authentication = v1::Authentication { audience: "next".into(), ..self.issuer.authentication() };
        self.stage
            .apply(vec![
                v1::Identity { name: "pod".into(), authentication: Some(authentication), ..identity() }
                    .into(),
            ])
            .await;
        fs::write(self.file("proof"), self.issuer.token(&[("aud", "next".into())])).unwrap();
        let tokens =
            self.stage.cluster.admin().tokens(v1::ListTokensRequest::default()).await.unwrap().tokens;
        let token = tokens.iter().find(|token| token.consumer == "orders").unwrap();
        succeed(&self.stage.cluster, &["token", "revoke", &token.name, "--reason", "test", "--yes"]);
        self.stage.rotate().await;
        self.wait_for_current_password().await;
        assert!(!process.stderr().contains("ERROR"), "{}", process.tail());
        process.stop(WITHIN).await;
    }
}

fn consumer(name: &str, identity: &str) -> v1::Consumer {
    v1::Consumer {
        name: name.into(),
        owner: "team".into(),
        identity: identity.into(),
        required: true,
        subscription: Some(v1::Subscription { credentials: vec![CREDENTIAL.into()], ..Default::default() }),
        ..Default::default()
    }
}

#[tokio::test]
async fn exec_signs_in_again_with_the_current_proof() {
    let pod = Pod::start().await;
    let mut command =
        pod.command("exec --credential orders-db --consumer orders --proof proof --check true -- sh -c");
    command.arg("printenv ORDERS_DB_PASSWORD >db.env; exec sleep 600");
    pod.assert_signs_in_again(command).await;
}

#[tokio::test]
async fn the_agent_signs_in_again_with_the_current_proof() {
    let pod = Pod::start().await;
    let config = "
cluster: {proofFile: proof}
state: agent-state
credentials: [{name: orders-db, files: [{path: db.env, format: env}], grace: 100ms}]";
    for invalid in ["proofFile: proof, tokenFile: token", "consumer: orders"] {
        fs::write(pod.file("agent.yaml"), config.replace("proofFile: proof", invalid)).unwrap();
        let output = pod.command("agent --config agent.yaml").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("`proofFile`"), "{output:?}");
    }
    fs::write(pod.file("agent.yaml"), config).unwrap();
    pod.assert_signs_in_again(pod.command("agent --config agent.yaml")).await;
}

#[tokio::test]
async fn a_proof_selects_only_a_consumer_that_names_its_identity() {
    let pod = Pod::start().await;
    let password = pod.stage.secret().await.password;
    pod.stage.apply(vec![consumer("billing", "").into()]).await;
    pod.assert_exec("--proof proof --job import", 0, &password);
    pod.assert_exec("--proof proof --consumer billing", 4, "add `identity: pod`");
    pod.assert_exec("--proof missing", 4, "cannot read `missing`");
    pod.stage.apply(vec![consumer("billing", "pod").into()]).await;
    pod.assert_exec("--proof proof --job import", 4, "several consumers");
    pod.assert_exec("--proof proof --job import --consumer orders", 0, &password);
    assert!(succeed(&pod.stage.cluster, &["export", "consumer", "orders"]).contains("identity: pod"));
}

#[tokio::test]
async fn only_an_admin_sets_the_identity_or_widens_what_it_reads() {
    let pod = Pod::start().await;
    let operator = pod.stage.cluster.client(pod.stage.cluster.token("ops", "olga", "operator").await);
    let apply = async |consumer: v1::Consumer| {
        operator
            .apply_resources(v1::ApplyRequest { resources: vec![consumer.into()], ..Default::default() })
            .await
    };
    let subscription = Some(v1::Subscription { all: true, ..Default::default() });
    for refused in [
        consumer("new", "pod"),
        consumer("orders", "orders-service"),
        v1::Consumer { subscription, ..consumer("orders", "pod") },
    ] {
        assert!(matches!(apply(refused).await, Err(Error::PermissionDenied(_))));
    }
    apply(v1::Consumer { instances: 2, ..consumer("orders", "pod") }).await.unwrap();
}

#[tokio::test]
async fn a_token_has_only_the_rights_of_its_consumer_until_the_identity_is_locked() {
    let pod = Pod::start().await;
    let cluster = &pod.stage.cluster;
    let form = format!(
        "grant_type=urn:ietf:params:oauth:grant-type:token-exchange&scope=revolve.consumer:orders&\
         subject_token_type=urn:ietf:params:oauth:token-type:jwt&subject_token={}",
        pod.issuer.token(&[])
    );
    let http = OutboundHttpClient::new(None, WITHIN).unwrap();
    let url = format!("http://{}/oauth/token", cluster.client_address(1));
    let response = http.send(http.request("POST".parse().unwrap(), &url).body(form)).await.unwrap();
    let client = cluster.client(response.json::<Value>().unwrap()["access_token"].as_str().unwrap().into());
    let read = async || client.get_secret(v1::GetSecretRequest { credential: CREDENTIAL.into() }).await;
    read().await.unwrap();
    assert!(matches!(
        client.issue_lease(v1::IssueLeaseRequest::default()).await,
        Err(Error::PermissionDenied(_))
    ));
    let mut feed = client
        .with_workload_login(WorkloadLogin::new(pod.file("proof")))
        .subscribe(SubscribeOptions::default());
    feed.next().await.unwrap();

    succeed(cluster, &["identity", "lock", "pod", "--reason", "test", "--yes"]);
    assert!(matches!(read().await, Err(Error::Unauthenticated(_))));
    let error =
        eventually("the feed to end", WITHIN, async || feed.next().await.err().ok_or("it is open")).await;
    assert!(error.to_string().contains("is locked"), "{error}");
}
