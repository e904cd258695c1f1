use model::{
    command::RecordUsage,
    features::usage::{self, AccessRight, ObservedUsage, UsageCoverage, UsageMeasurement},
};

use super::*;

#[tokio::test]
async fn reach_reports_usage_within_the_window_and_measurement_gaps() {
    let node = TestNode::start_upgraded();
    apply(&node, everything(), false).await.unwrap();
    let reach = async |name: &str, window: Span| {
        let request = v1::GetReachRequest { name: name.into(), window_ms: window.0 };
        node.admin()
            .get_reach(node.request("auditor", request))
            .await
            .map(|response| response.into_inner().accesses)
    };
    assert!(reach("orders", Span(0)).await.unwrap()[0].gap.contains("has not responded yet"));
    let read = |object| AccessRight::new(usage::AccessAction::Read, object);
    let usage = ObservedUsage {
        coverage: UsageCoverage::Whole,
        used: vec![(read("s.a"), 4)],
        ..ObservedUsage::default()
    };
    let measured = UsageMeasurement { granted: [read("s.a"), read("s.b")].into(), unlisted: 0, usage };
    node.cluster
        .apply("system", RecordUsage { credential: "orders-db".parse().unwrap(), measured }.into())
        .unwrap();
    node.cluster.advance(Span::minutes(2));
    for (window, verdicts, gap) in [
        (Span(0), ["used", "unused"], ""),
        (Span::minutes(1), ["unknown", "unknown"], "nothing was measured within the window"),
    ] {
        let found = reach("orders", window).await.unwrap().remove(0);
        assert_eq!(found.rights.iter().map(|right| right.verdict.as_str()).collect::<Vec<_>>(), verdicts);
        assert_eq!((found.gap.as_str(), found.rights[0].uses), (gap, 4));
    }
    assert_eq!(reason(&reach("nobody", Span(0)).await.unwrap_err()), "unknown_identity");
    assert_eq!(reach("orders", Span::days(91)).await.unwrap_err().code(), Code::InvalidArgument);
}
