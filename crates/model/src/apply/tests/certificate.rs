//! Client certificates and revoked nodes.

use super::{
    Machine,
    machine::START,
    name,
    workers::{backup, restored},
};
use crate::{
    access::certificate::{CertificateSerial, CertificateSubject},
    caps,
    command::{AnnounceNode, RaiseLevel, RecordCertificate, RevokeCertificate, StampedCommand, Tick},
    feed::event::ReasonCode,
    level::Level,
    name::NodeId,
    outcome::CommandEffect,
    refusal::Code,
    time::Span,
};

fn serial(text: &str) -> CertificateSerial {
    text.parse().unwrap()
}

fn record(text: &str) -> RecordCertificate {
    RecordCertificate {
        serial: serial(text),
        name: name("ci"),
        expires: START.plus(Span::hours(1)),
        renews: None,
    }
}

fn revoke(party: CertificateSubject) -> RevokeCertificate {
    RevokeCertificate { party, code: ReasonCode::KeyCompromise, reason: "laptop stolen".into() }
}

#[test]
fn a_certificate_is_recorded_once_and_revoked_permanently() {
    let mut machine = Machine::new();
    machine.refused(Code::OutOfRange, RecordCertificate { expires: START, ..record("ab") });
    machine.ok(record("ab"));
    machine.refused(Code::AlreadyExists, record("ab"));
    let revocation = revoke(CertificateSubject::Certificate(serial("ab")));
    machine.refused(Code::TextRequired, RevokeCertificate { reason: " ".into(), ..revocation.clone() });
    machine.refused(Code::InvalidRequest, RevokeCertificate { code: ReasonCode::Hold, ..revocation.clone() });
    assert_eq!(machine.state.revoked_serials().count(), 0);
    assert_eq!(machine.ok(revocation.clone()), CommandEffect::Changed);
    assert_eq!(machine.ok(revocation), CommandEffect::Unchanged);
    machine.refused(Code::AlreadyExists, record("ab"));
    assert_eq!(machine.state.revoked_serials().collect::<Vec<_>>(), [&serial("ab")]);
    assert_eq!(machine.audit_count("certificate.revoke"), 4, "refusals are audited too");
}

#[test]
fn a_revocation_covers_the_renewals_unless_the_certificate_is_superseded() {
    let renewal = |text, renews| RecordCertificate { renews: Some(serial(renews)), ..record(text) };
    let all = ["a1", "a2", "a3", "a4"];
    for (revoked, code, expected) in [
        ("a1", ReasonCode::KeyCompromise, &all[..]),
        ("a3", ReasonCode::Unspecified, &all[..]),
        ("a2", ReasonCode::Superseded, &["a2"][..]),
    ] {
        let mut machine = super::lease::machine();
        // `a1` was issued offline, and two replicas have renewed it.
        for command in [renewal("a2", "a1"), renewal("a3", "a2"), renewal("a4", "a1"), record("b1")] {
            machine.ok(command);
        }
        machine.ok(RevokeCertificate { code, ..revoke(CertificateSubject::Certificate(serial(revoked))) });
        assert_eq!(
            machine.state.revoked_serials().map(CertificateSerial::as_str).collect::<Vec<_>>(),
            expected
        );
        machine.refused(Code::PermissionDenied, renewal("a5", revoked));
    }
}

#[test]
fn an_unrecorded_certificate_can_be_revoked() {
    let mut machine = Machine::new();
    machine.ok(revoke(CertificateSubject::Certificate(serial("cd"))));
    let row = machine.state.certificates().get(&serial("cd")).unwrap();
    assert!(row.name.is_none() && row.revoked.is_some());
}

#[test]
fn a_restore_keeps_revocations_and_renewals_from_after_the_backup() {
    let mut machine = Machine::new();
    machine.ok(RaiseLevel { to: Level::FOURTH });
    machine.ok(AnnounceNode { id: NodeId(4), client_address: "n:4".into(), version: "0.4.0".into() });
    machine.ok(record("ab"));
    machine.ok(record("cd"));
    let before = backup(&mut machine);
    machine.ok(RecordCertificate { renews: Some(serial("cd")), ..record("ef") });
    machine.ok(revoke(CertificateSubject::Certificate(serial("ab"))));
    machine.ok(revoke(CertificateSubject::Node(NodeId(4))));

    machine.state = restored(before, &mut machine);
    let is_revoked =
        |machine: &Machine, text| machine.state.certificates().get(&serial(text)).unwrap().revoked.is_some();
    assert!(is_revoked(&machine, "ab") && !is_revoked(&machine, "ef"));
    assert!(machine.state.revoked_nodes().contains(&NodeId(4)));
    machine.ok(revoke(CertificateSubject::Certificate(serial("cd"))));
    assert!(is_revoked(&machine, "ef"));
}

#[test]
fn only_a_known_node_can_be_revoked() {
    let mut machine = Machine::new();
    machine.refused(Code::UnknownNode, revoke(CertificateSubject::Node(NodeId(4))));
    machine.ok(AnnounceNode { id: NodeId(4), client_address: "n:4".into(), version: "0.1.0".into() });
    assert_eq!(machine.ok(revoke(CertificateSubject::Node(NodeId(4)))), CommandEffect::Changed);
    assert_eq!(machine.ok(revoke(CertificateSubject::Node(NodeId(4)))), CommandEffect::Unchanged);
    assert!(machine.state.revoked_nodes().contains(&NodeId(4)));
}

#[test]
fn a_full_table_evicts_only_long_expired_certificates() {
    let mut machine = Machine::new();
    for number in 0..caps::MAX_CERTIFICATES {
        let command = record(&format!("{number:08x}")).into();
        machine.state.apply(&StampedCommand { at: machine.now, actor: "alice".into(), command }).unwrap();
    }
    machine.refused(Code::TooLong, record("ffffffff"));
    machine.refused(Code::TooLong, revoke(CertificateSubject::Certificate(serial("ffffffff"))));
    machine.now = START.plus(Span::hours(1)).plus(caps::EXPIRED_CERTIFICATE_RETENTION).plus(Span(1));
    machine.ok(Tick {});
    let later = RecordCertificate { expires: machine.now.plus(Span::hours(1)), ..record("ffffffff") };
    machine.ok(later);
    assert_eq!(machine.state.certificates().len(), 1);
}
