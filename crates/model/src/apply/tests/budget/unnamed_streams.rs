//! Replicas that send no instance name.

use std::collections::BTreeMap;

use super::*;
use crate::{
    features::consumer_health::ConsumerHealth,
    feed::unnamed_streams::{StatedUse, UnnamedReader, UnnamedUse},
    name::NodeId,
};

impl Rollout {
    /// For some seconds, each of these nodes has this many unnamed streams. Returns the number of log entries.
    fn keep_streams(&mut self, nodes: &[(u64, usize)], seconds: u64) -> usize {
        let mut entries = 0;
        for &(node, count) in (0..seconds).flat_map(|_| nodes) {
            self.machine.wait(Span(1_000 / u64::try_from(nodes.len()).unwrap()));
            let (state, open) = (&self.machine.state, BTreeMap::from([(name("edge"), count)]));
            let unnamed_streams = state.due_unnamed_stream_reports(NodeId(node), &open, state.now());
            if !unnamed_streams.is_empty() {
                self.machine.ok(ConfirmConnections { unnamed_streams, ..Default::default() });
                entries += 1;
            }
        }
        entries
    }

    fn poll_without_name(&mut self) {
        self.read_without_name(StatedUse::Unknown);
    }

    fn read_without_name(&mut self, stated_use: StatedUse) {
        self.machine.wait(Span::seconds(1));
        let reader = UnnamedReader {
            consumer: name("edge"),
            address: "10.0.0.1".into(),
            has_concurrent_polls: false,
            stated_use,
        };
        if reader.is_news(&self.machine.state, self.machine.state.now()) {
            self.machine.ok(ConfirmConnections { unnamed_readers: vec![reader], ..Default::default() });
        }
    }

    /// An unnamed stream lists this credential, or `*` for too many. Returns whether the credential was reported.
    fn use_without_name(&mut self, credential: &str) -> bool {
        if credential == "*" {
            self.read_without_name(StatedUse::All);
            return false;
        }
        self.read_without_name(StatedUse::Listed);
        let used = UnnamedUse { consumer: name("edge"), credential: name(credential) };
        let is_news = used.is_news(&self.machine.state, self.machine.state.now());
        if is_news {
            self.machine.ok(ConfirmConnections { unnamed_uses: vec![used], ..Default::default() });
        }
        is_news
    }

    fn acknowledge_without_name(&mut self) {
        self.publish(&[]);
        self.enforce("");
    }
}

#[test]
fn several_unnamed_replicas_get_the_full_overlap_even_if_they_disconnect() {
    for nodes in [&[(1, 2)][..], &[(1, 1), (2, 1)][..], &[(1, 50), (2, 1), (3, 1)][..]] {
        let mut rollout = Rollout::serving(Machine::alternating(), 0, &[]);
        rollout.keep_streams(&nodes[..1], 400);
        rollout.keep_streams(nodes, 3);
        rollout.acknowledge_without_name();
        assert!(!rollout.is_acknowledged(), "{nodes:?}");
        assert!(rollout.keep_streams(nodes, 180) <= 4 * nodes.len(), "{nodes:?}");
        rollout.keep_streams(&[(1, 1), (2, 0), (3, 0)], 3);
        assert!(!rollout.is_acknowledged(), "{nodes:?}");

        rollout.machine.wait(Span::hours(1));
        rollout.machine.run(rollout.id);
        let rotation = rollout.machine.rotation(rollout.id);
        assert_eq!(rotation.stage, RotationStage::Settled);
        assert!(rotation.history.iter().any(|it| it.note.describe().contains("give each replica a name")));
        rollout.acknowledge_without_name();
        assert!(rollout.is_acknowledged(), "only one is left of {nodes:?}");
    }
}

#[test]
fn a_single_unnamed_replica_acknowledges_alone_however_it_reconnects() {
    let reconnects: [fn(&mut Rollout) -> usize; 4] = [
        |it| it.keep_streams(&[(1, 0)], 1) + it.keep_streams(&[(1, 1)], 1),
        // Its node has failed.
        |it| it.keep_streams(&[(2, 1)], 130),
        // Its node takes a while to notice that the old connection is dead.
        |it| it.keep_streams(&[(1, 2)], 30) + it.keep_streams(&[(1, 1)], 1),
        |it| it.keep_streams(&[(1, 1), (2, 1)], 30) + it.keep_streams(&[(1, 0), (2, 1)], 1),
    ];
    for (index, reconnect) in reconnects.into_iter().enumerate() {
        let mut rollout = Rollout::serving(Machine::alternating(), 0, &[]);
        assert_eq!(rollout.keep_streams(&[(1, 1)], 130), 1);
        assert!(reconnect(&mut rollout) <= 6, "{index}");
        rollout.acknowledge_without_name();
        assert!(rollout.is_acknowledged(), "{index}");
    }
}

