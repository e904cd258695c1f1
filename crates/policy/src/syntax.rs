//! Inspects and rewrites statements in Cedar's JSON form (docs.cedarpolicy.com/policies/json-format.html).

use std::collections::BTreeMap;

use cedar_policy::{Effect, EntityUid, Policy, PolicySet};
use serde_json::{Value, json};

use super::{Action, PolicyError, speaks_of, sql_names::SqlView};

const OF_SQL: [&str; 5] = ["statements", "tables", "writes", "columns", "functions"];
/// With those of SQL, the attributes that feature level 3 has added.
const OF_THIRD_LEVEL: [&str; 10] =
    ["groups", "address", "gate", "listener", "approved", "method", "path", "server", "tool", "arguments"];
/// With those of SQL, the attributes that differ between the statements of one caller.
const OF_ONE_REQUEST: [&str; 4] = ["now", "weekday", "approved", "database"];
/// The attributes that describe an HTTP request or an MCP call.
const OF_HTTP_AND_MCP: [&str; 4] = ["method", "path", "tool", "arguments"];

/// What a gate needs to know of the policies as a whole.
pub(crate) struct Outline {
    pub(crate) reads_time: bool,
    /// Some statement names `query` or reads its fields, and opaque SQL would get around it.
    pub(crate) reads_sql: bool,
    /// The statements on calls, with every test of an argument decided in favour of the caller.
    pub(crate) lenient: PolicySet,
    /// The statements on SQL, with every test of the request itself decided against the caller.
    pub(crate) strict: PolicySet,
    /// The statements on `query`, by what they see of it.
    pub(crate) by_view: BTreeMap<SqlView, PolicySet>,
    /// For each attribute of HTTP and MCP, the statements that read it, as permits that match if they could for some request.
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

/// Finds what the older schema lets pass and an older node decides otherwise, such as `context has gate`.
pub(crate) fn uses_third_level(policy: &Policy) -> bool {
    let is_ip = |node: &Value| node.get("ip").is_some();
    policy
        .to_json()
        .is_ok_and(|json| reads(&json, &OF_THIRD_LEVEL) || reads(&json, &OF_SQL) || any(&json, &is_ip))
}

pub(crate) fn uses_fourth_level(policy: &Policy) -> bool {
    policy.to_json().is_ok_and(|json| reads(&json, &["database"]))
}

/// For the validator alone, which wants a `hasTag` before each `getTag`. Evaluation deals with lacking arguments itself.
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

/// The statement with every test of the `unknown` attributes decided so that it matches, or so that it does not.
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

/// A condition without the `unknown` attributes that is `wanted` whenever some values of them make `condition` so.
fn leaning(condition: &Value, unknown: &[&str], wanted: bool) -> Value {
    let lean = |part: &Value| leaning(part, unknown, wanted);
    let join = |operator: &str, left: &Value, right: &Value| json!({ operator: { "left": lean(left), "right": lean(right) } });
    if !reads(condition, unknown) {
        return condition.clone();
    }
    if let Some(operands) = condition.get("!") {
        return json!({ "!": { "arg": leaning(&operands["arg"], unknown, !wanted) } });
    }
    if let Some((operator, operands)) = ["&&", "||"].into_iter().find_map(|it| Some((it, condition.get(it)?)))
    {
        return join(operator, &operands["left"], &operands["right"]);
    }
    let Some(parts) = condition.get("if-then-else") else { return json!({ "Value": wanted }) };
    if reads(&parts["if"], unknown) {
        return join(if wanted { "||" } else { "&&" }, &parts["then"], &parts["else"]);
    }
    let (then, otherwise) = (lean(&parts["then"]), lean(&parts["else"]));
    json!({ "if-then-else": { "if": parts["if"], "then": then, "else": otherwise } })
}

/// Whether one of the attributes is read or asked for with `has`.
fn reads(json: &Value, attributes: &[&str]) -> bool {
    let is_one = |name: &Value| name.as_str().is_some_and(|name| attributes.contains(&name));
    let is_read = |node: &Value| {
        node.get("attr")
            .is_some_and(|it| is_one(it) || it.as_array().is_some_and(|path| path.iter().any(is_one)))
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

fn any(node: &Value, is_it: &dyn Fn(&Value) -> bool) -> bool {
    match node {
        Value::Object(fields) => is_it(node) || fields.values().any(|it| any(it, is_it)),
        Value::Array(items) => items.iter().any(|it| any(it, is_it)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}

pub(crate) fn to_json(policy: &Policy) -> Result<Value, PolicyError> {
    policy.to_json().map_err(|error| PolicyError::new(&error))
}

fn from_json(like: &Policy, json: Value) -> Result<Policy, PolicyError> {
    Policy::from_json(Some(like.id().clone()), json).map_err(|error| PolicyError::new(&error))
}
