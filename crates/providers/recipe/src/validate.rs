//! Finds the mistakes in a recipe that show without running it.

use std::{collections::BTreeSet, sync::LazyLock};

use regex::Regex;
use reqwest::header::HeaderName;

use crate::{
    key_format::URL_PARAM,
    kind::COMMON_PARAMS,
    schema::{Auth, ErrorRule, Operation, Origin, PairType, Recipe, Role, Step, Username, Verb, ViaKind},
    scope::{RESPONSE_VARIABLES, secret_owner},
    template::{Expression, Template},
    yaml::{JsonTemplate, Located, Mistake, Pairs},
};

/// Matches a placeholder with single braces, as `http` targets use. It would be sent unfilled, perhaps as a password.
static SINGLE_BRACES: LazyLock<Regex> = LazyLock::new(|| {
    let names = r"password|random|account|token|value|(?:params|access|secrets)\.\w+";
    Regex::new(&format!(r"(?:^|[^{{])\{{ *({names}) *[|}}]")).expect("the pattern is valid")
});

pub fn check(recipe: &Recipe) -> Result<(), Mistake> {
    let (name, keys) = (&recipe.name, &recipe.keys);
    let is_valid =
        (1..=63).contains(&name.len()) && name.bytes().all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    ensure(is_valid, name.line, "`name` must be 1 to 63 lower-case letters, digits and hyphens")?;
    ensure(!recipe.hosts.is_empty(), recipe.hosts.line, "`hosts` must list at least one URL")?;
    let has_keys = keys.line != 0;
    ensure(recipe.kind != Role::Store || !has_keys, keys.line, "a store has no `keys`")?;
    if recipe.kind == Role::Key {
        check_key_recipe(recipe)?;
    }
    ensure(recipe.kind == Role::Store || recipe.formats.is_empty(), name.line, "only a store has `formats`")?;
    let has_takes_effect = recipe.takes_effect.is_some();
    ensure(recipe.kind == Role::Store || !has_takes_effect, name.line, "only a store has `takesEffect`")?;
    ensure(has_takes_effect || !recipe.needs_deployment, name.line, "`needsDeployment` needs `takesEffect`")?;
    check_key_type(recipe)?;
    if let Some(install) = recipe.operation(Verb::Install) {
        ensure(
            keys.origin == Origin::Generated,
            install.line,
            "`install` needs `keys: {origin: generated}`",
        )?;
    }
    let needs_ids = keys.origin == Origin::Issued && !keys.replaces_in_place;
    ensure(
        !needs_ids || keys.username() != Username::Account,
        keys.line,
        "`username: account` needs `replacesInPlace`",
    )?;

    // The order matters: each part of a recipe can use only the names that were added before it is checked.
    let mut known = KnownNames { recipe, params: Vec::new(), variables: ["params"].into() };
    known.check_params()?;
    known.params.extend((recipe.formats.len() > 1).then_some("format"));
    known.check_templates(recipe.hosts.iter())?;
    known.check_headers(&recipe.headers)?;
    known.check_templates(
        recipe.via().into_iter().flat_map(|via| via.user.iter().chain(via.params.values())),
    )?;
    known.variables.extend(["access", "now"]);
    known.check_auth(&recipe.auth)?;
    known.variables.extend(match recipe.kind {
        Role::Target => Some("account"),
        Role::Store => Some("path"),
        Role::Key => None,
    });
    known.with(RESPONSE_VARIABLES).check_rules(&recipe.errors)?;
    for &verb in Verb::ALL {
        match (recipe.operation(verb), is_required(recipe, verb)) {
            (Some(operation), Some(_)) => known.clone().check_operation(verb, operation)?,
            (Some(operation), None) => {
                let message = format!("`{}` would never run: check `kind` and `keys.origin`", verb.name());
                return Err(Mistake::new(operation.line, message));
            }
            (None, required) => {
                ensure(
                    required != Some(true),
                    name.line,
                    &format!("the operation `{}` is missing", verb.name()),
                )?;
            }
        }
    }
    Ok(())
}

