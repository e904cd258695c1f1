//! A workload that cannot write its own tasks: it enters the steps that a queue declared for its run, and nothing else.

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
async fn an_agent_that_asks_outside_its_task_is_refused_and_found() {
    let scene = Scene::start().await;
    let (agent, queue) = (scene.proof(AGENT, "1", "a"), scene.proof(QUEUE, "2", "b"));
    let read = format!("{TARGET}/{GROUP}");
    let write = format!("{TARGET}/{WRITERS}");
    let steps = format!("--identity {AGENT} --step read={read} --step write={read},{write}");

    let own = scene.run(&agent, &format!("task declare mine {steps}"), "").await;
    refused(&own, "cannot write its own task");
    passed(&scene.run(&queue, &format!("task declare ticket-1 {steps}"), "").await);
    refused(&scene.run(&queue, "task step ticket-1 read", "").await, "no task `ticket-1` of yours");

    let first = scene.run(&agent, "--output json task step ticket-1 read", "").await;
    let first: Value = serde_json::from_str(&passed(&first)).unwrap();
    let first = login(first[0]["username"].as_str().unwrap(), first[0]["password"].as_str().unwrap());
    assert!(first.works(&scene.stage.postgres).await);
    for (asked, why) in [
        (format!("--lease {write} --task ticket-1"), "step `read` of task `ticket-1` has no role"),
        (format!("--lease {write} --task another-name"), "nobody has declared `another-name`"),
    ] {
        refused(&scene.run(&agent, &format!("exec {asked}"), "true").await, why);
    }

    let both = format!("exec --task ticket-1 --step write --env WRITER={write}.username");
    let script = "echo $WRITER $(env | grep -c '^LEASE_.*_PASSWORD=')";
    let said = passed(&scene.run(&agent, &both, script).await);
    assert!(said.starts_with("revolve_") && said.trim().ends_with(" 2"), "{said}");
    eventually("the first step's login to be refused", WITHIN, async || {
        !first.works(&scene.stage.postgres).await
    })
    .await;
    refused(&scene.run(&agent, "exec --task ticket-1 --step read", "true").await, "is over");
    passed(&scene.run(&queue, "task complete ticket-1", "").await);
    scene.assert_found("step `read` of task `ticket-1` is over").await;
}

#[tokio::test]
async fn another_run_of_the_same_pipeline_is_refused() {
    let scene = Scene::start().await;
    let read = format!("{TARGET}/{GROUP}");
    let bound = "--claim run_id=7 --claim /kubernetes.io/pod/name=report-a";
    let declare = format!("task declare nightly --identity {AGENT} --step read={read} {bound}");
    passed(&scene.run(&scene.proof(QUEUE, "1", "queue"), &declare, "").await);

    let exec = format!("exec --lease {read} --task nightly --step read");
    let (other_run, other_pod) = (scene.proof(AGENT, "8", "report-a"), scene.proof(AGENT, "7", "report-b"));
    refused(&scene.run(&other_run, &exec, "true").await, "bound to `run_id` `7`, and the proof has `8`");
    refused(&scene.run(&other_pod, "task complete nightly", "").await, "the proof has `report-b`");
    let said = passed(&scene.run(&scene.proof(AGENT, "7", "report-a"), &exec, "echo $LEASE_USERNAME").await);
    assert!(said.starts_with("revolve_"), "{said}");

    let listed = scene.stage.client.list_tasks(v1::ListTasksRequest::default()).await.unwrap().tasks;
    assert_eq!((listed[0].declared_by.as_str(), listed[0].step.as_str()), (QUEUE, "read"));
    scene.assert_found("the proof has `report-b`").await;
}

struct Scene {
    stage: Stage,
    issuer: Issuer,
}

impl Scene {
    /// The agent may read and write, in tasks of the queue.
    async fn start() -> Self {
        let issuer = Issuer::start().await;
        let cluster =
            harness::Setup { nodes: 1, configuration: LOOPBACK.to_owned(), ..harness::Setup::default() };
        let stage = Stage::bare(Setup { cluster, ..Setup::default() }).await;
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
        stage.asked("the declarations", async || stage.client.apply_resources(request.clone()).await).await;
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

    /// Runs `revolve` with nothing but the proof, and `script` as the program of `exec`.
    async fn run(&self, proof: &std::path::Path, words: &str, script: &str) -> Output {
        let mut command = tokio::process::Command::new(surroundings::revolve_bin());
        command.args(words.split(' ')).arg("--proof").arg(proof);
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

    async fn assert_found(&self, text: &str) {
        let request = v1::ListFindingsRequest { kind: "outside-task".into() };
        let found = self.stage.client.list_findings(request).await.unwrap().findings;
        assert_eq!(found.iter().map(|it| it.object.as_str()).collect::<Vec<_>>(), ["identity/agent"]);
        assert!(found[0].text.contains(text), "{found:?}");
    }
}

fn login(username: &str, password: &str) -> Login {
    Login { version: 0, username: username.into(), password: password.into() }
}

fn passed(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn refused(output: &Output, why: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(why), "{why}: {said}");
}
