//! The encodings of rows and commands that are short enough to need no snapshot.

use super::*;
use crate::command::AuthorizationBasis;

#[test]
fn readers_keep_their_number_and_fields() {
    use crate::resource::consumer::CredentialReaders;
    let row = CredentialReaders { consumers: [(name("c"), vec![("a".into(), Time(2))])].into() };
    assert_eq!((CredentialReaders::TAG, &*hex(&postcard::to_vec(&row).unwrap())), (150, "01016301016102"));
}

#[test]
fn controls_of_legacy_keys_keep_their_fields() {
    let (networks, privileges, unverified) = (vec!["n".into()], vec!["p".into()], "u".into());
    let controls = crate::resource::credential::CompensatingControls {
        networks,
        privileges,
        report_use: true,
        unverified,
    };
    assert_eq!(hex(&postcard::to_vec(&controls).unwrap()), "01016e010170010175");
    let (clients, excess) = (["h".into()].into(), Some(("e".into(), Time(3))));
    let row = crate::features::misuse::ControlWatch { since: Time(1), seen: Some(Time(2)), clients, excess };
    assert_eq!(hex(&postcard::to_vec(&row).unwrap()), "01010201016801016503");
    assert_eq!(crate::features::misuse::ControlWatch::TAG, 120);
}

#[test]
fn rows_and_commands_of_level_5_keep_their_numbers_and_fields() {
    use crate::resource::provenance::{Provenance, Reservation};
    assert_eq!([Provenance::TAG, Reservation::TAG, AuthorizationBasis::TAG], [251, 252, 253]);
    let provenance = Provenance { operator: Some("ci".into()), needs_approval: true, supplier: None };
    let record = RecordProvenance { resources: [("store/a".into(), (2, provenance))].into() };
    assert_eq!(
        serde_json::to_string(&(&record, Reservation { target: Some(name("t")) })).unwrap(),
        r#"[{"resources":{"store/a":[2,{"operator":"ci","needs_approval":true}]}},{"target":"t"}]"#
    );
    let removal = Box::new(RemoveStore { name: name("a") }.into());
    let command =
        Box::new(IfGeneration { resource: "store/a".into(), generation: 2, command: removal }.into());
    let conditional =
        IfUnchanged { basis: AuthorizationBasis { request: 1, declarations: [7; 32] }, command };
    let nested = IfUnchanged { command: Box::new(conditional.clone().into()), ..conditional.clone() };
    for (command, tag, decodes) in
        [(record.into(), 721, true), (conditional.into(), 720, true), (nested.into(), 720, false)]
    {
        let stamped = StampedCommand { at: START, actor: "ann".into(), command };
        assert_eq!((stamped.command.tag(), stamped.command.level()), (tag, Level::FIFTH));
        assert_eq!(StampedCommand::decode(&stamped.encode()).ok(), decodes.then_some(stamped));
    }
}

