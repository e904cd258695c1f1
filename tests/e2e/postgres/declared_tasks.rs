//! A workload that may not declare its own tasks can enter only the steps that a queue declared for its run.

use std::{path::PathBuf, process::Output};

use api::v1;
use harness::{eventually, surroundings};
use serde_json::{Value, json};

use harness::stage::{
    AUDIENCE, GROUP, Issuer, LOOPBACK, Login, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN,
};

const AGENT: &str = "agent";
const QUEUE: &str = "queue";
const WRITERS: &str = "writers";

#[tokio::test]
async fn request_outside_the_task_is_refused_and_raises_a_finding() {
    let fixture = TaskFixture::start().await;
    let (agent, queue) = (fixture.proof(AGENT, "1", "a"), fixture.proof(QUEUE, "2", "b"));
    let read = format!("{TARGET}/{GROUP}");
    let write = format!("{TARGET}/{WRITERS}");
    let steps = format!("--identity {AGENT} --step read={read} --step write={read},{write}");

    let own = fixture.run(&agent, &format!("task declare mine {steps}"), "").await;
    assert_refused(&own, "cannot write its own task");
    assert_success(&fixture.run(&queue, &format!("task declare ticket-1 {steps}"), "").await);
    assert_refused(&fixture.run(&queue, "task step ticket-1 read", "").await, "no task `ticket-1` of yours");

    let first = fixture.run(&agent, "--output json task step ticket-1 read", "").await;
    let first: Value = serde_json::from_str(&assert_success(&first)).unwrap();
    let first = login(first[0]["username"].as_str().unwrap(), first[0]["password"].as_str().unwrap());
    assert!(first.works(&fixture.stage.postgres).await);
    for (arguments, message) in [
        (format!("--lease {write} --task ticket-1"), "step `read` of task `ticket-1` has no role"),
        (format!("--lease {write} --task another-name"), "nobody has declared `another-name`"),
    ] {
        assert_refused(&fixture.run(&agent, &format!("exec {arguments}"), "true").await, message);
    }

    let both = format!("exec --task ticket-1 --step write --env WRITER={write}.username");
    let script = "echo $WRITER $(env | grep -c '^LEASE_.*_PASSWORD=')";
    let text = assert_success(&fixture.run(&agent, &both, script).await);
    assert!(text.starts_with("revolve_") && text.trim().ends_with(" 2"), "{text}");
    eventually("the first step's login to be refused", WITHIN, async || {
        !first.works(&fixture.stage.postgres).await
    })
    .await;
    assert_refused(&fixture.run(&agent, "exec --task ticket-1 --step read", "true").await, "is over");
    assert_success(&fixture.run(&queue, "task complete ticket-1", "").await);
    fixture.assert_finding("step `read` of task `ticket-1` is over").await;
}

#[tokio::test]
async fn another_run_of_the_same_pipeline_is_refused() {
    let fixture = TaskFixture::start().await;
    let read = format!("{TARGET}/{GROUP}");
    let bound = "--claim run_id=7 --claim /kubernetes.io/pod/name=report-a";
    let declare = format!("task declare nightly --identity {AGENT} --step read={read} {bound}");
    assert_success(&fixture.run(&fixture.proof(QUEUE, "1", "queue"), &declare, "").await);

    let exec = format!("exec --lease {read} --task nightly --step read");
    let (other_run, other_pod) =
        (fixture.proof(AGENT, "8", "report-a"), fixture.proof(AGENT, "7", "report-b"));
    assert_refused(
        &fixture.run(&other_run, &exec, "true").await,
        "bound to `run_id` `7`, and the proof has `8`",
    );
    assert_refused(&fixture.run(&other_pod, "task complete nightly", "").await, "the proof has `report-b`");
    let text = assert_success(
        &fixture.run(&fixture.proof(AGENT, "7", "report-a"), &exec, "echo $LEASE_USERNAME").await,
    );
    assert!(text.starts_with("revolve_"), "{text}");

    let listed = fixture.stage.client.list_tasks(v1::ListTasksRequest::default()).await.unwrap().tasks;
    assert_eq!((listed[0].declared_by.as_str(), listed[0].step.as_str()), (QUEUE, "read"));
    fixture.assert_finding("the proof has `report-b`").await;
}

