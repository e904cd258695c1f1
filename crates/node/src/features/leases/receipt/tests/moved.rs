//! Receipts whose records have moved to the audit log.

use model::{
    caps,
    command::RecordArchiveProgress,
    history::{ArchiveStep, ChainKind},
    time::Time,
};

use super::*;

#[tokio::test]
async fn a_receipt_is_the_same_after_its_records_have_moved_and_says_when_they_are_gone() {
    let node = node();
    for (task, parent) in [("job", None), ("part", Some("job"))] {
        start(&node, task, parent);
        apply(&node, EnterStep { task: task.parse().unwrap(), step: "read".into() });
    }
    use_once(&node, "part", &[("pool", PlaceStatus::Works)]);
    end(&node, "job");
    use_once(&node, "plain", &REFUSED);
    let contents = async |task| {
        let TaskReceipt { result, gaps, logins, subtask_results, .. } = receipt(&node, task).await;
        json!([result, gaps, logins, subtask_results])
    };
    let before = [contents("job").await, contents("plain").await];
    assert_eq!([&before[0][0], &before[1][0]], ["unproven", "ended"]);

    let long_name = "p".repeat(200);
    let places = [(long_name.as_str(), PlaceStatus::Refused); 8];
    let mut count = 0;
    while node.cluster.local().receipt_batches().is_empty() {
        count += 1;
        assert!(count < caps::MAX_ENDED_GRANTS + 100, "no records have moved");
        use_once(&node, &format!("filler-{count}"), &places);
    }
    let state = node.cluster.local();
    assert!(state.login_records(|lease| ["part", "plain"].contains(&lease.task.as_str())).is_empty());
    assert_eq!([contents("job").await, contents("plain").await], before);
    let request = v1::ListTaskReceiptsRequest { identity: "orders".into(), limit: 1, ..Default::default() };
    let list = async || node.admin().list_task_receipts(node.request("auditor", request.clone())).await;
    assert_eq!(list().await.unwrap().into_inner().forgotten_until_ms, 0);

    let step = ArchiveStep::Archived(state.audit_head());
    apply(&node, RecordArchiveProgress { chain: ChainKind::Audit, step });
    node.cluster.drop_history();
    let unreadable = list().await.unwrap_err();
    assert!(unreadable.message().contains("archive"), "{unreadable}");

    let step = ArchiveStep::Discarded { head: node.cluster.local().audit_head(), until: Time(1) };
    apply(&node, RecordArchiveProgress { chain: ChainKind::Audit, step });
    let refusal = jws(&node, "plain", 0).await.unwrap_err();
    assert!(refusal.message().contains("may have been pruned"), "{refusal}");
    let partial = receipt(&node, "part").await;
    assert_eq!((partial.result, partial.logins.len()), (ReceiptResult::Unproven, 0));
    assert!(partial.gaps[0].contains("may be missing"), "{partial:?}");
}
