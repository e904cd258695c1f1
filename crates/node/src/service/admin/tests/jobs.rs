use super::*;

/// With the jobs `a` and `b` of consumer `gate`, and `c` of `batch`.
async fn with_jobs() -> TestNode {
    let node = TestNode::start_upgraded();
    let batch = v1::Consumer {
        name: "batch".into(),
        owner: "team-batch".into(),
        subscription: Some(v1::Subscription { credentials: vec!["orders-db".into()], ..Default::default() }),
        ..Default::default()
    };
    apply(&node, [everything(), vec![batch.into()]].concat(), false).await.unwrap();
    for consumer in ["gate", "batch"] {
        node.issue_token(consumer, Role::Consumer, Some(consumer), None);
    }
    for (token, name) in [("gate", "a"), ("gate", "b"), ("batch", "c")] {
        let started = node.admin().start_job(node.request(token, start(name))).await.unwrap();
        let job = started.into_inner().job.unwrap();
        assert_eq!((job.consumer.as_str(), job.version, job.state.as_str()), (token, 1, "running"));
    }
    node
}

fn start(name: &str) -> v1::StartJobRequest {
    v1::StartJobRequest { credential: "orders-db".into(), name: name.into(), ..Default::default() }
}

/// Reads pages of one job.
async fn names(node: &TestNode, token: &str) -> Vec<String> {
    let (mut names, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = v1::ListJobsRequest { limit: 1, page_token, ..Default::default() };
        let page = node.admin().list_jobs(node.request(token, request)).await.unwrap().into_inner();
        names.extend(page.jobs.into_iter().map(|job| job.name));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return names;
        }
    }
}

#[tokio::test]
async fn a_consumer_lists_only_its_own_jobs_and_an_auditor_lists_all() {
    let node = with_jobs().await;
    assert_eq!(names(&node, "gate").await, ["a", "b"]);
    assert_eq!(names(&node, "auditor").await, ["a", "b", "c"]);
}

#[tokio::test]
async fn a_job_is_ended_by_its_consumer_or_by_an_operator_with_a_reason() {
    let node = with_jobs().await;
    let end = async |token: &str, name: &str, reason_text: &str| {
        let request = v1::EndJobRequest {
            credential: "orders-db".into(),
            name: name.into(),
            reason: reason_text.into(),
        };
        node.admin().end_job(node.request(token, request)).await.map(drop).map_err(|status| reason(&status))
    };
    assert_eq!(end("batch", "a", "").await.unwrap_err(), "unknown_job");
    assert_eq!(end("auditor", "a", "it hangs").await.unwrap_err(), "permission_denied");
    assert_eq!(end("operator", "a", "").await.unwrap_err(), "text_required");
    node.issue_token_for_environments("staging", Role::Operator, None, None, &["staging"]);
    assert_eq!(end("staging", "a", "it hangs").await.unwrap_err(), "permission_denied");
    assert_eq!(end("operator", "a", "it hangs").await, Ok(()));
    assert_eq!(end("gate", "b", "").await, Ok(()));
    assert_eq!(names(&node, "admin").await, ["c"]);
}