/// Checks that `keys.pair`, `keys.origin` and `probe.via` fit together.
fn check_key_type(recipe: &Recipe) -> Result<(), Mistake> {
    let (keys, via) = (&recipe.keys, recipe.via());
    let line = keys.line.max(recipe.name.line);
    let is_target_with = |origin| recipe.kind == Role::Target && keys.origin == origin;
    ensure(
        keys.pair.is_none() || is_target_with(Origin::Issued),
        line,
        "`pair` needs a target with `issue`",
    )?;
    let is_ssh = via.is_some_and(|via| via.kind == ViaKind::Ssh);
    let message = "`pair: ssh` and a `probe` with `via: {kind: ssh}` need each other";
    ensure(is_ssh == (keys.pair == Some(PairType::Ssh)), line, message)?;
    let is_via_allowed =
        via.is_none_or(|via| is_ssh || is_target_with(Origin::Generated) && via.user.is_none());
    ensure(
        is_via_allowed,
        line,
        "`via: {kind: mongodb}` needs `keys: {origin: generated}`, and has no `user`",
    )
}

/// Such a recipe runs with nothing but a leaked key and a URL.
fn check_key_recipe(recipe: &Recipe) -> Result<(), Mistake> {
    let line = recipe.name.line;
    ensure(recipe.keys.pattern.is_some(), line, "`kind: key` needs `keys.pattern`")?;
    ensure(recipe.access.0.is_empty(), line, "`kind: key` has no `access`: authenticate with `password`")?;
    ensure(recipe.params.names().eq([URL_PARAM]), line, "`kind: key` has exactly one parameter, `url`")
}

fn ensure(is_met: bool, line: u64, message: &str) -> Result<(), Mistake> {
    if is_met { Ok(()) } else { Err(Mistake::new(line, message)) }
}

/// Whether the recipe must have the operation, or `None` if it cannot have it.
fn is_required(recipe: &Recipe, verb: Verb) -> Option<bool> {
    let is_target = recipe.kind == Role::Target;
    let issues = is_target && recipe.keys.origin == Origin::Issued;
    match verb {
        _ if recipe.kind == Role::Key => matches!(verb, Verb::Probe | Verb::Retire).then_some(true),
        Verb::Check | Verb::OwnExpiry => Some(false),
        Verb::Issue => issues.then_some(true),
        Verb::List => issues.then_some(!recipe.keys.replaces_in_place),
        Verb::Identify | Verb::OwnKey => issues.then_some(false),
        Verb::Install => (is_target && !issues).then_some(true),
        Verb::Probe | Verb::Retire => is_target.then_some(true),
        Verb::Describe | Verb::Sever => is_target.then_some(false),
        Verb::Read => (!is_target).then_some(recipe.has(Verb::Delete)),
        Verb::Write => (!is_target).then_some(true),
        Verb::Delete => (!is_target).then_some(false),
    }
}

/// The variables that an operation gets in addition to the common ones, its required results, and its optional results.
fn signature(recipe: &Recipe, verb: Verb) -> [&'static [&'static str]; 3] {
    let is_write_only = recipe.operation(Verb::Read).is_some_and(|read| read.age_seconds.is_some());
    match verb {
        Verb::Probe if recipe.kind == Role::Key => [&["password"], &[], &["refused"]],
        Verb::Retire if recipe.kind == Role::Key => [&["password"], &[], &[]],
        Verb::Check if recipe.kind == Role::Target => [&["lifetime", "expires", "rights"], &[], &[]],
        Verb::Check | Verb::Write => [&["value", "username", "exists", "revision"], &[], &[]],
        Verb::Issue => [
            &["idempotency_key", "current", "lifetime", "expires", "random", "rights"],
            if recipe.keys.pair.is_some() { &["id"] } else { &["id", "secrets"] },
            &["expires"],
        ],
        Verb::List => {
            [&["idempotency_key"], &["items", "id"], &["where", "expires", "lastUsed", "marked", "active"]]
        }
        Verb::Identify => [&["id", "password", "secrets"], &["id"], &["expires", "lastUsed"]],
        Verb::Describe => [&["id", "password", "secrets"], &["rights"], &["where"]],
        Verb::OwnKey => [&[], &["id"], &[]],
        Verb::OwnExpiry => [&[], &["expires"], &[]],
        Verb::Install => [&["password", "secrets", "current", "lifetime", "expires"], &[], &[]],
        Verb::Probe => [&["id", "password", "secrets"], &[], &["refused"]],
        Verb::Retire | Verb::Sever => [&["id", "password", "secrets", "survivor", "random"], &[], &[]],
        Verb::Read if is_write_only && !recipe.has(Verb::Delete) => [&[], &["ageSeconds"], &[]],
        Verb::Read => [&[], &["value"], &["revision", "cacheSeconds"]],
        Verb::Delete => [&["exists", "revision"], &[], &[]],
    }
}

