//! Break-glass without a quorum, with real age and GnuPG keys: an envelope is opened offline, and the cluster detects it.

use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
    process::{Command, Output},
};

use harness::{cluster::revolve, eventually, hook::Hook};
use revolve_client::Client;
use serde_json::Value;
use tempfile::TempDir;

use harness::{
    stage::break_glass::{grant, wait_for_grant_end},
    stage::{GROUP, Login, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN, is_session_alive},
};

#[tokio::test]
async fn an_envelope_opened_offline_by_two_holders_is_reported_and_replaced() {
    let (mut stage, holders, slack) =
        (Stage::start_empty(Setup::three_nodes()).await, HolderKeys::new(), Hook::start().await);
    let approver = holders.seal(&stage).await;
    let chat = "apiVersion: revolve/v1\nkind: Notification\nmetadata: {name: chat}\n\
                spec: {owner: ops, kind: slack, access: {url: {env: SLACK}}}";
    fs::write(holders.path("chat.yaml"), chat).unwrap();
    expect_success(&holders.online(&stage, "apply -f chat.yaml").env("SLACK", slack.url()).output().unwrap());
    assert!(
        expect_failure(&stage.cluster.cli(["breakglass", "reveal", "bg-1"]))
            .contains("only 2 of ann, bob, carol")
    );

    fs::write(
        holders.path("drill.share"),
        expect_success(&holders.offline("share paper --holder bob=bob --drill")),
    )
    .unwrap();
    let drill = "breakglass drill paper --holder carol=carol.key --share drill.share";
    expect_success(&holders.online(&stage, drill).output().unwrap());
    let grant: Value =
        serde_json::from_str(&expect_success(&stage.cluster.cli(["breakglass", "get", "bg-1", "-ojson"])))
            .unwrap();
    assert!(grant["stage"] == "sealed" && grant["drilled"].is_string(), "{grant}");

    for node in stage.cluster.running() {
        stage.cluster.kill_node(node);
    }
    for (holder_args, expected) in [
        ("--holder ann=ann.key", "needs 2 of ann, bob, carol, and has 1"),
        ("--holder ann=ann.key --holder ann=ann.key", "and has 1"),
        ("--holder ann=ann.key --holder carol=ann.key", "the key of `carol`"),
        ("--holder ann=ann.key --share drill.share", "opens nothing"),
    ] {
        let stderr = expect_failure(&holders.offline(&format!("open paper {holder_args}")));
        assert!(stderr.contains(expected), "{stderr}");
    }
    let paper = fs::read_to_string(holders.path("paper")).unwrap();
    let needed = paper.lines().filter(|line| !line.starts_with('#') && !line.starts_with("3."));
    let typed = needed.collect::<Vec<_>>().join("\r\n").to_uppercase();
    fs::write(holders.path("typed"), typed.replace("1.04 ", "1.04 X")).unwrap();
    assert!(
        expect_failure(&holders.offline("share typed --holder bob=bob")).contains("typo: compare `1.04`")
    );
    fs::write(holders.path("typed"), typed).unwrap();
    fs::write(holders.path("bob.share"), expect_success(&holders.offline("share typed --holder bob=bob")))
        .unwrap();
    assert_eq!(stage.postgres.count_in_log("_envelope_opened"), 0);

    let open = "open typed --holder ann=ann.key --share bob.share -ojson";
    let login = parse_login(&holders.offline(open));
    assert_eq!(parse_login(&holders.offline(open)).password, login.password, "opening can be repeated");
    let session = login.session(&stage.postgres).await;
    session.batch_execute(&format!("SET ROLE {GROUP}")).await.unwrap();
    drop(session);
    eventually("the logout", WITHIN, async || stage.postgres.sessions(&login.username).await == 0).await;
    assert!(stage.postgres.count_in_log(&format!("{}_envelope_opened", login.username)) > 0);
    assert!(!paper.contains(&login.password) && stage.postgres.count_in_log(&login.password) == 0);

    for node in 1..=3 {
        stage.cluster.start_node(node);
    }
    let reports_opening = |posted: &Value| posted.to_string().contains("was opened");
    eventually("the Slack notification", WITHIN, async || slack.posted().iter().any(reports_opening)).await;
    assert!(login.works(&stage.postgres).await, "the login keeps working during the repair");
    end_opened_envelope(&stage, &approver).await;
    assert!(!login.works(&stage.postgres).await && !stage.postgres.roles().await.contains(&login.username));
    assert!(expect_failure(&holders.offline(open)).contains("the target refused the login of bg-1"));
    let review = revolve_client::v1::ReviewGrantRequest { id: "bg-1".into(), note: "as told".into() };
    approver.review_grant(review).await.unwrap();

    fs::write(holders.path("paper"), expect_success(&stage.cluster.cli(["breakglass", "print", "bg-2"])))
        .unwrap();
    let next =
        parse_login(&holders.offline("open paper --holder ann=ann.key --holder carol=carol.key -ojson"));
    assert!(next.username != login.username && next.password != login.password);
}

