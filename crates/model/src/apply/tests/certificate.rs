//! Client certificates and revoked nodes.

use super::{Machine, machine::START, name};
use crate::{
    access::certificate::{CertificateSerial, CertificateSubject},
    caps,
    command::{AnnounceNode, RecordCertificate, RevokeCertificate, StampedCommand, Tick},
    feed::event::ReasonCode,
    name::NodeId,
    outcome::CommandEffect,
    refusal::Code,
    time::Span,
};

fn serial(text: &str) -> CertificateSerial {
    text.parse().unwrap()
}

fn recorded(text: &str) -> RecordCertificate {
    RecordCertificate { serial: serial(text), name: name("ci"), expires: START.plus(Span::hours(1)) }
}

fn revoked(party: CertificateSubject) -> RevokeCertificate {
    RevokeCertificate { party, code: ReasonCode::KeyCompromise, reason: "laptop stolen".into() }
}

#[test]
fn a_certificate_is_recorded_once_and_revoked_for_good() {
    let mut machine = Machine::new();
    machine.refused(Code::OutOfRange, RecordCertificate { expires: START, ..recorded("ab") });
    machine.ok(recorded("ab"));
    machine.refused(Code::AlreadyExists, recorded("ab"));
    let order = revoked(CertificateSubject::Certificate(serial("ab")));
    machine.refused(Code::TextRequired, RevokeCertificate { reason: " ".into(), ..order.clone() });
    machine.refused(Code::InvalidRequest, RevokeCertificate { code: ReasonCode::Hold, ..order.clone() });
    assert_eq!(machine.state.revoked_serials().count(), 0);
    assert_eq!(machine.ok(order.clone()), CommandEffect::Changed);
    assert_eq!(machine.ok(order), CommandEffect::Unchanged);
    machine.refused(Code::AlreadyExists, recorded("ab"));
    assert_eq!(machine.state.revoked_serials().collect::<Vec<_>>(), [&serial("ab")]);
    assert_eq!(machine.audited("certificate.revoke"), 4, "refusals too");
}

#[test]
fn one_that_was_issued_beside_the_cluster_can_be_revoked() {
    let mut machine = Machine::new();
    machine.ok(revoked(CertificateSubject::Certificate(serial("cd"))));
    let row = machine.state.certificates().get(&serial("cd")).unwrap();
    assert!(row.name.is_none() && row.revoked.is_some());
}

#[test]
fn a_node_is_revoked_when_there_is_one() {
    let mut machine = Machine::new();
    machine.refused(Code::UnknownNode, revoked(CertificateSubject::Node(NodeId(4))));
    machine.ok(AnnounceNode { id: NodeId(4), client_address: "n:4".into(), version: "0.1.0".into() });
    assert_eq!(machine.ok(revoked(CertificateSubject::Node(NodeId(4)))), CommandEffect::Changed);
    assert_eq!(machine.ok(revoked(CertificateSubject::Node(NodeId(4)))), CommandEffect::Unchanged);
    assert!(machine.state.revoked_nodes().contains(&NodeId(4)));
}

#[test]
fn those_that_ended_long_ago_make_room_and_no_others() {
    let mut machine = Machine::new();
    for number in 0..caps::MAX_CERTIFICATES {
        let command = recorded(&format!("{number:08x}")).into();
        machine.state.apply(&StampedCommand { at: machine.now, actor: "alice".into(), command }).unwrap();
    }
    machine.refused(Code::TooLong, recorded("ffffffff"));
    machine.refused(Code::TooLong, revoked(CertificateSubject::Certificate(serial("ffffffff"))));
    machine.now = START.plus(Span::hours(1)).plus(caps::EXPIRED_CERTIFICATE_RETENTION).plus(Span(1));
    machine.ok(Tick {});
    let later = RecordCertificate { expires: machine.now.plus(Span::hours(1)), ..recorded("ffffffff") };
    machine.ok(later);
    assert_eq!(machine.state.certificates().len(), 1);
}