/// The names that templates can use at one point of a recipe.
#[derive(Clone)]
struct KnownNames<'a> {
    recipe: &'a Recipe,
    params: Vec<&'a str>,
    variables: BTreeSet<&'a str>,
}

impl<'a> KnownNames<'a> {
    fn with(&self, variables: impl IntoIterator<Item = &'a str>) -> Self {
        let mut known = self.clone();
        known.variables.extend(variables);
        known
    }

    /// Adds each parameter, so that a default can use the earlier ones.
    fn check_params(&mut self) -> Result<(), Mistake> {
        let recipe = self.recipe;
        for (name, param) in &recipe.params.0 {
            let is_common = COMMON_PARAMS.iter().any(|common| common.name == name);
            let is_reserved = is_common || (name == "format" && recipe.kind == Role::Store);
            ensure(
                !is_reserved,
                param.line,
                &format!("the parameter `{name}` is built in: remove or rename it"),
            )?;
            self.check_templates(&param.default)?;
            self.params.push(name);
            if let Some(right) = &param.right {
                let is_described = recipe
                    .operation(Verb::Describe)
                    .is_some_and(|describe| describe.rights.names().any(|it| it == name));
                ensure(
                    is_described,
                    right.line,
                    &format!("`describe` must return `{name}` among its `rights`"),
                )?;
                ensure(
                    param.default.is_none(),
                    right.line,
                    "a `default` would override the inherited right: put it into `issue`",
                )?;
                self.check_expressions([right])?;
            }
        }
        for id in recipe.access.values().filter_map(|secret| secret.id_param.as_deref()) {
            ensure(
                self.params.contains(&id),
                recipe.name.line,
                &format!("`idParam` names `{id}`, which is not a parameter"),
            )?;
        }
        Ok(())
    }