#[tokio::test]
async fn a_holders_key_that_expires_before_the_envelope_is_reported() {
    let (stage, holders) = (Stage::start_empty(Setup::default()).await, HolderKeys::new());
    holders.run("gpg --homedir bob --batch --passphrase= --quick-generate-key dan@example.com future-default default 1d");
    holders.run("gpg --homedir bob --armor --output dan.pub --export dan@example.com");
    stage.apply(vec![stage.target(ROTATOR_PASSWORD).into()]).await;
    let seal = format!(
        "breakglass seal --target {TARGET} --role {GROUP} --reason outages --holder ann=ann.pub --holder dan=dan.pub"
    );
    let sealed = holders.online(&stage, &seal).output().unwrap();
    assert_eq!(expect_success(&sealed), "bg-1\n");
    assert!(String::from_utf8_lossy(&sealed.stderr).contains("warning: the key of `dan` expires at"));

    let approver = stage.cluster.client(stage.cluster.token("dora", "dora", "approver").await);
    approver.approve_grant(revolve_client::v1::ApproveGrantRequest { id: "bg-1".into() }).await.unwrap();
    eventually("a finding about the key", WITHIN, async || {
        let listed = stage.cluster.cli(["finding", "list", "--kind", "envelope-due", "-ojson"]);
        String::from_utf8_lossy(&listed.stdout).contains("grant/bg-1/key")
    })
    .await;
}

#[tokio::test]
async fn an_envelope_opened_at_a_standby_is_detected_by_its_session() {
    let limits = vec![("watch_every_ms".to_owned(), 1_000)];
    let cluster = harness::Setup { limits, ..harness::Setup::default() };
    let (stage, holders) =
        (Stage::start_empty(Setup { cluster, ..Setup::default() }).await, HolderKeys::new());
    let approver = holders.seal(&stage).await;
    let standby = stage.postgres.start_standby().await;

    let open = "open paper --holder ann=ann.key --holder bob=bob -ojson";
    let opened = holders.offline(&format!("{open} --param port={}", standby.port()));
    assert!(String::from_utf8_lossy(&opened.stderr).contains("was not recorded at the target"), "{opened:?}");
    assert!(standby.count_in_log("_envelope_opened") > 0);
    let login = parse_login(&opened);
    let session = stage.postgres.client(&login.username, &login.password, "postgres").await.unwrap();
    let is_detected = async || grant(&approver, "bg-1").await.is_ok_and(|it| it.stage == "active");
    eventually("the opening to be detected", WITHIN, is_detected).await;
    assert!(is_session_alive(&session).await, "the session stays open during the repair");
    let ended_grant = end_opened_envelope(&stage, &approver).await;
    assert!(ended_grant.notes[0].contains("was used"), "{ended_grant:?}");
    assert!(!is_session_alive(&session).await);
}

