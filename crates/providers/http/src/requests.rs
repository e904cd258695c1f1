//! The requests of a target, checked when it is declared: every placeholder has a meaning, and no secret appears in plain
//! text.

use std::collections::{BTreeMap, BTreeSet};

use provider_sdk::{Origin, params::is_secretive};
use reqwest::{
    Method, StatusCode,
    header::{AUTHORIZATION, HeaderName},
};
use serde_json::Value;

use crate::{
    form,
    form::{Form, RequestForm},
    template::{ACCESS, Template},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    Install,
    Issue,
    List,
    Retire,
    Probe,
    Sever,
    Check,
    Lend,
    Remove,
}

impl Verb {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Install => "install",
            Self::Issue => "issue",
            Self::List => "list",
            Self::Retire => "retire",
            Self::Probe => "probe",
            Self::Sever => "sever",
            Self::Check => "check",
            Self::Lend => "lend",
            Self::Remove => "remove",
        }
    }

    /// The placeholders that it has, beside parameters and secrets of the access.
    pub const fn variables(self, origin: Origin) -> &'static [&'static str] {
        match (self, origin) {
            (Self::Install, _) => &["account", "password", "needed_until"],
            (Self::Issue, _) => &["account", "key"],
            (Self::List, _) => &["account", "page"],
            (Self::Probe, _) => &["account", "principal", "password"],
            // Of a value that nobody recorded there is no secret.
            (Self::Retire | Self::Sever, Origin::Issued) => &["account", "principal"],
            (Self::Retire | Self::Sever, Origin::Generated) => {
                &["account", "principal", "password", "random"]
            }
            (Self::Check, _) => &["account"],
            (Self::Lend, _) => &["account", "password", "role", "valid_until"],
            (Self::Remove, _) => &["account", "role"],
        }
    }

    /// The placeholder that the request needs in order to address the right object.
    const fn needs(self, origin: Origin) -> Option<&'static str> {
        match (self, origin) {
            (Self::Install | Self::Probe | Self::Lend, _) => Some("password"),
            (Self::Retire | Self::Sever, Origin::Issued) => Some("principal"),
            (Self::Retire | Self::Sever, Origin::Generated) | (Self::Remove, _) => Some("account"),
            (Self::Issue | Self::List | Self::Check, _) => None,
        }
    }

    /// Whether it only reads.
    const fn is_reading(self) -> bool {
        matches!(self, Self::List | Self::Probe | Self::Check)
    }

    /// Whether it has succeeded as well where there was nothing left to do.
    const fn is_ending(self) -> bool {
        matches!(self, Self::Retire | Self::Sever | Self::Remove)
    }
}

pub struct Requests {
    of: BTreeMap<Verb, Request>,
    /// The secrets of the access that they use.
    pub secrets: BTreeSet<String>,
}

pub struct Request {
    pub verb: Verb,
    pub method: Method,
    pub path: Template,
    pub headers: Vec<(HeaderName, Template)>,
    pub basic: Option<(Template, Template)>,
    pub body: Option<Body>,
    success: Option<Vec<u16>>,
    refused: Vec<u16>,
    pub answer: Answer,
    placeholders: BTreeSet<String>,
}

/// Where the answer has what is taken from it, as JSON pointers.
#[derive(Default)]
pub struct Answer {
    pub principal: String,
    pub secret: String,
    pub items: String,
    pub id: String,
    /// The values by which an item of a list counts, or the response to a probe means that the login works.
    pub only: Vec<(String, Template)>,
}

/// A body in JSON, with placeholders in its texts.
pub enum Body {
    Text(Template),
    Plain(Value),
    List(Vec<Body>),
    Map(Vec<(Template, Body)>),
}