    fn add_inputs(&mut self, verb: Verb, inputs: &[&'a str]) {
        let keys = &self.recipe.keys;
        self.variables.extend(inputs);
        // A login that is named only by its key id does not say which account it belongs to.
        if keys.username() == Username::Id
            && matches!(verb, Verb::Probe | Verb::Describe | Verb::Retire | Verb::Sever)
        {
            self.variables.remove("account");
        }
        if verb == Verb::OwnExpiry {
            self.variables.retain(|name| !["account", "path"].contains(name));
        }
        if keys.pair.is_some() && (verb == Verb::Issue || inputs.contains(&"password")) {
            self.variables.insert("public_key");
            // Only `probe` may use the private key, to sign with it.
            self.variables.retain(|name| verb == Verb::Probe || !["password", "secrets"].contains(name));
        }
    }

    fn check_operation(mut self, verb: Verb, operation: &'a Located<Operation>) -> Result<(), Mistake> {
        let [inputs, required, optional] = signature(self.recipe, verb);
        self.add_inputs(verb, inputs);
        if operation.via.is_some() {
            let is_alone =
                verb == Verb::Probe && operation.requests.is_empty() && operation.refused.is_none();
            return ensure(is_alone, operation.line, "only `probe` can have `via`, and then nothing else");
        }
        let may_be_empty = matches!(
            verb,
            Verb::Check | Verb::List | Verb::Identify | Verb::Describe | Verb::OwnKey | Verb::OwnExpiry
        );
        ensure(may_be_empty || !operation.requests.is_empty(), operation.line, "`requests` is missing")?;
        for step in &operation.requests {
            let can_notify = verb == Verb::Check && self.recipe.kind == Role::Target;
            ensure(
                can_notify || step.notice.is_none(),
                step.line,
                "only a target's `check` can have `notice`",
            )?;
            self.check_step(step)?;
        }
        self.variables.extend((verb == Verb::List).then_some("item"));
        let keys_have_ids = self.recipe.keys.username() != Username::Account;
        for (name, result) in [
            ("id", operation.id.as_ref()),
            ("secrets", operation.secrets.values().next()),
            ("rights", operation.rights.values().next()),
            ("items", operation.items.as_ref()),
            ("where", operation.filter.as_ref()),
            ("expires", operation.expires.as_ref()),
            ("lastUsed", operation.last_used.as_ref()),
            ("marked", operation.marked.as_ref()),
            ("active", operation.active.as_ref()),
            ("refused", operation.refused.as_ref()),
            ("value", operation.value.as_ref()),
            ("revision", operation.revision.as_ref()),
            ("cacheSeconds", operation.cache_seconds.as_ref()),
            ("ageSeconds", operation.age_seconds.as_ref()),
        ] {
            if let Some(result) = result {
                let is_expected = required.contains(&name) || optional.contains(&name);
                ensure(is_expected, result.line, &format!("`{}` has no result `{name}`", verb.name()))?;
                self.check_expressions([result])?;
            } else if required.contains(&name) && (name != "id" || keys_have_ids) {
                return Err(Mistake::new(
                    operation.line,
                    format!("`{}` needs the result `{name}`", verb.name()),
                ));
            }
        }
        for (name, secret) in &operation.secrets.0 {
            let is_free = name == "password" || !provider_sdk::bundle::BUNDLE_KEYS.contains(&name.as_str());
            ensure(
                is_free,
                secret.line,
                &format!("every bundle has `{name}`: give the secret another name"),
            )?;
            let has_password = operation.secrets.names().any(|name| name == "password");
            ensure(has_password, secret.line, "`secrets` must include `password`")?;
        }
        for right in operation.rights.values() {
            let reads_secret =
                right.variables.iter().any(|(name, field)| secret_owner(name, field).is_some());
            ensure(
                !reads_secret,
                right.line,
                "rights are stored and shown, so they must not be computed from a secret",
            )?;
        }
        self.check_expressions(operation.secrets.values().chain(operation.rights.values()))
    }

    fn check_step(&mut self, step: &'a Located<Step>) -> Result<(), Mistake> {
        self.check_expressions(step.when.iter().chain(&step.each))?;
        let bodies = [step.json.is_some(), step.form.is_some(), step.text.is_some()]
            .into_iter()
            .filter(|has| *has)
            .count();
        ensure(bodies <= 1, step.line, "give only one of `json`, `form` and `text`")?;
        if step.url.is_some() {
            let paging_variables = step.paging.iter().flat_map(|_| ["cursor", "page", "offset"]);
            self.with(paging_variables.chain(step.each.as_ref().map(|_| "item"))).check_request(step)?;
            self.variables.extend(RESPONSE_VARIABLES);
            self.variables.extend(step.paging.as_ref().map(|_| "items"));
        } else {
            let has_action = step.fail.is_some() || step.notice.is_some() || !step.set.0.is_empty();
            let is_request =
                bodies > 0 || step.method.is_some() || step.each.is_some() || step.name.is_some();
            ensure(has_action && !is_request, step.line, "`url` is missing")?;
        }
        let assignments = step.set.0.iter().map(|(name, value)| (name, Some(value)));
        for (name, value) in step.name.iter().map(|name| (name, None)).chain(assignments) {
            self.check_expressions(value)?;
            let is_reserved =
                RESPONSE_VARIABLES.iter().chain(&["params", "access", "now"]).any(|fixed| fixed == name);
            ensure(
                !is_reserved,
                step.line,
                &format!("the variable `{name}` is built in: choose another name"),
            )?;
            self.variables.insert(name);
        }
        self.check_templates(step.fail.iter().chain(&step.notice))
    }

    fn check_request(mut self, step: &'a Located<Step>) -> Result<(), Mistake> {
        for template in step.url.iter().chain(step.query.values()) {
            self.check_templates([template])?;
            if let Some((name, _)) =
                template.variables.iter().find(|(name, field)| secret_owner(name, field).is_some())
            {
                let message =
                    format!("`{name}` holds a secret, and servers log URLs: use a header or the body");
                return Err(Mistake::new(template.line, message));
            }
        }
        self.check_templates(step.method.iter().chain(&step.text))?;
        self.check_templates(step.form.iter().flat_map(Pairs::values))?;
        self.check_templates(step.json.iter().flat_map(JsonTemplate::templates))?;
        self.check_headers(&step.headers)?;
        self.check_auth(&step.auth)?;
        self.variables.extend(RESPONSE_VARIABLES);
        if let Some(paging) = &step.paging {
            let styles = paging.next.iter().chain(&paging.cursor).chain(&paging.more);
            ensure(
                styles.clone().count() == 1,
                paging.items.line,
                "give one of `next`, `cursor` and `more`",
            )?;
            self.check_expressions(styles.chain([&paging.items]))?;
        }
        self.check_expressions(step.success.iter().chain(&step.until))?;
        self.check_rules(&step.errors)
    }

    fn check_auth(&self, alternatives: &'a [Auth]) -> Result<(), Mistake> {
        for auth in alternatives {
            self.check_expressions(&auth.when)?;
            let mut after_login = self.clone();
            if let Some(login) = &auth.login {
                let is_single = login.url.is_some()
                    && [&login.when, &login.each, &login.until].iter().all(|field| field.is_none())
                    && (login.paging.is_none() && login.fail.is_none() && login.set.0.is_empty())
                    && login.auth.iter().all(|auth| auth.login.is_none());
                let message = "a sign-in is one request, without `when`, `each`, `until`, `paging`, `set`, `fail` or another sign-in";
                ensure(is_single, login.line, message)?;
                after_login.check_step(login)?;
            }
            after_login.check_expressions(auth.token.iter().chain(&auth.expires_in))?;
            let with_token = self.with(auth.login.as_ref().map(|_| "token"));
            with_token.check_templates(auth.templates())?;
            with_token.check_headers(&auth.headers)?;
        }
        Ok(())
    }

    fn check_headers(&self, headers: &'a Pairs<Template>) -> Result<(), Mistake> {
        for (name, template) in &headers.0 {
            // Another `Host` could reach an undeclared service behind the same address.
            let is_allowed = HeaderName::try_from(name).is_ok_and(|name| name != "host");
            ensure(is_allowed, template.line, &format!("a recipe cannot set the header `{name}`"))?;
        }
        self.check_templates(headers.values())
    }

    fn check_rules(&self, rules: &'a [ErrorRule]) -> Result<(), Mistake> {
        self.check_templates(rules.iter().flat_map(|rule| rule.message.iter().chain([&*rule.when])))
    }

    fn check_expressions(
        &self,
        expressions: impl IntoIterator<Item = &'a Expression>,
    ) -> Result<(), Mistake> {
        self.check_templates(expressions.into_iter().map(|expression| &**expression))
    }

    fn check_templates(&self, templates: impl IntoIterator<Item = &'a Template>) -> Result<(), Mistake> {
        for template in templates {
            template.mistake.clone().map_or(Ok(()), Err)?;
            if let Some(found) = SINGLE_BRACES.captures(&template.source) {
                let message = format!("a placeholder needs double braces: `{{{{ {} }}}}`", &found[1]);
                return Err(Mistake::new(template.line, message));
            }
            for (variable, field) in &template.variables {
                let (noun, name, known): (_, _, Vec<_>) = match variable.as_str() {
                    name if !self.variables.contains(name) => {
                        ("variable", variable, self.variables.iter().copied().collect())
                    }
                    "params" => ("parameter", field, self.params.clone()),
                    "access" => ("secret", field, self.recipe.access.names().collect()),
                    _ => continue,
                };
                let list = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                let message = format!("unknown {noun} `{name}`; available here: {list}");
                // The name is empty if the template reads `params` or `access` as a whole.
                ensure(name.is_empty() || known.contains(&name.as_str()), template.line, &message)?;
            }
        }
        Ok(())
    }
}
