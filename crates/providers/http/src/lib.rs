//! The `http` target, for any web API that responds with JSON. Its declaration describes the request for each verb in
//! YAML (see `requests.rs`).

mod call;
mod error;
mod form;
mod requests;
mod template;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use async_trait::async_trait;
use call::Caller;
use model::{
    process::attempt::FailureClass,
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
};
use provider_sdk::{
    AccountControl, Address, Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, KeyIssuer,
    Login, Material, NodeSettings, Origin, Password, PreflightIssue, Probe, Provider, Requirements,
    RetireRequest, TEMPORARY_PREFIX, TemporaryUser, TemporaryUsers,
    http::{Http as Client, Reply, check_url, shortened},
    params::{Description, Form, Param, ParamError, Params},
    secret::PASSWORD,
    target::{StrategyError, TargetKind, refused},
    tls::{CA_CERT, CA_FILE, TrustedCa, client_config_as},
    values::{DATABASE, OVERLAP, PORT, VALUE, Values},
};
use requests::{Request, Requests, Verb};
use reqwest::{StatusCode, Url};
use secrecy::ExposeSecret as _;
use serde_json::Value;

static DESCRIPTION: Description = Description {
    name: "http",
    about: "any web API, by requests that you describe",
    params: &[
        Param::required("url", Form::Text, "base URL of all requests; `http` only for a loopback host"),
        Param::required("requests", Form::Text, "the request of each verb, in YAML"),
        VALUE,
        OVERLAP,
        CA_FILE,
        CA_CERT,
        Param::default("request_timeout", Form::Duration, "15s", "timeout for one request"),
        Param::optional("host", Form::Text, "host for consumers; defaults to that of `url`"),
        PORT,
        DATABASE,
        Param::optional("engine", Form::Text, "engine name that consumers see; defaults to `http`"),
    ],
    access: &[],
    is_open: true,
};

/// Maximum number of pages that `list` reads.
const PAGES: u32 = 100;
const NOT_FOUND_CAUSES: &str =
    "the target's `access` has lost the right to see it, or the request has the wrong path or id";

pub struct Http;

impl TargetKind for Http {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        Settings::parse(target)?.values.check_roles(target)
    }

    fn supports(&self, target: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        values(target).supports(strategy)
    }

    fn capabilities(&self, target: &Target) -> Capabilities {
        values(target).capabilities()
    }

    fn address(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(target).map(|settings| settings.address)
    }

    fn server(&self, target: &Target) -> Result<Address, ParamError> {
        let url = Settings::parse(target)?.url;
        Ok(Address {
            engine: url.scheme().to_owned(),
            host: url.host_str().map(str::to_owned),
            port: url.port_or_known_default(),
            database: None,
        })
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = Settings::parse(target).map_err(|error| refused(target, &error))?;
        if let Some(missing) = settings.requests.secrets.iter().find(|name| access.get(name).is_empty()) {
            return Err(Fault::wrong_credential(format!("the access lacks `{missing}`, which requests use")));
        }
        let http =
            Client::over(client_config_as(settings.ca.certificates()?, None)?, settings.request_timeout)?;
        let url = settings.url.as_str().trim_end_matches('/').to_owned();
        Ok(Box::new(Service {
            caller: Caller { http, url, params: settings.others, access },
            requests: settings.requests,
            values: settings.values,
            secrets: target.secrets.clone(),
        }))
    }
}

fn values(target: &Target) -> Values {
    Params::read(&target.params, &DESCRIPTION).and_then(Values::read).unwrap_or_default()
}

struct Settings {
    url: Url,
    requests: Requests,
    values: Values,
    ca: TrustedCa,
    request_timeout: Duration,
    address: Address,
    /// The user-defined parameters, which requests use as placeholders.
    others: BTreeMap<String, String>,
}

