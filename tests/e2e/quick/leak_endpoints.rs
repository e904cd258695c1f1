//! Leaks that GitHub, GitLab, a pipeline or a user of the dashboard reports to a follower over HTTP.

use axum::http::Method;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use harness::{
    Receiver, Setup,
    canary::{self, Canary},
    eventually,
    stage::{CREDENTIAL, Login, WITHIN, demo::DemoStage},
};
use provider_sdk::http::OutboundHttpClient;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey as _};
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

const REPORTS: &str = "/v1/leak-reports";
const GITHUB: &str = "/leaks/github";

#[tokio::test]
async fn only_a_report_with_githubs_signature_revokes() {
    let [key, other_key] = [(); 2].map(|()| KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap());
    let keys = json!({ "public_keys": [{ "key_identifier": "k1", "key": key.public_key_pem(), "is_current": true }] });
    let key_server = Receiver::start("").await;
    key_server.respond_with(200, &keys.to_string());
    let scene = LeakScene::start(&format!("[leaks]\ngithub_keys_url = \"{}\"\n", key_server.url())).await;
    scene.set_policy("revoke").await;
    let post = async |id: &str, key: &KeyPair, signed: &str, body: &str| {
        let signature = BASE64_STANDARD.encode(key.sign(signed.as_bytes()).unwrap());
        let headers = [("Github-Public-Key-Identifier", id), ("Github-Public-Key-Signature", &signature)];
        scene.post(GITHUB, &headers, body).await.status
    };
    let value = &scene.leaked.password;
    let report = json!([
        { "token": "not-a-managed-value", "type": "revolve_secret", "url": "", "source": "npm" },
        { "token": value, "type": "revolve_secret", "url": format!("https://github.example/shop/{value}"), "source": "content" },
    ]);
    let report = format!("{report:#}");

    assert_eq!(scene.post(GITHUB, &[], &report).await.status, 401);
    assert_eq!(post("k1", &other_key, &report, &report).await, 401);
    assert_eq!(post("k1", &key, "[]", &report).await, 401);
    for id in ["k2", "k3"] {
        assert_eq!(post(id, &key, &report, &report).await, 401);
    }
    let malformed = json!([value]).to_string();
    assert_eq!(post("k1", &other_key, &malformed, &malformed).await, 401);
    assert_eq!(post("k1", &key, &malformed, &malformed).await, 400);
    assert!(scene.incidents().await.is_empty());

    for _ in 0..2 {
        assert_eq!(post("k1", &key, &report, &report).await, 204);
        scene.assert_replaced().await;
    }
    let [incident] = scene.incidents().await.try_into().unwrap();
    assert_eq!((&*incident.source, &*incident.location), ("github", "https://github.example/shop/[secret]"));
    assert_eq!(key_server.count(), 1);
}

#[tokio::test]
async fn gitlab_lists_the_types_and_revokes_with_a_bare_token() {
    const TYPES: &str = "/leaks/gitlab/v1/revocable_token_types";
    const REVOKE: &str = "/leaks/gitlab/v1/revoke_tokens";
    let scene = LeakScene::start("[leaks]\ngitlab_rules = [\"Acme API key\"]\n").await;
    scene.set_policy("revoke").await;
    let (scanner, auditor) = (scene.token("scanner").await, scene.token("auditor").await);
    let headers = [("authorization", scanner.as_str())];
    assert_eq!(scene.get(TYPES, &[]).await.status, 401);
    let listed = scene.get(TYPES, &headers).await.json();
    for expected in ["gitleaks_rule_id_password_in_url", "gitleaks_rule_id_acme_api_key"] {
        assert!(listed["types"].as_array().unwrap().contains(&expected.into()), "{listed}");
    }

    let url = format!("postgres://app:{}@db.example/shop", scene.leaked.password);
    let report = json!([
        { "type": "gitleaks_rule_id_acme_api_key", "token": null, "location": null, "vulnerability": { "id": 7 } },
        { "type": "gitleaks_rule_id_password_in_url", "token": url, "location": "https://gitlab.example/shop/.env" },
    ]);
    let report = report.to_string();
    assert_eq!(scene.post(REVOKE, &[], "[").await.status, 401);
    assert_eq!(scene.post(REVOKE, &[("authorization", &auditor)], "[").await.status, 403);
    assert_eq!(scene.post(REVOKE, &headers, &json!(url).to_string()).await.status, 400);
    assert_eq!(scene.post(REVOKE, &headers, &report).await.status, 204);
    scene.assert_replaced().await;
    assert_eq!(scene.incidents().await[0].location, "https://gitlab.example/shop/.env");
    let signed = [("Github-Public-Key-Identifier", "id"), ("Github-Public-Key-Signature", "c2ln")];
    assert_eq!(scene.post(GITHUB, &[], "[]").await.status, 401);
    assert_eq!(scene.post(GITHUB, &signed, "[]").await.status, 404, "GitHub's endpoint is off by default");
}

