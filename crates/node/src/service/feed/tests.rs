//! The feed as consumers see it, over the real model.

mod acknowledgements;
mod snapshots;
mod streams;
mod unnamed_readers;

use std::time::Duration;

use api::v1;
use document::FromRequest as _;
use futures::StreamExt as _;
use model::{
    access::token::Role,
    command::{Command, CreateRevocation, PutConsumer, PutCredential, PutIdentity, PutTarget},
    feed::event::{ReasonCode, RevocationSubject},
    resource::{
        consumer::{Channel, Subscription},
        credential::Strategy,
        target::SecretPolicy,
    },
    time::{Span, Time},
};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;
use v1::watch_response::Message;

use super::*;
use crate::{service::limits::ServiceLimits, testing::TestNode};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node with two credentials, a consumer `gate` of the first one, and a consumer `all` of both.
fn node() -> TestNode {
    node_with(ServiceLimits::default())
}

fn node_with(limits: ServiceLimits) -> TestNode {
    let node = TestNode::start_with(limits);
    let put = |command: Command| node.cluster.apply("test", command).unwrap();
    put(PutIdentity {
        name: "orders".parse().unwrap(),
        owner: "team-orders".into(),
        purpose: "reads orders".into(),
        workload: "orders-api".into(),
        environment: "test".into(),
        review_by: Time(5_000_000_000_000),
        authentication: None,
        autonomy: model::resource::identity::Autonomy::default(),
        hours: None,
        keys_from: None,
        declared_tasks: None,
        api_access: None,
    }
    .into());
    put(PutTarget {
        name: "db".parse().unwrap(),
        provider: "postgres".into(),
        params: [("host".to_owned(), "localhost".to_owned())].into(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: vec![],
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    }
    .into());
    for name in ["first", "second"] {
        let associated_data = model::sealed::associated::version(&name.parse().unwrap(), 1);
        let sealed = node
            .context
            .keys
            .seal(&node.context.consensus.local(), &"adopted".into(), &associated_data)
            .unwrap();
        put(PutCredential {
            name: name.parse().unwrap(),
            identity: "orders".parse().unwrap(),
            target: "db".parse().unwrap(),
            strategy: Strategy::SingleUser { username: name.into() },
            stores: vec![],
            workloads: vec![],
            shared: None,
            adopt: Some(model::command::AdoptedSecret {
                username: name.into(),
                version: 1,
                sealed,
                rights: None,
                unclaimed_user: None,
                times: Default::default(),
            }),
            unrotated: None,
            settings: Default::default(),
        }
        .into());
    }
    register(
        &node,
        "gate",
        Subscription { credentials: ["first".parse().unwrap()].into(), ..Default::default() },
    );
    register(&node, "all", Subscription { all: true, ..Default::default() });
    node
}

fn register(node: &TestNode, name: &str, subscription: Subscription) {
    let command = PutConsumer {
        name: name.parse().unwrap(),
        owner: "x".into(),
        subscription,
        required: true,
        labels: Default::default(),
        silence: Default::default(),
        settings: Default::default(),
        instances: 0,
        channel: Channel::Feed,
    };
    node.cluster.apply("test", command.into()).unwrap();
    if !node.context.consensus.local().tokens().contains(&name.parse().unwrap()) {
        node.issue_token(name, Role::Consumer, Some(name), None);
    }
}

/// Two events about `credential`.
fn hold_and_lift(node: &TestNode, credential: &str) {
    let subject = RevocationSubject::Version(credential.parse().unwrap(), 1);
    let revoke = CreateRevocation {
        subject,
        code: ReasonCode::Hold,
        reason: "drill".into(),
        ack_within: Span::minutes(1),
    };
    let effect = node.cluster.apply("test", revoke.into()).unwrap();
    let model::outcome::CommandEffect::Revoked { id, .. } = effect else { panic!("{effect:?}") };
    let lift = model::command::LiftRevocation { id, reason: "over".into() };
    node.cluster.apply("test", lift.into()).unwrap();
}

async fn watch(node: &TestNode, token: &str, request: v1::WatchRequest) -> ResponseStream<v1::WatchResponse> {
    node.feed().watch(node.request(token, request)).await.unwrap().into_inner()
}

fn watch_after(after_revision: u64) -> v1::WatchRequest {
    v1::WatchRequest { after_revision, ..Default::default() }
}

async fn next(stream: &mut ResponseStream<v1::WatchResponse>) -> Result<Message, Status> {
    let next = tokio::time::timeout(TIMEOUT, stream.next()).await.expect("a message arrives in time");
    next.expect("the stream is still open").map(|response| response.message.unwrap())
}

async fn next_event(stream: &mut ResponseStream<v1::WatchResponse>) -> v1::Event {
    loop {
        match next(stream).await.unwrap() {
            Message::Event(event) => return event,
            Message::Heartbeat(_) => {}
            Message::Snapshot(snapshot) => panic!("{snapshot:?}"),
        }
    }
}

async fn acknowledge(
    node: &TestNode,
    token: &str,
    stage: v1::ReceiptStage,
    ranges: &[(u64, u64)],
) -> Result<u64, Status> {
    let ranges = ranges.iter().map(|&(first, last)| v1::RevisionRange { first, last }).collect();
    let request = v1::AcknowledgeRequest { stage: stage.into(), ranges, detail: String::new() };
    let response = node.feed().acknowledge(node.request(token, request)).await?;
    Ok(response.into_inner().enforced_up_to)
}

fn reason(status: &Status) -> String {
    status.get_details_error_info().expect("every refusal carries its code").reason
}
