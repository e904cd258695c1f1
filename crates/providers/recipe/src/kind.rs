//! A loaded recipe as a kind of target or store: its description, and the parameters of a declaration.

use std::{collections::BTreeMap, time::Duration};

use minijinja::Value;
use provider_sdk::{
    Fault, KindDocs, Material, RightsComparison, Tested,
    http::check_url,
    params::{AccessError, KindDescription, Param, ParamError, ParamType, Params, Requiredness},
    tls::{CA_CERT, CA_FILE, TrustedCa},
};
use reqwest::Url;

use crate::{
    rights,
    schema::{Format, Recipe},
    scope::Scope,
    template::{PLAIN, Template},
};

pub const COMMON_PARAMS: [Param; 3] = [
    CA_FILE,
    CA_CERT,
    Param::default("request_timeout", ParamType::Duration, "15s", "timeout for one request"),
];

#[derive(Clone, Copy)]
pub struct RecipeKind {
    pub recipe: &'static Recipe,
    pub description: &'static KindDescription,
    pub docs: KindDocs,
    pub rights: RightsComparison,
}

/// The validated parameters of a target or store.
#[derive(Clone)]
pub struct Settings {
    pub params: BTreeMap<&'static str, Option<String>>,
    /// Never empty.
    pub hosts: Vec<Url>,
    pub format: Format,
    pub ca: TrustedCa,
    pub request_timeout: Duration,
}

impl RecipeKind {
    /// Leaks the recipe, because kinds live as long as the process. Each recipe is loaded only once.
    pub fn leak(recipe: Recipe) -> &'static Self {
        let recipe: &'static Recipe = Box::leak(Box::new(recipe));
        let strings = |list: &'static [String]| &*Vec::from_iter(list.iter().map(String::as_str)).leak();
        let params = recipe.params.0.iter().map(|(name, spec)| {
            let param_type = if spec.choices.is_empty() {
                ParamType::Text
            } else {
                ParamType::OneOf(strings(&spec.choices))
            };
            match &spec.default {
                Some(default) => Param::default(name, param_type, &default.source, &spec.help),
                None if spec.optional || spec.right.is_some() => {
                    Param::optional(name, param_type, &spec.help)
                }
                None => Param::required(name, param_type, &spec.help),
            }
        });
        let format = (recipe.formats.len() > 1).then(|| {
            let default = if recipe.formats[0] == Format::Bundle { "bundle" } else { "value" };
            let help = "the whole login as JSON, or the password alone";
            Param::default("format", ParamType::OneOf(&["bundle", "value"]), default, help)
        });
        let access = recipe.access.0.iter().map(|(name, spec)| {
            (if spec.optional { Param::optional } else { Param::required })(name, ParamType::Text, &spec.help)
        });
        let description = KindDescription {
            name: &recipe.name,
            about: &recipe.about,
            params: Vec::from_iter(params.chain(format).chain(COMMON_PARAMS)).leak(),
            access: Vec::from_iter(access).leak(),
            accepts_unlisted: false,
        };
        let docs = KindDocs {
            account: &recipe.account,
            rights: strings(&recipe.rights),
            notes: Vec::from_iter(recipe.takes_effect.iter().chain(&recipe.notes).map(String::as_str)).leak(),
            tested: recipe
                .tested
                .as_ref()
                .map(|tested| Tested { against: tested.against, source: &tested.source }),
        };
        Box::leak(Box::new(Self {
            recipe,
            description: Box::leak(Box::new(description)),
            docs,
            rights: rights::comparison(recipe),
        }))
    }

    pub fn settings(&self, values: &BTreeMap<String, String>) -> Result<Settings, ParamError> {
        let given = Params::read(values, self.description)?;
        let (mut params, mut scope) = (BTreeMap::new(), Scope::new(&self.recipe.file, "params"));
        for (name, spec) in &self.recipe.params.0 {
            let text = if spec.choices.is_empty() { given.text(name)? } else { given.choice(name)? };
            // Forms send a default back as it was shown, so that counts as omitting the parameter.
            let value = match spec.default.as_ref().filter(|default| text == Some(&default.source)) {
                Some(default) => Some(
                    scope
                        .render(&PLAIN, default)
                        .map_err(|stop| ParamError::invalid(name, Fault::from(stop)))?,
                ),
                None => text.map(str::to_owned),
            };
            if let (Some(value), Some(pattern)) = (&value, &spec.pattern)
                && !pattern.regex.is_match(value)
            {
                return Err(ParamError::invalid(
                    name,
                    format!("it must match `{}` ({})", pattern.source, spec.help),
                ));
            }
            params.insert(name.as_str(), value);
            scope.set("params", Value::from_pairs(params.clone()));
        }
        let mut format = self.recipe.formats.first().copied().unwrap_or(Format::Bundle);
        if self.recipe.formats.len() > 1 {
            let chosen = given.choice("format")?;
            format = if chosen == Some("value") { Format::Value } else { Format::Bundle };
            params.insert("format", chosen.map(str::to_owned));
        }
        let hosts =
            self.recipe.hosts.iter().map(|host| render_host(&mut scope, host)).collect::<Result<_, _>>()?;
        Ok(Settings {
            params,
            hosts,
            format,
            ca: TrustedCa::read(given)?,
            request_timeout: given.duration("request_timeout")?,
        })
    }

    pub fn require_access(&self, access: &Material) -> Result<(), AccessError> {
        let mut required =
            self.description.access.iter().filter(|secret| secret.requiredness == Requiredness::Required);
        let missing = required.find(|secret| access.get(secret.name).trim().is_empty());
        missing.map_or(Ok(()), |secret| Err(AccessError::Missing { name: secret.name, help: secret.help }))
    }

    /// Checks an account or a store's path. The error says what it must be.
    pub fn check_name(&self, name: &str) -> Result<(), &'static str> {
        let recipe = self.recipe;
        match &recipe.account_pattern {
            _ if name.is_empty() || name.contains(char::is_control) => Err("a printable name"),
            Some(pattern) if !pattern.regex.is_match(name) => {
                Err(if recipe.account.is_empty() { &pattern.source } else { &recipe.account })
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn render_host(scope: &mut Scope, host: &'static Template) -> Result<Url, ParamError> {
    // Errors name the parameter that the URL is built from, such as `url` for `{{ params.url }}`.
    let param = host.variables.first().map_or("hosts", |(_, field)| field);
    let url = scope.render_url(host).map_err(|stop| ParamError::invalid(param, Fault::from(stop)))?;
    check_url(&url).map_err(|error| ParamError::invalid(param, error))?;
    if url.contains(['?', '#']) {
        return Err(ParamError::invalid(param, "a base URL cannot have `?` or `#`"));
    }
    Url::parse(&url).map_err(|error| ParamError::invalid(param, error))
}