#[tokio::test]
async fn a_pipelines_report_follows_the_policy_of_the_credential() {
    let scene = LeakScene::start("").await;
    let bearer = format!("Bearer {}", scene.token("scanner").await);
    let post = async |path: &str, body: &str| scene.post(path, &[("authorization", &bearer)], body).await;
    let value = &scene.leaked.password;
    let gitleaks = |secret: &str| {
        json!([{ "RuleID": "generic-api-key", "Secret": secret, "Match": secret, "File": "app.env", "StartLine": 3 }]).to_string()
    };
    let report = gitleaks(value);
    assert_eq!(scene.post(REPORTS, &[], &report).await.status, 401);
    assert_eq!(post(REPORTS, &report[..report.len() - 2]).await.status, 400);
    assert_eq!(post(&format!("{REPORTS}?action=revoke"), &report).await.status, 400);
    post(REPORTS, &gitleaks("REDACTED")).await.assert_shows(400, "redacted");
    let clean = post(REPORTS, "[]").await.json();
    assert_eq!(
        [&clean["leaks"], &clean["warnings"], &clean["complete"]],
        [&json!([]), &json!([]), &json!(true)]
    );
    let binary = post(REPORTS, "\x01\x02\x03 some text").await.json();
    assert!(
        binary["complete"] == false && binary["warnings"][0].as_str().unwrap().contains("binary"),
        "{binary}"
    );

    let log = format!("starting\nDB_PASSWORD={value}\n");
    let alerted = post(&format!("{REPORTS}?name=build.log"), &log).await.json();
    assert_eq!(alerted["leaks"][0]["location"], "build.log:2", "{alerted}");
    assert_eq!(scene.stage.secret().await, scene.leaked, "the default policy only alerts");

    scene.set_policy("revoke").await;
    post(REPORTS, &report).await.assert_shows(200, CREDENTIAL);
    scene.assert_replaced().await;
}

#[tokio::test]
async fn the_dashboard_revokes_a_pasted_value_after_a_confirmation() {
    const CHECK: &str = "/ui/leaks/check";
    let scene = LeakScene::start("").await;
    let value = &scene.leaked.password;
    let [operator, auditor] =
        [scene.token("operator").await, scene.token("auditor").await].map(|it| format!("revolve={it}"));
    let submit = async |path: &str, cookie: &str, body: &str| {
        let content_type = if path == CHECK {
            "multipart/form-data; boundary=b"
        } else {
            "application/x-www-form-urlencoded"
        };
        scene
            .post(
                path,
                &[("cookie", cookie), ("sec-fetch-site", "same-origin"), ("content-type", content_type)],
                body,
            )
            .await
    };
    let form = |text: &str| {
        let part =
            |name, text| format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{text}\r\n");
        part("text", text) + &part("reason", &format!("saw {text} in a chat")) + "--b--\r\n"
    };
    assert_eq!(submit(CHECK, &auditor, &form(value)).await.status, 403);
    submit(CHECK, &operator, &form("")).await.assert_shows(400, "Paste a value");
    assert_eq!(submit(CHECK, &operator, form(value).trim_end_matches("--b--\r\n")).await.status, 400);
    let unmatched = submit(CHECK, &operator, &form("not-a-managed-value")).await;
    unmatched.assert_shows(200, "No match");
    unmatched.assert_shows(200, "does not cover Base32");
    submit(CHECK, &operator, &form("\x01\x02\x03 some text"))
        .await
        .assert_shows(200, "The check is incomplete");
    let expired = submit(CHECK, "", &form(value)).await;
    let signed_in_again = format!("{operator}; {}", expired.header("set-cookie").split(';').next().unwrap());
    scene.get(CHECK, &[("cookie", &signed_in_again)]).await.assert_shows(200, "could not be kept");

    let matches = submit(CHECK, &operator, &form(value)).await;
    matches.assert_shows(200, CREDENTIAL);
    let repeated = form(&format!("{value}\n{value}"));
    submit(CHECK, &operator, &repeated).await.assert_shows(200, "<div>pasted text:2</div>");
    assert!(scene.incidents().await.is_empty(), "a check changes nothing");
    let code = matches.body.split_once("name=\"held\" value=\"").unwrap().1.split('"').next().unwrap();
    let confirmation = format!("held={code}&value=0&step=revoke");
    let confirmed = submit("/ui/leaks/revoke", &operator, &confirmation).await;
    assert_eq!(confirmed.status, 303, "{}", confirmed.body);
    scene.assert_replaced().await;
    eventually("the complete timeline", WITHIN, async || {
        let page = scene.get(confirmed.header("location"), &[("cookie", &auditor)]).await;
        page.assert_shows(200, "saw [secret] in a chat");
        if page.body.contains("not yet") { Err(page.body) } else { Ok(()) }
    })
    .await;
    scene.get("/ui/leaks", &[("cookie", &auditor)]).await.assert_shows(200, confirmed.header("location"));
    assert_eq!(submit("/ui/leaks/revoke", &operator, &confirmation).await.status, 410);

    // The replacement leaks too, and its policy only alerts.
    let bearer = format!("Bearer {}", scene.token("scanner").await);
    let replacement = scene.stage.secret().await;
    scene
        .post(REPORTS, &[("authorization", &bearer)], &replacement.password)
        .await
        .assert_shows(200, "leak-2");
    let (page, revoke) = ("/ui/leaks/leak-2", "/ui/leaks/leak-2/revoke");
    scene.get(page, &[("cookie", &operator)]).await.assert_shows(200, revoke);
    scene.get(revoke, &[("cookie", &operator)]).await.assert_shows(200, "Revoke now");
    assert_eq!(submit(revoke, &auditor, "step=revoke").await.status, 403);
    assert_eq!(submit(revoke, &operator, "step=revoke&reason=INC-42").await.header("location"), page);
    let escalated = scene.get(page, &[("cookie", &auditor)]).await;
    for expected in ["to revoke by operator", "INC-42", "/ui/revocations/rev-2"] {
        escalated.assert_shows(200, expected);
    }
}

