//! Tests for the actions at gates.

use serde_json::json;

use super::*;

fn at_gate(action: Action, context: Value) -> PolicyRequest {
    PolicyRequest { action, context: serde_json::from_value(context).unwrap(), ..issue("production", "") }
}

fn call(tool: &str, arguments: Value) -> PolicyRequest {
    at_gate(Action::Call, json!({ "listener": "shop", "tool": tool, "arguments": arguments }))
}

fn on_calls(statements: &[(&str, &str)]) -> PolicyEngine {
    let text = |(effect, rest): &(&str, &str)| {
        format!("{effect} (principal, action == Action::\"call\", resource) {rest};")
    };
    read(&[("it", &statements.iter().map(text).collect::<String>())])
}

#[test]
fn a_level_2_policy_that_is_invalid_at_gates_still_works_elsewhere_and_denies_at_gates() {
    let text = r#"forbid (principal, action, resource)
        unless { action == Action::"issue" || action == Action::"renew" || principal.role == "admin" };"#;
    let policies = read(&[("old", text)]);
    assert_eq!(policies.required_level(), Level::SECOND);
    assert_eq!(policies.authorize(&issue("production", "reader")), allowed(""));
    assert_eq!(policies.authorize(&approve()), denied("policy `old` forbids it"));
    let verdict = policies.authorize(&at_gate(Action::Query, json!({})));
    assert!(
        matches!(&verdict, DecisionVerdict::Denied { reason: message } if message.contains("old")),
        "{verdict:?}"
    );
}