impl Settings {
    fn parse(target: &Target) -> Result<Self, ParamError> {
        let params = Params::read(&target.params, &DESCRIPTION)?;
        let text = |name| params.text(name).map(|text| text.map(str::to_owned));
        let url = params.required("url")?;
        let invalid = |reason: String| ParamError::invalid("url", reason);
        check_url(url).map_err(|error| ParamError::invalid("url", error))?;
        if url.contains(['?', '#']) {
            return Err(invalid("it has a `?` or `#`: those belong to the paths of requests".into()));
        }
        let url = Url::parse(url).map_err(|error| invalid(error.to_string()))?;
        let is_builtin = |name: &str| DESCRIPTION.params.iter().any(|param| param.name == name);
        let mut others = target.params.clone();
        others.retain(|name, _| !is_builtin(name));
        let values = Values::read(params)?;
        let names: BTreeSet<&str> = others.keys().map(String::as_str).collect();
        let has_temporary_users = !target.break_glass_roles.is_empty() && values.origin == Origin::Generated;
        let requests =
            Requests::read(params.required("requests")?, &names, values.origin, has_temporary_users);
        Ok(Self {
            requests: requests.map_err(|reason| ParamError::invalid("requests", reason))?,
            values,
            ca: TrustedCa::read(params)?,
            request_timeout: params.duration("request_timeout")?,
            address: Address {
                engine: text("engine")?.unwrap_or_else(|| DESCRIPTION.name.to_owned()),
                host: text("host")?.or_else(|| url.host_str().map(str::to_owned)),
                port: params.port("port")?.or(url.port()),
                database: text("database")?,
            },
            url,
            others,
        })
    }
}

struct Service {
    caller: Caller,
    requests: Requests,
    values: Values,
    secrets: SecretPolicy,
}

impl Service {
    fn request(&self, verb: Verb) -> Result<&Request, Fault> {
        let missing = || Fault::permanent(format!("there is no request `{}`", verb.as_str()));
        self.requests.get(verb).ok_or_else(missing)
    }

    /// Returns the principal of an issued value: its id, prefixed with the account if the requests need that.
    fn name(&self, account: &str, id: &str) -> Result<String, Fault> {
        match self.requests.reach_values_by_account() {
            true if id.contains('/') => Err(Fault::lost("the id must not contain `/`")),
            true => Ok(format!("{account}/{id}")),
            false => Ok(id.to_owned()),
        }
    }