#[test]
fn unnamed_readers_do_not_delay_declared_instances() {
    let mut rollout = Rollout::rotating(2, &["a", "b"]);
    rollout.keep_streams(&[(1, 2)], 1);
    for instance in ["a", "b"] {
        rollout.report(instance, Serving, 2, false);
        rollout.enforce(instance);
    }
    assert!(rollout.is_acknowledged());
}

#[test]
fn unnamed_pollers_get_the_full_overlap_unless_one_replica_could_have_made_their_polls() {
    // The host of each poll, the seconds between two polls, and whether they wait at once.
    let cases = [
        (vec![1, 1, 1], 10, false, false),
        (vec![1, 1, 2, 2, 3], 10, false, false),
        (vec![1, 2, 1], 7_200, false, false),
        (Vec::from_iter(1..40), 60, false, false),
        (vec![1], 10, true, true),
        (vec![1, 2, 1], 10, false, true),
        (vec![1, 2, 3, 1], 600, false, true),
        (Vec::from_iter(1..40), 1, false, true),
    ];
    for (hosts, seconds, has_concurrent_polls, are_several) in cases {
        let mut rollout = Rollout::serving(Machine::alternating(), 0, &[]);
        for host in &hosts {
            rollout.machine.wait(Span::seconds(seconds));
            let (address, stated_use) = (format!("10.0.0.{host}"), StatedUse::Unknown);
            let reader = UnnamedReader { consumer: name("edge"), address, has_concurrent_polls, stated_use };
            if reader.is_news(&rollout.machine.state, rollout.machine.state.now()) {
                rollout
                    .machine
                    .ok(ConfirmConnections { unnamed_readers: vec![reader], ..Default::default() });
            }
        }
        rollout.acknowledge_without_name();
        assert_eq!(rollout.is_acknowledged(), !are_several, "{hosts:?} {seconds}");
    }
}

#[test]
fn an_unnamed_poller_beside_a_named_replica_delays_only_its_first_rotation() {
    let mut rollout = Rollout::serving(Machine::alternating(), 0, &[]);
    rollout.poll_without_name();
    rollout.machine.wait(Span::seconds(1));
    rollout.publish(&[]);
    rollout.enforce("a");
    assert!(!rollout.is_acknowledged());
    for _ in 0..60 {
        rollout.machine.wait(Span::minutes(1));
        rollout.poll_without_name();
    }
    rollout.machine.run(rollout.id);
    assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Settled);

    // It has acknowledged nothing in a whole rotation, so it only reads.
    rollout.publish(&[]);
    rollout.poll_without_name();
    rollout.enforce("a");
    assert!(rollout.is_acknowledged());
}

#[test]
fn an_unnamed_stream_that_uses_the_credential_is_awaited_in_every_rotation() {
    for (declared, instances) in [(0, &["a"][..]), (2, &["a", "b"][..])] {
        for listed in ["orders-db", "*", "another"] {
            let mut rollout = Rollout::serving(Machine::alternating(), declared, &[]);
            // It uses the credential during three rotations, and afterwards only reads the feed.
            for round in 0..4 {
                let is_used = listed != "another" && round < 3;
                let idle = |rollout: &mut Rollout| {
                    let reports = (0..200).filter(|_| {
                        rollout.machine.wait(Span::seconds(19));
                        rollout.use_without_name(if round < 3 { listed } else { "another" })
                    });
                    assert!(reports.count() <= 68, "at most one report a minute");
                };
                idle(&mut rollout);
                rollout.publish(&[]);
                instances.iter().for_each(|instance| rollout.enforce(instance));
                let case = format!("{declared} declared, {listed}, round {round}");
                assert_eq!(rollout.is_acknowledged(), !is_used, "{case}");
                idle(&mut rollout);
                rollout.machine.run(rollout.id);
                assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Settled, "{case}");
            }
        }
    }
}

