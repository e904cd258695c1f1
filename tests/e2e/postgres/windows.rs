//! A real PostgreSQL role rotates only when its window and the freezes allow it, unless triggered manually or by a revocation.

use harness::{eventually, http::get_with_headers};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

use harness::stage::{CREDENTIAL, Setup, Stage, TARGET, WITHIN, no_overlap, single_user};

#[tokio::test(flavor = "multi_thread")]
async fn freezes_and_windows_defer_scheduled_rotations_but_not_triggers_or_revocations() {
    let stage = Stage::start_empty(Setup::default()).await;
    stage.declare(&single_user(), no_overlap()).await;
    let dates = json!([{"from": "2020-01-01", "to": "2089-12-31"}]);
    let selector = json!({"targets": [TARGET], "environments": ["test"]});
    let spec = json!({
        "owner": "shop", "reason": "<b>sale</b>", "dates": dates, "timeZone": "Asia/Tokyo", "selector": selector,
    });
    let plan = declare(&stage, "plan", "Freeze", "sale", &spec);
    assert!(plan.contains("it moves 1 of 1") && plan.contains("to 2089-12-31 15:00:00 UTC"), "{plan}");
    declare(&stage, "apply", "Freeze", "sale", &spec);

    // The schedule is due every second, and missed runs are skipped.
    let mut schedule = json!({
        "credential": CREDENTIAL, "timing": {"every": "1s"}, "misfire": "skip", "policy": {"overlapMax": "1ms"},
        "stagger": {"atOnce": 1, "gap": "1d"}, "window": {"cron": "* 2-4 * * *", "timeZone": "Europe/Prague"},
    });
    let plan = declare(&stage, "plan", "Schedule", CREDENTIAL, &schedule);
    assert!(plan.contains("2090-01-01 02:00:00 CET") && plan.contains("by freeze `sale`"), "{plan}");
    declare(&stage, "apply", "Schedule", CREDENTIAL, &schedule);
    wait_for_deferral(&stage, "freeze `sale`").await;
    assert_deferral_is_reported(&stage).await;

    stage.rotate().await;
    let triggered = stage.secret().await;
    assert!(triggered.works(&stage.postgres).await);
    let revoke = ["revocation", "create", "credential", CREDENTIAL, "--reason-code", "key-compromise"];
    cli(&stage, &[&revoke[..], &["--reason", "leaked", "--yes"]].concat());
    stage.wait_until_settled(&stage.rotations().await[0].id).await;
    let replaced = stage.secret().await;
    assert!(!triggered.works(&stage.postgres).await && replaced.works(&stage.postgres).await);

    // This window stays closed for hours, no matter when the test runs.
    let hour = (stage.status().await.now_ms / 3_600_000 + 12) % 24;
    schedule["window"] = json!({"cron": format!("* {hour} * * *")});
    declare(&stage, "apply", "Schedule", CREDENTIAL, &schedule);
    cli(&stage, &["freeze", "remove", "sale", "--yes"]);
    wait_for_deferral(&stage, "its window").await;
    schedule["window"] = json!({"cron": "* * * * *"});
    declare(&stage, "apply", "Schedule", CREDENTIAL, &schedule);
    wait_for_deferral(&stage, "its stagger").await;
    assert_eq!(stage.rotations().await.len(), 2, "the trigger and the revocation");

    // The pause is first long and then shortened, so that it cannot expire before the stagger is removed.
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
    stage.wait_until_settled(&due.id).await;
    assert!(!replaced.works(&stage.postgres).await);
}

async fn assert_deferral_is_reported(stage: &Stage) {
    let read = |arguments: &[&str]| -> Value {
        serde_json::from_str(&cli(stage, &[arguments, &["-o", "json"]].concat())).unwrap()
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
    let page = eventually("the calendar to be computed", WITHIN, async || {
        let (code, _, page) = get_with_headers(&stage.cluster, 1, "/ui/timeline?span=month", &cookie).await;
        assert_eq!(code, 200);
        if page.contains("being computed") { Err("it is not ready") } else { Ok(page) }
    })
    .await;
    for part in ["Moved rotations", "2090-01-01 01:00:00 UTC", "later than maxDelay", "&lt;b&gt;sale"] {
        assert!(page.contains(part), "no `{part}` in {page}");
    }
}

/// Waits until the audit log records a deferral by `what`.
async fn wait_for_deferral(stage: &Stage, what: &str) {
    eventually(format!("a deferral by {what}"), WITHIN, async || {
        let records = stage.audit(&format!("schedule/{CREDENTIAL}")).await;
        let is_deferred = records.iter().any(|it| it.action == "schedule.defer" && it.detail.ends_with(what));
        if is_deferred { Ok(()) } else { Err(records) }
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

fn cli(stage: &Stage, arguments: &[&str]) -> String {
    let output = stage.cluster.cli(arguments.iter().copied());
    let expected = if arguments[0] == "plan" { 2 } else { 0 };
    assert_eq!(
        output.status.code(),
        Some(expected),
        "{arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}
