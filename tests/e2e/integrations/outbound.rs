//! Outbound requests go through the configured proxy and trust the configured private CA.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command};

use harness::{
    Cluster, Hook, MailServer, Moto, Receiver, Setup, eventually, port,
    stage::WITHIN,
    surroundings,
    tinyproxy::{PASSWORD, Tinyproxy, USER},
    tls_front::TlsFront,
};
use provider_sdk::http::{OutboundHttpClient, guard::AddressGuard, proxy::OutboundProxy};
use revolve_client::v1;
use serde_json::{Value, json};
use tempfile::TempDir;

const WEBHOOK: &str = include_str!("../../../examples/webhook.yaml");

#[tokio::test]
async fn the_address_guard_also_applies_behind_a_proxy() {
    let (proxy, mut front, partner) =
        (Tinyproxy::start().await, TlsFront::default(), Receiver::start("").await);
    let (port, url) = front.url(&partner.url()).await;
    let password = tempfile::NamedTempFile::new().unwrap();
    fs::write(&password, PASSWORD).unwrap();
    let refusal = async |allowed: &[&str], by_name: bool, url: &str| {
        let address_guard = AddressGuard::new(allowed.iter().map(|it| it.parse().unwrap()).collect());
        let outbound_proxy = OutboundProxy::new(&format!("http://{}", proxy.address()), &[]).unwrap();
        let outbound_proxy =
            outbound_proxy.with_login(USER.into(), password.path().into()).with_name_resolution(by_name);
        let http = OutboundHttpClient::guarded(address_guard, WITHIN).unwrap().with_proxy(outbound_proxy);
        http.send(http.request("GET".parse().unwrap(), url)).await.err().unwrap().message
    };
    for by_name in [false, true] {
        for url in [url.clone(), url.replace("localhost", "127.0.0.1")] {
            let message = refusal(&[], by_name, &url).await;
            assert!(message.contains("is not a public address"), "{message}");
        }
    }
    assert_eq!(proxy.connect_targets(), [""; 0]);

    // This process does not trust the CA, and tunnelling through the proxy does not change that.
    for by_name in [false, true] {
        let message = refusal(&["127.0.0.0/8", "::1"], by_name, &url).await;
        assert!(message.contains("through the proxy") && message.contains("UnknownIssuer"), "{message}");
    }
    assert_eq!(proxy.connect_targets(), [format!("127.0.0.1:{port}"), format!("localhost:{port}")]);
    assert_eq!(partner.count(), 0);
}

