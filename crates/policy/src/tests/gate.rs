//! The actions of gates.

use serde_json::json;

use super::*;

fn at_gate(action: Action, context: Value) -> PolicyRequest {
    PolicyRequest { action, context: serde_json::from_value(context).unwrap(), ..issue("production", "") }
}

fn call(tool: &str, arguments: Value) -> PolicyRequest {
    at_gate(Action::Call, json!({ "listener": "shop", "tool": tool, "arguments": arguments }))
}

fn on_calls(statements: &[(&str, &str)]) -> Policies {
    let text = |(effect, rest): &(&str, &str)| {
        format!("{effect} (principal, action == Action::\"call\", resource) {rest};")
    };
    read(&[("it", &statements.iter().map(text).collect::<String>())])
}

#[test]
fn a_released_policy_that_cannot_fit_a_gate_decides_as_before_and_denies_there() {
    let text = r#"forbid (principal, action, resource)
        unless { action == Action::"issue" || action == Action::"renew" || principal.role == "admin" };"#;
    let policies = read(&[("old", text)]);
    assert_eq!(policies.level(), Level::SECOND);
    assert_eq!(policies.judge(&issue("production", "reader")), allowed(""));
    assert_eq!(policies.judge(&approve()), denied("policy `old` forbids it"));
    let verdict = policies.judge(&at_gate(Action::Query, json!({})));
    assert!(matches!(&verdict, Verdict::Denied { why } if why.contains("old")), "{verdict:?}");
}

