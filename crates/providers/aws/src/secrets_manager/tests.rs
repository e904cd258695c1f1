use provider_sdk::{Login, Material, TargetAddress};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::*;

fn bundle(version: u32, host: &str, password: &str) -> Bundle {
    Bundle {
        credential: "orders-db".parse().unwrap(),
        version,
        address: TargetAddress {
            engine: "postgres".into(),
            host: Some(host.into()),
            port: Some(5432),
            database: Some("orders".into()),
        },
        login: Login::new("app", SecretString::from(password)),
        extra_keys: Material::default(),
        templates: [].into(),
        address_sources: [].into(),
    }
}

#[test]
fn request_tokens_are_stable_and_unique_per_version() {
    let one = request_token(&bundle(1, "db", "p"));
    assert_eq!(one, request_token(&bundle(1, "db", "q")), "the password does not show in the token");
    assert_eq!(one.len(), 36);
    assert!(one.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit()), "{one}");
    assert_ne!(one, request_token(&bundle(2, "db", "p")));
    assert_ne!(one, request_token(&bundle(1, "db2", "p")));
}

#[test]
fn a_bundle_uses_the_aws_format_for_database_secrets() {
    let bundle = bundle(3, "db", "p\"q");
    let json = bundle.to_json();
    let parsed: serde_json::Value = serde_json::from_str(json.expose_secret()).unwrap();
    assert_eq!(
        parsed,
        serde_json::json!({
            "engine": "postgres", "host": "db", "port": 5432, "dbname": "orders",
            "username": "app", "password": "p\"q", "credential": "orders-db", "version": 3,
            "revolve_keeps": "at=db:5432",
        })
    );
    assert!(bundle.has_same_login(&json));

    let stored =
        SecretString::from(r#"{"password": "old", "sslmode": "verify-full", "port": 1, "ro": ["a"]}"#);
    let merged = bundle.to_json_merged(Some(&stored));
    let merged: serde_json::Value = serde_json::from_str(merged.expose_secret()).unwrap();
    let mut expected = parsed.clone();
    expected["sslmode"] = "verify-full".into();
    expected["ro"] = serde_json::json!(["a"]);
    assert_eq!(merged, expected);
    let text = SecretString::from("not JSON");
    assert_eq!(bundle.to_json_merged(Some(&text)).expose_secret(), json.expose_secret());
    assert!(!format!("{bundle:?}").contains("p\\\"q"));
}

/// Returns a store whose endpoint responds to one request with `body`, and refuses further connections.
async fn store_responding_once(body: &'static str) -> SecretsManager {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        drop(listener);
        // The request is complete at the end of its flat JSON body.
        while stream.read_u8().await.unwrap() != b'}' {}
        let response =
            format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await.unwrap();
    });
    store_at(url).await
}

async fn store_at(url: String) -> SecretsManager {
    let declared = DeclaredStore {
        name: "aws".parse().unwrap(),
        kind: DESCRIPTION.name.to_owned(),
        params: [("region".to_owned(), "eu-west-1".to_owned()), ("endpoint_url".to_owned(), url)].into(),
        access: None,
    };
    SecretsManager::new(parse_settings(&declared).unwrap(), Some(AwsCredentials::new("id", "key"))).await
}

#[tokio::test]
async fn a_check_refuses_the_same_secrets_as_a_write() {
    let bundle = bundle(1, "db", "p");
    let stored = StoredSecret { data: None, revision: "theirs".to_owned() };
    for (described, expected) in [
        (r#"{"RotationEnabled": true}"#, "CancelRotateSecret"),
        (r#"{"DeletedDate": 1700000000}"#, "RestoreSecret"),
        (r#"{"OwningService": "rds"}"#, "`rds` manages"),
        (
            r#"{"ARN": "arn:aws:secretsmanager:eu-west-1:1:secret:a", "PrimaryRegion": "us-east-1"}"#,
            "replica",
        ),
    ] {
        let refusal = store_responding_once(described).await.check("orders", &bundle).await.unwrap_err();
        assert!(refusal.message.contains(expected), "{refusal}");
        let store = store_responding_once(described).await;
        assert_eq!(store.stage("orders", &bundle).await, Err(refusal.clone()));
        let store = store_responding_once(described).await;
        assert_eq!(store.replace("orders", &stored, &bundle).await, Err(refusal));
    }
    let primary = r#"{"ARN": "arn:aws:secretsmanager:eu-west-1:1:secret:a", "PrimaryRegion": "eu-west-1"}"#;
    assert_eq!(store_responding_once(primary).await.check("orders", &bundle).await, Ok(()));
}

/// Returns a store whose endpoint passes the lowercased head and the body of each request to `respond`.
async fn store_responding(
    respond: impl Fn(&str, serde_json::Value) -> (u16, &'static str) + Send + 'static,
) -> SecretsManager {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let store = store_at(format!("http://{}", listener.local_addr().unwrap())).await;
    tokio::spawn(async move {
        loop {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let head = head.to_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
            let mut request = vec![0_u8; length.parse().unwrap()];
            stream.read_exact(&mut request).await.unwrap();
            let (status, body) = respond(&head, serde_json::from_slice(&request).unwrap());
            let size = body.len();
            let response =
                format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {size}\r\n\r\n{body}");
            stream.get_mut().write_all(response.as_bytes()).await.unwrap();
        }
    });
    store
}

#[tokio::test]
async fn a_denied_promotion_is_found_before_the_target_changes() {
    let store = store_responding(|head, _| {
        if head.contains("updatesecretversionstage") {
            (400, r#"{"__type": "AccessDeniedException"}"#)
        } else {
            (200, "{}")
        }
    })
    .await;
    let bundle = bundle(1, "db", "p");
    for result in [store.check("orders", &bundle).await, store.stage("orders", &bundle).await] {
        let fault = result.unwrap_err();
        assert!(fault.message.contains("`secretsmanager:UpdateSecretVersionStage`"), "{fault}");
    }
}

#[tokio::test]
async fn a_secret_with_the_new_login_in_only_some_keys_is_completed() {
    let (sender, written) = std::sync::mpsc::channel::<serde_json::Value>();
    // The secret has only the version `theirs`.
    let store = store_responding(move |head, request| {
        if head.contains("putsecretvalue") {
            sender.send(request["SecretString"].clone()).unwrap();
            (200, "{}")
        } else if !head.contains("getsecretvalue") {
            (200, r#"{"VersionIdsToStages": {"theirs": ["AWSCURRENT"]}}"#)
        } else if request["VersionId"] == "theirs" {
            (200, r#"{"SecretString": "{\"A_PASSWORD\":\"new\",\"B_PASSWORD\":\"old\"}"}"#)
        } else {
            (400, r#"{"__type": "ResourceNotFoundException"}"#)
        }
    })
    .await;
    let templates = ["A_PASSWORD", "B_PASSWORD"].map(|key| (key.to_owned(), "in-place".to_owned()));
    let bundle = Bundle { templates: templates.into(), ..bundle(2, "db", "new") };

    assert_eq!(store.stage("orders", &bundle).await, Ok(()));
    assert_eq!(store.promote("orders", &bundle).await, Ok(()));
    assert_eq!(written.try_iter().last().unwrap(), r#"{"A_PASSWORD":"new","B_PASSWORD":"new"}"#);
}
