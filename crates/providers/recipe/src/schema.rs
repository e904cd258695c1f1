//! The fields of a recipe.

use std::time::Duration;

use provider_sdk::TestedAgainst;
use regex::Regex;
use serde::Deserialize;
use types::time::Span;

use crate::{
    template::{Expression, Template},
    yaml::{JsonTemplate, Located, Pairs, one_or_many},
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Recipe {
    #[serde(skip)]
    pub file: String,
    pub name: Located<String>,
    pub kind: Role,
    pub about: String,
    #[serde(default, alias = "path")]
    pub account: String,
    #[serde(alias = "pathPattern")]
    pub account_pattern: Option<Pattern>,
    #[serde(default)]
    pub rights: Vec<String>,
    #[serde(default)]
    pub notes: Vec<String>,
    pub tested: Option<TestRecord>,
    #[serde(default)]
    pub params: Pairs<Located<ParamSpec>>,
    #[serde(default)]
    pub access: Pairs<AccessSpec>,
    pub hosts: Located<Vec<Template>>,
    #[serde(default)]
    pub headers: Pairs<Template>,
    #[serde(default, deserialize_with = "one_or_many")]
    pub auth: Vec<Auth>,
    pub rate_limit: Option<RateLimit>,
    #[serde(default)]
    pub errors: Vec<ErrorRule>,
    #[serde(default)]
    pub keys: Located<Keys>,
    #[serde(default)]
    pub formats: Vec<Format>,
    pub takes_effect: Option<String>,
    #[serde(default)]
    pub needs_deployment: bool,
    check: Option<Located<Operation>>,
    issue: Option<Located<Operation>>,
    list: Option<Located<Operation>>,
    identify: Option<Located<Operation>>,
    describe: Option<Located<Operation>>,
    own_key: Option<Located<Operation>>,
    own_expiry: Option<Located<Operation>>,
    install: Option<Located<Operation>>,
    probe: Option<Located<Operation>>,
    retire: Option<Located<Operation>>,
    sever: Option<Located<Operation>>,
    read: Option<Located<Operation>>,
    write: Option<Located<Operation>>,
    delete: Option<Located<Operation>>,
}

macro_rules! verbs {
    ($($verb:ident $field:ident $name:literal),*) => {
        /// The name of an operation.
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub enum Verb { $($verb),* }

        impl Verb {
            pub const ALL: &[Self] = &[$(Self::$verb),*];

            pub const fn name(self) -> &'static str {
                match self { $(Self::$verb => $name),* }
            }
        }

        impl Recipe {
            pub const fn operation(&self, verb: Verb) -> Option<&Located<Operation>> {
                match verb { $(Verb::$verb => self.$field.as_ref()),* }
            }
        }
    };
}

verbs!(
    Check check "check", Issue issue "issue", List list "list", Identify identify "identify",
    Describe describe "describe", OwnKey own_key "ownKey", OwnExpiry own_expiry "ownExpiry",
    Install install "install", Probe probe "probe", Retire retire "retire",
    Sever sever "sever", Read read "read", Write write "write", Delete delete "delete"
);

impl Recipe {
    pub const fn has(&self, verb: Verb) -> bool {
        self.operation(verb).is_some()
    }

