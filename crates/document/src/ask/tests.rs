use serde_json::json;

use super::*;

fn to_message<A: Ask<M> + for<'de> Deserialize<'de>, M>(body: serde_json::Value) -> Result<M, String> {
    let request: A = serde_json::from_value(body).map_err(|error| error.to_string())?;
    request.into_message().map_err(|error| error.to_string())
}

#[test]
fn apply_resolves_secret_references_from_the_secrets_field() {
    let target = |password| {
        json!({
            "apiVersion": "revolve/v1", "kind": "Target", "metadata": { "name": "db" },
            "spec": { "provider": "postgres", "params": { "port": 5432 }, "adminPassword": password },
        })
    };
    let declared = |password, secrets| {
        to_message::<ApplyBody, v1::ApplyRequest>(
            json!({ "resources": [target(password)], "secrets": secrets }),
        )
    };
    let request = declared(json!({ "env": "ADMIN" }), json!({ "ADMIN": "canary" })).unwrap();
    let Some(v1::resource::Kind::Target(target)) = &request.resources[0].kind else {
        panic!("expected a target")
    };
    assert_eq!((target.admin_password.as_str(), target.params["port"].as_str()), ("canary", "5432"));
    for (password, secrets) in [
        (json!("canary"), json!({})),
        (json!({ "file": "canary" }), json!({})),
        (json!({ "env": "OTHER" }), json!({ "ADMIN": "canary" })),
    ] {
        let error = declared(password, secrets).unwrap_err();
        assert!(!error.contains("canary"), "{error}");
    }
}

#[test]
fn apply_names_the_field_that_is_invalid() {
    let schedule = json!({
        "apiVersion": "revolve/v1", "kind": "Schedule", "metadata": { "name": "db" },
        "spec": { "credential": "db", "timing": { "every": "soon" } },
    });
    let error = to_message::<ApplyBody, v1::ApplyRequest>(json!({ "resources": [schedule] })).unwrap_err();
    assert!(error.starts_with("resources[0]: spec.timing.every: "), "{error}");
}

#[test]
fn a_revocation_needs_exactly_one_subject() {
    let revoke = |mut body: serde_json::Value| {
        body["reasonCode"] = "hold".into();
        body["reason"] = "drill".into();
        to_message::<RevocationWanted, v1::CreateRevocationRequest>(body)
    };
    assert!(revoke(json!({ "credential": "a", "version": 2, "ackWithin": "5m" })).is_ok());
    for invalid in [json!({}), json!({ "version": 2 }), json!({ "credential": "a", "identity": "b" })] {
        assert!(revoke(invalid).is_err());
    }
    assert!(revoke(json!({ "credential": "a", "ackWithin": "0s" })).is_err());
    assert!(revoke(json!({ "credental": "a" })).unwrap_err().contains("credental"));
}

#[test]
fn a_body_takes_ttl_and_its_alias() {
    for name in ["ttl", "lasts"] {
        let waiver = json!({ "name": "edge", "reason": "drill", name: "1s" });
        assert_eq!(to_message::<WaiveReceiptInput, v1::WaiveReceiptRequest>(waiver).unwrap().lasts_ms, 1000);
        let task = json!({ "name": "report", "steps": [], name: "1s" });
        assert_eq!(to_message::<StartTaskInput, v1::StartTaskRequest>(task).unwrap().lasts_ms, 1000);
    }
    for name in ["ttl", "duration"] {
        let grant = json!({ "target": "db", "role": "dba", "ticket": "t", "reason": "drill", name: "1s" });
        assert_eq!(
            to_message::<RequestGrantInput, v1::RequestGrantRequest>(grant).unwrap().duration_ms,
            1000
        );
    }
}

#[test]
fn a_spec_takes_both_names_and_prints_the_alias() {
    let printed = |[ttl, exception, expires, escalate]: [&str; 4]| {
        let details = json!({ "owner": "ann", "reason": "fixed key", expires: "2040-03-31" });
        let silence = json!({ escalate: "1h" });
        let specs = [
            ("SignIn", json!({ "issuer": "https://idp", "clientId": "cli", "roles": {}, ttl: "4h" })),
            ("Credential", json!({ "identity": "orders", "target": "db", exception: details })),
            ("Consumer", json!({ "owner": "ann", "subscription": { "all": true }, "silence": silence })),
        ];
        specs.map(|(kind, spec)| {
            let document = json!({ "apiVersion": "revolve/v1", "kind": kind, "metadata": { "name": "a" }, "spec": spec });
            let declared: crate::Declaration = serde_json::from_value(document).unwrap();
            serde_json::to_value(declared.spec).unwrap()
        })
    };
    let names = ["ttl", "rotationException", "expires", "escalateAfter"];
    let aliases = ["lasts", "unrotated", "ends", "tellAfter"];
    assert_eq!(printed(names), printed(aliases));
    let [sign_in, credential, consumer] = printed(names);
    assert_eq!(sign_in["lasts"], "4h");
    assert_eq!(credential["unrotated"]["ends"], "2040-03-31");
    assert_eq!(consumer["silence"]["tellAfter"], "1h");
    let in_schema = crate::fields();
    assert!(names.into_iter().chain(aliases).all(|name| in_schema.contains(name)));
}
