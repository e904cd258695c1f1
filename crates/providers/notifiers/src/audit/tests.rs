//! Receivers that misbehave. The suite `integrations` tests real ones.

use std::sync::{Arc, Mutex};

use provider_sdk::notify::{
    AuditBatch, AuditSink, NotifierKind, NotifierParams, StreamedRecord, check_access,
};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};
use types::time::Time;

use super::{http::HttpAuditSink, otlp::OtlpAuditSink, syslog::SyslogAuditSink, *};

fn batch(count: u64) -> AuditBatch {
    let record = |sequence| {
        let json =
            serde_json::json!({ "cluster": "c", "sequence": sequence, "detail": "two\nlines" }).to_string();
        StreamedRecord { sequence, at: Time(1), json, ..StreamedRecord::default() }
    };
    AuditBatch { cluster: "c".into(), records: (1..=count).map(record).collect() }
}

fn params(pairs: &[(&str, &str)]) -> NotifierParams {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn access(name: &str, secret: &str) -> Material {
    Material::new([(name.to_owned(), secret.into())])
}

/// Serves HTTP with `respond`, which gets the head and the body of each request. Returns the URL.
async fn serve_http(respond: impl Fn(&str, &str) -> (u16, &'static str) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
            let mut body = vec![0; length.parse().unwrap()];
            stream.read_exact(&mut body).await.unwrap();
            let (status, text) = respond(&head, std::str::from_utf8(&body).unwrap());
            let response = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{text}",
                text.len()
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    url
}

#[tokio::test]
async fn a_batch_is_split_until_the_receiver_accepts_its_size() {
    let sequences = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&sequences);
    let url = serve_http(move |head, body| {
        assert!(head.contains("x-api-key: hunter2\r\n") && head.contains("application/x-ndjson"), "{head}");
        if body.len() > 2_000 {
            return (413, "");
        }
        let records = body.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        received.lock().unwrap().extend(records.map(|record| record["sequence"].as_u64().unwrap()));
        (204, "")
    })
    .await;
    let params = params(&[("url", &url), ("auth_header", "X-Api-Key")]);
    HttpAuditSink.send_records(&params, &access("authorization", "hunter2\n"), &batch(40)).await.unwrap();
    assert_eq!(*sequences.lock().unwrap(), (1..=40).collect::<Vec<_>>());
}

#[tokio::test]
async fn only_full_acceptance_counts_as_delivery_and_errors_hide_the_token() {
    for (response, expected) in [
        ((401, "hunter2 has expired"), "HTTP 401: … has expired"),
        ((413, "too large"), "HTTP 413"),
        ((302, ""), "HTTP 302"),
        ((200, r#"{"partialSuccess":{"rejectedLogRecords":"2"}}"#), "rejected 2 records"),
        ((200, "<html>Sign in</html>"), "is an OTLP/HTTP receiver"),
    ] {
        let params = params(&[("url", &serve_http(move |_, _| response).await)]);
        let result =
            OtlpAuditSink.send_records(&params, &access("authorization", "Bearer hunter2"), &batch(3)).await;
        let fault = result.unwrap_err();
        assert!(fault.message.contains(expected), "{fault}");
    }
}

#[tokio::test]
async fn a_syslog_server_that_hangs_up_or_refuses_has_not_received_the_records() {
    for (framing, response, expected) in [
        ("octet-counting", "", "it closed the connection"),
        ("newline", "HTTP/1.1 400 Bad Request\r\n", "does not speak plain syslog"),
        ("relp", "HTTP/1.1 400 Bad Request\r\n", "does not speak RELP"),
        ("relp", "1 rsp 6 200 OK\n2 rsp 6 200 OK\n3 rsp 8 500 full\n", "`rsp 500 full`"),
        ("relp", "1 rsp 6 200 OK\n2 rsp 6 200 OK\n2 rsp 6 200 OK\n", "`rsp 200 OK`"),
        ("relp", "1 rsp 6 200 OK\n0 serverclose 0\n", "`serverclose`"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(response.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
            // Closing with unread input would reset the connection.
            drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
        });
        let params = params(&[("host", "127.0.0.1"), ("port", &port), ("framing", framing)]);
        let fault = SyslogAuditSink.send_records(&params, &Material::default(), &batch(2)).await.unwrap_err();
        assert!(fault.message.contains(expected), "{framing}: {fault}");
    }
}

#[test]
fn unsafe_addresses_and_malformed_secrets_are_refused() {
    assert!(HttpAuditSink.check(&params(&[("url", "http://siem.example.com")])).is_err());
    assert!(
        OtlpAuditSink
            .check(&params(&[("url", "https://siem.example.com"), ("auth_header", "a: b")]))
            .is_err()
    );
    assert!(SyslogAuditSink.check(&params(&[("host", "/dev/log")])).is_err());
    for (name, secret) in [("authorization", "hunter2\r\nHost: other"), ("client_key", "hunter2")] {
        let error = check_access(&HttpAuditSink, &access(name, secret)).unwrap_err().to_string();
        assert!(error.contains(name) && !error.contains("hunter2"), "{error}");
    }
}
