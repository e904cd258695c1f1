//! Break-glass without a quorum, with real age and GnuPG keys: sealed ahead, opened while no node runs, and found out.

use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
    process::{Command, Output},
};

use client::Client;
use harness::{cluster::revolve, eventually, hook::Hook};
use serde_json::Value;
use tempfile::TempDir;

use harness::{
    stage::break_glass::{ended, grant},
    stage::{GROUP, Login, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN, alive},
};

#[tokio::test]
async fn two_of_three_open_an_envelope_without_any_node_and_the_cluster_tells_and_replaces_it() {
    let (mut stage, safe, slack) = (Stage::bare(Setup::default()).await, Safe::new(), Hook::start().await);
    let approver = safe.seal(&stage).await;
    let chat = "apiVersion: revolve/v1\nkind: Notification\nmetadata: {name: chat}\n\
                spec: {owner: ops, kind: slack, access: {url: {env: SLACK}}}";
    fs::write(safe.at("chat.yaml"), chat).unwrap();
    done(&safe.online(&stage, "apply -f chat.yaml").env("SLACK", slack.url()).output().unwrap());
    assert!(
        refused(&stage.cluster.cli(["breakglass", "reveal", "bg-1"])).contains("only 2 of ann, bob, carol")
    );

    fs::write(safe.at("drill.share"), done(&safe.offline("share paper --holder bob=bob --drill"))).unwrap();
    let drill = "breakglass drill paper --holder carol=carol.key --share drill.share";
    done(&safe.online(&stage, drill).output().unwrap());
    let grant: Value =
        serde_json::from_str(&done(&stage.cluster.cli(["breakglass", "get", "bg-1", "-ojson"]))).unwrap();
    assert!(grant["stage"] == "sealed" && grant["drilled"].is_string(), "{grant}");

    for node in stage.cluster.running() {
        stage.cluster.kill_node(node);
    }
    for (who, why) in [
        ("--holder ann=ann.key", "needs 2 of ann, bob, carol, and has 1"),
        ("--holder ann=ann.key --holder ann=ann.key", "and has 1"),
        ("--holder ann=ann.key --holder carol=ann.key", "the key of `carol`"),
        ("--holder ann=ann.key --share drill.share", "opens nothing"),
    ] {
        let said = refused(&safe.offline(&format!("open paper {who}")));
        assert!(said.contains(why), "{said}");
    }
    let paper = fs::read_to_string(safe.at("paper")).unwrap();
    let needed = paper.lines().filter(|line| !line.starts_with('#') && !line.starts_with("3."));
    let typed = needed.collect::<Vec<_>>().join("\r\n").to_uppercase();
    fs::write(safe.at("typed"), typed.replace("1.04 ", "1.04 X")).unwrap();
    assert!(refused(&safe.offline("share typed --holder bob=bob")).contains("typo: compare `1.04`"));
    fs::write(safe.at("typed"), typed).unwrap();
    fs::write(safe.at("bob.share"), done(&safe.offline("share typed --holder bob=bob"))).unwrap();
    assert_eq!(stage.postgres.logged("_envelope_opened"), 0);

    let open = "open typed --holder ann=ann.key --share bob.share -ojson";
    let login = login_of(&safe.offline(open));
    assert_eq!(login_of(&safe.offline(open)).password, login.password, "opening can be repeated");
    let session = login.session(&stage.postgres).await;
    session.batch_execute(&format!("SET ROLE {GROUP}")).await.unwrap();
    drop(session);
    eventually("the logout", WITHIN, async || stage.postgres.sessions(&login.username).await == 0).await;
    assert!(stage.postgres.logged(&format!("{}_envelope_opened", login.username)) > 0);
    assert!(!paper.contains(&login.password) && stage.postgres.logged(&login.password) == 0);

    for node in 1..=3 {
        stage.cluster.start_node(node);
    }
    let is_told = |posted: &Value| posted.to_string().contains("was opened");
    eventually("the chat to be told", WITHIN, async || slack.posted().iter().any(is_told)).await;
    assert!(login.works(&stage.postgres).await, "the repair may go on");
    end_opened(&stage, &approver).await;
    assert!(!login.works(&stage.postgres).await && !stage.postgres.roles().await.contains(&login.username));
    assert!(refused(&safe.offline(open)).contains("the target refused the login of bg-1"));
    let review = client::v1::ReviewGrantRequest { id: "bg-1".into(), note: "as told".into() };
    approver.review_grant(review).await.unwrap();

    fs::write(safe.at("paper"), done(&stage.cluster.cli(["breakglass", "print", "bg-2"]))).unwrap();
    let next = login_of(&safe.offline("open paper --holder ann=ann.key --holder carol=carol.key -ojson"));
    assert!(next.username != login.username && next.password != login.password);
}

