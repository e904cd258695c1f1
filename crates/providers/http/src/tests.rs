//! Tests the validation of declarations, and the requests as they are sent.

use provider_sdk::Effect;
use provider_sdk::IssueRequest;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::*;

const ISSUED: &str = "
headers: {Authorization: 'Bearer {access.token}', X-Plan: '{plan}'}
issue: {method: POST, path: '/u/{account}?k={key}', body: {to: ['{account}'], n: 1}, principal: /id, secret: /secret}
list: {path: '/u/{account}', id: /id, where: {/on: 'true'}}
retire: {method: DELETE, path: '/u/{principal}'}
probe: {path: /me, basic: '{principal}:{password}'}
";

fn target(url: &str, requests: &str, extra_params: &[(&str, &str)]) -> Target {
    let required = [("url", url), ("requests", requests)];
    Target {
        name: "api".parse().unwrap(),
        provider: "http".into(),
        params: required
            .iter()
            .chain(extra_params)
            .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
            .collect(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    }
}

fn validation_result(from: &str, to: &str) -> String {
    assert!(ISSUED.contains(from), "{from}");
    let target =
        target("https://a.example", &ISSUED.replace(from, to), &[("value", "issued"), ("plan", "x")]);
    HttpTarget.check(&target).map_or_else(|error| error.to_string(), |()| "accepted".to_owned())
}

#[test]
fn invalid_declarations_are_rejected_with_the_field_name() {
    assert_eq!(validation_result("n: 1", "n: 2"), "accepted");
    for (from, to, expected) in [
        ("probe:", "prob:", "line 5, column 1: unknown field `prob`"),
        ("path: /me, ", "", "`path` is missing"),
        ("path: /me", "path: me", "`probe.path` must begin with `/`"),
        ("path: /me", "path: [me]", "line 5"),
        ("{key}", "{keys}", "`issue.path`: there is no `{keys}` here: use `{account}`, `{key}`"),
        ("{key}", "{key", "`issue.path`: a `{` is not part of a placeholder"),
        ("method: POST, ", "", "`issue.method` is missing"),
        ("principal: /id, ", "", "`issue.principal` is missing"),
        ("principal: /id", "principal: id", "`issue.principal` is not a JSON pointer"),
        ("path: /me", "path: /me, id: /id", "`probe.id` is not allowed here: it belongs to `list`"),
        ("path: /me", "path: /me, refused: [4]", "`probe`: 4 is not an HTTP response status"),
        ("{principal}:{password}", "x:{access.token}", "`probe` does not use `{password}`"),
        ("/u/{principal}", "/u/all", "`retire` does not use `{principal}`"),
        ("retire: {", "sever: {", "there is no request `retire`"),
        ("list: {", "install: {", "`install.id` is not allowed here"),
        ("'{plan}'", "none", "no request uses the parameter `plan`"),
    ] {
        let message = validation_result(from, to);
        assert!(message.contains(expected), "{to}: {message}");
    }
    let generated = target("https://a.example", ISSUED, &[("plan", "x")]);
    assert!(HttpTarget.check(&generated).unwrap_err().to_string().contains("there is no request `install`"));
    for url in ["http://a.example", "https://u:p@a.example", "https://a.example/?a=b", "a.example"] {
        assert!(
            HttpTarget.check(&target(url, ISSUED, &[("value", "issued"), ("plan", "x")])).is_err(),
            "{url}"
        );
    }
}

#[test]
fn literal_secrets_are_rejected_without_being_quoted() {
    for (from, to) in [
        ("Bearer {access.token}", "Bearer hunter2"),
        ("X-Plan: '{plan}'", "X-Api-Key: 'hunter2{plan}'"),
        ("?k={key}", "?k={key}&access_token=hunter2"),
        ("n: 1", "password: hunter2"),
        ("n: 1", "deep: [{secret: 'hunter2{key}'}]"),
        ("{principal}:{password}", "{password}:hunter2"),
    ] {
        let message = validation_result(from, to);
        assert!(message.contains("looks like a secret") && !message.contains("hunter2"), "{to}: {message}");
    }
    assert!(!validation_result("n: 1", "n: 1}, success: hunter2, x: {").contains("hunter2"));
}

/// Responds to one request, and returns that request.
async fn serve(listener: &TcpListener, response: &str) -> String {
    let (mut stream, _) = listener.accept().await.unwrap();
    let (mut request, mut part) = (Vec::new(), [0; 4_096]);
    while !request.ends_with(b"}") && !request.ends_with(b"\r\n\r\n") {
        let read = stream.read(&mut part).await.unwrap();
        request.extend_from_slice(&part[..read]);
    }
    stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
    String::from_utf8(request).unwrap()
}

#[tokio::test]
async fn values_are_escaped_in_requests_and_redacted_in_messages() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/v1/", listener.local_addr().unwrap());
    let target = target(&url, ISSUED, &[("value", "issued"), ("plan", "x")]);
    let connect = |token: &str| {
        let access = Material::new([("token".to_owned(), token.to_owned().into())]);
        HttpTarget.connect(&target, access, &NodeSettings::default())
    };
    let service = connect("to\"ken&").unwrap();
    let created = "201 X\r\nConnection: close\r\n\r\n{\"id\": 7, \"secret\": \"s3cr\"}";
    let issue = IssueRequest::initial("a/../b\"", "k&x=y");
    let (issued, request) = tokio::join!(service.issuer().issue_key(&issue), serve(&listener, created));
    let login = issued.unwrap().login;
    assert_eq!((login.principal.as_str(), login.password()), ("7", "s3cr"));
    assert!(request.starts_with("POST /v1/u/a%2F..%2Fb%22?k=k%26x%3Dy HTTP/1.1\r\n"), "{request}");
    assert!(
        request.contains("authorization: Bearer to\"ken&\r\n") && request.contains("x-plan: x\r\n"),
        "{request}"
    );
    assert!(request.ends_with("{\"n\":1,\"to\":[\"a/../b\\\"\"]}"), "{request}");

    // The probe does not carry the admin credentials.
    let refused = "401 X\r\nConnection: close\r\n\r\n{\"message\": \"not 7 with s3cr, NzpzM2Ny or to\\u0022ken\\u0026\"}";
    let (probe, request) = tokio::join!(service.probe(&login), serve(&listener, refused));
    assert!(
        request.contains("authorization: Basic NzpzM2Ny\r\n") && !request.contains("Bearer"),
        "{request}"
    );
    assert_eq!(probe, Probe::Refused("`probe`: HTTP 401: not 7 with …, … or …".to_owned()));

    let failed = "502 X\r\nConnection: close\r\n\r\n{\"secret\": \"made\"}";
    let (fault, _) = tokio::join!(service.issuer().issue_key(&issue), serve(&listener, failed));
    let fault = fault.unwrap_err();
    assert!(!fault.message.contains("made") && fault.effect == Effect::Unknown, "{fault}");

    for (account, token) in [("..", "t"), ("", "t"), ("a", "t\r\nX-Admin: yes")] {
        let fault = connect(token)
            .unwrap()
            .issuer()
            .issue_key(&IssueRequest::initial(account, "k"))
            .await
            .unwrap_err();
        assert_eq!((fault.class, fault.effect), (FailureClass::Permanent, Effect::None), "{fault}");
    }
    assert!(connect("").is_err(), "the access lacks what requests use");
}

