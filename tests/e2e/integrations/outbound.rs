//! What leaves a data centre goes through its proxy, and trusts its private authority.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command};

use client::v1;
use harness::{
    Cluster, Hook, MailServer, Moto, Receiver, Setup, eventually, port,
    stage::WITHIN,
    surroundings,
    tinyproxy::{PASSWORD, Tinyproxy, USER},
    tls_front::TlsFront,
};
use provider_sdk::http::{OutboundHttpClient, guard::AddressGuard, proxy::OutboundProxy};
use serde_json::{Value, json};
use tempfile::TempDir;

const WEBHOOK: &str = include_str!("../../../examples/webhook.yaml");

#[tokio::test]
async fn the_guard_holds_behind_a_proxy() {
    let (proxy, mut front, partner) =
        (Tinyproxy::start().await, TlsFront::default(), Receiver::start("").await);
    let (port, url) = front.url(&partner.url()).await;
    let password = tempfile::NamedTempFile::new().unwrap();
    fs::write(&password, PASSWORD).unwrap();
    let refusal = async |allowed: &[&str], by_name: bool, url: &str| {
        let reach = AddressGuard::new(allowed.iter().map(|it| it.parse().unwrap()).collect());
        let through = OutboundProxy::new(&format!("http://{}", proxy.address()), &[]).unwrap();
        let through = through.with_login(USER.into(), password.path().into()).with_name_resolution(by_name);
        let http = OutboundHttpClient::guarded(reach, WITHIN).unwrap().with_proxy(through);
        http.send(http.request("GET".parse().unwrap(), url)).await.err().unwrap().message
    };
    for by_name in [false, true] {
        for url in [url.clone(), url.replace("localhost", "127.0.0.1")] {
            let why = refusal(&[], by_name, &url).await;
            assert!(why.contains("is not a public address"), "{why}");
        }
    }
    assert_eq!(proxy.asked(), [""; 0]);

    // This process does not trust the authority, and a tunnel changes nothing about that.
    for by_name in [false, true] {
        let why = refusal(&["127.0.0.0/8", "::1"], by_name, &url).await;
        assert!(why.contains("through the proxy") && why.contains("UnknownIssuer"), "{why}");
    }
    assert_eq!(proxy.asked(), [format!("127.0.0.1:{port}"), format!("localhost:{port}")]);
    assert_eq!(partner.count(), 0);
}

