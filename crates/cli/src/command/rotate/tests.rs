use super::{
    ExitKind, Rotation, TestResult, UNSEEN_CLIENTS, WaitCode, advise_on_refusal, describe_fixed_passwords,
    describe_outcome, has_long_wait, is_reported_separately, list_waits, v1,
};

#[test]
fn a_refusal_advises_on_what_the_open_rotation_waits_for() {
    let running = v1::Rotation { id: "rot-3".into(), ..Default::default() };
    let frozen = v1::Rotation { deferred_until_ms: 1, ..running.clone() };
    let held = v1::Rotation { by_hand: "the hold to be lifted".into(), ..running.clone() };
    let advice = |rotation| advise_on_refusal("rotation_in_flight", Some(rotation));
    assert_eq!(advice(&running), None);
    assert!(advice(&frozen).unwrap().ends_with("run it now with `revolve rotation retry rot-3`"));
    assert_eq!(advice(&held).unwrap(), "rot-3 is waiting for the hold to be lifted");
    assert!(advise_on_refusal("in_use", None).unwrap().contains("the hold"));
    assert_eq!(advise_on_refusal("identity_locked", Some(&held)), None);
}

#[test]
fn the_command_returns_when_only_a_late_consumer_keeps_the_overlap_open() {
    let in_overlap = |code: WaitCode| v1::Rotation {
        stage: "drain".into(),
        drain_until_ms: 1,
        waits: vec![v1::RotationWait { code: code.as_str().into(), ..Default::default() }],
        ..Default::default()
    };
    assert!(!has_long_wait(&in_overlap(WaitCode::MinimumOverlap)));
    // The wait for a late consumer has neither `names` nor `instances`.
    let rotation = in_overlap(WaitCode::FullOverlap);
    assert_eq!(list_waits(&Rotation::from(&rotation), is_reported_separately), "");
    assert!(has_long_wait(&rotation));
    let (sentence, exit) = describe_outcome(&rotation, &v1::Credential::default());
    assert!(sentence.contains("during the overlap") && matches!(exit, ExitKind::Done), "{sentence}");
}

#[test]
fn the_last_line_names_the_limits_of_the_proof() {
    let tests = [("pg", "refused"), ("pool", "cannot be asked")].map(|(place, result)| v1::TestResult {
        subject: "db@1".into(),
        place: place.into(),
        result: result.into(),
        ..Default::default()
    });
    let rotation = v1::Rotation {
        credential: "db".into(),
        stage: "settled".into(),
        from_version: 1,
        evidence: tests.to_vec(),
        history: vec![v1::Passage { note: UNSEEN_CLIENTS.into(), ..Default::default() }],
        ..Default::default()
    };
    let (sentence, exit) = describe_outcome(&rotation, &v1::Credential::default());
    assert!(sentence.contains("except at pool") && matches!(exit, ExitKind::Attention), "{sentence}");
    let versions = vec![v1::Version { number: 1, refused_ms: 1, ..Default::default() }];
    let credential = v1::Credential { versions, ..Default::default() };
    let current = v1::Rotation { history: Vec::new(), has_unseen_clients: true, ..rotation.clone() };
    for rotation in [rotation, current] {
        let (sentence, exit) = describe_outcome(&rotation, &credential);
        assert!(sentence.contains(UNSEEN_CLIENTS) && matches!(exit, ExitKind::Done), "{sentence}");
    }
}

#[test]
fn an_old_version_that_may_still_work_needs_attention() {
    for (result, needs_attention) in
        [("works", true), ("not reached", true), ("refused so far", false), ("cannot be asked", false)]
    {
        let test = v1::TestResult { subject: "db@1".into(), result: result.into(), ..Default::default() };
        let rotation = v1::Rotation {
            credential: "db".into(),
            stage: "settled".into(),
            from_version: 1,
            evidence: vec![test],
            ..Default::default()
        };
        let (sentence, exit) = describe_outcome(&rotation, &v1::Credential::default());
        assert_eq!(matches!(exit, ExitKind::Attention), needs_attention, "{sentence}");
    }
}

#[test]
fn a_waiting_rotation_says_only_what_was_seen() {
    for (result, expected) in [
        ("seen in use", "has switched"),
        ("not seen in use", "no application has been seen"),
        ("acknowledged", "not known"),
    ] {
        let rotation = v1::Rotation {
            stage: "drain".into(),
            used_by: "psql".into(),
            switch_unconfirmed: result != "seen in use",
            evidence: vec![v1::TestResult { result: result.into(), ..Default::default() }],
            ..Default::default()
        };
        let (sentence, exit) = describe_outcome(&rotation, &v1::Credential::default());
        assert!(sentence.contains(expected) && sentence.contains("(psql)"), "{sentence}");
        assert!(matches!(exit, ExitKind::Attention), "{sentence}");
    }
}

#[test]
fn every_listener_that_accepts_the_old_value_is_named() {
    let tests = [
        ("db@1", "pg"),
        ("fixed password of listener a", "gate eu"),
        ("fixed password of listener b", "gate us"),
    ]
    .map(|(subject, place)| {
        TestResult::from(&v1::TestResult {
            subject: subject.into(),
            place: place.into(),
            ..Default::default()
        })
    });
    assert_eq!(describe_fixed_passwords(&[]), "");
    assert_eq!(
        describe_fixed_passwords(&tests),
        " Its value still works as the fixed password of listener a at gate eu and the fixed password of listener b \
         at gate us."
    );
}