struct TaskFixture {
    stage: Stage,
    issuer: Issuer,
}

impl TaskFixture {
    /// Sets up an agent that may read and write, but only in tasks that the queue declares.
    async fn start() -> Self {
        let issuer = Issuer::start().await;
        let cluster = harness::Setup { configuration: LOOPBACK.to_owned(), ..harness::Setup::default() };
        let stage = Stage::start_empty(Setup { cluster, ..Setup::default() }).await;
        let create = format!("CREATE ROLE {WRITERS}; GRANT {WRITERS} TO revolve WITH ADMIN OPTION");
        stage.postgres.admin().await.batch_execute(&create).await.unwrap();
        let identity = |name: &str| v1::Identity {
            name: name.into(),
            authentication: Some(v1::Authentication {
                issuer: issuer.name(),
                audience: AUDIENCE.into(),
                claims: [("sub".to_owned(), name.to_owned())].into(),
                ..Default::default()
            }),
            ..harness::stage::identity()
        };
        let agent =
            v1::Identity { tasks: "declared".into(), tasks_from: vec![QUEUE.into()], ..identity(AGENT) };
        let template = |name: &str, role: &str| v1::LeaseTemplate {
            name: name.into(),
            target: TARGET.into(),
            role: role.into(),
            max_ttl_ms: 600_000,
            identities: vec![AGENT.into()],
            ..Default::default()
        };
        let resources = vec![
            agent.into(),
            identity(QUEUE).into(),
            stage.target(ROTATOR_PASSWORD).into(),
            template("read", GROUP).into(),
            template("write", WRITERS).into(),
        ];
        let request = v1::ApplyRequest { resources, ..Default::default() };
        stage
            .call_with_retry("the declarations", async || stage.client.apply_resources(request.clone()).await)
            .await;
        Self { stage, issuer }
    }

    fn proof(&self, subject: &str, run: &str, pod: &str) -> PathBuf {
        let claims = [
            ("sub", subject.into()),
            ("run_id", run.into()),
            ("kubernetes.io", json!({ "pod": { "name": pod } })),
        ];
        let path = self.stage.cluster.folder().join(format!("{subject}-{run}-{pod}.jwt"));
        std::fs::write(&path, self.issuer.token(&claims)).unwrap();
        path
    }

    /// Runs `revolve` with the proof as its only credential, and with `script` as the command of `exec`.
    async fn run(&self, proof: &std::path::Path, arguments: &str, script: &str) -> Output {
        let mut command = tokio::process::Command::new(surroundings::revolve_bin());
        command.args(arguments.split(' ')).arg("--proof").arg(proof);
        if !script.is_empty() {
            command.args(["--", "sh", "-c", script]);
        }
        command
            .env("REVOLVE_ADDR", format!("http://{}", self.stage.cluster.client_address(1)))
            .env("REVOLVE_TIMEOUT", "30s")
            .env("XDG_CONFIG_HOME", self.stage.cluster.folder())
            .env_remove("REVOLVE_TOKEN");
        command.output().await.unwrap()
    }

    async fn assert_finding(&self, text: &str) {
        let request = v1::ListFindingsRequest { kind: "outside-task".into(), ..Default::default() };
        let found = self.stage.client.findings(request).await.unwrap().findings;
        assert_eq!(found.iter().map(|it| it.object.as_str()).collect::<Vec<_>>(), ["identity/agent"]);
        assert!(found[0].text.contains(text), "{found:?}");
    }
}

fn login(username: &str, password: &str) -> Login {
    Login { version: 0, username: username.into(), password: password.into() }
}

fn assert_success(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn assert_refused(output: &Output, message: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains(message), "{message}: {text}");
}