#[tokio::test]
async fn retire_explains_a_404_and_protects_the_admin_token() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let target = target(&url, ISSUED, &[("value", "issued"), ("plan", "x")]);
    let access = Material::new([("token".to_owned(), "own".into())]);
    let service = HttpTarget.connect(&target, access, &NodeSettings::default()).unwrap();
    let [leaked, admin_login] =
        ["leaked", "own"].map(|token| Login::new("7", secrecy::SecretString::from(token)));

    for (probe_status, expected) in [(200, "still logs in; most likely"), (401, "was not found:")] {
        let request = RetireRequest { login: &leaked, survivor: None };
        let (note, ()) = tokio::join!(service.retire(&request), async {
            for status in [404, probe_status] {
                serve(&listener, &format!("{status} X\r\nConnection: close\r\n\r\n")).await;
            }
        });
        assert!(note.as_ref().unwrap().contains(expected), "{note:?}");
    }
    let fault = service.retire(&RetireRequest { login: &admin_login, survivor: None }).await.unwrap_err();
    assert!(fault.message.contains("cannot revoke itself"), "{fault}");
}

#[tokio::test]
async fn a_probe_with_where_does_not_accept_a_disabled_token() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let requests = ISSUED.replace("path: /me", "path: /me, where: {/result/status: active}");
    let target = target(&url, &requests, &[("value", "issued"), ("plan", "x")]);
    let access = Material::new([("token".to_owned(), "own".into())]);
    let service = HttpTarget.connect(&target, access, &NodeSettings::default()).unwrap();
    let login = Login::new("7", secrecy::SecretString::from("s3cr"));
    let probe = async |body: &str| {
        let response = format!("200 X\r\nConnection: close\r\n\r\n{body}");
        tokio::join!(service.probe(&login), serve(&listener, &response)).0
    };
    assert_eq!(probe(r#"{"result": {"status": "active"}}"#).await, Probe::Live);
    assert_eq!(
        probe(r#"{"result": {"status": "disabled"}}"#).await,
        Probe::Refused("`probe`: the response has `disabled` at `/result/status`".to_owned())
    );
    for unclear in [r#"{"result": null}"#, "<html>"] {
        assert!(matches!(probe(unclear).await, Probe::Unknown(_)), "{unclear}");
    }
}