impl Requests {
    /// Reads the parameter `requests`. `others` are the parameters that the target has beside those of its kind.
    pub fn read(text: &str, others: &BTreeSet<&str>, origin: Origin, lends: bool) -> Result<Self, String> {
        let mut form = form::read(text)?;
        let common = Common::read(&mut form, others)?;
        let Form { install, issue, list, retire, probe, sever, check, lend, remove, .. } = form;
        let given = [
            (Verb::Install, install),
            (Verb::Issue, issue),
            (Verb::List, list),
            (Verb::Retire, retire),
            (Verb::Probe, probe),
            (Verb::Sever, sever),
            (Verb::Check, check),
            (Verb::Lend, lend),
            (Verb::Remove, remove),
        ];
        let mut of = BTreeMap::new();
        for (verb, form) in given.into_iter().filter_map(|(verb, form)| Some((verb, form?))) {
            of.insert(
                verb,
                Reader::new(verb.variables(origin), others).request(verb, origin, form, &common)?,
            );
        }
        check_verbs(&of, origin, lends)?;
        let used: BTreeSet<&String> = of.values().flat_map(|request| &request.placeholders).collect();
        if let Some(unused) = others.iter().find(|name| !used.iter().any(|used| used == *name)) {
            return Err(format!("no request uses the parameter `{unused}`"));
        }
        let secrets =
            used.into_iter().filter_map(|name| name.strip_prefix(ACCESS)).map(str::to_owned).collect();
        Ok(Self { of, secrets })
    }

    pub fn get(&self, verb: Verb) -> Option<&Request> {
        self.of.get(&verb)
    }

    /// Whether a value can only be reached by way of its account, which then has to stand in its name.
    pub fn reach_values_by_account(&self) -> bool {
        let with_login = [Verb::Retire, Verb::Probe, Verb::Sever];
        with_login.iter().filter_map(|verb| self.get(*verb)).any(|request| request.uses("account"))
    }
}

/// Refuses where a request is missing, or one is there that is never sent.
fn check_verbs(of: &BTreeMap<Verb, Request>, origin: Origin, lends: bool) -> Result<(), String> {
    let (needed, unused): (&[_], &[_]) = match origin {
        Origin::Generated => (&[Verb::Install], &[Verb::Issue, Verb::List]),
        Origin::Issued => (&[Verb::Issue, Verb::List], &[Verb::Install, Verb::Lend, Verb::Remove]),
    };
    let lending: &[_] = if lends { &[Verb::Lend, Verb::Remove] } else { &[] };
    let mut needed = needed.iter().chain(&[Verb::Probe, Verb::Retire]).chain(lending);
    if let Some(missing) = needed.find(|verb| !of.contains_key(verb)) {
        return Err(format!("there is no request `{}`", missing.as_str()));
    }
    match unused.iter().find(|verb| of.contains_key(verb)) {
        Some(unused) => Err(format!("`{}` is never sent: check the parameter `value`", unused.as_str())),
        None => Ok(()),
    }
}

impl Request {
    pub fn succeeds(&self, status: StatusCode) -> bool {
        match &self.success {
            Some(codes) => codes.contains(&status.as_u16()),
            None => status.is_success() || (self.verb.is_ending() && matches!(status.as_u16(), 404 | 410)),
        }
    }

    /// Whether the status says that a login is not accepted.
    pub fn is_refused(&self, status: StatusCode) -> bool {
        self.refused.contains(&status.as_u16())
    }

    pub fn uses(&self, placeholder: &str) -> bool {
        self.placeholders.contains(placeholder)
    }
}

/// What is sent with every request that says nothing else.
struct Common {
    headers: Vec<(HeaderName, Template)>,
    basic: Option<(Template, Template)>,
}

impl Common {
    fn read(form: &mut Form, others: &BTreeSet<&str>) -> Result<Self, String> {
        let mut reader = Reader::new(&["account"], others);
        let headers = reader.headers("headers", std::mem::take(&mut form.headers))?;
        let basic = form.basic.take().map(|text| reader.basic("basic", &text)).transpose()?;
        Ok(Self { headers, basic })
    }
}

/// Reads the parts of one request, and collects the placeholders in them.
struct Reader<'a> {
    variables: &'static [&'static str],
    others: &'a BTreeSet<&'a str>,
    placeholders: BTreeSet<String>,
}

