//! A login that two applications share is split in two, and each application has a working login at every moment.

use std::{fs, process::Command};

use harness::{Child, cluster::revolve, eventually};
use nix::sys::signal::Signal;
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use tempfile::TempDir;

use harness::stage::{CREDENTIAL, GROUP, Login, Setup, Stage, WITHIN, no_overlap, single_user};

const SPLIT_ARGS: [&str; 8] = [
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
async fn consumers_move_in_turn_and_the_shared_login_is_revoked_last() {
    let mut fixture = SplitFixture::start().await;
    let shared = fixture.stage.secret().await;
    let mut api = fixture.agent("api", CREDENTIAL);
    let mut batch = fixture.agent("batch", CREDENTIAL);
    for consumer in ["api", "batch"] {
        fixture.wait_for_login(consumer, CREDENTIAL, "app").await;
    }

    // The users do not exist yet, so the command prints what to create and declares nothing.
    let checked = fixture.stage.cluster.cli(SPLIT_ARGS);
    let plan = String::from_utf8(checked.stdout).unwrap();
    assert_eq!(checked.status.code(), Some(2), "{plan}{}", String::from_utf8_lossy(&checked.stderr));
    assert_eq!(fixture.credentials(), [CREDENTIAL]);
    let statements: Vec<&str> = plan.lines().filter_map(|line| Some(line.split_once("; run: ")?.1)).collect();
    assert_eq!(statements.len(), 2, "{plan}");
    let prepare = format!("{}; GRANT {GROUP} TO app_api, nightly", statements.join("; "));
    fixture.stage.postgres.admin().await.batch_execute(&prepare).await.unwrap();

    // The second consumer waits for the first, even if the command is interrupted.
    let mut split = fixture.split("first");
    wait_for_stderr(&split, "1 of 2: waiting for `api` to read `orders-db-api`").await;
    split.signal(Signal::SIGINT);
    split.wait(WITHIN).await;
    assert_eq!(fixture.credentials(), [CREDENTIAL, "orders-db-api"]);
    let mut split = fixture.split("second");
    wait_for_stderr(&split, "1 of 2: waiting for `api` to read").await;
    assert!(api.stop(WITHIN).await.success());
    let _api = fixture.agent("api", "orders-db-api");
    let api_login = fixture.wait_for_login("api", "orders-db-api", "app_api").await;
    wait_for_stderr(&split, "2 of 2: waiting for `batch` to read `orders-db-batch`").await;

    // Reading the new login does not count as moving to it, and a leader change has no effect.
    let leader = fixture.stage.cluster.leader().await;
    fixture.stage.cluster.kill_node(leader);
    let client = fixture.stage.cluster.client(fs::read_to_string(fixture.token("batch")).unwrap().into());
    let request = || v1::GetSecretRequest { credential: "orders-db-batch".into() };
    fixture.stage.call_with_retry("the new login", async || client.get_secret(request()).await).await;
    wait_for_stderr(&split, "2 of 2: waiting for `batch` to acknowledge").await;
    assert!(shared.works(&fixture.stage.postgres).await);

    assert!(batch.stop(WITHIN).await.success());
    let _batch = fixture.agent("batch", "orders-db-batch");
    let batch_login = fixture.wait_for_login("batch", "orders-db-batch", "nightly").await;
    assert!(split.wait(WITHIN).await.success(), "{}", split.tail());
    assert!(!shared.works(&fixture.stage.postgres).await);
    assert!(
        api_login.works(&fixture.stage.postgres).await && batch_login.works(&fixture.stage.postgres).await
    );
    assert_eq!(fixture.names("schedule"), ["orders-db-api", "orders-db-batch"]);

    let mut again = fixture.split("third");
    assert!(again.wait(WITHIN).await.success(), "{}", again.tail());
    assert_eq!(again.stdout().matches("  done").count(), 2, "{}", again.stdout());
}

struct SplitFixture {
    stage: Stage,
    folder: TempDir,
}

impl SplitFixture {
    async fn start() -> Self {
        let stage = Stage::start(Setup::three_nodes(), &single_user(), no_overlap()).await;
        let fixture = Self { stage, folder: tempfile::tempdir().unwrap() };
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
            fixture.stage.apply(vec![consumer.into()]).await;
            let token = fixture.stage.cluster.consumer_token(name).await;
            fs::write(fixture.token(name), token.expose_secret()).unwrap();
            fs::set_permissions(fixture.token(name), std::os::unix::fs::PermissionsExt::from_mode(0o600))
                .unwrap();
        }
        fixture
    }

    fn token(&self, consumer: &str) -> std::path::PathBuf {
        self.folder.path().join(format!("{consumer}.token"))
    }

    fn split(&self, name: &str) -> Child {
        let mut command = self.revolve(SPLIT_ARGS);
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

    /// Waits until the file of a consumer's agent contains a login for this user, and asserts that it works.
    async fn wait_for_login(&self, consumer: &str, credential: &str, username: &str) -> Login {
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
        let listed = self.stage.cluster.cli_with_retries([kind, "list", "-o", "name"]).stdout;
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

async fn wait_for_stderr(split: &Child, expected: &str) {
    eventually(format!("the split to print: {expected}"), WITHIN, async || {
        if split.stderr().contains(expected) { Ok(()) } else { Err(split.tail()) }
    })
    .await;
}
