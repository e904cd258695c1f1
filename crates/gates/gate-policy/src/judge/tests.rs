use std::{
    net::Ipv4Addr,
    sync::atomic::{AtomicU64, Ordering},
};

use super::*;
use crate::QueryDatabase;

/// Monday, 2026-12-21, 03:00 UTC.
const NIGHT_MS: u64 = 1_797_822_000_000;
const QUERY: &str = r#"(principal, action == Action::"query", resource)"#;
const SHOP: QueryDatabase<'static> = QueryDatabase { name: "shop", is_default: true };
const CALL: &str = r#"(principal, action == Action::"call", resource)"#;

#[test]
fn a_refusal_names_the_rule_and_the_names_that_matched() {
    let mut join = select(&["shop.customers", "shop.orders"]);
    join.columns = ["shop.customers.card", "shop.orders.id"].map(String::from).into();
    join.functions = ["count", "pg_sleep"].map(String::from).into();
    let refusal_text = |text: &str| query(&rules(&[text]), join.clone()).unwrap_err().message_with_remedy();
    assert_eq!(
        refusal_text(&format!(r#"permit {QUERY} when {{ ["shop.orders"].containsAll(context.tables) }};"#)),
        "no policy permits this `select` with shop.customers: ask an admin for a `permit` of the action `query`; \
         see `revolve policy schema`"
    );
    assert_eq!(
        refusal_text(&format!(
            r#"@remedy("leave it out") forbid {QUERY} when {{ context.columns.contains("shop.customers.card") }};"#
        )),
        "policy `p0` forbids this `select` with shop.customers.card: leave it out"
    );
    assert_eq!(
        refusal_text(&format!(r#"forbid {QUERY} when {{ context.functions.contains("pg_sleep") }};"#)),
        "policy `p0` forbids this `select` with pg_sleep: an admin can read the rule with `revolve policy get p0`"
    );
    assert!(refusal_text(&format!("forbid {QUERY};")).contains("`select` with shop.customers, shop.orders:"));
}

#[test]
fn policies_see_the_caller_its_identity_and_the_request() {
    let rules = rules(&[
        r#"permit (principal == Identity::"agent", action == Action::"request", resource == Target::"db")
        when { principal.environment == "production" && resource.provider == "postgres" && context.gate == "gate-1"
            && context.listener == "shop" && context.task == "nightly" && context.step == "read" && context.role == "reader"
            && context.onBehalfOf == "ann" && context.proof == "token" && context.by == "agent"
            && context.address.isLoopback() && context.method == "GET" && context.path like "/orders/*" };"#,
    ]);
    let http =
        |method, path| rules.authorize(1, &caller(), &GateRequest::Http { method, path }, false, NIGHT_MS);
    assert_eq!(http("GET", "/orders/7"), Ok(()));
    assert_eq!(
        http("DELETE", "/orders/7").unwrap_err().message,
        "no policy permits this `DELETE` of /orders/7"
    );
    let long = format!("/\n{}", "ä".repeat(9_000));
    let message = http("GET", &long).unwrap_err().message;
    assert!(message.len() < 300 && !message.contains('\n'), "{message}");
}

#[test]
fn a_path_is_read_only_by_a_policy_that_can_apply_to_the_caller() {
    let scope = r#"(principal, action == Action::"request", resource)"#;
    for (effect, condition, expected) in [
        ("forbid", r#"unless { context.method == "GET" && context.path like "/a/*" }"#, true),
        ("permit", r#"when { context.listener == "shop" && context.path == "/a" }"#, true),
        ("forbid", r#"when { context.weekday == "sunday" && context.path == "/a" }"#, true),
        ("forbid", r#"when { context.listener == "other" && context.path == "/a" }"#, false),
        ("forbid", r#"when { context.method == "DELETE" }"#, false),
    ] {
        let rules = rules(&[&format!("{effect} {scope} {condition};")]);
        assert_eq!(
            rules.reads_any_attribute(1, &caller(), Action::Request, &["path"]),
            expected,
            "{condition}"
        );
    }
}

#[test]
fn opaque_sql_needs_its_own_permit_and_forbids_still_apply() {
    let opaque = |tables| AnalyzedStatement { opaque: Some("it runs code".into()), ..select(tables) };
    let (application, code) = (Caller { proof: "password".into(), ..caller() }, Arc::new(opaque(&[])));
    assert_eq!(
        rules(&[]).authorize(1, &application, &GateRequest::Query(&code, SHOP), false, NIGHT_MS),
        Ok(())
    );
    assert!(query(&rules(&[]), opaque(&[])).unwrap_err().message.starts_with("no policy permits SQL"));
    let forbid = format!(r#"forbid {QUERY} when {{ context.tables.contains("shop.customers") }};"#);
    let refusal = query(&rules(&[&forbid]), opaque(&[])).unwrap_err();
    assert!(refusal.remedy.starts_with("it runs code; ask an admin for a `permit` of the action `execute`"));

    let permit = r#"permit (principal, action == Action::"execute", resource);"#;
    let rules = rules(&[&forbid, permit, &format!("permit {QUERY} when {{ false }};")]);
    assert_eq!(query(&rules, opaque(&[])), Ok(()));
    assert!(query(&rules, opaque(&["shop.customers"])).unwrap_err().message.contains("`p0`"));
}

#[test]
fn a_cached_decision_is_valid_for_one_session_and_one_second() {
    let text = format!(
        r#"forbid {QUERY} when {{ context.task == "other" || context.now.toTime() >= duration("3h1s") }};"#
    );
    let (rules, statement) = (rules(&[&text]), Arc::new(select(&[])));
    let is_allowed = |session, caller: &Caller, now_ms| {
        rules.authorize(session, caller, &GateRequest::Query(&statement, SHOP), false, now_ms).is_ok()
    };
    assert!(is_allowed(1, &caller(), NIGHT_MS + 999));
    assert!(!is_allowed(2, &Caller { task: "other".into(), ..caller() }, NIGHT_MS + 999));
    assert!(!is_allowed(1, &caller(), NIGHT_MS + 1_000));
}

#[test]
fn a_call_needs_approval_only_if_approval_would_allow_it() {
    let rules = rules(&[
        &format!(r#"forbid {CALL} when {{ context.tool == "sql" }} unless {{ context.approved }};"#),
        &format!(r#"forbid {QUERY} when {{ context.tables.contains("shop.customers") }};"#),
        &format!(
            r#"forbid {QUERY} when {{ context.tables.contains("shop.refunds") }} unless {{ context.approved }};"#
        ),
    ]);
    let call = |name, table, approved| {
        let sql = [Arc::new(select(&[table]))];
        let request = GateRequest::Mcp {
            method: "tools/call",
            name,
            arguments: &BTreeMap::new(),
            sql: &sql,
            database: "shop",
        };
        rules
            .authorize(1, &caller(), &request, approved, NIGHT_MS)
            .map_err(|refusal| (refusal.cause, refusal.message))
    };
    let approval_message = "policy `p0` forbids this `tools/call sql` unless a person approves it";
    assert_eq!(
        call("sql", "shop.orders", false),
        Err((RefusalCause::NeedsApproval, approval_message.to_owned()))
    );
    assert_eq!(call("sql", "shop.orders", true), Ok(()));
    let forbidden_message = "policy `p1` forbids this `select` with shop.customers";
    assert_eq!(
        call("sql", "shop.customers", false),
        Err((RefusalCause::Forbidden, forbidden_message.to_owned()))
    );
    assert_eq!(call("other", "shop.refunds", false).unwrap_err().0, RefusalCause::NeedsApproval);
    assert_eq!(query(&rules, select(&["shop.refunds"])).unwrap_err().cause, RefusalCause::Forbidden);
}

#[test]
fn a_tool_is_listed_if_arguments_or_an_approval_would_allow_it() {
    let rules = rules(&[
        &format!(
            r#"permit {CALL} when {{ context.tool == "search" && context.arguments.getTag("country") == "DE" }};"#
        ),
        &format!(r#"permit {CALL} when {{ context.tool == "refund" && context.approved }};"#),
    ]);
    let listed =
        ["search", "refund", "drop"].map(|tool| rules.may_list(&caller(), "tools/call", tool, NIGHT_MS));
    assert_eq!(listed, [true, true, false]);
    let request = GateRequest::Mcp {
        method: "tools/call",
        name: "search",
        arguments: &BTreeMap::new(),
        sql: &[],
        database: "",
    };
    let refusal = rules.authorize(1, &caller(), &request, false, NIGHT_MS).unwrap_err();
    assert_eq!(refusal.message, "no policy permits this `tools/call search` without the argument `country`");
}

#[test]
fn a_request_that_cannot_be_evaluated_is_refused() {
    let unreadable = rules(&[r#"forbid (principal, action == Action::"of-a-newer-node", resource);"#]);
    assert!(query(&unreadable, select(&[])).unwrap_err().message.contains("p0"));
    assert!(!unreadable.may_list(&caller(), "tools/call", "search", NIGHT_MS));

    let overflow = format!(
        r#"forbid {QUERY} when {{ context.now.offset(duration("9223372036854775807ms")) < context.now }};"#
    );
    assert!(query(&rules(&[&overflow]), select(&[])).unwrap_err().message.contains("p0"));

    let known = rules(&[&format!(r#"forbid {QUERY} when {{ principal.risk == "high" }};"#)]);
    assert_eq!(query(&known, select(&[])), Ok(()));
    let unknown = AccessRules::new(Arc::clone(known.policies()), BTreeMap::new());
    assert_eq!(query(&unknown, select(&[])).unwrap_err().cause, RefusalCause::Unavailable);

    let locked = [("agent".to_owned(), v1::GateIdentity { locked: true, ..Default::default() })];
    let locked = AccessRules::new(Arc::clone(rules(&[]).policies()), locked.into());
    assert_eq!(query(&locked, select(&[])).unwrap_err().cause, RefusalCause::Ended);
}

#[test]
fn sql_is_analyzed_only_as_thoroughly_as_the_callers_rules_need() {
    let application = Caller { proof: "password".into(), listener: "orders".into(), ..caller() };
    let for_agents = format!(
        r#"forbid {QUERY} when {{ context.listener == "shop" }} unless {{ context.writes.isEmpty() }};"#
    );
    let for_all = format!("forbid {QUERY} unless {{ context.writes.isEmpty() }};");
    for (text, expected) in [
        (format!("forbid {CALL};"), [SqlDepth::Stripped, SqlDepth::Parsed]),
        (r#"permit (principal, action == Action::"execute", resource);"#.into(), [SqlDepth::Stripped; 2]),
        (for_agents, [SqlDepth::Stripped, SqlDepth::Resolved]),
        (for_all, [SqlDepth::Resolved; 2]),
    ] {
        let rules = rules(&[&text]);
        assert_eq!([rules.sql_depth(2, &application), rules.sql_depth(1, &caller())], expected, "{text}");
        for depth in [SqlDepth::Stripped, SqlDepth::Parsed, SqlDepth::Resolved] {
            assert_eq!(
                query(&rules, AnalyzedStatement { depth, ..select(&[]) }).is_ok(),
                depth >= expected[1],
                "{text}"
            );
        }
    }
}

#[test]
fn a_refusal_names_another_database_but_no_names_from_unparsed_sql() {
    let execute = r#"permit (principal, action == Action::"execute", resource);"#;
    let rules = rules(&[
        &format!(r#"forbid {QUERY} unless {{ ["shop.orders"].containsAll(context.tables) }};"#),
        execute,
    ]);
    let orders = Arc::new(select(&["shop.orders"]));
    let request = GateRequest::Query(&orders, QueryDatabase { name: "globex", is_default: false });
    let refusal = rules.authorize(1, &caller(), &request, false, NIGHT_MS).unwrap_err();
    assert_eq!(refusal.message, "policy `p0` forbids this `select` with shop.orders in database `globex`");
    assert!(refusal.remedy.contains("`context.database`"), "{refusal:?}");

    let broken = AnalyzedStatement {
        text: "SELECT…".into(),
        opaque: Some("grammar".into()),
        ..select(&["?.hunter2"])
    };
    assert_eq!(query(&rules, broken).unwrap_err().message, "policy `p0` forbids this `select`");
}

/// The policies are called `p0`, `p1` and so on.
fn rules(texts: &[&str]) -> AccessRules {
    let texts = texts.iter().enumerate().map(|(number, text)| (format!("p{number}"), (*text).to_owned()));
    let attributes = [("environment", "production"), ("ofANewerNode", "x")]
        .map(|(name, value)| (name.into(), value.into()));
    let identity = v1::GateIdentity { name: "agent".into(), attributes: attributes.into(), locked: false };
    AccessRules::new(Arc::new(GatePolicies::parse(&texts.collect())), [("agent".to_owned(), identity)].into())
}

fn caller() -> Caller {
    Caller {
        identity: "agent".into(),
        task: "nightly".into(),
        root_task: None,
        step: "read".into(),
        on_behalf_of: "ann".into(),
        proof: "token".into(),
        address: Ipv4Addr::LOCALHOST.into(),
        gate: "gate-1".into(),
        listener: "shop".into(),
        target: "db".into(),
        provider: "postgres".into(),
        role: "reader".into(),
        lease: String::new(),
    }
}

fn select(tables: &[&str]) -> AnalyzedStatement {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let tables = tables.iter().map(|table| (*table).to_owned()).collect();
    AnalyzedStatement {
        id: NEXT.fetch_add(1, Ordering::Relaxed),
        kinds: ["select"].into(),
        tables,
        ..AnalyzedStatement::default()
    }
}

fn query(rules: &AccessRules, statement: AnalyzedStatement) -> Result<(), Refusal> {
    rules.authorize(1, &caller(), &GateRequest::Query(&Arc::new(statement), SHOP), false, NIGHT_MS)
}
