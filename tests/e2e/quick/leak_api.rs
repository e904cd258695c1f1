//! Who may look up and report a leaked value, what each policy then does, and what the cluster records.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use harness::{
    Setup,
    canary::{self, Canary},
    eventually, refusal_code,
    stage::{CREDENTIAL, Login, TARGET, WITHIN, demo::DemoStage},
};
use model::caps::LEAK_CHECK_BATCH;
use revolve_client::{Client, Error, v1};
use secrecy::ExposeSecret as _;
use sha2::{Digest as _, Sha256};

#[tokio::test]
async fn a_lookup_needs_its_permission_respects_the_scope_and_is_audited() {
    let stage = start_stage().await;
    let value = stage.secret().await.password;
    let auditor = client_with(&stage, "audit", "auditor", &[]).await;
    assert_eq!(refusal_code(check(&auditor, &value).await), "permission_denied");

    let outside = client_with(&stage, "outside", "scanner", &["production"]).await;
    let response = check(&outside, &value).await.unwrap();
    assert!(response.is_scoped && response.matches.is_empty());
    assert_eq!(response, check(&outside, "not-a-managed-value").await.unwrap());
    assert!(report(&outside, &value, "").await.unwrap().is_empty());

    let inside = client_with(&stage, "inside", "scanner", &["test"]).await;
    let secret = check(&inside, &value).await.unwrap().matches.remove(0).secret.unwrap();
    assert_eq!((&*secret.name, &*secret.status), (CREDENTIAL, "works"));
    assert_eq!(refusal_code(inside.list_leaks(v1::ListLeaksRequest::default()).await), "permission_denied");

    let mut records = stage.audit("").await;
    records.retain(|record| record.action == "leak.check" && record.refused.is_empty());
    assert!(records[3].detail.contains("1 matched: "), "{records:?}");
    let records: Vec<_> =
        records.iter().map(|record| (&*record.actor, record.detail.contains(CREDENTIAL))).collect();
    assert_eq!(records, [("outside", false), ("outside", false), ("outside", false), ("inside", true)]);
}

#[tokio::test]
async fn single_and_batch_lookups_list_the_same_consumers() {
    let stage = start_stage().await;
    let value = stage.secret().await.password;
    let consumer = |name: &str, all, credentials: &[&str], targets: &[&str]| {
        let [credentials, targets] =
            [credentials, targets].map(|names| names.iter().map(ToString::to_string).collect());
        let subscription = Some(v1::Subscription { all, credentials, targets, ..Default::default() });
        v1::Consumer { name: name.into(), owner: "team-orders".into(), subscription, ..Default::default() }
            .into()
    };
    let consumers = vec![
        consumer("a", false, &[], &[TARGET]),
        consumer("b", false, &[CREDENTIAL], &[]),
        consumer("c", true, &[], &[]),
        consumer("d", false, &[CREDENTIAL], &[TARGET]),
    ];
    stage.apply(consumers).await;
    for count in [1, 2] {
        let request = v1::CheckLeaksRequest { digests: vec![digest(&value); count] };
        let mut secret = stage.client.check_leaks(request).await.unwrap().matches.remove(0).secret.unwrap();
        secret.dependents.retain(|name| name.starts_with("consumer/"));
        assert_eq!(secret.dependents, ["consumer/a", "consumer/b", "consumer/c", "consumer/d"]);
    }
}

#[tokio::test]
async fn choosing_the_action_needs_the_permission_to_revoke_the_secret() {
    let stage = start_stage().await;
    let leaked = stage.secret().await;
    let scanner = client_with(&stage, "ci", "scanner", &[]).await;
    let operator = client_with(&stage, "ada", "operator", &[]).await;
    let token = stage.cluster.token("spare", "spare", "admin").await;
    let token_secret =
        BASE64_URL_SAFE_NO_PAD.decode(token.expose_secret().rsplit_once('.').unwrap().1).unwrap();
    let policy = r#"forbid (principal, action == Action::"revoke", resource);"#;
    let resources = vec![v1::Policy { name: "keep".into(), policy: policy.into() }.into()];
    stage.client.apply_resources(api::v1::ApplyRequest { resources, ..Default::default() }).await.unwrap();

    let outside = client_with(&stage, "outside", "operator", &["production"]).await;
    let version_leak = report(&scanner, &leaked.password, "").await.unwrap().remove(0).id;
    let token_leak = report(&scanner, &token_secret, "").await.unwrap().remove(0).id;
    let refusal_by_id = async |client: &Client, id: &str, action: &str| {
        let incident = Some(api::v1::ReportedIncident { id: id.into(), leaked_at_ms: 0 });
        let request = v1::ReportLeaksRequest { incident, action: action.into(), ..Default::default() };
        refusal_code(client.report_leaks(request).await)
    };
    assert_eq!(refusal_by_id(&scanner, &version_leak, "").await, "invalid_request");
    assert_eq!(refusal_by_id(&operator, "leak-99", "revoke").await, "unknown_leak");
    for action in ["revoke", "replace-first"] {
        assert_eq!(refusal_by_id(&scanner, &version_leak, action).await, "permission_denied");
        assert_eq!(refusal_by_id(&outside, &version_leak, action).await, "permission_denied");
        assert_eq!(refusal_by_id(&operator, &version_leak, action).await, "denied_by_policy");
        assert_eq!(refusal_by_id(&operator, &token_leak, action).await, "permission_denied");
        assert_eq!(refusal_code(report(&scanner, &leaked.password, action).await), "permission_denied");
        assert_eq!(refusal_code(report(&operator, &leaked.password, action).await), "denied_by_policy");
        assert_eq!(refusal_code(report(&operator, &token_secret, action).await), "permission_denied");
    }
    assert!(stage.log_in(&leaked).await.is_some());

    let holder = stage.cluster.client(token);
    assert_eq!(report(&holder, &token_secret, "revoke").await.unwrap()[0].state, "closed");
    assert_eq!(refusal_code(check(&holder, "anything").await), "token_dead");
}

