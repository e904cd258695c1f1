//! Replicas under `revolve exec` restart in turn, leave when they are scaled down, and halt the rollout when they crash.

use std::fs;

use client::v1;
use harness::stage::{CREDENTIAL, WITHIN};
use harness::{Child, Setup, eventually};

use super::{CONSUMER, Story, consumer, read};

/// Logs its starts and stops under the name in `$0`, cannot start while `broken` exists, and does not outlive `revolve exec`.
const REPLICA: &str = r#"
    trap 'echo "$0 stops" >>log; exit' TERM
    if [ -e broken ]; then exit 3; fi
    echo "$0 starts" >>log
    while kill -0 $PPID; do sleep 0.2 & wait $!; done
"#;

#[tokio::test]
async fn five_replicas_restart_in_turn_though_two_are_declared_and_those_that_shut_down_leave() {
    let story = start(2).await;
    // They share a host, and choose distinct names by themselves.
    let mut replicas = ["a", "b", "c", "d", "e"].map(|name| replica(&story, name));
    wait_for_lines(&story, replicas.len()).await;

    story.rotate_to(2).await;
    let log = take_log(&story);
    assert_eq!(
        log.len(),
        2 * replicas.len(),
        "every replica has switched before the old login ended: {log:?}"
    );
    for pair in log.chunks(2) {
        assert_eq!(pair[1], pair[0].replace("stops", "starts"), "no other replica stops meanwhile: {log:?}");
    }

    for replica in &mut replicas[1..] {
        replica.stop(WITHIN).await;
    }
    take_log(&story);
    story.rotate_to(3).await;
    assert_eq!(take_log(&story), ["a stops", "a starts"]);
}

#[tokio::test]
async fn a_crash_halts_the_rollout_until_an_abort_or_a_working_replacement() {
    let story = start(1).await;
    let names = ["a", "b"];
    let mut replicas = names.map(|name| replica(&story, name));
    wait_for_lines(&story, names.len()).await;

    for aborts in [true, false] {
        story.write("broken", "", 0o600);
        let id = story.trigger().await;
        let crashed = eventually("a replica to crash", WITHIN, async || {
            replicas.iter_mut().position(|replica| replica.ended().is_some_and(|it| it.code() == Some(3)))
        })
        .await;
        let (name, other) = (names[crashed], names[1 - crashed]);
        let finding = eventually("the finding", WITHIN, async || {
            story.stage.status().await.findings.into_iter().find(|it| it.kind == "rollout-halted")
        })
        .await;
        assert!(finding.severity == "critical" && finding.text.contains("exit status: 3"), "{finding:?}");
        assert_eq!(story.rotation(&id).await.stage, "drain");
        assert_eq!(take_log(&story), [format!("{name} stops")]);

        fs::remove_file(story.path("broken")).unwrap();
        if aborts {
            let request = v1::AbortRotationRequest { id: id.clone(), reason: "it crashes".into() };
            story.stage.client.abort_rotation(request).await.unwrap();
            eventually("the old version", WITHIN, async || story.secret().await.version == 1).await;
            replicas[crashed] = replica(&story, name);
            story.stage.reached(&id, "aborted").await;
            assert_eq!(wait_for_lines(&story, 1).await, [format!("{name} starts")]);
        } else {
            replicas[crashed] = replica(&story, name);
            story.settled(&id).await;
            let expected = [format!("{name} starts"), format!("{other} stops"), format!("{other} starts")];
            assert_eq!(take_log(&story), expected);
        }
    }
}

/// One node, the first version of the credential, and a consumer that declares this many instances.
async fn start(instances: u32) -> Story {
    let story = Story::start_with(Setup { nodes: 1, ..Setup::default() }).await;
    eventually("the cluster to track instances", WITHIN, async || {
        let status = story.stage.client.get_cluster(v1::GetClusterRequest {}).await;
        status.is_ok_and(|status| status.feature_level >= 4)
    })
    .await;
    story.stage.apply(vec![v1::Consumer { instances, ..consumer() }.into()]).await;
    story.rotate_to(1).await;
    story
}

fn replica(story: &Story, name: &str) -> Child {
    let mut command = story.revolve(["exec", "--credential", CREDENTIAL, "--consumer", CONSUMER]);
    command.args(["--grace", "100ms", "--", "bash", "-c", REPLICA, name]);
    Child::spawn(name, story.folder.path(), command)
}

async fn wait_for_lines(story: &Story, count: usize) -> Vec<String> {
    eventually("the replicas to start", WITHIN, async || read(&story.path("log")).lines().count() >= count)
        .await;
    take_log(story)
}

/// Returns the lines of the log, and empties it.
fn take_log(story: &Story) -> Vec<String> {
    let lines = read(&story.path("log")).lines().map(str::to_owned).collect();
    story.write("log", "", 0o600);
    lines
}
