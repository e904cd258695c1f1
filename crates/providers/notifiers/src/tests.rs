use std::time::Duration;

use provider_sdk::{
    Material,
    notify::{NotificationMessage, NotifierKind, NotifierParams, check_access, send},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use types::{observation::FailureClass, time::Time};

use crate::{pagerduty::PagerDuty, slack::SLACK, smtp::Smtp, teams::TEAMS, webhook::WebhookNotifier};

fn material(pairs: &[(&str, &str)]) -> Material {
    Material::new(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).into())))
}

#[test]
fn missing_unknown_and_malformed_secrets_are_rejected() {
    let check = |kind: &dyn NotifierKind, pairs: &[(&str, &str)]| check_access(kind, &material(pairs));
    assert!(check(&SLACK, &[("url", "https://hooks.slack.com/services/T/B/x")]).is_ok());
    assert!(check(&Smtp, &[]).is_ok());
    for (kind, pairs) in [
        (&SLACK as &dyn NotifierKind, &[][..]),
        (&SLACK, &[("url", "http://hunter2.example.com/")]),
        (&TEAMS, &[("url", "hunter2")]),
        (&PagerDuty, &[("key", "hunter2")]),
        (&WebhookNotifier, &[("secret", "hunter2!")]),
    ] {
        let error = check(kind, pairs).unwrap_err().to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn an_unreachable_server_gives_a_fault_without_the_secret_url() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/hunter2", listener.local_addr().unwrap());
    drop(listener);
    let (slack, message) = (&SLACK, NotificationMessage::test(&"ops".parse().unwrap(), "c".into(), Time(0)));
    let access = material(&[("url", &url)]);
    let result = send(slack, &NotifierParams::new(), &access, &message, Duration::from_secs(5)).await;
    let fault = result.unwrap_err();
    assert_eq!(fault.class, FailureClass::Unreachable);
    assert!(!fault.message.contains("hunter2"), "{fault}");
}

#[tokio::test]
async fn shortening_a_response_leaves_no_part_of_the_secret_url() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/hunter2", listener.local_addr().unwrap());
    // The excerpt of 200 characters ends just before the URL's last one.
    let padding = "x".repeat(201 - url.len());
    let body = format!("{padding}{url}");
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        let response = format!("HTTP/1.1 404 Not Found\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await.unwrap();
        // Closing with unread input would reset the connection.
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    });
    let message = NotificationMessage::test(&"ops".parse().unwrap(), "c".into(), Time(0));
    let access = material(&[("url", &format!("{url}\n"))]);
    let result = send(&SLACK, &NotifierParams::new(), &access, &message, Duration::from_secs(60)).await;
    assert_eq!(result.unwrap_err().message, format!("HTTP 404: {padding}…"));
}
