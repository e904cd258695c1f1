//! Evaluates one request, and says which statements decide it.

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
    /// Names the policies that allow it; empty where none has to.
    Allowed {
        by: String,
    },
    Denied(Denial),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Denial {
    /// Such as `night`, or `night#2` for its second statement. Empty if it is denied because no `permit` matches.
    pub forbidden_by: Vec<String>,
    /// What their authors advise instead, by `@remedy("…")`.
    pub remedy: Option<String>,
    /// An argument that a policy reads and the call lacks.
    pub lacking: Option<String>,
    /// The same query would be allowed in the target's database.
    pub is_for_other_database: bool,
}

/// The statements that match a request. If a `forbid` does, the permits may be incomplete.
#[derive(Default)]
struct Matches {
    permits: BTreeSet<PolicyId>,
    forbids: BTreeSet<PolicyId>,
    /// The arguments that statements read and the call lacks, each with whether the statement is a `permit`.
    lacking: Vec<(bool, String)>,
}

impl Denial {
    /// The subject and the verb of a sentence, such as "policy `night` forbids".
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
    pub fn rule(&self, question: &PolicyRequest) -> Result<Ruling, PolicyError> {
        if question.action != Action::Query || !SqlView::matters(&question.context) {
            return self.decide(question, self.matches(&self.set, question)?);
        }
        let views = &self.outline()?.by_view;
        let mut all = Matches::default();
        for (view, set) in views {
            let Matches { permits, forbids, .. } = self.matches(set, &view.without_catalogs(question))?;
            all.permits.extend(permits);
            all.forbids.extend(forbids);
        }
        if question.context.other_database && self.is_allowed(question, &all)? {
            // A statement has to allow the tables under both names, so that it opens no other database and still guards them all.
            let qualified = with_qualified_names(question);
            for (_, set) in views.iter().filter(|(view, _)| !view.reads_database) {
                let Matches { permits, forbids, .. } = self.matches(set, &qualified)?;
                all.permits.retain(|id| set.policy(id).is_none() || permits.contains(id));
                all.forbids.extend(forbids);
            }
            if !self.is_allowed(question, &all)? {
                return Ok(Ruling::Denied(Denial { is_for_other_database: true, ..self.denial(all) }));
            }
        }
        self.decide(question, all)
    }

    /// For `query` and `execute`: false only if this caller is allowed any SQL, in any database and at any time.
    pub fn may_deny_sql(&self, question: &PolicyRequest) -> Result<bool, PolicyError> {
        Ok(!self.is_allowed(question, &self.matches(&self.outline()?.strict, question)?)?)
    }

    /// For `request` and `call`: which of `method`, `path`, `tool` and `arguments` a statement reads that can apply to this caller.
    pub fn attributes_read(&self, question: &PolicyRequest) -> Result<Vec<&'static str>, PolicyError> {
        let mut attributes = Vec::new();
        for (attribute, readers) in &self.outline()?.readers {
            let response = self.evaluate(readers, question)?;
            if response.decision() == Decision::Allow || response.diagnostics().errors().next().is_some() {
                attributes.push(*attribute);
            }
        }
        Ok(attributes)
    }

    /// False only if a call is denied whatever its arguments are.
    pub fn may_allow(&self, question: &PolicyRequest) -> Result<bool, PolicyError> {
        let response = self.evaluate(&self.outline()?.lenient, question)?;
        let is_forbidden = response.diagnostics().reason().next().is_some();
        // Real arguments may keep the evaluation from getting as far as an error.
        let is_unsure = response.diagnostics().errors().next().is_some();
        Ok(response.decision() == Decision::Allow
            || !is_forbidden && (is_unsure || !self.permitted.contains(&question.action)))
    }

    fn matches(&self, set: &PolicySet, question: &PolicyRequest) -> Result<Matches, PolicyError> {
        let response = self.evaluate(set, question)?;
        let mut found = Matches::default();
        let decisive =
            if response.decision() == Decision::Allow { &mut found.permits } else { &mut found.forbids };
        decisive.extend(response.diagnostics().reason().cloned());
        // Cedar skips a statement that fails. For a `forbid` that would let a caller pass by leaving an argument out.
        for error in response.diagnostics().errors() {
            let AuthorizationError::PolicyEvaluationError(failed) = error;
            let argument = lacking_argument(failed.inner()).ok_or_else(|| PolicyError::new(error))?;
            let id = failed.policy_id();
            let is_permit = set.policy(id).is_some_and(|it| it.effect() == Effect::Permit);
            if !is_permit {
                found.forbids.insert(id.clone());
            }
            found.lacking.push((is_permit, argument));
        }
        Ok(found)
    }

    fn decide(&self, question: &PolicyRequest, matches: Matches) -> Result<Ruling, PolicyError> {
        Ok(if self.is_allowed(question, &matches)? {
            Ruling::Allowed { by: named(&texts(&matches.permits)) }
        } else {
            Ruling::Denied(self.denial(matches))
        })
    }

    fn is_allowed(&self, question: &PolicyRequest, matches: &Matches) -> Result<bool, PolicyError> {
        let Matches { permits, forbids, .. } = matches;
        let is_permitted = if question.action == Action::Execute && self.needs_execute_permit(question)? {
            permits.iter().any(|id| self.set.policy(id).is_some_and(|it| names(it, Action::Execute)))
        } else {
            !permits.is_empty() || !self.permitted.contains(&question.action)
        };
        Ok(is_permitted && forbids.is_empty())
    }

    /// By opaque SQL an agent could give its login a password that it knows, and any caller could get around a rule on `query`.
    fn needs_execute_permit(&self, question: &PolicyRequest) -> Result<bool, PolicyError> {
        Ok(question.context.proof != PASSWORD_PROOF
            || self.outline()?.reads_sql
                && self.may_deny_sql(&PolicyRequest { action: Action::Query, ..question.clone() })?)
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

    fn evaluate(&self, set: &PolicySet, question: &PolicyRequest) -> Result<Response, PolicyError> {
        let refused = |error: &dyn std::error::Error| PolicyError::new(error);
        let action = uid("Action", question.action.as_str())?;
        let principal = self.entity(&question.principal)?;
        let resource = self.entity(&question.resource)?;
        let context = Context::from_json_value(question.context(), Some((&self.schema, &action)))
            .map_err(|error| refused(&error))?;
        let request = Request::new(principal.uid(), action, resource.uid(), context, Some(&self.schema))
            .map_err(|error| refused(&error))?;
        let arguments = (question.action == Action::Call).then(|| arguments(question)).transpose()?;
        let entities =
            Entities::from_entities([principal, resource].into_iter().chain(arguments), Some(&self.schema))
                .map_err(|error| refused(&error))?;
        Ok(self.authorizer.is_authorized(&request, set, &entities))
    }

    fn entity(&self, thing: &PolicyEntity) -> Result<Entity, PolicyError> {
        let uid = json!({ "type": thing.kind.as_str(), "id": thing.name });
        let entity = json!({ "uid": uid, "attrs": thing.attributes(), "parents": [] });
        Entity::from_json_value(entity, Some(&self.schema)).map_err(|error| PolicyError::new(&error))
    }
}

fn arguments(question: &PolicyRequest) -> Result<Entity, PolicyError> {
    let tags = question.context.arguments.iter();
    let tags = tags.map(|(path, value)| (path.clone(), RestrictedExpression::new_string(value.clone())));
    Entity::new_with_tags(uid(ARGUMENTS, "")?, [], [], tags).map_err(|error| PolicyError::new(&error))
}

/// Cedar gives the name of the tag only in its text. Should that change, the error denies as every other does.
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
