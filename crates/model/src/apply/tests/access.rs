//! Tokens, nodes, the data key and reads.

use super::machine::{START, consumer};
use super::{Machine, name};
use crate::{
    access::token::Role,
    command::{
        AnnounceNode, ChangeCluster, ClusterChange, IssueToken, RecordDebugCollection, RecordSecretRead,
        RemoveConsumer, ReportReachable, RevokeToken,
    },
    name::NodeId,
    outcome::CommandEffect,
    refusal::Code,
    time::Span,
};

pub(super) fn token(text: &str, role: Role) -> IssueToken {
    IssueToken {
        name: name(text),
        principal: text.to_owned(),
        role,
        consumer: None,
        hash: [7; 32],
        expires: None,
        reason: String::new(),
        environments: Vec::new(),
        owners: Vec::new(),
        identity: None,
        terms: Default::default(),
    }
}

fn revoke_token(text: &str) -> RevokeToken {
    RevokeToken { name: name(text), reason: "left the team".into() }
}

#[test]
fn the_last_non_expiring_admin_token_cannot_be_revoked() {
    let mut machine = Machine::new();
    machine.ok(token("root", Role::Admin));
    let expires = Some(START.plus(Span::hours(1)));
    machine.ok(IssueToken { expires, ..token("guest", Role::Admin) });
    machine.refused(Code::LastAdmin, revoke_token("root"));
    machine.ok(revoke_token("guest"));
    machine.ok(token("second", Role::Admin));
    assert_eq!(machine.ok(revoke_token("root")), CommandEffect::Changed);
    assert_eq!(machine.ok(revoke_token("root")), CommandEffect::Unchanged);
    machine.refused(Code::LastAdmin, revoke_token("second"));
    machine.refused(Code::AlreadyExists, token("root", Role::Auditor));
    machine.refused(Code::UnknownToken, revoke_token("nobody"));
    machine.refused(Code::TextRequired, RevokeToken { reason: String::new(), ..revoke_token("second") });
}

#[test]
fn a_token_works_until_it_expires_or_is_revoked() {
    let mut machine = Machine::new();
    let expires = Some(START.plus(Span::hours(1)));
    machine.ok(IssueToken { expires, ..token("bob", Role::Approver) });
    let stored = |machine: &Machine| machine.state.tokens().get(&name("bob")).unwrap().clone();
    assert!(stored(&machine).is_live(START) && !stored(&machine).is_live(START.plus(Span::hours(1))));
    machine.ok(revoke_token("bob"));
    assert!(!stored(&machine).is_live(START));
    machine.refused(Code::OutOfRange, IssueToken { expires: Some(START), ..token("late", Role::Auditor) });
    let without_principal = IssueToken { principal: String::new(), ..token("nobody", Role::Auditor) };
    machine.refused(Code::TextRequired, without_principal);
}

#[test]
fn only_consumer_tokens_are_bound_to_a_consumer() {
    let mut machine = Machine::alternating();
    machine.refused(Code::ConsumerBinding, token("edge-token", Role::Consumer));
    let bound = IssueToken { consumer: Some(name("edge")), ..token("edge-token", Role::Consumer) };
    machine.refused(Code::UnknownConsumer, bound.clone());
    machine.ok(consumer("edge", true));
    machine.refused(Code::ConsumerBinding, IssueToken { role: Role::Admin, ..bound.clone() });
    machine.ok(bound);
    machine.refused(Code::InUse, RemoveConsumer { name: name("edge") });
    machine.ok(revoke_token("edge-token"));
    machine.ok(RemoveConsumer { name: name("edge") });
}

#[test]
fn a_node_stays_reachable_when_it_announces_itself_again() {
    let mut machine = Machine::new();
    let announce = |address: &str| AnnounceNode {
        id: NodeId(1),
        client_address: address.into(),
        version: "0.1.0".into(),
    };
    machine.ok(announce("a:1"));
    assert_eq!(machine.ok(announce("a:1")), CommandEffect::Unchanged);
    let nodes = ReportReachable { nodes: [NodeId(1), NodeId(9)].into() };
    assert_eq!(machine.ok(nodes.clone()), CommandEffect::Changed);
    assert_eq!(machine.ok(nodes), CommandEffect::Unchanged);
    machine.ok(announce("b:1"));
    let row = machine.state.nodes().get(&NodeId(1)).unwrap();
    assert!(row.reachable && row.client_address == "b:1");
    machine.refused(Code::InvalidRequest, announce("a\u{7}"));
}

#[test]
fn cluster_changes_need_a_reason_and_are_audited() {
    let mut machine = Machine::new();
    let transfer = |node, reason: &str| ChangeCluster {
        node: NodeId(node),
        change: ClusterChange::TransferLeader,
        reason: reason.into(),
    };
    machine.refused(Code::UnknownNode, transfer(3, "maintenance"));
    machine.ok(AnnounceNode { id: NodeId(3), client_address: "n:3".into(), version: "0.1.0".into() });
    machine.refused(Code::TextRequired, transfer(3, ""));
    machine.ok(transfer(3, "maintenance"));
    assert_eq!(machine.audit_count("cluster.change"), 3, "refusals are audited too");
}

#[test]
fn debug_collections_need_a_reason_and_are_audited() {
    let mut machine = Machine::new();
    let collect = |node, reason: &str| RecordDebugCollection { node: NodeId(node), reason: reason.into() };
    machine.refused(Code::UnknownNode, collect(3, "a slow disk"));
    machine.ok(AnnounceNode { id: NodeId(3), client_address: "n:3".into(), version: "0.1.0".into() });
    machine.refused(Code::TextRequired, collect(3, ""));
    let before = machine.state.digest();
    machine.ok(collect(3, "a slow disk"));
    assert_ne!(machine.state.digest(), before, "the audit record changes the digest");
    assert_eq!(machine.audit_count("debug.collect"), 3, "refusals are audited too");
}

#[test]
fn reading_a_secret_is_audited_and_needs_a_live_version() {
    let mut machine = Machine::alternating();
    let read = |version| RecordSecretRead {
        credential: name("orders-db"),
        version,
        reader: None,
        address: String::new(),
    };
    machine.ok(read(1));
    assert_eq!(machine.audit_count("secret.read"), 1);
    machine.refused(Code::UnknownVersion, read(2));
    let id = machine.trigger();
    machine.run(id);
    machine.refused(Code::NoSecret, read(1));
    machine.ok(read(2));
}