#[tokio::test]
async fn each_policy_applies_and_no_file_holds_a_value_or_its_digest() {
    const UNMANAGED: &str = "not-a-managed-value";
    let stage = DemoStage::with_credential(Setup::default().with_verbose_logs()).await;
    let _silent_consumer = stage.consumer("api").await;
    let scanner = client_with(&stage, "ci", "scanner", &[]).await;
    let report_under = async |policy: &str, login: &Login| {
        let credential =
            v1::Credential { on_leak: policy.into(), leak_deadline_ms: 2_000, ..stage.credential().await };
        stage.apply(vec![credential.into()]).await;
        let [leak] = report(&scanner, &login.password, "").await.unwrap().try_into().unwrap();
        assert_eq!(leak.action, policy);
        leak
    };
    let first = stage.secret().await;
    let alert = report_under("alert", &first).await;
    assert_eq!(alert.state, "open");
    assert!(stage.log_in(&first).await.is_some());

    assert_eq!(report_under("replace-first", &first).await.id, alert.id);
    let replaced = wait_until_refused(&stage, &alert.id, &first).await;
    assert!(replaced.revoke_by_ms > 0 && replaced.refused_at_ms >= replaced.revoke_by_ms, "{replaced:?}");
    assert_eq!(replaced.awaited_consumers, ["api"]);

    let second = stage.secret().await;
    let revoked = report_under("revoke", &second).await;
    assert!(!revoked.revocation.is_empty());
    wait_until_refused(&stage, &revoked.id, &second).await;

    assert!(report(&scanner, UNMANAGED, "").await.unwrap().is_empty());
    let canaries = [&*first.password, &second.password, UNMANAGED].map(|value| {
        let debug_form = Canary::new("printed digest", format!("{:?}", digest(value)));
        [Canary::new("value", value), Canary::new("digest", digest(value)), debug_form]
    });
    let sightings = canary::search(canaries.as_flattened(), stage.cluster.folder()).unwrap();
    assert!(sightings.is_empty(), "{sightings:?}");
}

#[tokio::test]
async fn a_caller_may_check_a_million_values_and_is_then_limited() {
    let stage = start_stage().await;
    let scanner = client_with(&stage, "ci", "scanner", &[]).await;
    let send = async |count, length| {
        scanner.check_leaks(v1::CheckLeaksRequest { digests: vec![vec![7; length]; count] }).await
    };
    assert_eq!(refusal_code(send(LEAK_CHECK_BATCH + 1, 32).await), "too_long");
    assert_eq!(refusal_code(send(1, 31).await), "invalid_request");
    // A million lookups take seconds in a debug build, so spread them over the node's threads.
    let mut checked = 0;
    while checked < 1_000_000 {
        let responses =
            futures::future::try_join_all([LEAK_CHECK_BATCH; 8].map(|count| send(count, 32))).await;
        checked += responses.expect("the budget covers a million values").len() * LEAK_CHECK_BATCH;
    }
    let refused = loop {
        match send(LEAK_CHECK_BATCH, 32).await {
            Ok(_) if checked < 2_000_000 => checked += LEAK_CHECK_BATCH,
            result => break result,
        }
    };
    assert_eq!(refusal_code(refused), "overloaded");
    check(&stage.client, "another caller has its own budget").await.unwrap();
}

async fn start_stage() -> DemoStage {
    DemoStage::with_credential(Setup::default()).await
}

async fn client_with(stage: &DemoStage, name: &str, role: &str, environments: &[&str]) -> Client {
    let request = api::v1::IssueTokenRequest {
        name: name.into(),
        principal: name.into(),
        role: role.into(),
        environments: environments.iter().map(ToString::to_string).collect(),
        ..Default::default()
    };
    stage.cluster.client(stage.client.create_token(request).await.unwrap().token.into())
}

fn digest(value: impl AsRef<[u8]>) -> Vec<u8> {
    Sha256::digest(value).to_vec()
}

async fn check(client: &Client, value: &str) -> Result<v1::CheckLeaksResponse, Error> {
    client.check_leaks(v1::CheckLeaksRequest { digests: vec![digest(value)] }).await
}

async fn report(client: &Client, value: impl AsRef<[u8]>, action: &str) -> Result<Vec<v1::Leak>, Error> {
    let values = vec![v1::ReportedValue { digest: digest(value), ..Default::default() }];
    let request = v1::ReportLeaksRequest { values, action: action.into(), ..Default::default() };
    Ok(client.report_leaks(request).await?.leaks)
}

/// Waits until the incident shows `login` as refused and replaced, and checks the refusal at the target.
async fn wait_until_refused(stage: &DemoStage, id: &str, login: &Login) -> v1::Leak {
    let leak = eventually("the value to be refused and replaced", WITHIN, async || {
        let leak = stage.client.get_leak(v1::GetLeakRequest { id: id.into() }).await.unwrap().leak.unwrap();
        if leak.refused_at_ms > 0 && leak.replaced_at_ms > 0 { Ok(leak) } else { Err(format!("{leak:?}")) }
    })
    .await;
    assert!(stage.log_in(login).await.is_none());
    leak
}
