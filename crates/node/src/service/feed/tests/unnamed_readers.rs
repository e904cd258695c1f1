//! Polls and streams that have no instance name.

use super::*;

/// A poll of the consumer `gate`, without an instance name, that waits for a long time.
fn long_poll(node: &TestNode) -> Request<PollOptions> {
    let watch = watch_after(node.context.consensus.local().revision());
    node.request("gate", PollOptions { watch, wait: 2 * TIMEOUT, limit: 1, instance: None })
}

#[tokio::test]
async fn unnamed_polls_that_wait_at_once_are_reported() {
    let node = node().upgraded();
    let feed = node.feed();
    let is_reported = || {
        node.cluster.proposed_commands().iter().any(|(_, command)| {
            matches!(command, Command::ConfirmConnections(it)
                if it.unnamed_readers.iter().any(|reader| reader.has_concurrent_polls))
        })
    };
    let reported = async {
        while !is_reported() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        _ = futures::future::join(feed.poll(long_poll(&node)), feed.poll(long_poll(&node))) => {
            panic!("the polls have ended without a report")
        }
        () = reported => {}
    }
}

#[tokio::test]
async fn the_credentials_that_an_unnamed_stream_uses_are_reported() {
    let too_long = ["first"; caps::MAX_INSTANCE_CREDENTIALS + 1].join(",");
    for (list, stated_use, used) in [
        ("first,unknown", StatedUse::Listed, vec!["first"]),
        ("", StatedUse::Unknown, vec![]),
        ("*", StatedUse::All, vec![]),
        (too_long.as_str(), StatedUse::All, vec![]),
    ] {
        let node = node().upgraded();
        let mut request = node.request("all", v1::WatchRequest::default());
        request.metadata_mut().insert(api::INSTANCE_CREDENTIALS, list.parse().unwrap());
        let _stream = node.feed().watch(request).await.unwrap();
        let reported = async {
            loop {
                for (_, command) in node.cluster.proposed_commands() {
                    if let Command::ConfirmConnections(confirmation) = command {
                        return confirmation;
                    }
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let report = tokio::time::timeout(TIMEOUT, reported).await.expect("the stream is reported");
        assert_eq!(report.unnamed_readers[0].stated_use, stated_use, "{list}");
        assert_eq!(Vec::from_iter(report.unnamed_uses.iter().map(|it| it.credential.as_str())), used);
    }
}

#[tokio::test]
async fn a_changed_subscription_ends_a_waiting_poll() {
    let node = node();
    let feed = node.feed();
    let mut poll = std::pin::pin!(feed.poll(long_poll(&node)));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut poll).await.is_err());
    register(&node, "gate", Subscription { all: true, ..Default::default() });
    let polled = tokio::time::timeout(TIMEOUT, poll).await.expect("the poll ends early");
    assert!(polled.unwrap().events.is_empty());
}
