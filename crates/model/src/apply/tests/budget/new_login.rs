//! Rollouts onto a login that does not work.

use super::*;
use crate::{
    command::{LoginCheckResult, RecordLoginChecks},
    process::attempt::Liveness,
};

impl Rollout {
    fn record_test(&mut self, found: Liveness) {
        let result = LoginCheckResult {
            credential: name("orders-db"),
            version: 2,
            found,
            note: "no such key".into(),
            rights: None,
            times: Default::default(),
        };
        self.machine.ok(RecordLoginChecks { login_checks: vec![result], stores: Vec::new() });
    }
}

#[test]
fn no_instance_restarts_onto_a_login_that_has_not_passed_its_last_test() {
    let remedies: [fn(&mut Rollout); 2] = [
        |it| it.record_test(Liveness::Live),
        |it| {
            it.machine
                .ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
        },
    ];
    for found in [Liveness::Refused, Liveness::Absent, Liveness::Unknown] {
        for remedy in remedies {
            let mut rollout = Rollout::rotating(2, &["a", "b"]);
            rollout.report("a", Serving, 2, false);
            rollout.record_test(found);
            assert!(!rollout.may_restart("b"), "{found:?}");
            assert!(rollout.halted()[0].contains("no such key"));
            remedy(&mut rollout);
            assert!(rollout.may_restart("b"));
        }
        let mut released = Rollout::start(2, &["a", "b"]);
        released.record_test(found);
        assert!(!released.may_switch("a") && !released.may_switch("b"));
        assert!(released.halted()[0].contains("no such key"));
        released.record_test(Liveness::Live);
        assert!(released.may_switch("a"));
    }
}
