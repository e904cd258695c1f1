//! The end of a grant does not wait for an attempt that hangs or has lost its node.

use super::*;
use crate::{
    command::{AnnounceNode, ReportReachable},
    name::NodeId,
};

fn with_two_nodes(level: Level) -> Machine {
    let mut machine = approved();
    machine.ok(RaiseLevel { to: level });
    for id in [1, 2] {
        machine.ok(AnnounceNode { id: NodeId(id), client_address: format!("a:{id}"), version: "1".into() });
    }
    machine.ok(ReportReachable { nodes: [NodeId(1), NodeId(2)].into() });
    perform(&mut machine, &[Step::Prepare]);
    machine
}

fn lose_first_node(machine: &mut Machine) {
    machine.ok(ReportReachable { nodes: [NodeId(2)].into() });
}

#[test]
fn a_grant_ends_at_once_and_again_after_an_install_that_may_still_arrive() {
    for level in [Level::FIFTH, Level::SIXTH] {
        for mishap in ["unknown before", "unknown after", "node lost before", "node lost after"] {
            for end_kind in ["ended", "revoked", "expired"] {
                let mut machine = with_two_nodes(level);
                let expires = grant(&machine).expires.unwrap();
                machine.wait_until(Time(expires.0 - 1));
                let fence = machine.begin(JOB, Step::Install);
                let deadline = grant(&machine).progress.attempt.unwrap().deadline;
                let happen = |machine: &mut Machine| {
                    if mishap.starts_with("unknown") {
                        machine.finish(JOB, fence, unknown());
                    } else {
                        lose_first_node(machine);
                    }
                };
                if mishap.ends_with("before") {
                    happen(&mut machine);
                }
                match end_kind {
                    "ended" => drop(machine.ok(end())),
                    "revoked" => {
                        drop(machine.ok(revoke(RevocationSubject::Grant(ID), ReasonCode::KeyCompromise)))
                    }
                    _ => machine.wait_until(expires),
                }
                if mishap.ends_with("after") {
                    happen(&mut machine);
                }
                if level == Level::SIXTH {
                    perform(&mut machine, &[Step::Retire, Step::Sever]);
                }
                machine.wait_until(Time(deadline.0 - 1));
                machine.refused(Code::NotYet, begin(JOB, Step::Retire));
                machine.wait_until(deadline);
                perform(&mut machine, &TEARDOWN);
                assert_eq!(stage(&machine), GrantStage::AwaitingReview, "{mishap}, {end_kind}");
            }
        }
    }
}

#[test]
fn another_node_takes_over_the_end_of_a_grant() {
    for lost in 0..2 {
        let mut machine = with_two_nodes(Level::SIXTH);
        perform(&mut machine, &[Step::Install]);
        machine.ok(end());
        perform(&mut machine, &TEARDOWN[..lost]);
        machine.begin(JOB, TEARDOWN[lost]);
        lose_first_node(&mut machine);
        perform(&mut machine, &TEARDOWN[lost..]);
        assert_eq!(stage(&machine), GrantStage::AwaitingReview);
    }
}
