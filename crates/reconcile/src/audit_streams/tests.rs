use std::sync::{Arc, Mutex};

use futures::future::{BoxFuture, pending};
use model::{
    WorkItem,
    command::{Command, PutNotification, RaiseLevel, RemoveNotification},
    level::Level,
    name::NodeId,
    process::attempt::StepOutcome,
    resource::notification::NotificationSettings,
};
use node::{
    consensus::{ClusterOperations as _, Consensus},
    testing::FakeCluster,
};
use provider_sdk::Fault;

use super::*;
use crate::{StepExecutor, testing::InstantRuntime};

/// The receiver of `dead` never responds. That of `siem` fails at its second and third batch.
#[derive(Default)]
struct FakeReceivers {
    batches: Mutex<Vec<(u64, usize)>>,
}

impl StepExecutor for FakeReceivers {
    fn bootstrap_commands(&self, _: &State) -> Vec<Command> {
        Vec::new()
    }

    fn perform<'a>(
        &'a self,
        _: &'a State,
        _: &'a WorkItem,
        _: u64,
        _: Duration,
    ) -> BoxFuture<'a, StepOutcome> {
        Box::pin(pending())
    }

    fn send_audit_records<'a>(
        &'a self,
        _: &'a State,
        stream: &'a Notification,
        records: Vec<AuditRecord>,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        if stream.name.as_str() == "dead" {
            return Box::pin(pending());
        }
        let mut batches = self.batches.lock().unwrap();
        batches.push((records[0].sequence, records.len()));
        let result = if matches!(batches.len(), 2 | 3) { Err(Fault::unreachable("down")) } else { Ok(()) };
        Box::pin(std::future::ready(result))
    }
}

#[tokio::test]
async fn a_failed_batch_is_repeated_and_a_dead_receiver_blocks_no_other_stream() {
    let (cluster, receivers) = (FakeCluster::new(), Arc::new(FakeReceivers::default()));
    cluster.apply("system", RaiseLevel { to: Level::NEWEST }.into()).unwrap();
    for name in ["dead", "siem"] {
        let put = PutNotification {
            name: name.parse().unwrap(),
            owner: "ann".into(),
            settings: NotificationSettings { streams_audit: true, ..Default::default() },
            kind: "http".into(),
            params: [].into(),
            access: None,
            repeat_every: None,
        };
        cluster.apply("test", put.into()).unwrap();
    }
    // Each refusal is one audit record.
    while cluster.local().audit_head().sequence < 1_100 {
        cluster.apply("test", RemoveNotification { name: "none".parse().unwrap() }.into()).unwrap_err();
    }
    let context = ReconcileContext {
        node: NodeId(1),
        consensus: Arc::clone(&cluster) as Arc<dyn Consensus>,
        executor: Arc::clone(&receivers) as Arc<dyn StepExecutor>,
        runtime: Arc::new(InstantRuntime(Arc::clone(&cluster))),
        concurrent_steps: 1,
    };
    let shutdown = CancellationToken::new();
    let task = tokio::spawn(run(context, cluster.history().audit, shutdown.clone()));
    let is_sent = || cluster.local().audit_stream_backlog(&"siem".parse().unwrap()) == 0;
    let started = std::time::Instant::now();
    while !is_sent() {
        assert!(started.elapsed() < Duration::from_secs(60), "the stream does not catch up");
        tokio::task::yield_now().await;
    }
    shutdown.cancel();
    task.await.unwrap();
    assert_eq!(
        *receivers.batches.lock().unwrap(),
        [(1, 500), (501, 500), (501, 500), (501, 500), (1_001, 100)]
    );
    assert_eq!(cluster.local().audit_streamed_through(), Some(0), "`dead` holds retention back");
}