#[test]
fn unnamed_streams_that_list_other_credentials_neither_delay_a_rotation_nor_hide_a_new_replica() {
    let mut rollout = Rollout::serving(Machine::alternating(), 0, &[]);
    rollout.use_without_name("another");
    rollout.keep_streams(&[(1, 2)], 1);
    rollout.publish(&[]);
    rollout.enforce("a");
    assert!(rollout.is_acknowledged());
    rollout.keep_streams(&[(1, 1)], 1);
    for _ in 0..60 {
        rollout.machine.wait(Span::minutes(1));
        rollout.use_without_name("another");
    }
    rollout.machine.run(rollout.id);

    rollout.poll_without_name();
    rollout.publish(&[]);
    rollout.enforce("a");
    assert!(!rollout.is_acknowledged());
}

#[test]
fn an_unnamed_stream_that_closes_during_the_rotation_is_still_awaited() {
    for closes_before in [false, true] {
        let mut rollout = Rollout::serving(Machine::alternating(), 0, &[]);
        rollout.poll_without_name();
        rollout.keep_streams(&[(1, 1)], 1);
        if closes_before {
            rollout.keep_streams(&[(1, 0)], 2);
        }
        rollout.publish(&[]);
        rollout.enforce("a");
        rollout.keep_streams(&[(1, 0)], 200);
        assert_eq!(rollout.is_acknowledged(), closes_before);
        rollout.machine.wait(crate::caps::INSTANCE_TTL);
        rollout.machine.ok(forget());
        assert!(rollout.is_acknowledged(), "an operator has confirmed that it is gone");
    }
}

#[test]
fn forgetting_a_named_replica_spares_an_unnamed_one_that_polls_slowly() {
    let mut rollout = Rollout::serving(Machine::alternating(), 0, &["a", "b"]);
    rollout.poll_without_name();
    rollout.publish(&[]);
    rollout.report("a", Serving, 2, false);
    rollout.enforce("a");
    rollout.poll_without_name();
    rollout.use_without_name("orders-db");
    for _ in 0..40 {
        rollout.machine.wait(Span::seconds(5));
        rollout.confirm(&["a"], true);
    }
    rollout.machine.ok(forget());
    rollout.poll_without_name();
    let state = &rollout.machine.state;
    assert_eq!(state.consumers_with_unnamed_replicas(&rollout.machine.rotation(rollout.id)), ["edge"]);
}

#[test]
fn a_named_replica_does_not_acknowledge_for_an_unnamed_one_that_still_reads() {
    for (level, still_reads) in [(Level::FIFTH, true), (Level::SIXTH, true), (Level::SIXTH, false)] {
        let mut rollout = Rollout::start_with(Machine::alternating(), level, 0, &[]);
        rollout.poll_without_name();
        rollout.enforce("");
        rollout.machine.wait(Span::hours(1));
        rollout.machine.run(rollout.id);
        assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Settled);
        rollout.machine.ok(RaiseLevel { to: Level::NEWEST });
        rollout.poll_without_name();

        rollout.join("a", WEB, 2);
        rollout.publish(&[]);
        rollout.report("a", Serving, 3, false);
        rollout.enforce("a");
        assert!(!rollout.is_acknowledged(), "{level:?}");
        if still_reads {
            rollout.poll_without_name();
        }
        for _ in 0..20 {
            rollout.machine.wait(Span::seconds(5));
            rollout.confirm(&["a"], true);
        }
        assert_eq!(rollout.is_acknowledged(), !still_reads, "{level:?}");
        rollout.enforce("");
        assert!(rollout.is_acknowledged(), "{level:?}");
    }
}

#[test]
fn the_history_says_when_an_unnamed_acknowledgement_stood_for_all_replicas() {
    for instance in ["", "a"] {
        let mut rollout = Rollout::rotating(0, &[]);
        rollout.enforce(instance);
        let history = rollout.machine.rotation(rollout.id).history;
        let says_so = history.iter().any(|it| it.note.describe().contains("taken for all replicas of edge"));
        assert_eq!(says_so, instance.is_empty());
    }
}

#[test]
fn a_consumer_is_connected_while_an_unnamed_replica_polls() {
    let mut rollout = Rollout::rotating(0, &[]);
    rollout.enforce("");
    rollout.machine.wait(Span::minutes(1));
    let health = |machine: &Machine| {
        ConsumerHealth::of_consumer(&machine.state, &machine.consumer("edge"), machine.now)
    };
    for _ in 0..200 {
        rollout.poll_without_name();
        assert_eq!(health(&rollout.machine), ConsumerHealth::Connected);
    }
    rollout.machine.wait(Span::minutes(2));
    assert_eq!(health(&rollout.machine), ConsumerHealth::NotConnected);
}
