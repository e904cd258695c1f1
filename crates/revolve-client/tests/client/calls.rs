//! Tests of refused, interrupted and paged calls against a fake admin service.

use std::{
    collections::HashMap,
    convert::Infallible,
    future::ready,
    net::SocketAddr,
    task::{Context, Poll},
};

use api::v1 as wire;
use futures::future::BoxFuture;
use revolve_client::{Client, Error, Options, v1};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Code, Request, Response, Status,
    body::Body,
    server::{Grpc, NamedService},
    transport::Server,
};
use tonic_prost::ProstCodec;
use tonic_types::{ErrorDetails, StatusExt as _};
use tower::{Service, service_fn};

/// Lists so many tokens, and answers a request for a new one so.
#[derive(Clone)]
struct Admin {
    tokens: u32,
    knows_pages: bool,
    issued: Result<String, Status>,
}

impl Admin {
    fn list(&self, request: &wire::ListTokensRequest) -> wire::ListTokensResponse {
        let first = request.page_token.parse().unwrap_or(0);
        let size = if self.knows_pages && request.page_size > 0 { request.page_size } else { self.tokens };
        let end = self.tokens.min(first + size);
        let row = |number: u32| wire::Token { name: number.to_string(), ..Default::default() };
        let next_page_token = if end < self.tokens { end.to_string() } else { String::new() };
        wire::ListTokensResponse { tokens: (first..end).map(row).collect(), next_page_token, pruned: None }
    }

    async fn listen(self) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(
            Server::builder().add_service(self).serve_with_incoming(TcpListenerStream::new(listener)),
        );
        address
    }
}

impl NamedService for Admin {
    const NAME: &'static str = "revolve.v1.AdminService";
}

impl Service<http::Request<Body>> for Admin {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let admin = self.clone();
        let list = request.uri().path().ends_with("/ListTokens");
        Box::pin(async move {
            Ok(if list {
                let answer = |asked: Request<wire::ListTokensRequest>| {
                    ready(Ok::<_, Status>(Response::new(admin.list(asked.get_ref()))))
                };
                Grpc::new(ProstCodec::default()).unary(service_fn(answer), request).await
            } else {
                let answer =
                    |_: Request<wire::IssueTokenRequest>| {
                        let issued = admin.issued.clone();
                        ready(issued.map(|token| {
                            Response::new(wire::IssueTokenResponse { token, ..Default::default() })
                        }))
                    };
                let mut server = Grpc::new(ProstCodec::default()).max_encoding_message_size(1_000);
                server.unary(service_fn(answer), request).await
            })
        })
    }
}

fn client(addresses: impl IntoIterator<Item = SocketAddr>) -> Client {
    Client::connect(Options::new(addresses.into_iter().map(|address| format!("http://{address}")))).unwrap()
}

/// A node that answers a request for a new token so.
async fn issuing(issued: Result<String, Status>) -> SocketAddr {
    Admin { tokens: 0, knows_pages: true, issued }.listen().await
}

#[tokio::test]
async fn a_list_is_whole_from_new_nodes_and_from_old_ones() {
    for knows_pages in [true, false] {
        let admin = Admin { tokens: 2_500, knows_pages, issued: Ok(String::new()) };
        let client = client([admin.listen().await]);
        let listed = client.list_tokens(v1::ListTokensRequest {}).await.unwrap();
        let names: Vec<u32> = listed.tokens.iter().map(|token| token.name.parse().unwrap()).collect();
        assert_eq!(names, (0..2_500).collect::<Vec<u32>>());
    }
}

#[tokio::test]
async fn a_node_without_room_is_left_for_the_next_when_it_has_changed_nothing() {
    let details = ErrorDetails::with_error_info("overloaded", "revolve", HashMap::new());
    let overloaded = Status::with_error_details(Code::ResourceExhausted, "no more calls", details);
    let (full, free) = (issuing(Err(overloaded)).await, issuing(Ok("a token".to_owned())).await);
    let issued = client([full, free]).issue_token(v1::IssueTokenRequest::default()).await.unwrap();
    assert_eq!(issued.token, "a token");
    let error = client([full]).issue_token(v1::IssueTokenRequest::default()).await.unwrap_err();
    assert!(matches!(&error, Error::Refused(refused) if refused.code == "overloaded"), "{error:?}");
    assert!(error.is_transient());

    // This comes from a proxy, which may have forwarded the request.
    let throttled = issuing(Err(Status::resource_exhausted("slow down"))).await;
    let error = client([throttled, free]).issue_token(v1::IssueTokenRequest::default()).await.unwrap_err();
    assert!(matches!(error, Error::Refused(_)), "{error:?}");
}

#[tokio::test]
async fn an_answer_that_is_too_large_is_no_refusal() {
    let node = issuing(Ok("x".repeat(2_000))).await;
    let error = client([node]).issue_token(v1::IssueTokenRequest::default()).await.unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "it was carried out: {error:?}");
}