async fn end_opened_envelope(stage: &Stage, approver: &Client) -> revolve_client::v1::Grant {
    for node in stage.cluster.ids() {
        stage.cluster.ready(node).await;
    }
    expect_success(&stage.cluster.cli(["breakglass", "end", "bg-1", "--reason", "repaired", "--yes"]));
    wait_for_grant_end(stage, approver, "bg-1").await
}

/// A directory with the keys of three holders. Ann and Carol use age, and Bob uses GnuPG.
struct HolderKeys(TempDir);

impl HolderKeys {
    fn new() -> Self {
        let holders = Self(tempfile::tempdir().unwrap());
        for name in ["ann", "carol"] {
            holders.run(&format!("age-keygen -o {name}.key"));
            holders.run(&format!("age-keygen -y -o {name}.pub {name}.key"));
        }
        fs::DirBuilder::new().mode(0o700).create(holders.path("bob")).unwrap();
        holders.run(
            "gpg --homedir bob --batch --passphrase= --quick-generate-key bob@example.com future-default",
        );
        holders.run("gpg --homedir bob --armor --output bob.pub --export");
        holders
    }

    /// Seals bg-1 and prints it to the file `paper`. Returns the approver's client.
    async fn seal(&self, stage: &Stage) -> Client {
        stage.apply(vec![stage.target(ROTATOR_PASSWORD).into()]).await;
        let approver = stage.cluster.client(stage.cluster.token("dora", "dora", "approver").await);
        let seal =
            format!("breakglass seal --target {TARGET} --role {GROUP} --reason outages --holder ann=ann.pub");
        let seal = |others: &str| self.online(stage, &format!("{seal} {others}")).output().unwrap();
        fs::write(self.path("broken.pub"), "age1broken").unwrap();
        assert!(
            expect_failure(&seal("--holder carol=broken.pub")).contains("the key of `carol`: `age` failed")
        );
        assert!(expect_failure(&seal("--holder carol=carol.key")).contains("it is a secret key"));
        assert_eq!(expect_success(&seal("--holder bob=bob.pub --holder carol=carol.pub")), "bg-1\n");
        approver.approve_grant(revolve_client::v1::ApproveGrantRequest { id: "bg-1".into() }).await.unwrap();
        fs::write(self.path("paper"), expect_success(&stage.cluster.cli(["breakglass", "print", "bg-1"])))
            .unwrap();
        approver
    }

    /// Runs a `revolve breakglass` subcommand without an address or a token.
    fn offline(&self, line: &str) -> Output {
        let mut command = revolve(["breakglass"].into_iter().chain(line.split(' ')));
        command.current_dir(self.0.path()).env("XDG_CONFIG_HOME", self.0.path()).output().unwrap()
    }

    fn online(&self, stage: &Stage, line: &str) -> Command {
        let mut command = revolve(line.split(' '));
        let url = |id| format!("http://{}", stage.cluster.client_address(id));
        let nodes: Vec<_> = stage.cluster.ids().into_iter().map(url).collect();
        command.env("REVOLVE_ADDR", nodes.join(",")).env("REVOLVE_TOKEN_FILE", stage.cluster.token_file());
        command
            .env("REVOLVE_TIMEOUT", "60s")
            .env("XDG_CONFIG_HOME", self.0.path())
            .current_dir(self.0.path());
        command
    }

    fn run(&self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        expect_success(
            &Command::new(words[0]).args(&words[1..]).current_dir(self.0.path()).output().unwrap(),
        );
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

impl Drop for HolderKeys {
    fn drop(&mut self) {
        // Errors are ignored, because Bob's gpg-agent also exits by itself once its directory is removed.
        let _ = Command::new("gpgconf")
            .arg("--homedir")
            .arg(self.path("bob"))
            .args(["--kill", "gpg-agent"])
            .output();
    }
}

#[track_caller]
fn expect_success(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[track_caller]
fn expect_failure(output: &Output) -> String {
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[track_caller]
fn parse_login(output: &Output) -> Login {
    let json: Value = serde_json::from_str(&expect_success(output)).unwrap();
    let field = |name: &str| json[name].as_str().unwrap().to_owned();
    Login { version: 0, username: field("username"), password: field("password") }
}