    /// Splits a principal into its account and id.
    fn parts<'a>(&self, principal: &'a str) -> (&'a str, &'a str) {
        let is_joined = self.values.origin == Origin::Issued && self.requests.reach_values_by_account();
        principal.rsplit_once('/').filter(|_| is_joined).unwrap_or((principal, principal))
    }

    async fn end(&self, verb: Verb, login: &Login) -> Result<StatusCode, Fault> {
        let (account, id) = self.parts(&login.principal);
        let random = Password::generate(&self.secrets);
        let variables = [
            ("account", account),
            ("principal", id),
            (PASSWORD, login.password()),
            ("random", random.expose()),
        ];
        self.caller.ask(self.request(verb)?, &variables).await.map(|reply| reply.status)
    }

    /// Refuses to retire a secret with which the requests themselves authenticate, unless the same account keeps
    /// another.
    fn protect_access(&self, request: &RetireRequest<'_>) -> Result<(), Fault> {
        let login = request.login;
        let is_access = !login.password().is_empty()
            && self.caller.access.iter().any(|(_, secret)| secret.expose_secret() == login.password());
        if is_access && request.survivor.is_none_or(|survivor| survivor.principal != login.principal) {
            return Err(Fault::permanent(format!(
                "`{}` is the target's own `access` and cannot revoke itself: give the target another one first",
                login.principal
            )));
        }
        Ok(())
    }

    /// Explains a 404 from `retire`. Many services also return 404 to a caller that lacks permission, so it proves
    /// nothing.
    async fn explain_not_found(&self, login: &Login) -> String {
        let name = &login.principal;
        let probe = if login.password().is_empty() { None } else { Some(self.probe(login).await) };
        match probe {
            Some(Probe::Refused(_)) => {
                format!("`{name}` was already gone: `retire` got HTTP 404, and it no longer logs in")
            }
            Some(Probe::Live | Probe::Admitted(_)) => {
                format!(
                    "`{name}` is not ended: `retire` got HTTP 404, but it still logs in; most likely {NOT_FOUND_CAUSES}"
                )
            }
            Some(Probe::Unknown(_) | Probe::Unasked(_)) | None => {
                format!(
                    "`retire` got HTTP 404 for `{name}`: either it was already gone, or {NOT_FOUND_CAUSES}"
                )
            }
        }
    }

    /// Runs `check`, or else `list`, for each account of the strategy, and reports the accounts that are rejected.
    async fn find(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = Vec::new();
        let request = self.requests.get(Verb::Check).or_else(|| self.requests.get(Verb::List));
        let Some(request) = request else { return Ok(issues) };
        for account in requirements.strategy.map(Strategy::usernames).unwrap_or_default() {
            match self.caller.ask(request, &[("account", account), ("page", "1")]).await {
                Ok(_) => {}
                Err(fault) if fault.class == FailureClass::RejectedByTarget => {
                    issues.push(PreflightIssue::blocking(format!("`{account}`: {fault}")));
                }
                Err(fault) => return Err(fault),
            }
        }
        Ok(issues)
    }

    /// Some services accept a disabled token, and report its state in the body. A body without that state proves
    /// nothing.
    fn check_probe_body(
        &self,
        request: &Request,
        variables: &[(&'static str, &str)],
        reply: &Reply,
    ) -> Result<Probe, Fault> {
        if request.answer.only.is_empty() {
            return Ok(Probe::Live);
        }
        let body: Value = reply.json()?;
        for (pointer, template) in &request.answer.only {
            let found = body.pointer(pointer).and_then(text);
            let found = found.ok_or_else(|| {
                Fault::rejected(format!("`probe`: the response has no value at `{pointer}`"))
            })?;
            if found != *self.caller.filled(template, variables)? {
                let found = shortened(&self.caller.hidden(request, variables, &found));
                return Ok(Probe::Refused(format!("`probe`: the response has `{found}` at `{pointer}`")));
            }
        }
        Ok(Probe::Live)
    }

    /// Returns the number of items on a page, and the principals of the items that match `where`.
    fn listed(&self, request: &Request, account: &str, body: &Value) -> Result<(usize, Vec<String>), Fault> {
        let missing = |what: &str| Fault::rejected(format!("`list`: the response has no {what}"));
        let pointers = &request.answer;
        let items = body.pointer(&pointers.items).and_then(Value::as_array);
        let items = items.ok_or_else(|| missing(&format!("list at `{}`", pointers.items)))?;
        let mut ids = Vec::new();
        for item in items {
            let mut is_match = true;
            for (pointer, template) in &pointers.only {
                let expected = self.caller.filled(template, &[("account", account)])?;
                is_match &= item.pointer(pointer).and_then(text).is_some_and(|text| text == *expected);
            }
            if is_match {
                let id = item.pointer(&pointers.id).and_then(text);
                let id = id.ok_or_else(|| missing(&format!("id at `{}`", pointers.id)))?;
                ids.push(self.name(account, &id)?);
            }
        }
        Ok((items.len(), ids))
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

#[async_trait]
impl Provider for Service {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        self.find(requirements).await
    }

    async fn probe(&self, login: &Login) -> Probe {
        let (account, id) = self.parts(&login.principal);
        let variables = [("account", account), ("principal", id), (PASSWORD, login.password())];
        let send = async {
            let request = self.request(Verb::Probe)?;
            Ok((request, self.caller.send(request, &variables).await?))
        };
        match send.await {
            Ok((request, reply)) if request.succeeds(reply.status) => {
                self.check_probe_body(request, &variables, &reply).unwrap_or_else(Probe::Unknown)
            }
            Ok((request, reply)) => {
                let fault = self.caller.refusal(request, &variables, &reply);
                if request.is_refused(reply.status) {
                    Probe::Refused(fault.message)
                } else {
                    Probe::Unknown(fault)
                }
            }
            Err(fault) => Probe::Unknown(fault),
        }
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let InstallRequest { login, needed_until, .. } = *request;
        let (account, until) = (&login.principal, needed_until.to_string());
        let variables =
            [("account", account.as_str()), (PASSWORD, login.password()), ("needed_until", &until)];
        self.caller.ask(self.request(Verb::Install)?, &variables).await?;
        Ok(format!("`{account}` has its new value"))
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        if let Some(note) = self.values.replaced(request) {
            return Ok(note);
        }
        self.protect_access(request)?;
        if self.end(Verb::Retire, request.login).await? == StatusCode::NOT_FOUND {
            return Ok(self.explain_not_found(request.login).await);
        }
        Ok(format!("`{}` is ended", request.login.principal))
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        if self.requests.get(Verb::Sever).is_some() {
            self.end(Verb::Sever, request.login).await?;
        }
        Ok(ClosedSessions::default())
    }

    fn issuer(&self) -> &dyn KeyIssuer {
        self
    }

    fn temporary_users(&self) -> &dyn TemporaryUsers {
        self
    }

    fn accounts(&self) -> &dyn AccountControl {
        self
    }

    fn inspector(&self) -> &dyn Inspector {
        self
    }
}

#[async_trait]
impl KeyIssuer for Service {
    async fn issue_key(&self, account: &str, key: &str) -> Result<Login, Fault> {
        let request = self.request(Verb::Issue)?;
        let reply = self.caller.ask(request, &[("account", account), ("key", key)]).await?;
        let body: Value = reply.json().map_err(|fault| Fault::lost(fault.message))?;
        let extract = |pointer: &str| {
            let found = body.pointer(pointer).and_then(text).filter(|text| !text.is_empty());
            found.ok_or_else(|| Fault::lost(format!("`issue`: the response has nothing at `{pointer}`")))
        };
        let id = extract(&request.answer.principal)?;
        let secret = Password::from(secrecy::SecretString::from(extract(&request.answer.secret)?));
        Ok(Login::new(self.name(account, &id)?, secret))
    }

    async fn list_keys(&self, account: &str) -> Result<Vec<String>, Fault> {
        let request = self.request(Verb::List)?;
        let (mut found, mut last) = (Vec::new(), None);
        for page in 1..=PAGES {
            let reply =
                self.caller.ask(request, &[("account", account), ("page", &page.to_string())]).await?;
            let body: Value = reply.json()?;
            let (items, ids) = self.listed(request, account, &body)?;
            found.extend(ids);
            if items == 0 || !request.uses("page") {
                return Ok(found);
            }
            if last.as_ref() == Some(&body) {
                return Err(Fault::rejected(
                    "`list`: every page is the same: remove `{page}` from the request",
                ));
            }
            last = Some(body);
        }
        Err(Fault::rejected(format!("`list`: there are more than {PAGES} pages")))
    }
}

#[async_trait]
impl TemporaryUsers for Service {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let (login, until) = (&temporary.login, temporary.valid_until.to_string());
        let variables = [
            ("account", login.principal.as_str()),
            (PASSWORD, login.password()),
            ("role", &temporary.role),
            ("valid_until", &until),
        ];
        self.caller.ask(self.request(Verb::Lend)?, &variables).await?;
        Ok(format!("`{}` has `{}` until {until}", login.principal, temporary.role))
    }

    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault> {
        if !principal.starts_with(TEMPORARY_PREFIX) {
            return Err(Fault::permanent(format!("`{principal}` is not a temporary user")));
        }
        let reply =
            self.caller.ask(self.request(Verb::Remove)?, &[("account", principal), ("role", role)]).await?;
        if reply.status == StatusCode::NOT_FOUND {
            return Ok(format!(
                "`remove` got HTTP 404 for `{principal}`: either it was already gone, or {NOT_FOUND_CAUSES}"
            ));
        }
        Ok(format!("`{principal}` is removed"))
    }
}

#[async_trait]
impl AccountControl for Service {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        self.values.close_user(self, stand_in).await
    }
}

#[async_trait]
impl Inspector for Service {
    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        Ok(Some(match self.requests.get(Verb::Sever) {
            Some(_) => "`sever` does not tell how many there were".to_owned(),
            None => "there is no request `sever`: sessions, where there are any, go on".to_owned(),
        }))
    }
}

#[cfg(test)]
mod tests;