    pub fn via(&self) -> Option<&Via> {
        self.probe.as_ref()?.via.as_ref()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Target,
    Store,
    /// A kind of key that can revoke itself.
    Key,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    Bundle,
    Value,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TestRecord {
    pub against: TestedAgainst,
    pub source: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ParamSpec {
    pub help: String,
    pub default: Option<Template>,
    #[serde(default)]
    pub optional: bool,
    #[serde(default)]
    pub choices: Vec<String>,
    pub pattern: Option<Pattern>,
    /// Converts the parameter to the right of the same name. Without the parameter, that right is inherited.
    pub right: Option<Expression>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AccessSpec {
    pub help: String,
    /// The parameter that holds the id of this secret.
    pub id_param: Option<String>,
    #[serde(default)]
    pub optional: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Keys {
    pub origin: Origin,
    pub pair: Option<PairType>,
    pub pattern: Option<Pattern>,
    pub max: Option<std::num::NonZeroUsize>,
    pub keeps_last: bool,
    pub replaces_in_place: bool,
    pub rotates_itself: bool,
    pub tested_by_lookup: bool,
    pub account_ignores_case: bool,
    pub usable_after: Period,
    pub refused_after: Period,
    pub last_use_delay: Period,
    pub default_lifetime: Option<Period>,
    pub min_lifetime: Period,
    pub max_lifetime: Option<Period>,
    pub rights: RightsHolder,
    username: Username,
}

impl Keys {
    pub fn username(&self) -> Username {
        if self.origin == Origin::Generated { Username::Account } else { self.username }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PairType {
    Rsa,
    Ssh,
}

/// What the rights of a value belong to.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RightsHolder {
    #[default]
    Key,
    Account,
    Target,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    #[default]
    Issued,
    Generated,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Username {
    #[default]
    #[serde(rename = "account/id")]
    AccountAndId,
    Id,
    Account,
}

/// Requests and results. Validation decides which results each verb has.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Operation {
    pub requests: Vec<Located<Step>>,
    pub via: Option<Via>,
    pub id: Option<Expression>,
    pub secrets: Pairs<Expression>,
    pub rights: Pairs<Expression>,
    pub items: Option<Expression>,
    #[serde(rename = "where")]
    pub filter: Option<Expression>,
    pub expires: Option<Expression>,
    pub last_used: Option<Expression>,
    pub marked: Option<Expression>,
    pub active: Option<Expression>,
    pub refused: Option<Expression>,
    pub value: Option<Expression>,
    pub revision: Option<Expression>,
    pub cache_seconds: Option<Expression>,
    pub age_seconds: Option<Expression>,
}

/// A test login through a built-in kind of target.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Via {
    pub kind: ViaKind,
    pub user: Option<Template>,
    pub params: Pairs<Template>,
}

/// The built-in kinds that can test a login without administrative access.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ViaKind {
    Mongodb,
    Ssh,
}

/// An entry of `requests`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Step {
    pub when: Option<Expression>,
    pub name: Option<String>,
    pub method: Option<Template>,
    pub url: Option<Template>,
    pub query: Pairs<Template>,
    pub headers: Pairs<Template>,
    pub json: Option<JsonTemplate>,
    pub form: Option<Pairs<Template>>,
    pub text: Option<Template>,
    #[serde(deserialize_with = "one_or_many")]
    pub auth: Vec<Auth>,
    pub admin: bool,
    pub success: Option<Expression>,
    pub errors: Vec<ErrorRule>,
    pub until: Option<Expression>,
    pub paging: Option<Paging>,
    pub each: Option<Expression>,
    pub set: Pairs<Expression>,
    pub fail: Option<Template>,
    pub class: ErrorClass,
    pub notice: Option<Template>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Paging {
    pub items: Expression,
    pub next: Option<Expression>,
    pub cursor: Option<Expression>,
    pub more: Option<Expression>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Auth {
    pub when: Option<Expression>,
    pub bearer: Option<Template>,
    pub basic: Option<UserAndPassword>,
    pub digest: Option<UserAndPassword>,
    pub headers: Pairs<Template>,
    pub sigv4: Option<SigV4>,
    #[serde(alias = "oauth2")]
    pub login: Option<Box<Located<Step>>>,
    pub token: Option<Expression>,
    pub expires_in: Option<Expression>,
}

impl Auth {
    /// The templates that go into the authenticated request.
    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        let logins =
            self.basic.iter().chain(&self.digest).flat_map(|login| [&login.username, &login.password]);
        let sigv4 =
            self.sigv4.iter().flat_map(|aws| {
                [&aws.session_token, &aws.role_arn, &aws.external_id, &aws.sts_url]
                    .into_iter()
                    .flatten()
                    .chain([&aws.region, &aws.service, &aws.access_key_id, &aws.secret_access_key])
            });
        self.bearer.iter().chain(self.headers.values()).chain(logins).chain(sigv4)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserAndPassword {
    pub username: Template,
    pub password: Template,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SigV4 {
    pub region: Template,
    pub service: Template,
    pub access_key_id: Template,
    pub secret_access_key: Template,
    pub session_token: Option<Template>,
    pub role_arn: Option<Template>,
    pub external_id: Option<Template>,
    pub sts_url: Option<Template>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErrorRule {
    pub when: Expression,
    #[serde(default)]
    pub class: ErrorClass,
    pub message: Option<Template>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ErrorClass {
    WrongCredential,
    RateLimited,
    Retryable,
    #[default]
    Rejected,
    Permanent,
}

/// A regular expression that must match a whole value.
#[derive(Deserialize)]
#[serde(try_from = "String")]
pub struct Pattern {
    pub source: String,
    pub regex: Regex,
}

impl TryFrom<String> for Pattern {
    type Error = regex::Error;

    fn try_from(source: String) -> Result<Self, Self::Error> {
        Ok(Self { regex: Regex::new(&format!("^(?:{source})$"))?, source })
    }
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(try_from = "String")]
pub struct Period(pub Span);

impl TryFrom<String> for Period {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let millis = humantime::parse_duration(&text).ok().and_then(|span| span.as_millis().try_into().ok());
        millis.map(Span).map(Self).ok_or("expected a duration such as `60s` or `90d`")
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub struct RateLimit {
    pub requests: usize,
    pub window: Duration,
}

impl TryFrom<String> for RateLimit {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let limit = [("/s", 1), ("/m", 60), ("/h", 3_600)].into_iter().find_map(|(unit, seconds)| {
            let requests = text.strip_suffix(unit)?.parse().ok().filter(|requests| *requests > 0)?;
            Some(Self { requests, window: Duration::from_secs(seconds) })
        });
        limit.ok_or("expected a rate such as `10/s`, `100/m` or `1000/h`")
    }
}
