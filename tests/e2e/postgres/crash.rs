//! Nodes crash at the worst moments: before and after the effect of every step, alone or together with the leader. The rotation
//! must still complete exactly once, a recorded version must log in at every moment, and no untracked password or role may
//! remain.

use std::path::PathBuf;

use harness::eventually;
use model::resource::credential::Strategy;
use revolve_client::v1;
use tempfile::TempDir;

use harness::stage::{
    Consumer, Login, PasswordMonitor, Setup, Stage, WITHIN, alternating_users, describe_rotation, no_overlap,
    schedule, single_user,
};

/// The steps of a rotation that a worker performs.
const STEPS: [&str; 7] = ["prepare", "install", "verify", "publish", "retire", "sever", "prove-refused"];

#[tokio::test]
async fn single_user_rotation_survives_worker_crashes_around_every_step() {
    let mut test = CrashTest::start(&single_user(), false).await;
    for step in STEPS {
        for moment in ["before", "after"] {
            test.crash_at(&format!("{step}.{moment}"), CrashedNodes::Worker).await;
        }
    }
    test.finish().await;
}

#[tokio::test]
async fn alternating_rotation_survives_worker_and_leader_crashes_around_every_step() {
    let mut test = CrashTest::start(&alternating_users(), false).await;
    for step in STEPS {
        for moment in ["before", "after"] {
            test.crash_at(&format!("{step}.{moment}"), CrashedNodes::WorkerAndLeader).await;
        }
    }
    test.finish().await;
}

#[tokio::test]
async fn rotation_survives_leader_crashes_during_a_hung_step_and_drain() {
    let setup = Setup { proxy: true, ..Setup::three_nodes() };
    let mut stage = Stage::start(setup, &alternating_users(), no_overlap()).await;
    let mut versions = vec![stage.secret().await];
    let witness = PasswordMonitor::start(&stage.postgres).await;

    stage.proxy().blackhole();
    let id = stage.trigger().await;
    stage
        .wait_for_rotation_state(&id, "an attempt that hangs", |run| {
            run.stage == "install" && !run.attempt_node.is_empty()
        })
        .await;
    let first = stage.kill_leader().await;
    stage.proxy().pass();
    stage.wait_until_settled(&id).await;
    versions.push(stage.secret().await);
    stage.cluster.start_node(first);

    let billing = stage.consumer("billing").await;
    let policy = v1::RotationPolicy { overlap_max_ms: 3_600_000, ..v1::RotationPolicy::default() };
    stage.apply(vec![schedule(policy).into()]).await;
    let id = stage.trigger().await;
    stage.wait_for_rotation_stage(&id, "drain").await;
    versions.push(stage.secret().await);
    let second = stage.kill_leader().await;
    let waiting = stage.wait_for_rotation_stage(&id, "drain").await;
    assert_eq!(waiting.waiting_for, ["billing"], "{}", describe_rotation(&waiting));
    let _billing = Consumer::follow(&billing);
    stage.wait_until_settled(&id).await;
    stage.cluster.start_node(second);

    witness.stop_and_verify(&stage.postgres, &versions).await;
    assert_eq!(stage.event_kinds_and_versions().await, expected_events(3));
    assert_eq!(stage.rotations().await.len(), 3);
    stage.assert_only_expected_roles_and_one_live_password().await;
    stage.assert_nodes_agree().await;
}

/// The nodes that crash.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CrashedNodes {
    /// The node that performs the step.
    Worker,
    /// That node and the leader, if it is a different node, which leaves the cluster without a quorum.
    WorkerAndLeader,
}

/// One cluster that is crashed repeatedly.
struct CrashTest {
    stage: Stage,
    strategy: Strategy,
    /// Every version so far, in order.
    versions: Vec<Login>,
    consumer: Consumer,
    /// The file that names the point at which a node should crash.
    crash_file: PathBuf,
    _directory: TempDir,
}

impl CrashTest {
    async fn start(strategy: &Strategy, moto: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let crash_file = directory.path().join("die-at");
        let environment = vec![("REVOLVE_CRASH_FILE".to_owned(), crash_file.display().to_string())];
        let cluster = harness::Setup { environment, ..harness::Setup::three_nodes() };
        let setup = Setup { moto, cluster, ..Setup::default() };
        // Revolve may see the test's own login with the old version, and then waits for the quiet period.
        let policy = v1::RotationPolicy { overlap_quiet_ms: 1_000, ..v1::RotationPolicy::default() };
        let stage = Stage::start(setup, strategy, policy).await;
        let versions = vec![stage.secret().await];
        let consumer = Consumer::follow(&stage.consumer("billing").await);
        Self { stage, strategy: strategy.clone(), versions, consumer, crash_file, _directory: directory }
    }

