//! Evaluates one request and reports which statements decided it.

use std::collections::BTreeSet;

use cedar_policy::{
    AuthorizationError, Context, Decision, Effect, Entities, Entity, EntityUid, EvaluationError, PolicyId,
    PolicySet, Request, Response, RestrictedExpression,
};
use serde_json::json;

use super::{
    Action, OTHER_DATABASE_REMEDY, PASSWORD_PROOF, Policies, PolicyEntity, PolicyError, PolicyRequest, names,
    request::ARGUMENTS,
    sql_names::{SqlView, with_qualified_names},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ruling {
    /// Names the policies that allow the request. Empty if no `permit` is required.
    Allowed {
        by: String,
    },
    Denied(Denial),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Denial {
    /// The matching `forbid` statements, such as `night`, or `night#2` for that policy's second statement. Empty if
    /// the request is denied because no `permit` matches.
    pub forbidden_by: Vec<String>,
    /// The advice from the `@remedy("…")` annotation of one of those statements.
    pub remedy: Option<String>,
    /// An argument that a policy reads and that is missing from the call.
    pub lacking: Option<String>,
    /// The same query would be allowed in the target's database.
    pub is_for_other_database: bool,
}

/// The statements that match a request. If a `forbid` matches, `permits` may be incomplete.
#[derive(Default)]
struct Matches {
    permits: BTreeSet<PolicyId>,
    forbids: BTreeSet<PolicyId>,
    /// The missing arguments that statements read, each with whether the statement is a `permit`.
    lacking: Vec<(bool, String)>,
}

impl Denial {
    /// Returns the start of the denial message, such as "policy `night` forbids".
    #[must_use]
    pub fn rule(&self) -> String {
        match self.forbidden_by.len() {
            0 => "no policy permits".to_owned(),
            1 => format!("{} forbids", named(&self.forbidden_by)),
            _ => format!("{} forbid", named(&self.forbidden_by)),
        }
    }

    pub(crate) fn why(&self, action: Action) -> String {
        let verb =
            if self.forbidden_by.is_empty() { format!("to {} ", action.as_str()) } else { String::new() };
        let lacking = self.lacking.as_ref().map(|name| format!(" without the argument `{name}`"));
        let remedy =
            if self.is_for_other_database { Some(OTHER_DATABASE_REMEDY) } else { self.remedy.as_deref() };
        let remedy = remedy.map(|remedy| format!(": {remedy}"));
        format!("{} {verb}it{}{}", self.rule(), lacking.unwrap_or_default(), remedy.unwrap_or_default())
    }
}

impl Policies {
    /// Fails if the request does not fit the schema or cannot be evaluated.
    pub fn rule(&self, request: &PolicyRequest) -> Result<Ruling, PolicyError> {
        if request.action != Action::Query || !SqlView::matters(&request.context) {
            return self.decide(request, self.matches(&self.set, request)?);
        }
        let views = &self.outline()?.by_view;
        let mut all = Matches::default();
        for (view, set) in views {
            let Matches { permits, forbids, .. } = self.matches(set, &view.without_catalogs(request))?;
            all.permits.extend(permits);
            all.forbids.extend(forbids);
        }
        if request.context.other_database && self.is_allowed(request, &all)? {
            // A statement must allow the tables under both their plain and their qualified names. A `permit` then does
            // not open up other databases, while a `forbid` still covers all of them.
            let qualified = with_qualified_names(request);
            for (_, set) in views.iter().filter(|(view, _)| !view.reads_database) {
                let Matches { permits, forbids, .. } = self.matches(set, &qualified)?;
                all.permits.retain(|id| set.policy(id).is_none() || permits.contains(id));
                all.forbids.extend(forbids);
            }
            if !self.is_allowed(request, &all)? {
                return Ok(Ruling::Denied(Denial { is_for_other_database: true, ..self.denial(all) }));
            }
        }
        self.decide(request, all)
    }

    /// For `query` and `execute`: returns false only if this caller may run any SQL, in any database and at any time.
    pub fn may_deny_sql(&self, request: &PolicyRequest) -> Result<bool, PolicyError> {
        Ok(!self.is_allowed(request, &self.matches(&self.outline()?.strict, request)?)?)
    }

    /// For `request` and `call`: returns which of `method`, `path`, `tool` and `arguments` are read by statements that
    /// can apply to this caller.
    pub fn attributes_read(&self, request: &PolicyRequest) -> Result<Vec<&'static str>, PolicyError> {
        let mut attributes = Vec::new();
        for (attribute, readers) in &self.outline()?.readers {
            let response = self.evaluate(readers, request)?;
            if response.decision() == Decision::Allow || response.diagnostics().errors().next().is_some() {
                attributes.push(*attribute);
            }
        }
        Ok(attributes)
    }

    /// Returns false only if the call is denied for all possible arguments.
    pub fn may_allow(&self, request: &PolicyRequest) -> Result<bool, PolicyError> {
        let response = self.evaluate(&self.outline()?.lenient, request)?;
        let is_forbidden = response.diagnostics().reason().next().is_some();
        // With real arguments, evaluation might short-circuit before it reaches the error.
        let is_unsure = response.diagnostics().errors().next().is_some();
        Ok(response.decision() == Decision::Allow
            || !is_forbidden && (is_unsure || !self.permitted.contains(&request.action)))
    }

    fn matches(&self, set: &PolicySet, request: &PolicyRequest) -> Result<Matches, PolicyError> {
        let response = self.evaluate(set, request)?;
        let mut matches = Matches::default();
        let decisive =
            if response.decision() == Decision::Allow { &mut matches.permits } else { &mut matches.forbids };
        decisive.extend(response.diagnostics().reason().cloned());
        // Cedar skips a statement that fails. For a `forbid`, that would let a caller pass by omitting an argument.
        for error in response.diagnostics().errors() {
            let AuthorizationError::PolicyEvaluationError(failed) = error;
            let argument = lacking_argument(failed.inner()).ok_or_else(|| PolicyError::new(error))?;
            let id = failed.policy_id();
            let is_permit = set.policy(id).is_some_and(|it| it.effect() == Effect::Permit);
            if !is_permit {
                matches.forbids.insert(id.clone());
            }
            matches.lacking.push((is_permit, argument));
        }
        Ok(matches)
    }

    fn decide(&self, request: &PolicyRequest, matches: Matches) -> Result<Ruling, PolicyError> {
        Ok(if self.is_allowed(request, &matches)? {
            Ruling::Allowed { by: named(&texts(&matches.permits)) }
        } else {
            Ruling::Denied(self.denial(matches))
        })
    }

    fn is_allowed(&self, request: &PolicyRequest, matches: &Matches) -> Result<bool, PolicyError> {
        let Matches { permits, forbids, .. } = matches;
        let is_permitted = if request.action == Action::Execute && self.needs_execute_permit(request)? {
            permits.iter().any(|id| self.set.policy(id).is_some_and(|it| names(it, Action::Execute)))
        } else {
            !permits.is_empty() || !self.permitted.contains(&request.action)
        };
        Ok(is_permitted && forbids.is_empty())
    }

    /// Whether opaque SQL needs a `permit` that names `execute`. With such SQL, an agent could set its login's
    /// password to one it knows, and any caller could bypass a rule on `query`.
    fn needs_execute_permit(&self, request: &PolicyRequest) -> Result<bool, PolicyError> {
        Ok(request.context.proof != PASSWORD_PROOF
            || self.outline()?.reads_sql
                && self.may_deny_sql(&PolicyRequest { action: Action::Query, ..request.clone() })?)
    }

    fn denial(&self, Matches { forbids, lacking, .. }: Matches) -> Denial {
        let lacking = lacking.into_iter().filter(|(is_permit, _)| *is_permit == forbids.is_empty());
        Denial {
            forbidden_by: texts(&forbids),
            remedy: forbids.iter().find_map(|id| self.set.annotation(id, "remedy")).map(str::to_owned),
            lacking: lacking.map(|(_, argument)| argument).min(),
            is_for_other_database: false,
        }
    }

    fn evaluate(&self, set: &PolicySet, request: &PolicyRequest) -> Result<Response, PolicyError> {
        let to_error = |error: &dyn std::error::Error| PolicyError::new(error);
        let action = uid("Action", request.action.as_str())?;
        let principal = self.entity(&request.principal)?;
        let resource = self.entity(&request.resource)?;
        let context = Context::from_json_value(request.context(), Some((&self.schema, &action)))
            .map_err(|error| to_error(&error))?;
        let cedar_request =
            Request::new(principal.uid(), action, resource.uid(), context, Some(&self.schema))
                .map_err(|error| to_error(&error))?;
        let arguments = (request.action == Action::Call).then(|| arguments(request)).transpose()?;
        let entities =
            Entities::from_entities([principal, resource].into_iter().chain(arguments), Some(&self.schema))
                .map_err(|error| to_error(&error))?;
        Ok(self.authorizer.is_authorized(&cedar_request, set, &entities))
    }

    fn entity(&self, source: &PolicyEntity) -> Result<Entity, PolicyError> {
        let uid = json!({ "type": source.kind.as_str(), "id": source.name });
        let entity = json!({ "uid": uid, "attrs": source.attributes(), "parents": [] });
        Entity::from_json_value(entity, Some(&self.schema)).map_err(|error| PolicyError::new(&error))
    }
}

fn arguments(request: &PolicyRequest) -> Result<Entity, PolicyError> {
    let tags = request.context.arguments.iter();
    let tags = tags.map(|(path, value)| (path.clone(), RestrictedExpression::new_string(value.clone())));
    Entity::new_with_tags(uid(ARGUMENTS, "")?, [], [], tags).map_err(|error| PolicyError::new(&error))
}

/// Cedar exposes the tag's name only in the error text. If that text changes, the error denies like any other.
fn lacking_argument(error: &EvaluationError) -> Option<String> {
    let text = matches!(error, EvaluationError::EntityAttrDoesNotExist(_)).then(|| error.to_string())?;
    let name = text.strip_prefix("`Arguments::\"\"` does not have the tag `")?.strip_suffix('`')?;
    Some(name.to_owned())
}

fn texts(ids: &BTreeSet<PolicyId>) -> Vec<String> {
    ids.iter().map(ToString::to_string).collect()
}

fn named(ids: &[String]) -> String {
    let names: Vec<String> = ids.iter().map(|id| format!("`{id}`")).collect();
    match names.len() {
        0 => String::new(),
        1 => format!("policy {}", names.join(", ")),
        _ => format!("policies {}", names.join(", ")),
    }
}

fn uid(kind: &str, id: &str) -> Result<EntityUid, PolicyError> {
    EntityUid::from_json(json!({ "type": kind, "id": id })).map_err(|error| PolicyError::new(&error))
}
