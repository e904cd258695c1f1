//! A real PostgreSQL role rotates only when its window and the freezes allow it, unless a person or a revocation asks.

use harness::{eventually, http::visit};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

use harness::stage::{CREDENTIAL, Setup, Stage, TARGET, WITHIN, no_overlap, single_user};

#[tokio::test(flavor = "multi_thread")]
async fn a_freeze_and_a_window_defer_what_is_due_but_no_trigger_and_no_revocation() {
    let cluster = harness::Setup { nodes: 1, ..harness::Setup::default() };
    let stage = Stage::bare(Setup { cluster, ..Setup::default() }).await;
    stage.declare(&single_user(), no_overlap()).await;
    let dates = json!([{"from": "2020-01-01", "to": "2089-12-31"}]);
    let selector = json!({"targets": [TARGET], "environments": ["test"]});
    let spec = json!({
        "owner": "shop", "reason": "<b>sale</b>", "dates": dates, "timeZone": "Asia/Tokyo", "selector": selector,
    });
    let plan = declare(&stage, "plan", "Freeze", "sale", &spec);
    assert!(plan.contains("it moves 1 of 1") && plan.contains("to 2089-12-31 15:00:00 UTC"), "{plan}");
    declare(&stage, "apply", "Freeze", "sale", &spec);

    // Due every second, and missed instants are skipped.
    let mut schedule = json!({
        "credential": CREDENTIAL, "timing": {"every": "1s"}, "misfire": "skip", "policy": {"overlapMax": "1ms"},
        "stagger": {"atOnce": 1, "gap": "1d"}, "window": {"cron": "* 2-4 * * *", "timeZone": "Europe/Prague"},
    });
    let plan = declare(&stage, "plan", "Schedule", CREDENTIAL, &schedule);
    assert!(plan.contains("2090-01-01 02:00:00 CET") && plan.contains("by freeze `sale`"), "{plan}");
    declare(&stage, "apply", "Schedule", CREDENTIAL, &schedule);
    deferred_by(&stage, "freeze `sale`").await;
    everybody_sees_where_it_moves(&stage).await;

    stage.rotate().await;
    let triggered = stage.secret().await;
    assert!(triggered.works(&stage.postgres).await);
    let revoke = ["revocation", "create", "credential", CREDENTIAL, "--reason-code", "key-compromise"];
    cli(&stage, &[&revoke[..], &["--reason", "leaked", "--yes"]].concat());
    stage.settled(&stage.rotations().await[0].id).await;
    let replaced = stage.secret().await;
    assert!(!triggered.works(&stage.postgres).await && replaced.works(&stage.postgres).await);

    // This window is shut for hours, whenever the story runs.
    let hour = (stage.status().await.now_ms / 3_600_000 + 12) % 24;
    schedule["window"] = json!({"cron": format!("* {hour} * * *")});
    declare(&stage, "apply", "Schedule", CREDENTIAL, &schedule);
    cli(&stage, &["freeze", "remove", "sale", "--yes"]);
    deferred_by(&stage, "its window").await;
    schedule["window"] = json!({"cron": "* * * * *"});
    declare(&stage, "apply", "Schedule", CREDENTIAL, &schedule);
    deferred_by(&stage, "its stagger").await;
    assert_eq!(stage.rotations().await.len(), 2, "the trigger and the revocation");

    // The pause is extended and then cut short, so that it cannot end before the stagger is gone.
    let pause = |until: u64| {
        let until = model::time::Time(until).to_string();
        stage.cluster.cli(["schedule", "pause", CREDENTIAL, "--reason", "a move", "--until", &until])
    };
    assert!(pause(stage.status().await.now_ms + 3_600_000).status.success());
    schedule["stagger"]["gap"] = json!("1s");
    declare(&stage, "apply", "Schedule", CREDENTIAL, &schedule);
    let end = eventually("a pause that ends soon", WITHIN, async || {
        let end = stage.status().await.now_ms + 1_500;
        let output = pause(end);
        if output.status.success() { Ok(end) } else { Err(String::from_utf8(output.stderr)) }
    })
    .await;
    let due = eventually("the deferred rotation", WITHIN, async || {
        stage.rotations().await.into_iter().rfind(|it| it.cause == "due").ok_or("none is due")
    })
    .await;
    assert!(due.due_ms < end && end <= due.started_ms, "{due:?}");
    stage.settled(&due.id).await;
    assert!(!replaced.works(&stage.postgres).await);
}

async fn everybody_sees_where_it_moves(stage: &Stage) {
    let read = |words: &[&str]| -> Value {
        serde_json::from_str(&cli(stage, &[words, &["-o", "json"]].concat())).unwrap()
    };
    let status = &read(&["schedule", "get", CREDENTIAL])["status"];
    assert_eq!(status["next"], "2090-01-01T01:00:00.000Z");
    assert_eq!(status["deferredBy"], "freeze `sale`");
    assert_eq!(read(&["freeze", "get", "sale"])["status"]["active"], true);
    let preview = cli(stage, &["schedule", "preview", "--schedule", CREDENTIAL]);
    assert!(
        preview.contains("2090-01-01 02:00:00 CET") && preview.contains("2090-01-02 02:00:00 CET"),
        "{preview}"
    );

    let status = stage.status().await;
    assert_eq!(status.overdue_schedules, [""; 0]);
    assert!(status.findings.iter().any(|it| it.kind == "schedule-delayed"), "{:?}", status.findings);

    let cookie = format!("Cookie: revolve={}\r\n", stage.cluster.admin_token().expose_secret());
    let page = eventually("the calendar to be worked out", WITHIN, async || {
        let (code, _, page) = visit(&stage.cluster, 1, "/ui/timeline?span=month", &cookie).await;
        assert_eq!(code, 200);
        if page.contains("being worked out") { Err("it is not ready") } else { Ok(page) }
    })
    .await;
    for part in ["Moved rotations", "2090-01-01 01:00:00 UTC", "later than maxDelay", "&lt;b&gt;sale"] {
        assert!(page.contains(part), "no `{part}` in {page}");
    }
}

/// Waits until the audit log says so.
async fn deferred_by(stage: &Stage, what: &str) {
    eventually(format!("a deferral by {what}"), WITHIN, async || {
        let records = stage.audit(&format!("schedule/{CREDENTIAL}")).await;
        let is_it = records.iter().any(|it| it.action == "schedule.defer" && it.detail.ends_with(what));
        if is_it { Ok(()) } else { Err(records) }
    })
    .await;
}

/// Runs `apply` or `plan` on one resource.
fn declare(stage: &Stage, verb: &str, kind: &str, name: &str, spec: &Value) -> String {
    let file = stage.cluster.folder().join("resource.yaml");
    let text = format!("apiVersion: revolve/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {spec}\n");
    std::fs::write(&file, text).unwrap();
    cli(stage, &[verb, "-f", file.to_str().unwrap()])
}

fn cli(stage: &Stage, words: &[&str]) -> String {
    let output = stage.cluster.cli(words.iter().copied());
    let expected = if words[0] == "plan" { 2 } else { 0 };
    assert_eq!(
        output.status.code(),
        Some(expected),
        "{words:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}