// The mock servers need a worker thread, because the test blocks on CLI commands that call them.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn partners_issuers_chats_and_aws_are_reached_through_the_proxy() {
    // Serve AWS credentials as a container receives them: over plain HTTP, which is never proxied.
    let role = json!({"AccessKeyId": "a", "SecretAccessKey": "s", "Token": "t", "Expiration": "2099-01-01T00:00:00Z"});
    let container = Receiver::start(&role.to_string()).await;
    let environment = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", container.url()),
        ("AWS_EC2_METADATA_DISABLED", "true".into()),
        ("AWS_CONFIG_FILE", "/dev/null".into()),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null".into()),
        ("AWS_ACCESS_KEY_ID", String::new()),
    ];
    let (mut proxied, aws) = tokio::join!(ProxiedNode::start(&environment), Moto::start());
    let (slack, partner) = (Hook::start().await, Receiver::start("").await);

    let (port, url) = proxied.front.url(&slack.url()).await;
    proxied.write("slack.url", &url);
    let chat = json!({"owner": "ops", "kind": "slack", "events": ["node-away"], "access": {"url": {"file": "slack.url"}}});
    proxied.declare("Notification", "chat", chat).await;
    assert_eq!(
        proxied.run_cli(&["notification", "test", "chat"]),
        "delivered, the server answered: HTTP 200 ok\n"
    );
    proxied.assert_proxied("localhost", port);

    let (port, url) = proxied.front.url(&partner.url()).await;
    proxied.write("partner-hook.secret", "c2VjcmV0LXRoYXQtc2lnbnMtd2ViaG9va3MtMzJieXRl");
    proxied.apply(&WEBHOOK.replace("https://partner.example/revolve", &url)).await;
    proxied.hold_credential().await;
    eventually("the partner's webhook to be called", WITHIN, async || partner.count() > 0).await;
    proxied.assert_proxied("127.0.0.1", port);

    assert_node_and_cli_reach_the_issuer(&mut proxied).await;

    let (port, url) = proxied.front.url(&aws.endpoint()).await;
    let params = json!({"region": "eu-west-1", "endpoint_url": url});
    proxied.declare("Target", "aws", json!({"provider": "aws-iam", "params": params})).await;
    let checked = proxied.cluster.cli(["target", "check", "aws"]);
    assert!(checked.status.success() && container.count() > 0, "{checked:?}");
    proxied.assert_proxied("localhost", port);

    proxied.write("proxy.password", "outdated");
    let proxy_prefix = format!("the proxy {} ", proxied.proxy.address());
    for command in [["notification", "test", "chat"], ["target", "check", "aws"]] {
        let output = proxied.run_cli(&command);
        assert!(
            output.contains(&proxy_prefix) && output.contains("password") && !output.contains("outdated"),
            "{output}"
        );
    }
    proxied.proxy.kill();
    let output = proxied.run_cli(&["notification", "test", "chat"]);
    assert!(output.contains(&format!("{proxy_prefix}cannot be reached")), "{output}");
    assert_eq!(slack.posted().len(), 1, "no request may bypass the proxy");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn mail_reaches_valid_recipients_through_the_proxy_with_token_or_password() {
    let mut proxied = ProxiedNode::start(&[]).await;
    // The token is as long as Microsoft's.
    let token = "t0ken".repeat(400);
    let provider = Receiver::start(&json!({"access_token": token, "token_type": "Bearer"}).to_string()).await;
    let (token_port, token_url) = proxied.front.url(&provider.url()).await;
    let (starttls, plain, certificate) = (port::free(), port::free(), proxied.front.certificate_file());
    let (microsoft, other) = tokio::join!(
        MailServer::start_with_auth(starttls, &token, Some(&certificate)),
        MailServer::start_with_auth(plain, "a&b secret", None)
    );
    let implicit = proxied.front.port(plain).await;
    proxied.write("secret", "a&b secret");
    let smtp = |extra_params: Value, secret: &str| {
        let mut params = json!({"host": "localhost", "from": "r@example.com", "to": "gone@example.com, bob@example.com", "user": "r@example.com"});
        params.as_object_mut().unwrap().extend(extra_params.as_object().unwrap().clone());
        json!({"owner": "ops", "kind": "smtp", "events": ["node-away"], "params": params, "access": {secret: {"file": "secret"}}})
    };
    let by_token = json!({"port": starttls, "tls": "starttls", "token_url": token_url, "client_id": "app"});
    proxied.declare("Notification", "token", smtp(by_token, "client_secret")).await;
    proxied
        .declare("Notification", "password", smtp(json!({"port": implicit, "tls": "implicit"}), "password"))
        .await;

    for (name, server, login) in [("token", &microsoft, "XOAUTH2"), ("password", &other, "PLAIN")] {
        let output = proxied.run_cli(&["notification", "test", name]);
        assert!(output.contains("answered: 250 kept; `gone@example.com` is refused"), "{output}");
        let mail = server.messages().remove(0);
        assert_eq!(mail["login"], format!("{login} r@example.com"));
        assert_eq!(mail["to"], json!(["bob@example.com"]));
    }
    for port in [token_port, starttls, implicit] {
        proxied.assert_proxied("localhost", port);
    }
    assert_eq!(
        provider.requests()[0].body,
        "grant_type=client_credentials&client_id=app&client_secret=a%26b+secret&scope=https%3A%2F%2Foutlook.office365.com%2F.default"
    );

    provider.respond_with(200, r#"{"access_token": "of-another"}"#);
    let output = proxied.run_cli(&["notification", "test", "token"]);
    assert!(output.contains("535") && output.contains("may send as `user`"), "{output}");
    provider
        .respond_with(401, r#"{"error": "invalid_client", "error_description": "a&b secret has expired"}"#);
    let output = proxied.run_cli(&["notification", "test", "token"]);
    assert!(output.contains("no token from `token_url`: HTTP 401: invalid_client … has expired"), "{output}");
    assert_eq!(microsoft.messages().len(), 1);
}

async fn assert_node_and_cli_reach_the_issuer(proxied: &mut ProxiedNode) {
    let issuer = Receiver::start("{}").await;
    let (port, url) = proxied.front.url(&issuer.url()).await;
    let spec = json!({"issuer": url, "clientId": "revolve", "roles": {"ops": "operator"}});
    proxied.declare("SignIn", "corp", spec).await;
    let (http, node) = (
        OutboundHttpClient::new(None, WITHIN).unwrap(),
        format!("http://{}", proxied.cluster.client_address(1)),
    );
    http.send(http.request("GET".parse().unwrap(), &format!("{node}/ui/sign-in/corp"))).await.unwrap();
    assert_eq!(issuer.count(), 1, "the node contacts the issuer");
    proxied.assert_proxied("127.0.0.1", port);

    let mut login = Command::new(surroundings::revolve_bin());
    login.env_clear().args(["login", "--addr", &node]).env("HOME", proxied.dir.path());
    login.env("HTTPS_PROXY", format!("http://{USER}:{PASSWORD}@{}", proxied.proxy.address()));
    let output = login.env("SSL_CERT_FILE", proxied.front.ca_file()).output().unwrap();
    assert_eq!(issuer.count(), 2, "the CLI contacts the issuer: {output:?}");
    proxied.assert_proxied("localhost", port);
}

/// A node behind a proxy.
struct ProxiedNode {
    cluster: Cluster,
    proxy: Tinyproxy,
    front: TlsFront,
    dir: TempDir,
}

impl ProxiedNode {
    async fn start(environment: &[(&str, String)]) -> Self {
        let (proxy, front, dir) =
            (Tinyproxy::start().await, TlsFront::default(), tempfile::tempdir().unwrap());
        let password = dir.path().join("proxy.password");
        fs::write(&password, format!("{PASSWORD}\n")).unwrap();
        let configuration = format!(
            "[webhooks]\nallow = [\"127.0.0.0/8\"]\n[outbound]\nproxy = \"http://{}\"\nproxy_user = \"{USER}\"\n\
             proxy_password_file = {password:?}\nca_file = {:?}\n",
            proxy.address(),
            front.ca_file()
        );
        let environment = environment.iter().map(|(name, value)| ((*name).into(), value.clone())).collect();
        let cluster = Cluster::start_with(Setup { configuration, environment, ..Setup::default() }).await;
        Self { cluster, proxy, front, dir }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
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

    /// Retries `apply` until it succeeds, because the cluster may not have reached the required feature level yet.
    async fn apply(&self, yaml: &str) {
        let file = self.write("declared.yaml", yaml);
        eventually("the declaration", WITHIN, async || {
            let output = self.cluster.cli(["apply", "-f", file.to_str().unwrap()]);
            if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr)) }
        })
        .await;
    }

    /// Puts a credential on hold, which creates an event for the partner of [`WEBHOOK`].
    async fn hold_credential(&self) {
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

    /// Runs a command and returns its stdout and stderr.
    fn run_cli(&self, arguments: &[&str]) -> String {
        let output = self.cluster.cli(arguments.iter().copied());
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    #[track_caller]
    fn assert_proxied(&self, host: &str, port: u16) {
        let requested = self.proxy.connect_targets();
        assert!(requested.contains(&format!("{host}:{port}")), "{host}:{port} is not among {requested:?}");
    }
}
