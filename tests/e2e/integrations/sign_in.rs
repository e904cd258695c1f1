//! People sign in at Keycloak, Entra, Google and GitLab by the declarations of the guide. A certified provider plays each.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use harness::{
    Child, Cluster, Setup,
    cluster::revolve,
    eventually,
    http::visit,
    port,
    stage::{LOOPBACK, WITHIN},
    surroundings,
};
use provider_sdk::http::OutboundHttpClient;
use serde_json::{Value, json};
use workers::openid;

const GUIDE: &str = include_str!("../../../docs/guides/people.md");
const ADA: &str = "ada@example.com";
/// The files that the declarations name, and the clients whose secrets they hold.
const SECRETS: [(&str, &str); 3] =
    [("tv.secret", "TV_CLIENT_ID"), ("web.secret", "WEB_CLIENT_ID"), ("other.secret", "revolve")];
const OTHER: &str = "apiVersion: revolve/v1
kind: SignIn
metadata: {name: other}
spec:
  issuer: https://other.example.com
  clientId: revolve
  clientSecret: {file: other.secret}
  roles: {platform: operator}
";

#[tokio::test(flavor = "multi_thread")]
async fn the_declarations_of_the_guide_work_for_the_command_line_and_the_dashboard() {
    let cluster = &cluster().await;
    let with_address = |mut claims: Value| {
        (claims["email"], claims["email_verified"]) = (ADA.into(), true.into());
        claims
    };
    let entra = json!({
        "sub": "pairwise", "oid": "5a1", "tid": "TENANT_ID", "preferred_username": ADA,
        "roles": ["Revolve.Operator"], "hasgroups": true,
    });
    let plays = [
        (
            "keycloak",
            "keycloak",
            with_address(json!({ "sub": "f3", "realm_access": { "roles": ["platform"] } })),
        ),
        ("entra", "entra", entra),
        ("google", "google-web", with_address(json!({ "sub": "1076", "hd": "example.com" }))),
        ("gitlab", "gitlab", with_address(json!({ "sub": "42", "groups_direct": ["shop/platform"] }))),
    ];
    let play = async |(name, in_browser, person): &(&str, &str, Value)| {
        let provider = Provider::start(cluster, name, &declarations_of(name)).await;
        let login = Login::begin(cluster, name).await;
        provider.says("authorization_pending").await;
        login.confirm(person).await.unwrap();
        let page = dashboard(cluster, in_browser, person).await;
        assert!(page.contains("ada@example.com (operator)"), "{name}: {page}");
    };
    futures::future::join_all(plays.iter().map(play)).await;

    let audit = succeed(cluster, &["audit", "list", "-o", "json"]);
    assert_eq!(audit.matches("operator for ada@example.com:").count(), 2 * plays.len(), "{audit}");
    let listed = visit(cluster, 1, "/oauth/sign-ins", "").await.2;
    let buttons = visit(cluster, 1, "/ui/enter", "").await.2;
    assert!(listed.contains("\"google\"") && !listed.contains("google-web"), "{listed}");
    assert!(buttons.contains("/google-web?") && !buttons.contains("/google?"), "{buttons}");
    let shown = succeed(cluster, &["sign-in", "get", "google", "-o", "yaml"]);
    assert!(shown.contains("hasClientSecret: true"), "{shown}");
    for text in [audit, listed, shown] {
        assert!(!text.contains("+secret"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_secret_and_who_is_who_outlast_a_new_data_key_and_a_restore() {
    let mut cluster = cluster().await;
    let provider = Provider::start(&cluster, "other", OTHER).await;
    let person = |subject: &str, group: &str| json!({ "sub": subject, "email": ADA, "groups": [group] });
    assert!(
        dashboard(&cluster, "other", &person("1", "platform")).await.contains("ada@example.com (operator)")
    );

    succeed(&cluster, &["key", "rotate", "data", "--reason", "yearly", "--yes"]);
    eventually("the secret to be sealed anew", WITHIN, async || {
        succeed(&cluster, &["audit", "list", "-o", "json"]).contains("values sealed anew")
    })
    .await;
    let at = |name: &str| cluster.folder().join(name).display().to_string();
    let (backup, ledger, config, data) = (at("backup"), at("kept.ledger"), at("node-1.toml"), at("node-1"));
    succeed(&cluster, &["cluster", "snapshot", "save", &backup, "--reason", "nightly"]);
    succeed(&cluster, &["ledger", "export", &ledger]);
    cluster.kill_node(1);
    fs::remove_dir_all(data).unwrap();
    succeed(&cluster, &["cluster", "snapshot", "restore", &backup, "--config", &config, "--ledger", &ledger]);
    cluster.start_node(1);
    cluster.leader().await;

    provider.loses_an_answer().await;
    let login = Login::begin(&cluster, "other").await;
    let said = login.confirm(&person("2", "platform")).await.unwrap();
    assert!(said.contains("trying again"), "{said}");
    assert!(succeed(&cluster, &["token", "list", "-o", "json"]).contains("\"ada@example.com#2\""));
    let refusal = Login::begin(&cluster, "other").await.confirm(&person("1", "guests")).await.unwrap_err();
    assert!(refusal.contains("none of the groups of `ada@example.com`"), "{refusal}");

    write_secret(&cluster.folder().join("other.secret"), "of: last year");
    let refusal = provider.refusal(&cluster).await;
    assert!(refusal.contains("not revolve:[redacted]") && refusal.contains("`clientSecret`"), "{refusal}");
    let declared = fs::read_to_string(&provider.declaration).unwrap();
    fs::write(&provider.declaration, declared.replace(&provider.issuer, &format!("{}/", provider.issuer)))
        .unwrap();
    let refusal = provider.refusal(&cluster).await;
    assert!(refusal.contains(&format!("the provider is `{}`", provider.issuer)), "{refusal}");
}

async fn cluster() -> Cluster {
    let setup = Setup { nodes: 1, configuration: LOOPBACK.to_owned(), ..Setup::default() };
    let cluster = Cluster::start_with(setup).await;
    for (file, client) in SECRETS {
        write_secret(&cluster.folder().join(file), &format!("{client}: +secret%"));
    }
    eventually("the newest feature level", WITHIN, async || {
        succeed(&cluster, &["audit", "list", "-o", "json"]).contains("cluster.level")
    })
    .await;
    cluster
}

fn write_secret(file: &Path, secret: &str) {
    fs::write(file, secret).unwrap();
    fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
}

fn succeed(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.cli(arguments.iter().copied());
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn declarations_of(provider: &str) -> String {
    let block = GUIDE.split_once("```yaml\n").unwrap().1.split_once("```").unwrap().0;
    let named = block.split("---\n").filter(|document| document.contains(&format!("{{name: {provider}")));
    named.collect::<Vec<_>>().join("---\n")
}

fn script(name: &str) -> Command {
    let mut command = Command::new("node");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/integrations/sign_in").join(name));
    command
}

/// The status and the page at which a browser ends.
async fn browse(url: &str, person: &Value, code: &str) -> String {
    let mut browser = script("browser.mjs");
    browser.args([url, &person.to_string(), code]);
    let output = tokio::process::Command::from(browser).kill_on_drop(true).output();
    let output = tokio::time::timeout(WITHIN, output).await.unwrap().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

async fn dashboard(cluster: &Cluster, sign_in: &str, person: &Value) -> String {
    browse(&format!("http://{}/ui/sign-in/{sign_in}?next=/ui/cluster", cluster.client_address(1)), person, "")
        .await
}

struct Provider {
    process: Child,
    issuer: String,
    declaration: PathBuf,
}

impl Provider {
    /// Starts it on loopback, and declares it. Only the host in `declarations` is replaced.
    async fn start(cluster: &Cluster, played: &str, declarations: &str) -> Self {
        let host = declarations.split_once("issuer: https://").unwrap().1.split(['/', '\n']).next().unwrap();
        let declarations =
            declarations.replace(&format!("https://{host}"), &format!("http://127.0.0.1:{}", port::free()));
        let issuer = declarations.split_once("issuer: ").unwrap().1.lines().next().unwrap().to_owned();
        let redirect = format!("http://{}/ui/sign-in", cluster.client_address(1));
        let mut command = script("provider.mjs");
        command.arg(surroundings::openid_modules()).args([played, &issuer, &redirect]);
        let declaration = cluster.folder().join(played).with_extension("yaml");
        fs::write(&declaration, declarations).unwrap();
        let provider = Self { process: Child::spawn(played, cluster.folder(), command), issuer, declaration };
        succeed(cluster, &["apply", "-f", provider.declaration.to_str().unwrap()]);
        provider.says("listening").await;
        provider
    }

    async fn says(&self, text: &str) {
        eventually(text, WITHIN, async || {
            if self.process.stdout().contains(text) { Ok(()) } else { Err(self.process.tail()) }
        })
        .await;
    }

    /// Declares it again, and returns why `revolve login` fails.
    async fn refusal(&self, cluster: &Cluster) -> String {
        succeed(cluster, &["apply", "-f", self.declaration.to_str().unwrap()]);
        let mut login = Login::spawn(cluster, "other");
        assert!(!login.wait(WITHIN).await.success());
        login.stderr()
    }

    async fn loses_an_answer(&self) {
        let http = OutboundHttpClient::new(None, Duration::from_secs(30)).unwrap();
        openid::post(&http, &format!("{}/lose-an-answer", self.issuer), &[]).await.unwrap();
    }
}

/// A `revolve login` that has shown its address and code.
struct Login {
    process: Child,
    url: String,
    code: String,
}

impl Login {
    fn spawn(cluster: &Cluster, sign_in: &str) -> Child {
        let home = tempfile::tempdir_in(cluster.folder()).unwrap().keep();
        let mut command = revolve(["login", sign_in]);
        command
            .env("XDG_CONFIG_HOME", &home)
            .env("REVOLVE_ADDR", format!("http://{}", cluster.client_address(1)));
        Child::spawn("login", &home, command)
    }

    async fn begin(cluster: &Cluster, sign_in: &str) -> Self {
        let process = Self::spawn(cluster, sign_in);
        let (url, code) = eventually("a code to confirm", WITHIN, async || {
            let said = process.stderr();
            let line_after = |text: &str| Some(said.split_once(text)?.1.split_once('\n')?.0.to_owned());
            line_after("open ").zip(line_after("the code ")).ok_or_else(|| process.tail())
        })
        .await;
        Self { process, url, code }
    }

    /// What the command has said by its end; an error if it has failed.
    async fn confirm(mut self, person: &Value) -> Result<String, String> {
        let page = browse(&self.url, person, &self.code).await;
        assert!(page.contains("Sign-in Success"), "{page}");
        let is_in = self.process.wait(WITHIN).await.success();
        if is_in { Ok(self.process.stderr()) } else { Err(self.process.stderr()) }
    }
}