impl<'a> Reader<'a> {
    fn new(variables: &'static [&'static str], others: &'a BTreeSet<&'a str>) -> Self {
        Self { variables, others, placeholders: BTreeSet::new() }
    }

    fn request(
        mut self,
        verb: Verb,
        origin: Origin,
        form: RequestForm,
        common: &Common,
    ) -> Result<Request, String> {
        let name = verb.as_str();
        let at = |field: &str| format!("{name}.{field}");
        check_fields(verb, &form)?;
        let method = match &form.method {
            Some(method) => method.parse().map_err(|_| format!("`{}` is no method", at("method")))?,
            None if verb.is_reading() => Method::GET,
            None => return Err(format!("`{}` is missing", at("method"))),
        };
        let path = self.path(&at("path"), &form.path)?;
        let mut headers = self.headers(&at("headers"), form.headers)?;
        let mut basic = form.basic.map(|text| self.basic(&at("basic"), &text)).transpose()?;
        let is_login = headers.iter().any(|(name, _)| *name == AUTHORIZATION) || basic.is_some();
        // The admin credentials must not make a probe succeed.
        let is_kept = |template: &Template| verb != Verb::Probe || !template.placeholders().any(is_access);
        for (name, template) in common.headers.iter().filter(|(_, template)| is_kept(template)) {
            let is_own = headers.iter().any(|(own, _)| own == name) || (is_login && *name == AUTHORIZATION);
            if !is_own {
                headers.push((name.clone(), template.clone()));
            }
        }
        if !is_login {
            basic = common.basic.clone().filter(|(user, password)| is_kept(user) && is_kept(password));
        }
        let inherited =
            headers.iter().map(|(_, template)| template).chain(basic.iter().flat_map(|(a, b)| [a, b]));
        self.placeholders.extend(inherited.flat_map(Template::placeholders).map(str::to_owned));
        let body = form.body.map(|body| self.body(&at("body"), "", body)).transpose()?;
        let only = form.only.unwrap_or_default().into_iter();
        let only = only.map(|(pointer, text)| match pointer.starts_with('/') {
            true => Ok((pointer, self.template(&at("where"), &text)?)),
            false => Err(format!("`{}`: `{pointer}` is no JSON pointer such as `/name`", at("where"))),
        });
        let answer = Answer {
            only: only.collect::<Result<_, String>>()?,
            principal: form.principal.unwrap_or_default(),
            secret: form.secret.unwrap_or_default(),
            items: form.items.unwrap_or_default(),
            id: form.id.unwrap_or_default(),
        };
        if let Some(needed) = verb.needs(origin).filter(|needed| !self.reaches(needed, origin)) {
            return Err(format!("`{name}` does not use `{{{needed}}}`"));
        }
        Ok(Request {
            verb,
            method,
            path,
            headers,
            basic,
            body,
            success: form.success,
            refused: form.refused.unwrap_or_else(|| vec![StatusCode::UNAUTHORIZED.as_u16()]),
            answer,
            placeholders: self.placeholders,
        })
    }

    /// Where Revolve makes the values, each is known by its account.
    fn reaches(&self, needed: &str, origin: Origin) -> bool {
        let is_same = origin == Origin::Generated && needed == "account";
        self.placeholders.contains(needed) || (is_same && self.placeholders.contains("principal"))
    }

    fn template(&mut self, place: &str, text: &str) -> Result<Template, String> {
        let template: Template = text.parse().map_err(|why| format!("`{place}`: {why}"))?;
        for name in template.placeholders() {
            if !self.variables.contains(&name) && !self.others.contains(name) && !is_access(name) {
                let variables =
                    self.variables.iter().map(|name| format!("`{{{name}}}`, ")).collect::<String>();
                return Err(format!(
                    "`{place}`: there is no `{{{name}}}` here: use {variables}`{{access.NAME}}` or a parameter of your own"
                ));
            }
            self.placeholders.insert(name.to_owned());
        }
        Ok(template)
    }

    /// Also rejects a literal secret under a sensitive name.
    fn named(&mut self, place: &str, name: &str, text: &str) -> Result<Template, String> {
        let template = self.template(place, text)?;
        let is_login = ["authorization", "cookie"].contains(&name.to_ascii_lowercase().as_str());
        let is_open = template.is_literal() && !template.placeholders().any(is_secret);
        if is_open && (is_login || is_secretive(name)) {
            return Err(format!(
                "`{place}`: `{name}` looks like a secret: give it under `access`, where it is kept sealed, and write `{{access.NAME}}`"
            ));
        }
        Ok(template)
    }

    fn path(&mut self, place: &str, text: &str) -> Result<Template, String> {
        if !text.starts_with('/') || text.contains(['#', '\\']) || text.contains(char::is_whitespace) {
            return Err(format!("`{place}` must begin with `/`, and have no blank, `#` or `\\`"));
        }
        let queries = text.split_once('?').map_or("", |(_, queries)| queries).split('&');
        for (name, value) in queries.filter_map(|query| query.split_once('=')) {
            self.named(place, name, value)?;
        }
        self.template(place, text)
    }

    fn headers(
        &mut self,
        place: &str,
        given: BTreeMap<String, String>,
    ) -> Result<Vec<(HeaderName, Template)>, String> {
        let read = |(name, text): (String, String)| {
            let header = name.parse().map_err(|_| format!("`{place}`: `{name}` cannot be a header"))?;
            Ok((header, self.named(place, &name, &text)?))
        };
        given.into_iter().map(read).collect()
    }

    fn basic(&mut self, place: &str, text: &str) -> Result<(Template, Template), String> {
        let (user, password) = text
            .split_once(':')
            .ok_or_else(|| format!("`{place}` is a user and a password with a colon between"))?;
        Ok((self.template(place, user)?, self.named(place, "password", password)?))
    }

    fn body(&mut self, place: &str, name: &str, value: Value) -> Result<Body, String> {
        Ok(match value {
            Value::String(text) => Body::Text(self.named(place, name, &text)?),
            Value::Array(items) => {
                let items = items.into_iter().map(|item| self.body(place, name, item));
                Body::List(items.collect::<Result<_, _>>()?)
            }
            Value::Object(fields) => {
                let fields = fields.into_iter().map(|(name, value)| {
                    let body = self.body(place, &name, value)?;
                    Ok((self.template(place, &name)?, body))
                });
                Body::Map(fields.collect::<Result<_, String>>()?)
            }
            plain @ (Value::Null | Value::Bool(_) | Value::Number(_)) => Body::Plain(plain),
        })
    }
}