#[tokio::test]
async fn a_holders_key_that_expires_before_the_envelope_is_reported() {
    let (stage, safe) = (Stage::bare(Setup::default()).await, Safe::new());
    safe.run("gpg --homedir bob --batch --passphrase= --quick-generate-key dan@example.com future-default default 1d");
    safe.run("gpg --homedir bob --armor --output dan.pub --export dan@example.com");
    stage.apply(vec![stage.target(ROTATOR_PASSWORD).into()]).await;
    let seal = format!(
        "breakglass seal --target {TARGET} --role {GROUP} --reason outages --holder ann=ann.pub --holder dan=dan.pub"
    );
    let sealed = safe.online(&stage, &seal).output().unwrap();
    assert_eq!(done(&sealed), "bg-1\n");
    assert!(String::from_utf8_lossy(&sealed.stderr).contains("warning: the key of `dan` expires at"));

    let approver = stage.cluster.client(stage.cluster.token("dora", "dora", "approver").await);
    approver.approve_grant(client::v1::ApproveGrantRequest { id: "bg-1".into() }).await.unwrap();
    eventually("a finding about the key", WITHIN, async || {
        let listed = stage.cluster.cli(["finding", "list", "--kind", "envelope-due", "-ojson"]);
        String::from_utf8_lossy(&listed.stdout).contains("grant/bg-1/key")
    })
    .await;
}

#[tokio::test]
async fn an_envelope_opened_at_a_standby_leaves_no_mark_and_is_found_by_its_session() {
    let limits = vec![("watch_every_ms".to_owned(), 1_000)];
    let cluster = harness::Setup { nodes: 1, limits, ..harness::Setup::default() };
    let (stage, safe) = (Stage::bare(Setup { cluster, ..Setup::default() }).await, Safe::new());
    let approver = safe.seal(&stage).await;
    let standby = stage.postgres.follow().await;

    let open = "open paper --holder ann=ann.key --holder bob=bob -ojson";
    let opened = safe.offline(&format!("{open} --param port={}", standby.port()));
    assert!(String::from_utf8_lossy(&opened.stderr).contains("was not recorded at the target"), "{opened:?}");
    assert!(standby.logged("_envelope_opened") > 0);
    let login = login_of(&opened);
    let session = stage.postgres.client(&login.username, &login.password, "postgres").await.unwrap();
    let is_noticed = async || grant(&approver, "bg-1").await.is_ok_and(|it| it.stage == "active");
    eventually("the opening to be noticed", WITHIN, is_noticed).await;
    assert!(alive(&session).await, "the repair goes on");
    let over = end_opened(&stage, &approver).await;
    assert!(over.notes[0].contains("was used"), "{over:?}");
    assert!(!alive(&session).await);
}

async fn end_opened(stage: &Stage, approver: &Client) -> client::v1::Grant {
    done(&stage.cluster.cli(["breakglass", "end", "bg-1", "--reason", "repaired", "--yes"]));
    ended(stage, approver, "bg-1").await
}

/// A folder with the keys of three holders. Ann and Carol use age, Bob uses GnuPG.
struct Safe(TempDir);

impl Safe {
    fn new() -> Self {
        let safe = Self(tempfile::tempdir().unwrap());
        for name in ["ann", "carol"] {
            safe.run(&format!("age-keygen -o {name}.key"));
            safe.run(&format!("age-keygen -y -o {name}.pub {name}.key"));
        }
        fs::DirBuilder::new().mode(0o700).create(safe.at("bob")).unwrap();
        safe.run(
            "gpg --homedir bob --batch --passphrase= --quick-generate-key bob@example.com future-default",
        );
        safe.run("gpg --homedir bob --armor --output bob.pub --export");
        safe
    }

    /// Seals bg-1 and prints it into `paper`. Returns the person who approved it.
    async fn seal(&self, stage: &Stage) -> Client {
        stage.apply(vec![stage.target(ROTATOR_PASSWORD).into()]).await;
        let approver = stage.cluster.client(stage.cluster.token("dora", "dora", "approver").await);
        let seal =
            format!("breakglass seal --target {TARGET} --role {GROUP} --reason outages --holder ann=ann.pub");
        let seal = |others: &str| self.online(stage, &format!("{seal} {others}")).output().unwrap();
        fs::write(self.at("broken.pub"), "age1broken").unwrap();
        assert!(refused(&seal("--holder carol=broken.pub")).contains("the key of `carol`: `age` failed"));
        assert!(refused(&seal("--holder carol=carol.key")).contains("it is a secret key"));
        assert_eq!(done(&seal("--holder bob=bob.pub --holder carol=carol.pub")), "bg-1\n");
        approver.approve_grant(client::v1::ApproveGrantRequest { id: "bg-1".into() }).await.unwrap();
        fs::write(self.at("paper"), done(&stage.cluster.cli(["breakglass", "print", "bg-1"]))).unwrap();
        approver
    }

    /// A verb of `revolve breakglass`, without an address or a token.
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
        done(&Command::new(words[0]).args(&words[1..]).current_dir(self.0.path()).output().unwrap());
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

impl Drop for Safe {
    fn drop(&mut self) {
        // Bob's agent also ends by itself once its folder is gone.
        let _ = Command::new("gpgconf")
            .arg("--homedir")
            .arg(self.at("bob"))
            .args(["--kill", "gpg-agent"])
            .output();
    }
}

#[track_caller]
fn done(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[track_caller]
fn refused(output: &Output) -> String {
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[track_caller]
fn login_of(output: &Output) -> Login {
    let shown: Value = serde_json::from_str(&done(output)).unwrap();
    let field = |name: &str| shown[name].as_str().unwrap().to_owned();
    Login { version: 0, username: field("username"), password: field("password") }
}
