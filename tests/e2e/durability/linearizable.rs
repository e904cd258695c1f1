//! Under node and network faults, no acknowledged write is lost and no read is stale.

use std::path::Path;

use harness::chaos::{self, Plan};
use harness::nemesis::Fault;

/// A fixed seed gives the same plan in every run; `cargo xtask chaos` generates other plans.
const SEED: u64 = 20_261;

/// The same faults as in the long test, with fewer operations between them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_under_every_fault_are_linearizable() {
    assert_linearizable(Plan { operations: 10_000, between_faults: 1_200, ..Plan::short(SEED) }).await;
}

mod suite_faults {
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn fifty_thousand_operations_under_faults_are_linearizable() {
        super::assert_linearizable(super::Plan { operations: 50_000, ..super::Plan::short(super::SEED) })
            .await;
    }
}

async fn assert_linearizable(plan: Plan) {
    let report = chaos::run(plan.clone()).await;
    println!("{report}\n{}", report.log.join("\n"));
    if !report.passed() {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("linearizable");
        let written = report.write_findings(&dir).unwrap();
        panic!("{}: see {written:?}", report.verdict());
    }
    assert!(report.recording.counts.answered >= plan.operations, "{report}");
    for fault in Fault::ALL {
        assert!(report.faults.contains_key(&fault), "no {fault}: {report}");
    }
}