/// A cluster whose credential has leaked.
struct LeakScene {
    stage: DemoStage,
    leaked: Login,
    follower: String,
    http: OutboundHttpClient,
}

impl LeakScene {
    async fn start(configuration: &str) -> Self {
        let stage =
            DemoStage::with_credential(Setup { configuration: configuration.into(), ..Setup::three_nodes() })
                .await;
        let follower = stage.cluster.client_address(stage.cluster.leader().await % 3 + 1);
        Self {
            leaked: stage.secret().await,
            stage,
            follower,
            http: OutboundHttpClient::new(None, WITHIN).unwrap(),
        }
    }

    async fn set_policy(&self, policy: &str) {
        let request =
            v1::GetResourceRequest { kind: v1::ResourceKind::Credential.into(), name: CREDENTIAL.into() };
        let resource = self.stage.client.get_resource(request).await.unwrap().resource.unwrap();
        let Some(v1::resource::Kind::Credential(credential)) = resource.kind else {
            panic!("not a credential")
        };
        self.stage.apply(vec![v1::Credential { on_leak: policy.into(), ..credential }.into()]).await;
    }

    async fn token(&self, role: &str) -> String {
        self.stage.cluster.token(role, role, role).await.expose_secret().to_owned()
    }

    async fn incidents(&self) -> Vec<v1::Leak> {
        self.stage.client.list_leaks(v1::ListLeaksRequest::default()).await.unwrap().leaks
    }

    async fn get(&self, path: &str, headers: &[(&str, &str)]) -> HttpReply {
        self.send(Method::GET, path, headers, "").await
    }

    async fn post(&self, path: &str, headers: &[(&str, &str)], body: &str) -> HttpReply {
        self.send(Method::POST, path, headers, body).await
    }

    /// Also asserts that the response does not contain the value.
    async fn send(&self, method: Method, path: &str, headers: &[(&str, &str)], body: &str) -> HttpReply {
        let request =
            self.http.request(method, &format!("http://{}{path}", self.follower)).body(body.to_owned());
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let response = self.http.send_raw(request).await.unwrap();
        let body = String::from_utf8(response.body.to_vec()).unwrap();
        assert!(self.canary().find(path, format!("{:?}{body}", response.headers)).is_empty(), "{body}");
        HttpReply { status: response.status.as_u16(), headers: response.headers, body }
    }

    /// Waits until only the next version works, and asserts that no log or data file contains the leaked value.
    async fn assert_replaced(&self) {
        let stage = &self.stage;
        eventually("the value to be refused", WITHIN, async || stage.log_in(&self.leaked).await.is_none())
            .await;
        stage.wait_until_settled(&stage.rotations().await[0].id).await;
        let replacement = stage.secret().await;
        assert_eq!(replacement.version, self.leaked.version + 1);
        assert!(stage.log_in(&replacement).await.is_some());
        let sightings = canary::search(&[self.canary()], stage.cluster.folder()).unwrap();
        assert!(sightings.is_empty(), "{sightings:?}");
    }

    fn canary(&self) -> Canary {
        Canary::new("the leaked value", &self.leaked.password)
    }
}

struct HttpReply {
    status: u16,
    headers: axum::http::HeaderMap,
    body: String,
}

impl HttpReply {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }

    fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().unwrap()
    }

    #[track_caller]
    fn assert_shows(&self, status: u16, text: &str) {
        assert!(self.status == status && self.body.contains(text), "{}: {}", self.status, self.body);
    }
}
