//! Tests of connection failures against servers that speak HTTP/2 frame by frame.

use std::{net::SocketAddr, sync::Arc};

use bytes::Bytes;
use h2::{Reason, server::SendResponse};
use http::{HeaderMap, HeaderValue, Response};
use revolve_client::{CertificateProblem, Client, Error, Options, v1};
use rustls::{RootCertStore, ServerConfig, server::WebPkiClientVerifier};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    sync::Notify,
};
use tokio_rustls::TlsAcceptor;

/// A gRPC message without content: not compressed, and four bytes of length.
const EMPTY_MESSAGE: Bytes = Bytes::from_static(&[0; 5]);
const NAME: &str = "a-token-for-ci";

type Answer = SendResponse<Bytes>;

/// A server that answers each request so, before it has read the body.
async fn answering(answer: impl Fn(Answer) + Clone + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let answer = answer.clone();
            tokio::spawn(async move {
                let mut connection = h2::server::handshake(stream).await.unwrap();
                while let Some(Ok((_request, responder))) = connection.accept().await {
                    answer(responder);
                }
            });
        }
    });
    address
}

fn head() -> Response<()> {
    Response::builder().header("content-type", "application/grpc").body(()).unwrap()
}

fn trailers(status: &'static str, message: &str) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static(status));
    trailers.insert("grpc-message", message.parse().unwrap());
    trailers
}

fn succeed(mut responder: Answer) {
    let mut body = responder.send_response(head(), false).unwrap();
    body.send_data(EMPTY_MESSAGE, false).unwrap();
    body.send_trailers(trailers("0", "")).unwrap();
}

fn client(addresses: impl IntoIterator<Item = SocketAddr>) -> Client {
    Client::connect(Options::new(addresses.into_iter().map(|address| format!("http://{address}")))).unwrap()
}

/// A request that must not be sent twice.
fn issue(principal: String) -> v1::IssueTokenRequest {
    v1::IssueTokenRequest { name: NAME.into(), principal, ..Default::default() }
}

#[tokio::test]
async fn an_answer_that_is_cut_off_is_never_taken_for_a_whole_one() {
    for reason in [Reason::NO_ERROR, Reason::CANCEL] {
        let heard = Arc::new(Notify::new());
        let is_heard = Arc::clone(&heard);
        let cut_off = move |mut responder: Answer| {
            let mut body = responder.send_response(head(), false).unwrap();
            body.send_data(EMPTY_MESSAGE, false).unwrap();
            let is_heard = Arc::clone(&is_heard);
            tokio::spawn(async move {
                is_heard.notified().await;
                body.send_reset(reason);
            });
        };
        let client = client([answering(cut_off).await]);
        let mut records = client.watch_audit(v1::WatchAuditRequest::default()).await.unwrap();
        assert!(records.message().await.unwrap().is_some());
        heard.notify_one();
        assert!(records.message().await.is_err(), "{reason}");
    }
}

#[tokio::test]
async fn an_answer_is_heard_that_comes_before_the_request_was_read() {
    let client = client([answering(succeed).await]);
    assert!(client.issue_token(issue("x".repeat(4 << 20))).await.is_ok());
}

#[tokio::test]
async fn a_refusal_may_be_long() {
    let refuse = |mut responder: Answer| {
        let mut body = responder.send_response(head(), false).unwrap();
        body.send_trailers(trailers("3", &"x".repeat(100_000))).unwrap();
    };
    let error = client([answering(refuse).await]).issue_token(issue(String::new())).await.unwrap_err();
    assert!(matches!(&error, Error::Refused(refused) if refused.message.len() == 100_000), "{error:?}");
}

#[tokio::test]
async fn what_a_server_has_not_looked_at_is_sent_to_the_next() {
    let good = answering(succeed).await;
    let refusing = answering(|mut responder| responder.send_reset(Reason::REFUSED_STREAM)).await;
    assert!(client([refusing, good]).issue_token(issue(String::new())).await.is_ok());
    let cancelling = answering(|mut responder| responder.send_reset(Reason::CANCEL)).await;
    let error = client([cancelling, good]).issue_token(issue(String::new())).await.unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "it may have been carried out: {error:?}");
}

#[tokio::test]
async fn a_request_behind_the_last_one_that_a_server_takes_is_sent_to_the_next() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let leaving = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        // Empty SETTINGS, and once the request is there a GOAWAY whose last stream is 0 (RFC 9113, section 6).
        stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
        let mut read = Vec::new();
        while !read.windows(NAME.len()).any(|bytes| bytes == NAME.as_bytes()) {
            stream.read_buf(&mut read).await.unwrap();
        }
        stream.write_all(&[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]).await.unwrap();
        while stream.read_buf(&mut read).await.is_ok_and(|length| length > 0) {}
    });
    let good = answering(succeed).await;
    assert!(client([leaving, good]).issue_token(issue(String::new())).await.is_ok());
}

#[tokio::test]
async fn a_plain_call_to_a_port_with_tls_is_told_so() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut read = [0; 16];
            stream.read_exact(&mut read).await.unwrap();
            // A fatal alert: the record overflows, as the beginning of HTTP/2 reads as TLS.
            stream.write_all(&[21, 3, 3, 0, 2, 2, 22]).await.unwrap();
        }
    });
    let error = client([address]).issue_token(issue(String::new())).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    assert!(error.to_string().contains("speaks TLS"), "{error}");
}

#[tokio::test]
async fn a_client_without_a_certificate_is_told_so_every_time() {
    let key = rcgen::KeyPair::generate().unwrap();
    let own = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap().self_signed(&key).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add(own.der().clone()).unwrap();
    let clients =
        WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build().unwrap();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients)
        .with_single_cert(vec![own.der().clone()], key.into())
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            drop(acceptor.accept(stream).await);
        }
    });
    // What the client sees of the refusal depends on which of its tasks runs first.
    for _ in 0..50 {
        let client = Client::connect(Options::new([&address]).ca(own.pem())).unwrap();
        let error = client.issue_token(issue(String::new())).await.unwrap_err();
        assert!(matches!(error, Error::Certificate { problem: CertificateProblem::Wanted, .. }), "{error:?}");
    }
}

#[tokio::test]
async fn an_unknown_outcome_is_not_hidden_by_a_node_that_did_nothing() {
    let cancelling = answering(|mut responder| responder.send_reset(Reason::CANCEL)).await;
    let throttling = answering(|mut responder| {
        let mut body = responder.send_response(head(), false).unwrap();
        body.send_trailers(trailers("8", "slow down")).unwrap();
    })
    .await;
    for addresses in [[cancelling, throttling], [throttling, cancelling]] {
        let error = client(addresses).leave_as("pod-1").await.unwrap_err();
        assert!(matches!(error, Error::Unknown { .. }), "it may have been carried out: {error:?}");
    }
}