    /// Runs one rotation, during which a node crashes at `point` and is restarted.
    async fn crash_at(&mut self, point: &str, crashed_nodes: CrashedNodes) {
        let leader = self.stage.cluster.leader().await;
        let witness = PasswordMonitor::start(&self.stage.postgres).await;
        self.arm_crash_point(point);
        let id = self.stage.trigger().await;
        let cluster = &mut self.stage.cluster;
        let mut dead = eventually(format!("a node to crash at {point}"), WITHIN, async || {
            let ended = cluster.reap();
            if ended.is_empty() { None } else { Some(ended) }
        })
        .await;
        if crashed_nodes == CrashedNodes::WorkerAndLeader && !dead.contains(&leader) {
            cluster.kill_node(leader);
            dead.push(leader);
        }
        for node in dead {
            cluster.start_node(node);
        }
        self.wait_until_settled(&id, point).await;

        let current = self.stage.secret().await;
        let old = self.versions.last().unwrap().clone();
        assert_eq!(current.version, old.version + 1, "{point}: there is one new version");
        assert!(!old.works(&self.stage.postgres).await, "{point}: the old version is refused");
        self.versions.push(current.clone());
        witness.stop_and_verify(&self.stage.postgres, &[old, current]).await;
        self.stage.assert_only_expected_roles_and_one_live_password().await;
    }

    /// Waits for the rotation to settle. With two roles, the published version must log in throughout.
    async fn wait_until_settled(&self, id: &str, point: &str) {
        if !matches!(self.strategy, Strategy::AlternatingUsers { .. }) {
            self.stage.wait_until_settled(id).await;
            return;
        }
        harness::sample_until(format!("{id} to settle after a crash at {point}"), WITHIN, async || {
            let published = self.stage.secret().await;
            if !published.works(&self.stage.postgres).await {
                let now = self.stage.secret().await;
                assert_ne!(published, now, "{point}: the published version does not log in");
            }
            let rotation = self.stage.rotation(id).await;
            assert_ne!(rotation.stage, "quarantined", "{point}: {}", describe_rotation(&rotation));
            if rotation.stage == "settled" { Ok(()) } else { Err(describe_rotation(&rotation)) }
        })
        .await;
    }

    /// Writes the file atomically, because a node may read it at any moment.
    fn arm_crash_point(&self, point: &str) {
        let draft = self.crash_file.with_extension("draft");
        std::fs::write(&draft, point).unwrap();
        std::fs::rename(&draft, &self.crash_file).unwrap();
    }

    /// Asserts that the feed reported each version once to every reader, and that all nodes have the same state.
    async fn finish(self) {
        let Self { stage, versions, consumer, .. } = self;
        let count = u32::try_from(versions.len()).unwrap();
        let expected = expected_events(count);
        assert_eq!(stage.event_kinds_and_versions().await, expected);
        eventually("the consumer to have seen the last event", WITHIN, async || {
            let seen = consumer.received_events();
            let seen: Vec<_> = seen.iter().map(|event| (event.kind(), event.version)).collect();
            // The consumer was registered after the first version was published.
            if seen == expected[1..] { Ok(()) } else { Err(seen) }
        })
        .await;
        let rotations = stage.rotations().await;
        assert_eq!(rotations.len(), versions.len(), "one rotation for each version");
        assert!(rotations.iter().all(|rotation| rotation.stage == "settled"));
        stage.assert_nodes_agree().await;
        let audit = stage.client.verify_audit(v1::VerifyAuditRequest {}).await.unwrap();
        assert!(audit.intact, "{}", audit.problem);
    }
}

/// Returns the events for successive versions: each version is published, and then its predecessor is revoked.
fn expected_events(versions: u32) -> Vec<(v1::EventKind, u32)> {
    use v1::EventKind::{CredentialRevoked, CredentialRotated};
    let replaced = (2..=versions).flat_map(|to| [(CredentialRotated, to), (CredentialRevoked, to - 1)]);
    std::iter::once((CredentialRotated, 1)).chain(replaced).collect()
}

mod suite_aws {
    use super::*;

    #[tokio::test]
    async fn rotation_survives_a_worker_crash_between_store_and_target() {
        let mut test = CrashTest::start(&alternating_users(), true).await;
        for point in ["install.staged", "publish.staged", "publish.after"] {
            test.crash_at(point, CrashedNodes::Worker).await;
            let secret = test.stage.moto().secret(harness::stage::AWS_PATH).await;
            let stages = secret["stages"].as_object().unwrap();
            assert_eq!(stages.keys().collect::<Vec<_>>(), ["AWSCURRENT", "AWSPREVIOUS"], "{point}");
            let bundle: serde_json::Value =
                serde_json::from_str(stages["AWSCURRENT"]["value"].as_str().unwrap()).unwrap();
            let current = test.versions.last().unwrap();
            assert_eq!(bundle["version"], current.version, "{point}");
            assert_eq!(bundle["password"], current.password, "{point}");
            let versions = secret["versions"].as_object().unwrap().len();
            assert_eq!(versions, test.versions.len(), "{point}: the store holds one value for each version");
        }
        test.finish().await;
    }
}