#[test]
fn the_supplier_of_a_secret_keeps_its_fields() {
    use crate::resource::provenance::SecretSupplier;
    let supplier = SecretSupplier { person: Some("ann".into()), at: Time(1), earlier: vec!["bob".into()] };
    assert_eq!(serde_json::to_string(&supplier).unwrap(), r#"{"person":"ann","at":1,"earlier":["bob"]}"#);
}

#[test]
fn a_report_of_revived_logins_keeps_its_form() {
    let login = EndedLogin { credential: name("c"), version: 2, principal: "p".into() };
    let record = RecordRevivedLogins { logins: vec![login] };
    assert_eq!(postcard::to_vec(&record).unwrap(), b"\x01\x01c\x02\x01p");
    let command = Command::from(record);
    assert_eq!((command.tag(), command.level()), (722, Level::FIFTH));
    assert_numbered(&AckBasis::ALL);
    assert_numbered(&[
        RefusalControl::AcceptsCurrent,
        RefusalControl::AcceptedBefore(START),
        RefusalControl::IssuerStatement,
    ]);
}

#[test]
fn a_report_of_a_revived_user_keeps_its_form() {
    let record = RecordRevivedUser { target: name("t"), user: "u".into() };
    assert_eq!(postcard::to_vec(&record).unwrap(), b"\x01t\x01u");
    let stamped = StampedCommand { at: START, actor: "ann".into(), command: record.into() };
    assert_eq!((stamped.command.tag(), stamped.command.level()), (875, Level::SIXTH));
    assert_eq!(StampedCommand::decode(&stamped.encode()), Ok(stamped));
}

#[test]
fn a_report_of_lost_users_keeps_its_form() {
    let record = crate::command::RecordLostUsers { target: name("t") };
    assert_eq!(postcard::to_vec(&record).unwrap(), b"\x01t");
    let stamped = StampedCommand { at: START, actor: "ann".into(), command: record.into() };
    assert_eq!((stamped.command.tag(), stamped.command.level()), (940, Level::SIXTH));
    assert_eq!(StampedCommand::decode(&stamped.encode()), Ok(stamped));
}

#[test]
fn the_expiry_of_an_access_and_recorded_rights_keep_their_form() {
    use crate::resource::{
        access_expiry::{AccessExpiry, RecordAccessExpiry},
        credential::ManagedSystem,
    };
    let record = RecordAccessExpiry { system: ManagedSystem::Store(name("s")), expires: Some(Time(5)) };
    assert_eq!(postcard::to_vec(&record).unwrap(), b"\x01\x01s\x01\x05");
    let command = Command::from(record);
    assert_eq!((command.tag(), command.level()), (723, Level::FIFTH));
    assert_eq!(postcard::to_vec(&AccessExpiry { expires: Time(5), recorded: Time(1) }).unwrap(), [5, 1]);
    let rights = crate::evidence::KeyRights([("a".into(), "1".into())].into());
    assert_eq!(postcard::to_vec(&rights).unwrap(), b"\x01\x01a\x011");
}

#[test]
fn leaked_admin_secrets_and_revocations_at_an_issuer_keep_their_form() {
    use crate::{
        cluster::key::RootKeyId,
        features::leaks::{
            fingerprint::LeakSubject,
            incident::{AdminSecret, RecordIssuerRevocation},
        },
        sealed::SecretLocation,
    };
    let stored = |secret| postcard::to_vec(&LeakSubject::Admin(secret)).unwrap();
    assert_eq!(stored(AdminSecret::Sealed(SecretLocation::Store(name("s")))), b"\x04\x00\x01\x01s");
    assert_eq!(stored(AdminSecret::RootKey(RootKeyId(*b"12345678"))), b"\x04\x0112345678");
    let record = RecordIssuerRevocation { recipe: "r".into(), detail: "d".into() };
    assert_eq!(postcard::to_vec(&record).unwrap(), b"\x01r\x01d");
    let command = Command::from(record);
    assert_eq!((command.tag(), command.level()), (726, Level::FIFTH));
}

#[test]
fn delivery_reports_keep_their_form() {
    use crate::{command::ReportDelivery, feed::delivery::DeliveryReport, process::rotation::DeliveryCheck};
    let (consumer, credential) = (name("c"), name("d"));
    let report = ReportDelivery {
        consumer,
        instance: "i".into(),
        credential,
        problem: "p".into(),
        is_locked_out: true,
        confirms_overlap: false,
        fails_with_value: false,
    };
    assert_eq!(postcard::to_vec(&report).unwrap(), b"\x01c\x01i\x01d\x01p\x01");
    let command = Command::from(report);
    assert_eq!((command.tag(), command.level()), (725, Level::FIFTH));
    let stored = DeliveryReport {
        at: Time(2),
        problem: "p".into(),
        since: Time(1),
        is_locked_out: false,
        confirms_overlap: false,
        failing_since: None,
    };
    assert_eq!(postcard::to_vec(&stored).unwrap(), b"\x02\x01p\x01\x00");
    assert_numbered(&[
        DeliveryCheck::NotStarted,
        DeliveryCheck::Waiting { since: Time(1), until: None },
        DeliveryCheck::Passed(Time(1)),
        DeliveryCheck::Skipped,
    ]);
}

#[test]
fn an_envelope_keeps_its_fields_and_their_order() {
    use crate::process::grant::{Envelope, EnvelopeKeyHolder};
    let holders = vec![EnvelopeKeyHolder { name: "a".into(), key: "b".into(), fingerprint: "c".into() }];
    let (printed, drilled) = (Some(Time(3)), Some(Time(4)));
    let envelope = Envelope { threshold: 2, holders, printed, drilled, last_tested_at: Time(5) };
    assert_eq!(hex(&postcard::to_vec(&envelope).unwrap()), "02010161016201630103010405");
}

#[test]
fn the_identifier_of_a_dropped_root_is_stored_from_level_6_on() {
    use crate::process::attempt::{PlaceObservation, PlaceStatus, VersionObservation};
    let proof = |identifier: Option<&str>| {
        let mut observation = PlaceObservation::new("", PlaceStatus::CannotBeAsked, "n");
        observation.test.root_identifier = identifier.map(str::to_owned);
        StepOutcome::observed("n".into(), vec![VersionObservation { version: 1, observation }])
    };
    assert_eq!(proof(Some("ab")).downgrade_to(Level::FIFTH), proof(None));
    assert_eq!(proof(Some("ab")).downgrade_to(Level::SIXTH), proof(Some("ab")));
}

#[test]
fn the_use_of_the_new_login_is_stored_from_level_6_on() {
    use crate::evidence::UseCheckResult;
    let in_use = |new_use| StepOutcome::InUse { by: "b".into(), retry_after: Span(5), new_use };
    let seen = UseCheckResult::Seen("s".into());
    assert_numbered(&[seen.clone(), UseCheckResult::NotSeen, UseCheckResult::Unsupported]);
    let outcome = in_use(Some(seen));
    assert_eq!(
        serde_json::to_string(&[&in_use(None), &outcome]).unwrap(),
        r#"[{"InUse":{"by":"b","retry_after":5}},{"InUse":{"by":"b","retry_after":5,"new_use":{"Seen":"s"}}}]"#
    );
    assert_eq!(outcome.clone().downgrade_to(Level::FIFTH), in_use(None));
    assert_eq!(outcome.clone().downgrade_to(Level::SIXTH), outcome);
    for (outcome, level) in [(in_use(None), Level::THIRD), (outcome, Level::SIXTH)] {
        let finish =
            FinishAttempt { job: Job::Rotation(RotationId(1)), fence: 1, outcome, begin_next_on: None };
        let stamped = StampedCommand { at: START, actor: "ann".into(), command: finish.into() };
        assert_eq!(stamped.command.level(), level);
        assert_eq!(StampedCommand::decode(&stamped.encode()).ok(), Some(stamped));
    }
}

#[test]
fn a_lock_is_stored_on_its_hold_from_level_6_on() {
    for (level, expected) in [(Level::FIFTH, None), (Level::SIXTH, Some(START.0))] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: level });
        machine.ok(LockIdentity { name: name("orders"), reason: "why".into() });
        let hold = machine.state.active_holds().next().unwrap();
        assert_eq!(serde_json::to_value(hold).unwrap()["locked_at"].as_u64(), expected);
        assert_eq!(crate::stored::required_level(hold) == Level::SIXTH, expected.is_some());
    }
}

#[test]
fn a_released_value_keeps_its_fields() {
    let released = crate::features::leaks::fingerprint::ReleasedValue {
        identity: name("i"),
        read_by: ["r".to_owned()].into(),
        owners: ["o".to_owned()].into(),
    };
    assert_eq!(
        serde_json::to_string(&released).unwrap(),
        r#"{"identity":"i","read_by":["r"],"owners":["o"]}"#
    );
}
