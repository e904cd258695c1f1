//! Users sign in through Keycloak, Entra, Google and GitLab as the guide declares them. A certified OpenID provider mocks each.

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
    http::get_with_headers,
    port,
    stage::{LOOPBACK, WITHIN},
    surroundings,
};
use provider_sdk::http::OutboundHttpClient;
use serde_json::{Value, json};
use workers::openid;

const GUIDE: &str = include_str!("../../../docs/guides/people.md");
const ADA: &str = "ada@example.com";
/// The secret files that the declarations refer to, each with the client whose secret it contains.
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
async fn the_guides_declarations_work_for_the_cli_and_the_dashboard() {
    let cluster = &start_cluster().await;
    let with_email = |mut claims: Value| {
        (claims["email"], claims["email_verified"]) = (ADA.into(), true.into());
        claims
    };
    let entra = json!({
        "sub": "pairwise", "oid": "5a1", "tid": "TENANT_ID", "preferred_username": ADA,
        "roles": ["Revolve.Operator"], "hasgroups": true,
    });
    let cases = [
        (
            "keycloak",
            "keycloak",
            with_email(json!({ "sub": "f3", "realm_access": { "roles": ["platform"] } })),
        ),
        ("entra", "entra", entra),
        ("google", "google-web", with_email(json!({ "sub": "1076", "hd": "example.com" }))),
        ("gitlab", "gitlab", with_email(json!({ "sub": "42", "groups_direct": ["shop/platform"] }))),
    ];
    let run_case = async |(name, browser_sign_in, person): &(&str, &str, Value)| {
        let provider = Provider::start(cluster, name, &guide_declarations(name)).await;
        let login = Login::begin(cluster, name).await;
        provider.wait_for_output("authorization_pending").await;
        login.confirm(person).await.unwrap();
        let page = sign_in_to_dashboard(cluster, browser_sign_in, person).await;
        assert!(page.contains("ada@example.com (operator)"), "{name}: {page}");
    };
    futures::future::join_all(cases.iter().map(run_case)).await;

    let audit = run_cli(cluster, &["audit", "list", "-o", "json"]);
    assert_eq!(audit.matches("operator for ada@example.com:").count(), 2 * cases.len(), "{audit}");
    let listed = get_with_headers(cluster, 1, "/oauth/sign-ins", "").await.2;
    let buttons = get_with_headers(cluster, 1, "/ui/enter", "").await.2;
    assert!(listed.contains("\"google\"") && !listed.contains("google-web"), "{listed}");
    assert!(buttons.contains("/google-web?") && !buttons.contains("/google?"), "{buttons}");
    let shown = run_cli(cluster, &["sign-in", "get", "google", "-o", "yaml"]);
    assert!(shown.contains("hasClientSecret: true"), "{shown}");
    for text in [audit, listed, shown] {
        assert!(!text.contains("+secret"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_secret_and_user_mapping_survive_key_rotation_and_restore() {
    let mut cluster = start_cluster().await;
    let provider = Provider::start(&cluster, "other", OTHER).await;
    let person = |subject: &str, group: &str| json!({ "sub": subject, "email": ADA, "groups": [group] });
    assert!(
        sign_in_to_dashboard(&cluster, "other", &person("1", "platform"))
            .await
            .contains("ada@example.com (operator)")
    );

    run_cli(&cluster, &["key", "rotate", "data", "--reason", "yearly", "--yes"]);
    eventually("the secret to be resealed", WITHIN, async || {
        run_cli(&cluster, &["audit", "list", "-o", "json"]).contains("values sealed anew")
    })
    .await;
    let path_of = |name: &str| cluster.folder().join(name).display().to_string();
    let (backup, ledger, config, data) =
        (path_of("backup"), path_of("kept.ledger"), path_of("node-1.toml"), path_of("node-1"));
    run_cli(&cluster, &["cluster", "snapshot", "save", &backup, "--reason", "nightly"]);
    run_cli(&cluster, &["ledger", "export", &ledger]);
    cluster.kill_node(1);
    fs::remove_dir_all(data).unwrap();
    run_cli(&cluster, &["cluster", "snapshot", "restore", &backup, "--config", &config, "--ledger", &ledger]);
    cluster.start_node(1);
    cluster.leader().await;

    provider.drop_next_token_response().await;
    let login = Login::begin(&cluster, "other").await;
    let stderr = login.confirm(&person("2", "platform")).await.unwrap();
    assert!(stderr.contains("trying again"), "{stderr}");
    assert!(run_cli(&cluster, &["token", "list", "-o", "json"]).contains("\"ada@example.com#2\""));
    let refusal = Login::begin(&cluster, "other").await.confirm(&person("1", "guests")).await.unwrap_err();
    assert!(refusal.contains("none of the groups of `ada@example.com`"), "{refusal}");

    write_secret(&cluster.folder().join("other.secret"), "of: last year");
    let refusal = provider.login_error(&cluster).await;
    assert!(refusal.contains("not revolve:…") && refusal.contains("`clientSecret`"), "{refusal}");
    let declared = fs::read_to_string(&provider.declaration).unwrap();
    fs::write(&provider.declaration, declared.replace(&provider.issuer, &format!("{}/", provider.issuer)))
        .unwrap();
    let refusal = provider.login_error(&cluster).await;
    assert!(refusal.contains(&format!("the provider is `{}`", provider.issuer)), "{refusal}");
}

async fn start_cluster() -> Cluster {
    let setup = Setup { configuration: LOOPBACK.to_owned(), ..Setup::default() };
    let cluster = Cluster::start_with(setup).await;
    for (file, client) in SECRETS {
        write_secret(&cluster.folder().join(file), &format!("{client}: +secret%"));
    }
    eventually("the newest feature level", WITHIN, async || {
        run_cli(&cluster, &["audit", "list", "-o", "json"]).contains("cluster.level")
    })
    .await;
    cluster
}

fn write_secret(file: &Path, secret: &str) {
    fs::write(file, secret).unwrap();
    fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
}

fn run_cli(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.cli(arguments.iter().copied());
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn guide_declarations(provider: &str) -> String {
    let block = GUIDE.split_once("```yaml\n").unwrap().1.split_once("```").unwrap().0;
    let named = block.split("---\n").filter(|document| document.contains(&format!("{{name: {provider}")));
    named.collect::<Vec<_>>().join("---\n")
}

fn script(name: &str) -> Command {
    let mut command = Command::new("node");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/integrations/sign_in").join(name));
    command
}

/// Runs the scripted browser, and returns the status and body of the final page.
async fn browse(url: &str, person: &Value, code: &str) -> String {
    let mut browser = script("browser.mjs");
    browser.args([url, &person.to_string(), code]);
    let output = tokio::process::Command::from(browser).kill_on_drop(true).output();
    let output = tokio::time::timeout(WITHIN, output).await.unwrap().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

async fn sign_in_to_dashboard(cluster: &Cluster, sign_in: &str, person: &Value) -> String {
    browse(&format!("http://{}/ui/sign-in/{sign_in}?next=/ui/cluster", cluster.client_address(1)), person, "")
        .await
}

struct Provider {
    process: Child,
    issuer: String,
    declaration: PathBuf,
}

impl Provider {
    /// Starts the provider on loopback and declares it. Only the host in `declarations` is replaced.
    async fn start(cluster: &Cluster, profile: &str, declarations: &str) -> Self {
        let host = declarations.split_once("issuer: https://").unwrap().1.split(['/', '\n']).next().unwrap();
        let declarations =
            declarations.replace(&format!("https://{host}"), &format!("http://127.0.0.1:{}", port::free()));
        let issuer = declarations.split_once("issuer: ").unwrap().1.lines().next().unwrap().to_owned();
        let redirect = format!("http://{}/ui/sign-in", cluster.client_address(1));
        let mut command = script("provider.mjs");
        command.arg(surroundings::openid_modules()).args([profile, &issuer, &redirect]);
        let declaration = cluster.folder().join(profile).with_extension("yaml");
        fs::write(&declaration, declarations).unwrap();
        let provider =
            Self { process: Child::spawn(profile, cluster.folder(), command), issuer, declaration };
        run_cli(cluster, &["apply", "-f", provider.declaration.to_str().unwrap()]);
        provider.wait_for_output("listening").await;
        provider
    }

    async fn wait_for_output(&self, text: &str) {
        eventually(text, WITHIN, async || {
            if self.process.stdout().contains(text) { Ok(()) } else { Err(self.process.tail()) }
        })
        .await;
    }

    /// Applies the declaration again, and returns the error of the failing `revolve login`.
    async fn login_error(&self, cluster: &Cluster) -> String {
        run_cli(cluster, &["apply", "-f", self.declaration.to_str().unwrap()]);
        let mut login = Login::spawn(cluster, "other");
        assert!(!login.wait(WITHIN).await.success());
        login.stderr()
    }

    async fn drop_next_token_response(&self) {
        let http = OutboundHttpClient::new(None, Duration::from_secs(30)).unwrap();
        openid::post(&http, &format!("{}/lose-an-answer", self.issuer), &[]).await.unwrap();
    }
}

/// A running `revolve login` that has printed its URL and code.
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
            let stderr = process.stderr();
            let line_after = |text: &str| Some(stderr.split_once(text)?.1.split_once('\n')?.0.to_owned());
            line_after("open ").zip(line_after("the code ")).ok_or_else(|| process.tail())
        })
        .await;
        Self { process, url, code }
    }

    /// Confirms the code in the browser, and returns the command's stderr, as an error if the command failed.
    async fn confirm(mut self, person: &Value) -> Result<String, String> {
        let page = browse(&self.url, person, &self.code).await;
        assert!(page.contains("Sign-in Success"), "{page}");
        let succeeded = self.process.wait(WITHIN).await.success();
        if succeeded { Ok(self.process.stderr()) } else { Err(self.process.stderr()) }
    }
}
