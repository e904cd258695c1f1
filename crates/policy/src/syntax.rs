//! Inspects and rewrites statements in Cedar's JSON form (docs.cedarpolicy.com/policies/json-format.html).

use std::collections::BTreeMap;

use cedar_policy::{Effect, EntityUid, Policy, PolicySet};
use serde_json::{Value, json};

use super::{Action, PolicyError, speaks_of, sql_names::SqlView};

const OF_SQL: [&str; 5] = ["statements", "tables", "writes", "columns", "functions"];
/// The attributes that feature level 3 added, apart from the SQL attributes.
const OF_THIRD_LEVEL: [&str; 10] =
    ["groups", "address", "gate", "listener", "approved", "method", "path", "server", "tool", "arguments"];
/// The attributes that vary between the queries of one caller, apart from the SQL attributes.
const OF_ONE_REQUEST: [&str; 4] = ["now", "weekday", "approved", "database"];
/// The attributes that describe an HTTP request or an MCP call.
const OF_HTTP_AND_MCP: [&str; 4] = ["method", "path", "tool", "arguments"];

/// Facts and derived policy sets that a gate needs, computed once for all policies.
pub(crate) struct Outline {
    pub(crate) reads_time: bool,
    /// Some statement names `query` or reads its fields, so opaque SQL could bypass it.
    pub(crate) reads_sql: bool,
    /// The statements for `call`, with every test of an argument resolved in the caller's favour.
    pub(crate) lenient: PolicySet,
    /// The statements for SQL, with every test of a per-query attribute resolved against the caller.
    pub(crate) strict: PolicySet,
    /// The statements for `query`, grouped by which part of a query they see.
    pub(crate) by_view: BTreeMap<SqlView, PolicySet>,
    /// For each HTTP or MCP attribute, the statements that read it. They are rewritten as permits that match if the
    /// original could match some request.
    pub(crate) readers: BTreeMap<&'static str, PolicySet>,
}

impl Outline {
    pub(crate) fn of(set: &PolicySet) -> Result<Self, PolicyError> {
        let mut outline = Self {
            reads_time: false,
            reads_sql: false,
            lenient: PolicySet::new(),
            strict: PolicySet::new(),
            by_view: BTreeMap::new(),
            readers: BTreeMap::new(),
        };
        let add = |set: &mut PolicySet, policy| set.add(policy).map_err(|error| PolicyError::new(&error));
        let varying = [&OF_SQL[..], &OF_ONE_REQUEST[..]].concat();
        let is_query =
            |uid: &EntityUid| uid.type_name().basename() == "Action" && uid.id().unescaped() == "query";
        for policy in set.policies() {
            let json = to_json(policy)?;
            let is_at_gate = [Action::Query, Action::Execute, Action::Request, Action::Call];
            let is_at_gate = is_at_gate.into_iter().any(|action| speaks_of(policy, action));
            outline.reads_time |= is_at_gate && reads(&json, &["now", "weekday"]);
            outline.reads_sql |= reads(&json, &OF_SQL) || policy.entity_literals().iter().any(is_query);
            if speaks_of(policy, Action::Query) {
                let view = SqlView::new(&strings(&json["conditions"]), reads(&json, &["database"]));
                add(outline.by_view.entry(view).or_default(), policy.clone())?;
            }
            let is_permit = policy.effect() == Effect::Permit;
            if speaks_of(policy, Action::Query) || speaks_of(policy, Action::Execute) {
                add(&mut outline.strict, without_attributes(policy, json.clone(), &varying, !is_permit)?)?;
            }
            for attribute in OF_HTTP_AND_MCP.into_iter().filter(|attribute| reads(&json, &[attribute])) {
                let (mut permit, unknown) = (json.clone(), [OF_HTTP_AND_MCP, OF_ONE_REQUEST].concat());
                permit["effect"] = "permit".into();
                add(
                    outline.readers.entry(attribute).or_default(),
                    without_attributes(policy, permit, &unknown, true)?,
                )?;
            }
            if speaks_of(policy, Action::Call) {
                add(&mut outline.lenient, without_attributes(policy, json, &["arguments"], is_permit)?)?;
            }
        }
        Ok(outline)
    }
}

/// Detects statements that pass the level 2 schema but that a level 2 node evaluates differently, such as
/// `context has gate`.
pub(crate) fn uses_third_level(policy: &Policy) -> bool {
    let is_ip = |node: &Value| node.get("ip").is_some();
    policy
        .to_json()
        .is_ok_and(|json| reads(&json, &OF_THIRD_LEVEL) || reads(&json, &OF_SQL) || any(&json, &is_ip))
}