// Commands are waited for while servers answer them.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn partners_issuers_chats_and_aws_are_reached_through_the_proxy() {
    // As a container gets its AWS credentials: by plain HTTP, which no proxy carries.
    let role = json!({"AccessKeyId": "a", "SecretAccessKey": "s", "Token": "t", "Expiration": "2099-01-01T00:00:00Z"});
    let container = Receiver::start(&role.to_string()).await;
    let environment = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", container.url()),
        ("AWS_EC2_METADATA_DISABLED", "true".into()),
        ("AWS_CONFIG_FILE", "/dev/null".into()),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null".into()),
        ("AWS_ACCESS_KEY_ID", String::new()),
    ];
    let (mut site, aws) = tokio::join!(Site::start(&environment), Moto::start());
    let (slack, partner) = (Hook::start().await, Receiver::start("").await);

    let (port, url) = site.front.url(&slack.url()).await;
    site.write("slack.url", &url);
    site.declare("Notification", "chat", json!({"owner": "ops", "kind": "slack", "events": ["node-away"], "access": {"url": {"file": "slack.url"}}})).await;
    assert_eq!(site.said(&["notification", "test", "chat"]), "delivered, the server answered: HTTP 200 ok\n");
    site.assert_asked("localhost", port);

    let (port, url) = site.front.url(&partner.url()).await;
    site.write("partner-hook.secret", "c2VjcmV0LXRoYXQtc2lnbnMtd2ViaG9va3MtMzJieXRl");
    site.apply(&WEBHOOK.replace("https://partner.example/revolve", &url)).await;
    site.hold_something().await;
    eventually("the partner to be told", WITHIN, async || partner.count() > 0).await;
    site.assert_asked("127.0.0.1", port);

    the_node_and_the_command_line_ask_the_issuer(&mut site).await;

    let (port, url) = site.front.url(&aws.endpoint()).await;
    let params = json!({"region": "eu-west-1", "endpoint_url": url});
    site.declare("Target", "aws", json!({"provider": "aws-iam", "params": params})).await;
    let checked = site.cluster.cli(["target", "check", "aws"]);
    assert!(checked.status.success() && container.count() > 0, "{checked:?}");
    site.assert_asked("localhost", port);

    site.write("proxy.password", "outdated");
    let named = format!("the proxy {} ", site.proxy.address());
    for command in [["notification", "test", "chat"], ["target", "check", "aws"]] {
        let said = site.said(&command);
        assert!(said.contains(&named) && said.contains("password") && !said.contains("outdated"), "{said}");
    }
    site.proxy.kill();
    let said = site.said(&["notification", "test", "chat"]);
    assert!(said.contains(&format!("{named}cannot be reached")), "{said}");
    assert_eq!(slack.posted().len(), 1, "nothing has gone round the proxy");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn mail_goes_through_the_proxy_by_token_or_password_to_whoever_has_a_mailbox() {
    let mut site = Site::start(&[]).await;
    // As long as Microsoft's.
    let token = "t0ken".repeat(400);
    let provider = Receiver::start(&json!({"access_token": token, "token_type": "Bearer"}).to_string()).await;
    let (token_port, token_url) = site.front.url(&provider.url()).await;
    let (starttls, plain, certificate) = (port::free(), port::free(), site.front.certificate_file());
    let (microsoft, other) = tokio::join!(
        MailServer::guarded(starttls, &token, Some(&certificate)),
        MailServer::guarded(plain, "a&b secret", None)
    );
    let implicit = site.front.port(plain).await;
    site.write("secret", "a&b secret");
    let smtp = |more: Value, secret: &str| {
        let mut params = json!({"host": "localhost", "from": "r@example.com", "to": "gone@example.com, bob@example.com", "user": "r@example.com"});
        params.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        json!({"owner": "ops", "kind": "smtp", "events": ["node-away"], "params": params, "access": {secret: {"file": "secret"}}})
    };
    let by_token = json!({"port": starttls, "tls": "starttls", "token_url": token_url, "client_id": "app"});
    site.declare("Notification", "token", smtp(by_token, "client_secret")).await;
    site.declare("Notification", "password", smtp(json!({"port": implicit, "tls": "implicit"}), "password"))
        .await;

    for (name, server, login) in [("token", &microsoft, "XOAUTH2"), ("password", &other, "PLAIN")] {
        let said = site.said(&["notification", "test", name]);
        assert!(said.contains("answered: 250 kept; `gone@example.com` is refused"), "{said}");
        let mail = server.messages().remove(0);
        assert_eq!(mail["login"], format!("{login} r@example.com"));
        assert_eq!(mail["to"], json!(["bob@example.com"]));
    }
    for port in [token_port, starttls, implicit] {
        site.assert_asked("localhost", port);
    }
    assert_eq!(
        provider.requests()[0].body,
        "grant_type=client_credentials&client_id=app&client_secret=a%26b+secret&scope=https%3A%2F%2Foutlook.office365.com%2F.default"
    );

    provider.answer_with(200, r#"{"access_token": "of-another"}"#);
    let said = site.said(&["notification", "test", "token"]);
    assert!(said.contains("535") && said.contains("may send as `user`"), "{said}");
    provider
        .answer_with(401, r#"{"error": "invalid_client", "error_description": "a&b secret has expired"}"#);
    let said = site.said(&["notification", "test", "token"]);
    assert!(said.contains("no token from `token_url`: HTTP 401: invalid_client … has expired"), "{said}");
    assert_eq!(microsoft.messages().len(), 1);
}

async fn the_node_and_the_command_line_ask_the_issuer(site: &mut Site) {
    let issuer = Receiver::start("{}").await;
    let (port, url) = site.front.url(&issuer.url()).await;
    let spec = json!({"issuer": url, "clientId": "revolve", "roles": {"ops": "operator"}});
    site.declare("SignIn", "corp", spec).await;
    let (http, node) = (
        OutboundHttpClient::new(None, WITHIN).unwrap(),
        format!("http://{}", site.cluster.client_address(1)),
    );
    http.send(http.request("GET".parse().unwrap(), &format!("{node}/ui/sign-in/corp"))).await.unwrap();
    assert_eq!(issuer.count(), 1, "the node has asked");
    site.assert_asked("127.0.0.1", port);

    let mut login = Command::new(surroundings::revolve_bin());
    login.env_clear().args(["login", "--addr", &node]).env("HOME", site.folder.path());
    login.env("HTTPS_PROXY", format!("http://{USER}:{PASSWORD}@{}", site.proxy.address()));
    let output = login.env("SSL_CERT_FILE", site.front.ca_file()).output().unwrap();
    assert_eq!(issuer.count(), 2, "the command has asked: {output:?}");
    site.assert_asked("localhost", port);
}

/// A node behind a proxy.
struct Site {
    cluster: Cluster,
    proxy: Tinyproxy,
    front: TlsFront,
    folder: TempDir,
}

impl Site {
    async fn start(environment: &[(&str, String)]) -> Self {
        let (proxy, front, folder) =
            (Tinyproxy::start().await, TlsFront::default(), tempfile::tempdir().unwrap());
        let password = folder.path().join("proxy.password");
        fs::write(&password, format!("{PASSWORD}\n")).unwrap();
        let configuration = format!(
            "[webhooks]\nallow = [\"127.0.0.0/8\"]\n[outbound]\nproxy = \"http://{}\"\nproxy_user = \"{USER}\"\n\
             proxy_password_file = {password:?}\nca_file = {:?}\n",
            proxy.address(),
            front.ca_file()
        );
        let environment = environment.iter().map(|(name, value)| ((*name).into(), value.clone())).collect();
        let cluster =
            Cluster::start_with(Setup { nodes: 1, configuration, environment, ..Setup::default() }).await;
        Self { cluster, proxy, front, folder }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        path
    }

    async fn declare(&self, kind: &str, name: &str, spec: Value) {
        self.apply(&format!(
            "apiVersion: revolve/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {spec}\n"
        ))
        .await;
    }

    /// Applies until it succeeds: the cluster may not have its feature level yet.
    async fn apply(&self, yaml: &str) {
        let file = self.write("declared.yaml", yaml);
        eventually("the declaration", WITHIN, async || {
            let output = self.cluster.cli(["apply", "-f", file.to_str().unwrap()]);
            if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr)) }
        })
        .await;
    }

    /// Makes news for the partner of [`WEBHOOK`].
    async fn hold_something(&self) {
        let spec = json!({"identity": "partner-hook", "target": "partner", "strategy": "overlapping", "usernames": ["orders"], "adoptPassword": {"file": "orders"}});
        self.write("orders", "something");
        self.declare("Credential", "orders", spec).await;
        let version = v1::VersionRef { credential: "orders".into(), version: 1 };
        let subject = Some(v1::revocation_subject::Subject::Version(version));
        let request = v1::CreateRevocationRequest {
            subject: Some(v1::RevocationSubject { subject }),
            reason_code: "hold".into(),
            reason: "drill".into(),
            ..Default::default()
        };
        self.cluster.admin().create_revocation(request).await.unwrap();
    }

    /// All that a command prints.
    fn said(&self, arguments: &[&str]) -> String {
        let output = self.cluster.cli(arguments.iter().copied());
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    #[track_caller]
    fn assert_asked(&self, host: &str, port: u16) {
        let asked = self.proxy.asked();
        assert!(asked.contains(&format!("{host}:{port}")), "{host}:{port} is not among {asked:?}");
    }
}
