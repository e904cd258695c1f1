//! The rights of a recipe's keys: those that the service reports, those that the parameters declare, and those that the
//! next key gets.

use minijinja::{Value, value::Serde};
use provider_sdk::{Fault, KeyRights, RightsComparison, rights};

use crate::{
    connection::Connection,
    filters::to_json,
    kind::Settings,
    run::Run,
    schema::{Recipe, RightsHolder, Verb},
    scope::{Scope, Stop},
    template::{Expression, LENIENT, is_absent},
};

pub fn comparison(recipe: &Recipe) -> RightsComparison {
    match (recipe.operation(Verb::Describe), recipe.keys.rights) {
        (Some(describe), _) => RightsComparison::Described(
            format!("`{}`", Vec::from_iter(describe.rights.names()).join("`, `")).leak(),
        ),
        (None, RightsHolder::Key) => RightsComparison::Unknown,
        (None, RightsHolder::Account) => RightsComparison::OfAccount,
        (None, RightsHolder::Target) => RightsComparison::Equal,
    }
}

pub fn declared(recipe: &'static Recipe, settings: &Settings) -> Result<KeyRights, Stop> {
    let mut scope = Scope::new(&recipe.file, "params");
    scope.set("params", Value::from_pairs(settings.params.clone()));
    let given = recipe.params.0.iter().filter(|(name, _)| settings.params[name.as_str()].is_some());
    evaluate(&mut scope, given.filter_map(|(name, spec)| Some((name, spec.right.as_ref()?))))
}

/// Runs `describe`. Returns `None` if the service does not have the key.
pub async fn describe(mut run: Run<'_>) -> Result<Option<KeyRights>, Stop> {
    if !run.execute().await? || !run.scope.test(run.operation.filter.as_ref(), true)? {
        return Ok(None);
    }
    evaluate(&mut run.scope, run.operation.rights.0.iter().map(|(name, right)| (name, right))).map(Some)
}

/// The variable `rights`: those of the next key.
pub fn next(connection: &Connection, inherited: Option<&KeyRights>) -> Result<Value, Stop> {
    let recipe = connection.recipe;
    let mut next = inherited.cloned().unwrap_or_default();
    next.0.extend(declared(recipe, &connection.settings)?.0);
    let mut needed = recipe.params.0.iter().filter(|(_, spec)| spec.right.is_some() && !spec.optional);
    if let Some((name, _)) = needed.find(|(name, _)| !next.0.contains_key(name)) {
        return Err(Fault::rejected(format!(
            "no earlier key is known whose `{name}` a new one could inherit: set the target's `{name}`"
        ))
        .into());
    }
    let names = recipe.operation(Verb::Describe).into_iter().flat_map(|describe| describe.rights.names());
    Ok(Value::from_pairs(names.map(|name| (name, Value::from(Serde(rights::aspect(&next, name)))))))
}

fn evaluate<'a>(
    scope: &mut Scope,
    expressions: impl Iterator<Item = (&'a String, &'a Expression)>,
) -> Result<KeyRights, Stop> {
    let mut aspects = Vec::new();
    for (name, expression) in expressions {
        let value = scope.evaluate(&LENIENT, expression)?;
        if !is_absent(&value) {
            aspects.push((name, to_json(&value).map_err(|error| scope.mistake(expression.line, error))?));
        }
    }
    Ok(rights::describe(aspects))
}
