//! A login that two applications share is taken apart, and each has one that works at every moment.

use std::{fs, process::Command};

use client::v1;
use harness::{Child, cluster::revolve, eventually};
use nix::sys::signal::Signal;
use secrecy::ExposeSecret as _;
use tempfile::TempDir;

use harness::stage::{CREDENTIAL, GROUP, Login, Setup, Stage, WITHIN, no_overlap, single_user};

const SPLIT: [&str; 8] = [
    "credential",
    "split",
    CREDENTIAL,
    "--reason",
    "one each",
    "--grace=1ms",
    "--yes",
    "--user=batch=nightly",
];

#[tokio::test]
async fn consumers_move_one_after_the_other_and_the_shared_login_ends_last() {
    let mut story = Story::start().await;
    let shared = story.stage.secret().await;
    let mut api = story.agent("api", CREDENTIAL);
    let mut batch = story.agent("batch", CREDENTIAL);
    for consumer in ["api", "batch"] {
        story.logs_in_as(consumer, CREDENTIAL, "app").await;
    }

    // The users do not exist: it says what to create, and declares nothing.
    let checked = story.stage.cluster.cli(SPLIT);
    let plan = String::from_utf8(checked.stdout).unwrap();
    assert_eq!(checked.status.code(), Some(2), "{plan}{}", String::from_utf8_lossy(&checked.stderr));
    assert_eq!(story.credentials(), [CREDENTIAL]);
    let statements: Vec<&str> = plan.lines().filter_map(|line| Some(line.split_once("; run: ")?.1)).collect();
    assert_eq!(statements.len(), 2, "{plan}");
    let prepare = format!("{}; GRANT {GROUP} TO app_api, nightly", statements.join("; "));
    story.stage.postgres.admin().await.batch_execute(&prepare).await.unwrap();

    // The second consumer waits for the first, also across an interrupt.
    let mut split = story.split("first");
    says(&split, "1 of 2: waiting for `api` to read `orders-db-api`").await;
    split.signal(Signal::SIGINT);
    split.wait(WITHIN).await;
    assert_eq!(story.credentials(), [CREDENTIAL, "orders-db-api"]);
    let mut split = story.split("second");
    says(&split, "1 of 2: waiting for `api` to read").await;
    assert!(api.stop(WITHIN).await.success());
    let _api = story.agent("api", "orders-db-api");
    let of_api = story.logs_in_as("api", "orders-db-api", "app_api").await;
    says(&split, "2 of 2: waiting for `batch` to read `orders-db-batch`").await;

    // Reading is not moving, and a new leader changes nothing.
    let leader = story.stage.cluster.leader().await;
    story.stage.cluster.kill_node(leader);
    let client = story.stage.cluster.client(fs::read_to_string(story.token("batch")).unwrap().into());
    let request = || v1::GetSecretRequest { credential: "orders-db-batch".into() };
    story.stage.asked("the new login", async || client.get_secret(request()).await).await;
    says(&split, "2 of 2: waiting for `batch` to acknowledge").await;
    assert!(shared.works(&story.stage.postgres).await);

    assert!(batch.stop(WITHIN).await.success());
    let _batch = story.agent("batch", "orders-db-batch");
    let of_batch = story.logs_in_as("batch", "orders-db-batch", "nightly").await;
    assert!(split.wait(WITHIN).await.success(), "{}", split.tail());
    assert!(!shared.works(&story.stage.postgres).await);
    assert!(of_api.works(&story.stage.postgres).await && of_batch.works(&story.stage.postgres).await);
    assert_eq!(story.names("schedule"), ["orders-db-api", "orders-db-batch"]);

    let mut again = story.split("third");
    assert!(again.wait(WITHIN).await.success(), "{}", again.tail());
    assert_eq!(again.stdout().matches("  done").count(), 2, "{}", again.stdout());
}

struct Story {
    stage: Stage,
    folder: TempDir,
}

impl Story {
    async fn start() -> Self {
        let stage = Stage::start(Setup::default(), &single_user(), no_overlap()).await;
        let story = Self { stage, folder: tempfile::tempdir().unwrap() };
        for name in ["api", "batch"] {
            let subscription =
                v1::Subscription { credentials: vec![CREDENTIAL.into()], ..Default::default() };
            let consumer = v1::Consumer {
                name: name.into(),
                owner: format!("team-{name}"),
                subscription: Some(subscription),
                required: true,
                ..Default::default()
            };
            story.stage.apply(vec![consumer.into()]).await;
            let token = story.stage.cluster.consumer_token(name).await;
            fs::write(story.token(name), token.expose_secret()).unwrap();
            fs::set_permissions(story.token(name), std::os::unix::fs::PermissionsExt::from_mode(0o600))
                .unwrap();
        }
        story
    }

    fn token(&self, consumer: &str) -> std::path::PathBuf {
        self.folder.path().join(format!("{consumer}.token"))
    }

    fn split(&self, name: &str) -> Child {
        let mut command = self.revolve(SPLIT);
        command.env("REVOLVE_TOKEN_FILE", self.stage.cluster.token_file());
        Child::spawn(name, self.folder.path(), command)
    }

    fn agent(&self, consumer: &str, credential: &str) -> Child {
        let file = format!("json={consumer}.json");
        let mut command =
            self.revolve(["agent", "--credential", credential, "--file", &file, "--state", consumer]);
        command.env("REVOLVE_TOKEN_FILE", self.token(consumer));
        Child::spawn(&format!("{consumer}-{credential}"), self.folder.path(), command)
    }

    /// Waits until the file of a consumer's agent holds a login of this user, which works.
    async fn logs_in_as(&self, consumer: &str, credential: &str, username: &str) -> Login {
        let path = self.folder.path().join(format!("{consumer}.json"));
        let login = eventually(format!("`{consumer}` to have `{credential}`"), WITHIN, async || {
            let text = fs::read_to_string(&path).map_err(|error| error.to_string())?;
            let file: serde_json::Value = serde_json::from_str(&text).unwrap();
            let password = file["password"].as_str().unwrap().to_owned();
            let login = Login { version: 1, username: username.to_owned(), password };
            if file["username"] == username { Ok(login) } else { Err(file["username"].to_string()) }
        })
        .await;
        assert!(login.works(&self.stage.postgres).await);
        login
    }

    fn credentials(&self) -> Vec<String> {
        self.names("credential")
    }

    fn names(&self, kind: &str) -> Vec<String> {
        let listed = self.stage.cluster.cli([kind, "list", "-o", "name"]).stdout;
        let listed = String::from_utf8(listed).unwrap();
        listed.lines().map(|line| line.rsplit('/').next().unwrap().to_owned()).collect()
    }

    fn revolve<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Command {
        let cluster = &self.stage.cluster;
        let nodes = cluster.ids().into_iter().map(|id| format!("http://{}", cluster.client_address(id)));
        let mut command = revolve(arguments);
        command.env("REVOLVE_ADDR", nodes.collect::<Vec<_>>().join(","));
        command.env("XDG_CONFIG_HOME", self.folder.path()).current_dir(self.folder.path());
        command
    }
}

async fn says(split: &Child, words: &str) {
    eventually(format!("the split to say: {words}"), WITHIN, async || {
        if split.stderr().contains(words) { Ok(()) } else { Err(split.tail()) }
    })
    .await;
}