pub(crate) fn uses_fourth_level(policy: &Policy) -> bool {
    policy.to_json().is_ok_and(|json| reads(&json, &["database"]))
}

/// Guards each `getTag` on the arguments with `hasTag`, as the validator requires. The result is used only for
/// validation; evaluation handles missing arguments itself.
pub(crate) fn with_guarded_arguments(policy: &Policy) -> Result<Policy, PolicyError> {
    if !policy.to_string().contains("getTag") {
        return Ok(policy.clone());
    }
    let mut json = to_json(policy)?;
    guard(&mut json);
    from_json(policy, json)
}

fn guard(node: &mut Value) {
    match node {
        Value::Object(fields) => fields.values_mut().for_each(guard),
        Value::Array(items) => items.iter_mut().for_each(guard),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    let arguments = || json!({ ".": { "left": { "Var": "context" }, "attr": "arguments" } });
    if let Some(operands) = node.get("getTag").filter(|operands| operands["left"] == arguments()) {
        let text = json!({ "Value": "" });
        *node = json!({ "if-then-else": { "if": { "hasTag": operands }, "then": text, "else": text } });
    }
}

/// Returns the statement with every test of the `unknown` attributes resolved towards matching if `should_match` is
/// set, and against matching otherwise.
fn without_attributes(
    policy: &Policy,
    mut json: Value,
    unknown: &[&str],
    should_match: bool,
) -> Result<Policy, PolicyError> {
    if !reads(&json, unknown) {
        return Ok(policy.clone());
    }
    for clause in json["conditions"].as_array_mut().into_iter().flatten() {
        let is_when = clause["kind"] == "when";
        clause["body"] = leaning(&clause["body"], unknown, should_match == is_when);
    }
    from_json(policy, json)
}

/// Rewrites `condition` without the `unknown` attributes. The result evaluates to `outcome` whenever some values of
/// those attributes would make `condition` do so.
fn leaning(condition: &Value, unknown: &[&str], outcome: bool) -> Value {
    let rewrite = |part: &Value| leaning(part, unknown, outcome);
    let join = |operator: &str, left: &Value, right: &Value| json!({ operator: { "left": rewrite(left), "right": rewrite(right) } });
    if !reads(condition, unknown) {
        return condition.clone();
    }
    if let Some(operands) = condition.get("!") {
        return json!({ "!": { "arg": leaning(&operands["arg"], unknown, !outcome) } });
    }
    if let Some((operator, operands)) = ["&&", "||"].into_iter().find_map(|it| Some((it, condition.get(it)?)))
    {
        return join(operator, &operands["left"], &operands["right"]);
    }
    let Some(parts) = condition.get("if-then-else") else { return json!({ "Value": outcome }) };
    if reads(&parts["if"], unknown) {
        return join(if outcome { "||" } else { "&&" }, &parts["then"], &parts["else"]);
    }
    let (then, otherwise) = (rewrite(&parts["then"]), rewrite(&parts["else"]));
    json!({ "if-then-else": { "if": parts["if"], "then": then, "else": otherwise } })
}

/// Whether one of the attributes is read or tested with `has`.
fn reads(json: &Value, attributes: &[&str]) -> bool {
    let is_listed = |name: &Value| name.as_str().is_some_and(|name| attributes.contains(&name));
    let is_read = |node: &Value| {
        node.get("attr")
            .is_some_and(|it| is_listed(it) || it.as_array().is_some_and(|path| path.iter().any(is_listed)))
    };
    any(json, &is_read)
}

fn strings(node: &Value) -> Vec<&str> {
    match node {
        Value::String(text) => vec![text],
        Value::Object(fields) => fields.values().flat_map(strings).collect(),
        Value::Array(items) => items.iter().flat_map(strings).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

fn any(node: &Value, predicate: &dyn Fn(&Value) -> bool) -> bool {
    match node {
        Value::Object(fields) => predicate(node) || fields.values().any(|it| any(it, predicate)),
        Value::Array(items) => items.iter().any(|it| any(it, predicate)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}

pub(crate) fn to_json(policy: &Policy) -> Result<Value, PolicyError> {
    policy.to_json().map_err(|error| PolicyError::new(&error))
}

fn from_json(original: &Policy, json: Value) -> Result<Policy, PolicyError> {
    Policy::from_json(Some(original.id().clone()), json).map_err(|error| PolicyError::new(&error))
}
