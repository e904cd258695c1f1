mod gate;

use super::*;

/// Monday, 2026-12-21, 03:00 UTC.
const NIGHT: Time = Time(1_797_822_000_000);

fn issue(environment: &str, role: &str) -> PolicyRequest {
    let identity = PolicyEntity::new(Kind::Identity, "report").with("environment", environment);
    let mut request =
        PolicyRequest::new(Action::Issue, identity, PolicyEntity::new(Kind::Target, "db"), NIGHT);
    request.context.role = role.to_owned();
    request
}

fn approve() -> PolicyRequest {
    let person = PolicyEntity::new(Kind::Person, "ann").with("role", "approver");
    PolicyRequest::new(Action::Approve, person, PolicyEntity::new(Kind::Target, "db"), NIGHT)
}

fn read(texts: &[(&str, &str)]) -> PolicyEngine {
    PolicyEngine::parse(texts.iter().copied()).unwrap_or_else(|error| panic!("{error}"))
}

fn allowed(by: &str) -> DecisionVerdict {
    DecisionVerdict::Allowed { by: by.to_owned() }
}

fn denied(why: &str) -> DecisionVerdict {
    DecisionVerdict::Denied { reason: why.to_owned() }
}

#[test]
fn without_a_policy_the_role_decides() {
    assert_eq!(read(&[]).authorize(&issue("production", "reader")), allowed(""));
}

#[test]
fn a_forbid_policy_denies_with_its_remedy() {
    let night = r#"@remedy("ask after 06:00 UTC")
        forbid (principal is Identity, action == Action::"issue", resource)
        when { principal.environment == "production" && context.now.toTime() < duration("6h") };"#;
    let policies = read(&[("night", night)]);
    assert_eq!(
        policies.authorize(&issue("production", "reader")),
        denied("policy `night` forbids it: ask after 06:00 UTC")
    );
    assert_eq!(policies.authorize(&issue("staging", "reader")), allowed(""));
    let by_day = PolicyRequest { now: Time(NIGHT.0 + 4 * 3_600_000), ..issue("production", "reader") };
    assert_eq!(policies.authorize(&by_day), allowed(""));
    let on_monday = r#"forbid (principal, action, resource) when { context.weekday == "mon" };"#;
    let both = read(&[("night", night), ("monday", on_monday)]);
    assert_eq!(
        both.authorize(&issue("production", "reader")),
        denied("policies `monday`, `night` forbid it: ask after 06:00 UTC")
    );
    assert_eq!(both.authorize(&approve()), denied("policy `monday` forbids it"));
}

#[test]
fn policies_on_groups_and_networks_need_feature_level_3() {
    let forbid = |condition: &str| {
        read(&[("it", &format!("forbid (principal is Person, action, resource) unless {{ {condition} }};"))])
    };
    let dba = forbid(r#"principal.groups.contains("dba")"#);
    let member = PolicyRequest { principal: approve().principal.with("groups", ["dba"]), ..approve() };
    assert_eq!(
        (dba.authorize(&member), dba.authorize(&approve())),
        (allowed(""), denied("policy `it` forbids it"))
    );

    let office = forbid(r#"context.address.isInRange(ip("10.0.0.0/8"))"#);
    for (address, is_inside) in
        [("10.1.2.3", true), ("::ffff:10.1.2.3", true), ("2001:db8::1", false), ("", false)]
    {
        let mut request = approve();
        request.context.address = address.parse().ok();
        assert_eq!(office.try_authorize(&request).unwrap() == allowed(""), is_inside, "{address}");
    }
    let level_2_policy = forbid(r#"context.role == "groups" || context.task == "address""#);
    assert_eq!([dba, office, level_2_policy].map(|policies| policies.required_level().0), [3, 3, 2]);
}

#[test]
fn an_action_with_a_permit_is_denied_unless_a_permit_matches() {
    let readers =
        r#"permit (principal, action == Action::"issue", resource) when { context.role == "reader" };"#;
    let policies = read(&[("readers", readers)]);
    assert_eq!(policies.authorize(&issue("production", "reader")), allowed("policy `readers`"));
    assert_eq!(policies.authorize(&issue("production", "writer")), denied("no policy permits to issue it"));
    assert_eq!(policies.authorize(&approve()), allowed(""), "the role alone decides other actions");
}

#[test]
fn an_evaluation_error_denies() {
    let overflow = r#"forbid (principal, action, resource)
        when { context.now.offset(duration("9223372036854775807ms")) < context.now };"#;
    let verdict = read(&[("far", overflow)]).authorize(&approve());
    assert!(
        matches!(&verdict, DecisionVerdict::Denied { reason: why } if why.contains("far")),
        "{verdict:?}"
    );
}

#[test]
fn an_invalid_policy_is_refused_with_the_cause() {
    for (text, expected) in [
        ("permit (principal, action, resource) when { principal.enviroment == \"x\" };", "enviroment"),
        ("permit (principal, action == Action::\"delete\", resource);", "delete"),
        ("permit (principal == ?principal, action, resource);", "?principal"),
        ("permit (principal, action, resource)", "line 1, column 37: unexpected end"),
        ("// nothing", "no statement"),
    ] {
        let error =
            PolicyEngine::parse([("mine", text)]).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(error.contains(expected), "{text}: {error}");
    }
    let deep = format!("permit (principal, action, resource) when {{ {}true }};", "!".repeat(5_000));
    assert!(PolicyEngine::parse([("deep", deep.as_str())]).is_err());
}

#[test]
fn a_request_with_an_unknown_attribute_is_an_error() {
    let policies = read(&[("night", "forbid (principal, action == Action::\"approve\", resource);")]);
    let misspelt = PolicyEntity::new(Kind::Identity, "report").with("enviroment", "staging");
    let request = PolicyRequest::new(Action::Issue, misspelt, PolicyEntity::new(Kind::Target, "db"), NIGHT);
    assert!(policies.try_authorize(&request).unwrap_err().to_string().contains("enviroment"));
    assert!(
        matches!(policies.authorize(&request), DecisionVerdict::Denied { .. }),
        "an invalid request is denied"
    );
}

#[test]
fn statements_of_one_policy_are_numbered() {
    let two = r#"forbid (principal, action == Action::"approve", resource) when { context.by == "x" };
        forbid (principal, action == Action::"approve", resource);"#;
    assert_eq!(read(&[("two", two)]).authorize(&approve()), denied("policy `two#2` forbids it"));
}

#[test]
fn a_request_round_trips_through_json() {
    let request = PolicyRequest { now: Time::default(), ..issue("production", "reader") };
    let text = serde_json::to_string(&request).unwrap();
    let expected = r#"{"action":"issue","principal":{"type":"Identity","name":"report","environment":"production"},"resource":{"type":"Target","name":"db"},"context":{"role":"reader"}}"#;
    assert_eq!(text, expected);
    assert_eq!(serde_json::from_str::<PolicyRequest>(&text).unwrap(), request);
}