#[test]
fn a_policy_on_every_action_applies_at_gates_too() {
    let policies =
        read(&[("monday", r#"forbid (principal, action, resource) when { context.weekday == "mon" };"#)]);
    assert_eq!((policies.required_level(), policies.depends_on_time()), (Level::SECOND, Ok(true)));
    for action in [Action::Query, Action::Execute, Action::Request, Action::Call] {
        assert_eq!(policies.authorize(&at_gate(action, json!({}))), denied("policy `monday` forbids it"));
    }
}

#[test]
fn gate_actions_and_attributes_need_feature_level_3() {
    for text in [
        r#"forbid (principal, action == Action::"query", resource);"#,
        r#"forbid (principal, action in [Action::"issue", Action::"execute"], resource);"#,
        r#"forbid (principal, action, resource) when { action == Action::"request" };"#,
        r#"forbid (principal, action == Action::"issue", resource) when { context.gate == "" };"#,
        "forbid (principal, action, resource) when { context has listener };",
        "forbid (principal, action, resource) when { context has tables };",
    ] {
        assert_eq!(read(&[("it", text)]).required_level(), Level::THIRD, "{text}");
    }
}

#[test]
fn opaque_sql_needs_a_permit_of_its_own_once_a_policy_reads_sql() {
    let opaque = at_gate(Action::Execute, json!({ "proof": "password" }));
    let permit_all = ("all", "permit (principal, action, resource);");
    assert_eq!(read(&[permit_all]).authorize(&opaque), allowed("policy `all`"));
    for text in [
        r#"forbid (principal, action == Action::"query", resource) when { context.tables.contains("a.b") };"#,
        r#"forbid (principal, action, resource) when { action == Action::"query" };"#,
        r#"forbid (principal, action, resource) when { context has writes && !context.writes.isEmpty() };"#,
    ] {
        for texts in [&[("sql", text)][..], &[("sql", text), permit_all]] {
            assert!(read(texts).governs(Action::Execute));
            assert_eq!(read(texts).authorize(&opaque), denied("no policy permits to execute it"), "{text}");
        }
        let execute_permit = ("own", r#"permit (principal, action == Action::"execute", resource);"#);
        assert_eq!(read(&[("sql", text), execute_permit]).authorize(&opaque), allowed("policy `own`"));
    }
}

#[test]
fn omitting_an_argument_does_not_bypass_a_policy() {
    let with_country = |country: &str| call("search", json!({ "country": country }));
    let without_country = call("search", json!({}));

    let forbid = on_calls(&[("forbid", r#"when { context.arguments.getTag("country") == "US" }"#)]);
    assert_eq!(forbid.authorize(&with_country("DE")), allowed(""));
    assert_eq!(forbid.authorize(&with_country("US")), denied("policy `it` forbids it"));
    assert_eq!(
        forbid.authorize(&without_country),
        denied("policy `it` forbids it without the argument `country`")
    );

    let permits = on_calls(&[
        ("permit", r#"when { context.arguments.getTag("country") != "US" }"#),
        ("permit", r#"when { context.server == "shop" && context.tool == "help" }"#),
    ]);
    assert_eq!(permits.authorize(&with_country("DE")), allowed("policy `it#1`"));
    assert_eq!(
        permits.authorize(&without_country),
        denied("no policy permits to call it without the argument `country`")
    );
    assert_eq!(permits.authorize(&call("help", json!({}))), allowed("policy `it#2`"));

    let both =
        on_calls(&[("permit", ""), ("forbid", r#"unless { context.arguments.getTag("country") == "DE" }"#)]);
    assert_eq!(
        both.authorize(&without_country),
        denied("policy `it#2` forbids it without the argument `country`")
    );

    let optional =
        r#"when { context.arguments.hasTag("country") && context.arguments.getTag("country") == "US" }"#;
    assert_eq!(on_calls(&[("forbid", optional)]).authorize(&without_country), allowed(""));
}

#[test]
fn policies_that_read_arguments_are_still_validated() {
    for condition in [
        r#"context.arguments.getTag("n") > 5"#,
        r#"context.arguments.getTag(5) == "5""#,
        r#"context.arguments.getTag("n") == context.tol"#,
        r#"principal.getTag("n") == "5""#,
    ] {
        let text =
            format!("forbid (principal, action == Action::\"call\", resource) when {{ {condition} }};");
        assert!(PolicyEngine::parse([("it", text.as_str())]).is_err(), "{condition}");
    }
}

#[test]
fn may_allow_is_false_only_if_all_arguments_are_denied() {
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
fn a_field_of_another_action_makes_the_request_invalid() {
    let policies = read(&[("none", "forbid (principal, action, resource);")]);
    for (action, context, field) in [
        (Action::Request, json!({ "tables": ["a.b"] }), "tables"),
        (Action::Query, json!({ "arguments": { "a": "b" } }), "arguments"),
        (Action::Issue, json!({ "approved": true }), "approved"),
    ] {
        assert!(policies.try_authorize(&at_gate(action, context)).unwrap_err().to_string().contains(field));
    }
}

#[test]
fn a_name_that_can_never_match_is_refused_in_new_policies_but_not_in_stored_ones() {
    assert!(SCHEMA.contains(&format!("// {}\n", names::SQL_STATEMENT_KINDS)));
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
        let message =
            PolicyEngine::parse_strict([("it", text.as_str())]).err().map(|error| error.to_string());
        assert_eq!(message.is_none(), advice.is_empty(), "{condition}: {message:?}");
        assert!(message.iter().all(|message| message.contains(advice)), "{condition}: {message:?}");
    }
}

fn on_queries(statements: &[(&str, &str)]) -> PolicyEngine {
    let text = |(effect, rest): &(&str, &str)| {
        format!("{effect} (principal, action == Action::\"query\", resource) {rest};")
    };
    read(&[("it", &statements.iter().map(text).collect::<String>())])
}

fn allows(policies: &PolicyEngine, context: Value) -> bool {
    matches!(
        policies.try_authorize(&at_gate(Action::Query, context)).unwrap(),
        DecisionVerdict::Allowed { .. }
    )
}

#[test]
fn a_table_is_allowed_in_the_targets_database_and_forbidden_in_all() {
    let listed = r#"["shop.orders"].containsAll(context.tables)"#;
    let in_globex = format!(r#"context.database == "globex" && {listed}"#);
    let secret = r#"context.tables.contains("shop.customers")"#;
    // Orders and customers in the target's database, then in `globex`.
    for (effect, rest, expected) in [
        ("forbid", format!("unless {{ {listed} }}"), [true, false, false, false]),
        ("permit", format!("when {{ {listed} }}"), [true, false, false, false]),
        ("permit", r#"when { context.tables.contains("shop.orders") }"#.into(), [true, false, false, false]),
        ("forbid", format!("when {{ {secret} }}"), [true, false, true, false]),
        ("permit", format!("unless {{ {secret} }}"), [true, false, true, false]),
        ("forbid", format!("unless {{ {in_globex} }}"), [false, false, true, false]),
        ("permit", format!("when {{ {in_globex} }}"), [false, false, true, false]),
    ] {
        // Reading the database in another statement does not widen this one.
        let policies = on_queries(&[(effect, &rest), ("forbid", r#"when { context.database == "hr" }"#)]);
        let queries =
            [("shop", "orders"), ("shop", "customers"), ("globex", "orders"), ("globex", "customers")];
        let outcomes = queries.map(|(database, table)| {
            let (other, tables) = (database != "shop", [format!("shop.{table}")]);
            allows(&policies, json!({ "database": database, "otherDatabase": other, "tables": tables }))
        });
        assert_eq!((outcomes, policies.required_level()), (expected, Level::FOURTH), "{effect} {rest}");
    }
    let elsewhere = json!({ "database": "globex", "otherDatabase": true, "tables": ["shop.orders"] });
    let policies = on_queries(&[("forbid", &format!("unless {{ {listed} }}"))]);
    let message = format!("policy `it` forbids it: {OTHER_DATABASE_REMEDY}");
    assert_eq!(policies.authorize(&at_gate(Action::Query, elsewhere)), denied(&message));
}

#[test]
fn catalogs_count_only_if_they_hold_data_or_the_statement_names_them() {
    let policies = on_queries(&[
        ("forbid", r#"unless { ["shop.orders", "pg_catalog.pg_class"].containsAll(context.tables) }"#),
        ("forbid", r#"unless { ["shop.orders.id"].containsAll(context.columns) }"#),
        ("forbid", r#"when { context.tables.contains("pg_catalog.pg_views") }"#),
        ("forbid", r#"when { context.columns.contains("pg_catalog.pg_type.typacl") }"#),
    ]);
    for (column, expected) in [
        ("pg_catalog.pg_type.typname", true),
        ("pg_catalog.pg_class.relname", true),
        ("pg_catalog.pg_proc.proname", true),
        ("information_schema.columns.column_name", true),
        ("pg_catalog.pg_views.viewname", false),
        ("pg_catalog.pg_type.typacl", false),
        ("pg_catalog.pg_proc.prosrc", false),
        ("pg_catalog.pg_authid.rolname", false),
        ("pg_catalog.pg_stat_activity.query", false),
        ("information_schema.user_mapping_options.option_value", false),
        ("shop.pg_type.typname", false),
    ] {
        let tables = ["shop.orders", column.rsplit_once('.').unwrap().0];
        assert_eq!(allows(&policies, json!({ "tables": tables, "columns": [column] })), expected, "{column}");
    }
    let types = ["pg_catalog.pg_type"];
    assert!(!allows(&policies, json!({ "tables": types, "writes": types })));
    assert!(!allows(&policies, json!({ "tables": types, "database": "globex", "otherDatabase": true })));
}

#[test]
fn a_rule_for_other_callers_cannot_deny_the_sql_of_an_application() {
    let application = |action| at_gate(action, json!({ "proof": "password", "listener": "orders" }));
    for (effect, rest, expected) in [
        ("forbid", r#"when { context.listener == "agents" } unless { context.writes.isEmpty() }"#, false),
        ("forbid", r#"unless { context.writes.isEmpty() || context.proof == "password" }"#, false),
        ("forbid", r#"when { principal == Identity::"nobody" && context.weekday == "sun" }"#, false),
        ("permit", r#"when { context.listener == "orders" || context.writes.isEmpty() }"#, false),
        ("forbid", r#"when { context.listener == "orders" } unless { context.writes.isEmpty() }"#, true),
        ("forbid", r#"when { context.weekday == "sun" }"#, true),
        ("forbid", r#"when { context.database == "hr" }"#, true),
        ("permit", "when { context.writes.isEmpty() }", true),
        ("permit", r#"when { context.listener == "agents" }"#, true),
    ] {
        let policies = on_queries(&[(effect, rest)]);
        for action in [Action::Query, Action::Execute] {
            assert_eq!(policies.may_deny_sql(&application(action)), Ok(expected), "{effect} {rest}");
        }
        let is_denied =
            matches!(policies.authorize(&application(Action::Execute)), DecisionVerdict::Denied { .. });
        assert_eq!(is_denied, expected, "{effect} {rest}");
    }
}