fn is_access(name: &str) -> bool {
    name.strip_prefix(ACCESS).is_some_and(|name| !name.is_empty())
}

fn is_secret(name: &str) -> bool {
    is_access(name) || ["password", "random"].contains(&name)
}

/// Refuses fields that mean nothing at this verb, and what is no status or pointer.
fn check_fields(verb: Verb, form: &RequestForm) -> Result<(), String> {
    let name = verb.as_str();
    let pointers = [
        ("principal", &form.principal, Verb::Issue, true),
        ("secret", &form.secret, Verb::Issue, true),
        ("items", &form.items, Verb::List, false),
        ("id", &form.id, Verb::List, true),
    ];
    for (field, given, of, is_needed) in pointers {
        match given {
            Some(_) if of != verb => {
                return Err(format!("`{name}.{field}` means nothing: it belongs to `{}`", of.as_str()));
            }
            Some(pointer) if !pointer.is_empty() && !pointer.starts_with('/') => {
                return Err(format!("`{name}.{field}` is no JSON pointer such as `/data/id`"));
            }
            None if of == verb && is_needed => return Err(format!("`{name}.{field}` is missing")),
            Some(_) | None => {}
        }
    }
    if form.only.is_some() && !matches!(verb, Verb::List | Verb::Probe) {
        return Err(format!("`{name}.where` means nothing: it belongs to `list` or `probe`"));
    }
    if form.refused.is_some() && verb != Verb::Probe {
        return Err(format!("`{name}.refused` means nothing: it belongs to `probe`"));
    }
    let codes = form.success.iter().chain(&form.refused).flatten();
    match codes.into_iter().find(|code| !(200..600).contains(*code)) {
        Some(code) => Err(format!("`{name}`: {code} is no status of an answer")),
        None => Ok(()),
    }
}