#[test]
fn a_policy_on_every_action_holds_at_gates_too() {
    let policies =
        read(&[("monday", r#"forbid (principal, action, resource) when { context.weekday == "mon" };"#)]);
    assert_eq!((policies.level(), policies.depends_on_time()), (Level::SECOND, Ok(true)));
    for action in [Action::Query, Action::Execute, Action::Request, Action::Call] {
        assert_eq!(policies.judge(&at_gate(action, json!({}))), denied("policy `monday` forbids it"));
    }
}

#[test]
fn whatever_is_new_needs_the_third_level() {
    for text in [
        r#"forbid (principal, action == Action::"query", resource);"#,
        r#"forbid (principal, action in [Action::"issue", Action::"execute"], resource);"#,
        r#"forbid (principal, action, resource) when { action == Action::"request" };"#,
        r#"forbid (principal, action == Action::"issue", resource) when { context.gate == "" };"#,
        "forbid (principal, action, resource) when { context has listener };",
        "forbid (principal, action, resource) when { context has tables };",
    ] {
        assert_eq!(read(&[("it", text)]).level(), Level::THIRD, "{text}");
    }
}

#[test]
fn opaque_sql_needs_a_permit_of_its_own_once_a_policy_reads_sql() {
    let opaque = at_gate(Action::Execute, json!({ "proof": "password" }));
    let all = ("all", "permit (principal, action, resource);");
    assert_eq!(read(&[all]).judge(&opaque), allowed("policy `all`"));
    for text in [
        r#"forbid (principal, action == Action::"query", resource) when { context.tables.contains("a.b") };"#,
        r#"forbid (principal, action, resource) when { action == Action::"query" };"#,
        r#"forbid (principal, action, resource) when { context has writes && !context.writes.isEmpty() };"#,
    ] {
        for texts in [&[("sql", text)][..], &[("sql", text), all]] {
            assert!(read(texts).governs(Action::Execute));
            assert_eq!(read(texts).judge(&opaque), denied("no policy permits to execute it"), "{text}");
        }
        let own = ("own", r#"permit (principal, action == Action::"execute", resource);"#);
        assert_eq!(read(&[("sql", text), own]).judge(&opaque), allowed("policy `own`"));
    }
}

#[test]
fn leaving_an_argument_out_opens_nothing() {
    let with = |country: &str| call("search", json!({ "country": country }));
    let without = call("search", json!({}));

    let forbid = on_calls(&[("forbid", r#"when { context.arguments.getTag("country") == "US" }"#)]);
    assert_eq!(forbid.judge(&with("DE")), allowed(""));
    assert_eq!(forbid.judge(&with("US")), denied("policy `it` forbids it"));
    assert_eq!(forbid.judge(&without), denied("policy `it` forbids it without the argument `country`"));

    let permits = on_calls(&[
        ("permit", r#"when { context.arguments.getTag("country") != "US" }"#),
        ("permit", r#"when { context.server == "shop" && context.tool == "help" }"#),
    ]);
    assert_eq!(permits.judge(&with("DE")), allowed("policy `it#1`"));
    assert_eq!(
        permits.judge(&without),
        denied("no policy permits to call it without the argument `country`")
    );
    assert_eq!(permits.judge(&call("help", json!({}))), allowed("policy `it#2`"));

    let both =
        on_calls(&[("permit", ""), ("forbid", r#"unless { context.arguments.getTag("country") == "DE" }"#)]);
    assert_eq!(both.judge(&without), denied("policy `it#2` forbids it without the argument `country`"));

    let optional =
        r#"when { context.arguments.hasTag("country") && context.arguments.getTag("country") == "US" }"#;
    assert_eq!(on_calls(&[("forbid", optional)]).judge(&without), allowed(""));
}

#[test]
fn mistakes_beside_an_argument_are_still_refused() {
    for condition in [
        r#"context.arguments.getTag("n") > 5"#,
        r#"context.arguments.getTag(5) == "5""#,
        r#"context.arguments.getTag("n") == context.tol"#,
        r#"principal.getTag("n") == "5""#,
    ] {
        let text =
            format!("forbid (principal, action == Action::\"call\", resource) when {{ {condition} }};");
        assert!(Policies::read([("it", text.as_str())]).is_err(), "{condition}");
    }
}

#[test]
fn a_call_may_be_allowed_unless_no_arguments_could_help() {
    let is_a = r#"context.arguments.getTag("x") == "a""#;
    for (effect, rest, expected) in [
        ("permit", "when { context.tool == \"search\" && A }", [true, false]),
        ("permit", "when { context.tool == \"search\" } unless { A }", [true, false]),
        ("permit", "when { !(A || context.tool == \"drop\") }", [true, false]),
        ("permit", "when { if A then context.tool == \"search\" else false }", [true, false]),
        ("permit", "when { if context.tool == \"search\" then !(A) else false }", [true, false]),
        ("forbid", "when { A || context.tool == \"drop\" }", [true, false]),
        ("forbid", "unless { A && context.tool == \"search\" }", [true, false]),
        ("forbid", "when { if A then true else context.tool == \"drop\" }", [true, false]),
        ("forbid", "when { !(A) }", [true, true]),
        ("forbid", "when { (A) == (context.tool == \"drop\") }", [true, true]),
        ("forbid", "", [false, false]),
    ] {
        let policies = on_calls(&[(effect, &rest.replace('A', is_a))]);
        let listed = ["search", "drop"].map(|tool| policies.may_allow(&call(tool, json!({}))).unwrap());
        assert_eq!(listed, expected, "{effect} {rest}");
    }
}

#[test]
fn a_field_of_another_action_is_a_mistake_in_the_request() {
    let policies = read(&[("none", "forbid (principal, action, resource);")]);
    for (action, context, field) in [
        (Action::Request, json!({ "tables": ["a.b"] }), "tables"),
        (Action::Query, json!({ "arguments": { "a": "b" } }), "arguments"),
        (Action::Issue, json!({ "approved": true }), "approved"),
    ] {
        assert!(policies.ask(&at_gate(action, context)).unwrap_err().to_string().contains(field));
    }
}

#[test]
fn a_name_that_can_never_match_is_refused_when_it_is_declared_and_still_read_when_it_is_stored() {
    assert!(SCHEMA.contains(&format!("// {}\n", names::STATEMENTS)));
    for (action, condition, advice) in [
        ("query", r#"context.tables.contains("customers")"#, "\"customers\" never matches `context.tables`"),
        ("query", r#"!context.writes.containsAny(["a.b", "c."])"#, "write schema.table,"),
        ("query", r#"context.approved || ["a.b", "c"].containsAll(context.tables)"#, "write schema.table,"),
        ("query", r#"context.columns.contains("customers.card")"#, "write schema.table.column"),
        ("query", r#"["SELECT"] == context.statements"#, "use one of select, "),
        ("query", r#"context.statements != ["drop"]"#, "use one of select, "),
        ("request", r#"context.method == "delete""#, "in capitals"),
        ("request", r#"["GET", "Put"].contains(context.method)"#, "in capitals"),
        ("query", r#"context.tables.contains("a.\"b.c\"") && context.columns.contains("a.b.*")"#, ""),
        ("query", r#"context.statements == ["code"] && context.functions.contains("now")"#, ""),
        ("query", r#"context.tables.contains(context.task) && context.role == "tables""#, ""),
        ("request", r#"context.method == "GET""#, ""),
        ("call", r#"context.method == "ping""#, ""),
    ] {
        let text =
            format!("forbid (principal, action == Action::{action:?}, resource) when {{ {condition} }};");
        read(&[("it", &text)]);
        let said = Policies::read_declared([("it", text.as_str())]).err().map(|error| error.to_string());
        assert_eq!(said.is_none(), advice.is_empty(), "{condition}: {said:?}");
        assert!(said.iter().all(|said| said.contains(advice)), "{condition}: {said:?}");
    }
}
