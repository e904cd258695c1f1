//! A rotation outlives the event that announced it, which may be pruned or dropped by a restore.

use super::machine::{Machine, adopt, consumer, credential, name, schedule};
use crate::{
    command::{PutConsumer, PutCredential, RaiseLevel, Receipt, TriggerSchedule},
    level::Level,
    process::attempt::Step,
    resource::{consumer::Subscription, credential::Strategy},
};

#[test]
fn a_failure_on_a_range_of_pruned_events_halts_each_rotation_of_the_consumer() {
    for followed in [&["orders-db"][..], &["orders-db", "posts-db"]] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: Level::NEWEST });
        let strategy = Strategy::Overlapping { username: "posts".into() };
        machine.ok(PutCredential { adopt: Some(adopt(&strategy)), ..credential("posts-db", strategy) });
        machine.ok(schedule("posts", "posts-db"));
        let credentials = followed.iter().map(|it| name(it)).collect();
        let subscription = Subscription { credentials, ..Subscription::default() };
        machine.ok(PutConsumer { subscription, ..consumer("edge", true) });
        let orders = machine.trigger();
        machine.ok(TriggerSchedule { name: name("posts") });
        let posts = machine.state.credentials().get(&name("posts-db")).unwrap().rotation.unwrap();
        for id in [orders, posts] {
            machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        }
        machine.deliver("edge");
        let [first, last] = [orders, posts].map(|id| machine.rotation(id).published_revision.unwrap());
        (1..=last).for_each(|revision| machine.state.prune_event(revision));

        let failure = Receipt::Failed { detail: "it crashes".into() };
        assert_eq!(machine.send_receipt("edge", failure, &[(first, last)]), []);
        let is_halted = |id| !machine.state.halting_instances(&machine.rotation(id), machine.now).is_empty();
        assert_eq!([orders, posts].map(is_halted), [true, followed.len() > 1], "{followed:?}");
    }
}
