//! When the wall clocks of all nodes jump at once, as when their shared host's clock is set, no node has a correct clock to take
//! over with. The jump neither triggers nor delays scheduled runs, and every node reports its clock offset.

use harness::{eventually, false_clock};
use revolve_client::v1;

use harness::stage::WITHIN;
use harness::stage::demo::{DemoStage, Due, assert_none_missed_none_doubled, every, now_ms};

const PERIOD_MS: u64 = 2_000;
/// The number of scheduled runs to wait for after each jump, and the tolerated delay of a run on a busy host.
const RUNS_PER_JUMP: usize = 3;
const MAX_DELAY_MS: u64 = 300_000;
const SKEW_MS: u64 = 1_000;
const HOUR_MS: i64 = 3_600_000;

#[tokio::test]
async fn a_jump_of_all_clocks_causes_no_burst_or_early_run() {
    let setup = harness::Setup { false_clocks: true, ..harness::Setup::three_nodes() };
    let stage = DemoStage::start(setup).await;
    let name = "orders-db".to_owned();
    stage.declare(&[(name.clone(), every(PERIOD_MS))]).await;
    wait_for_runs(&stage, &name, RUNS_PER_JUMP).await;

    for (offset, offset_ms) in [("+1h", HOUR_MS), ("-1h", -HOUR_MS)] {
        for id in stage.cluster.ids() {
            false_clock::set(&stage.cluster, id, offset);
        }
        wait_for_clock_offsets(&stage, Some(offset_ms)).await;
        let before = stage.due_runs(&name).await;
        let due = wait_for_runs(&stage, &name, before.len() + RUNS_PER_JUMP).await;
        let (real, last) = (now_ms(), due[due.len() - 1].at_ms);
        assert!(last <= real + SKEW_MS, "{offset}: {last} became due early");
        assert!(last + MAX_DELAY_MS > real, "{offset}: no run became due for too long");
        let max_runs = 1 + (real - before[before.len() - 1].at_ms) / PERIOD_MS;
        assert!(
            due.len() - before.len() <= usize::try_from(max_runs).unwrap(),
            "{offset}: a burst: {due:#?}"
        );
        for id in stage.cluster.ids() {
            false_clock::set(&stage.cluster, id, "+0");
        }
        wait_for_clock_offsets(&stage, None).await;
    }
    let due = stage.due_runs(&name).await;
    assert_none_missed_none_doubled(&due, PERIOD_MS, 2);
    assert!(stage.rotations_of(&name).await.iter().any(|rotation| rotation.stage == "settled"));
}

/// Waits until a total of `count` scheduled runs have become due.
async fn wait_for_runs(stage: &DemoStage, name: &str, count: usize) -> Vec<Due> {
    eventually("more scheduled runs", WITHIN, async || {
        let due = stage.due_runs(name).await;
        if due.len() >= count { Ok(due) } else { Err(due) }
    })
    .await
}

/// Waits until every node reports the given clock offset.
async fn wait_for_clock_offsets(stage: &DemoStage, offset_ms: Option<i64>) {
    for id in stage.cluster.ids() {
        let client = stage.cluster.client_of(id);
        eventually(format!("the clock of node-{id} to be off by {offset_ms:?}"), WITHIN, async || {
            let status =
                client.get_cluster(v1::GetClusterRequest {}).await.map_err(|error| error.to_string())?;
            let reported = status.clock_off_ms;
            let difference = reported.unwrap_or_default().abs_diff(offset_ms.unwrap_or_default());
            if reported.is_some() == offset_ms.is_some() && difference < MAX_DELAY_MS {
                Ok(())
            } else {
                Err(format!("{reported:?}"))
            }
        })
        .await;
    }
}
