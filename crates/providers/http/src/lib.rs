//! The `http` target, for any web API that responds with JSON. Its declaration describes the request for each verb in
//! YAML (see `requests.rs`).

mod call;
mod docs;
mod error;
mod keys;
mod requests;
mod schema;
mod template;
mod verb;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use async_trait::async_trait;
use call::TargetApiClient;
use provider_sdk::{
    AccountControl, Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, KeyIssuer, KeyRules,
    KindDocs, Login, Material, NodeSettings, Password, PreflightIssue, Probe, Provider, Requirements,
    RetireRequest, TEMPORARY_PREFIX, TargetAddress, TemporaryUser, TemporaryUsers, ValueOrigin,
    http::{OutboundHttpClient as Client, ParsedResponse, check_url, one_line_excerpt},
    params::{KindDescription, Param, ParamError, ParamType, Params},
    secret::PASSWORD,
    target::{StrategyError, TargetKind, invalid_target_fault},
    tls::{CA_CERT, CA_FILE, TrustedCa, client_config_with},
    values::{
        DATABASE, GENERIC_REMAINING_ACCESS, NOT_FOUND_CAUSES, OVERLAP, PORT, VALUE, ValueSettings,
        explain_not_found, protect_access,
    },
};
use requests::{RequestSpec, RequestSpecs};
use reqwest::{StatusCode, Url};
use serde_json::Value;
use types::{
    observation::FailureClass,
    strategy::Strategy,
    target::{SecretPolicy, Target},
};
use verb::RequestVerb;

static DESCRIPTION: KindDescription = KindDescription {
    name: "http",
    about: "any web API, by requests that you describe",
    params: &[
        Param::required("url", ParamType::Text, "base URL of all requests; `http` only for a loopback host"),
        Param::required("requests", ParamType::Text, "the request of each verb, in YAML"),
        VALUE,
        OVERLAP,
        CA_FILE,
        CA_CERT,
        Param::default("request_timeout", ParamType::Duration, "15s", "timeout for one request"),
        Param::optional("host", ParamType::Text, "host for consumers; defaults to that of `url`"),
        PORT,
        DATABASE,
        Param::optional("engine", ParamType::Text, "engine name that consumers see; defaults to `http`"),
    ],
    access: &[],
    accepts_unlisted: true,
};

pub struct HttpTarget;

impl TargetKind for HttpTarget {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn documentation(&self) -> KindDocs {
        docs::DOCS
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        HttpTargetSettings::parse(target)?.values.check_roles(target)
    }

    fn check_strategy(&self, target: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        value_settings(target).check_strategy(strategy)
    }

    fn capabilities(&self, target: &Target) -> Capabilities {
        value_settings(target).capabilities()
    }

    fn key_rules(&self, target: &Target) -> KeyRules {
        value_settings(target).generic_key_rules()
    }

    fn remaining_access(&self) -> Option<&'static str> {
        Some(GENERIC_REMAINING_ACCESS)
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        HttpTargetSettings::parse(target).map(|settings| settings.address)
    }

    fn server_address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        let url = HttpTargetSettings::parse(target)?.url;
        Ok(TargetAddress {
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
        let settings =
            HttpTargetSettings::parse(target).map_err(|error| invalid_target_fault(target, &error))?;
        if let Some(missing) = settings.requests.secrets.iter().find(|name| access.get(name).is_empty()) {
            return Err(Fault::wrong_credential(format!("the access lacks `{missing}`, which requests use")));
        }
        let http = Client::with_tls(
            client_config_with(settings.ca.certificates()?, None)?,
            settings.request_timeout,
        )?;
        let url = settings.url.as_str().trim_end_matches('/').to_owned();
        Ok(Box::new(HttpProvider {
            client: TargetApiClient { http, url, params: settings.custom_params, access },
            requests: settings.requests,
            values: settings.values,
            secret_policy: target.secrets.clone(),
        }))
    }
}

fn value_settings(target: &Target) -> ValueSettings {
    Params::read(&target.params, &DESCRIPTION).and_then(ValueSettings::read).unwrap_or_default()
}

struct HttpTargetSettings {
    url: Url,
    requests: RequestSpecs,
    values: ValueSettings,
    ca: TrustedCa,
    request_timeout: Duration,
    address: TargetAddress,
    /// The user-defined parameters, which requests use as placeholders.
    custom_params: BTreeMap<String, String>,
}

impl HttpTargetSettings {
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
        let mut custom_params = target.params.clone();
        custom_params.retain(|name, _| !is_builtin(name));
        let values = ValueSettings::read(params)?;
        let names: BTreeSet<&str> = custom_params.keys().map(String::as_str).collect();
        let has_temporary_users =
            !target.break_glass_roles.is_empty() && values.origin == ValueOrigin::Generated;
        let requests =
            RequestSpecs::read(params.required("requests")?, &names, values.origin, has_temporary_users);
        Ok(Self {
            requests: requests.map_err(|reason| ParamError::invalid("requests", reason))?,
            values,
            ca: TrustedCa::read(params)?,
            request_timeout: params.duration("request_timeout")?,
            address: TargetAddress {
                engine: text("engine")?.unwrap_or_else(|| DESCRIPTION.name.to_owned()),
                host: text("host")?.or_else(|| url.host_str().map(str::to_owned)),
                port: params.port("port")?.or(url.port()),
                database: text("database")?,
            },
            url,
            custom_params,
        })
    }
}

struct HttpProvider {
    client: TargetApiClient,
    requests: RequestSpecs,
    values: ValueSettings,
    secret_policy: SecretPolicy,
}

impl HttpProvider {
    fn request(&self, verb: RequestVerb) -> Result<&RequestSpec, Fault> {
        let missing = || Fault::permanent(format!("there is no request `{}`", verb.as_str()));
        self.requests.get(verb).ok_or_else(missing)
    }

    /// Returns the principal of an issued value: its id, prefixed with the account if the requests need that.
    fn join_principal(&self, account: &str, id: &str) -> Result<String, Fault> {
        match self.requests.needs_account() {
            true if id.contains('/') => Err(Fault::response_lost("the id must not contain `/`")),
            true => Ok(format!("{account}/{id}")),
            false => Ok(id.to_owned()),
        }
    }

    /// Splits a principal into its account and id. One that `join_principal` has not prefixed serves as both.
    fn split_principal<'a>(&self, principal: &'a str) -> (&'a str, &'a str) {
        let is_joined = self.values.origin == ValueOrigin::Issued && self.requests.needs_account();
        match principal.rsplit_once('/') {
            Some(parts) if is_joined => parts,
            Some(_) | None => (principal, principal),
        }
    }

    async fn send_for_login(&self, verb: RequestVerb, login: &Login) -> Result<StatusCode, Fault> {
        let (account, id) = self.split_principal(&login.principal);
        let random = Password::generate(&self.secret_policy);
        let variables = [
            ("account", account),
            ("principal", id),
            (PASSWORD, login.password()),
            ("random", random.expose()),
        ];
        self.client.send_checked(self.request(verb)?, &variables).await.map(|reply| reply.status)
    }

    /// Runs `check`, or else `list`, for each account of the strategy, and reports the accounts that are rejected.
    async fn find_issues(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = Vec::new();
        let request = self.requests.get(RequestVerb::Check).or_else(|| self.requests.get(RequestVerb::List));
        let Some(request) = request else { return Ok(issues) };
        for account in requirements.strategy.map(Strategy::usernames).unwrap_or_default() {
            match self.client.send_checked(request, &[("account", account), ("page", "1")]).await {
                Ok(_) => {}
                Err(fault) if fault.class == FailureClass::RejectedByTarget => {
                    issues.push(PreflightIssue::blocking(format!("`{account}`: {fault}")));
                }
                Err(fault) => return Err(fault),
            }
        }
        Ok(issues)
    }

    /// Checks the probe's `where` conditions, because some services accept a disabled token and report its state in the
    /// body. A body without that state proves nothing, and is an error.
    fn check_probe_body(
        &self,
        request: &RequestSpec,
        variables: &[(&'static str, &str)],
        reply: &ParsedResponse,
    ) -> Result<Probe, Fault> {
        if request.response.conditions.is_empty() {
            return Ok(Probe::Live);
        }
        let body: Value = reply.json()?;
        for (pointer, template) in &request.response.conditions {
            let actual = body.pointer(pointer).and_then(scalar_to_string);
            let actual = actual.ok_or_else(|| {
                Fault::rejected(format!("`probe`: the response has no value at `{pointer}`"))
            })?;
            if actual != *self.client.fill_template(template, variables)? {
                let actual = one_line_excerpt(&self.client.redact(request, variables, &actual));
                return Ok(Probe::Refused(format!("`probe`: the response has `{actual}` at `{pointer}`")));
            }
        }
        Ok(Probe::Live)
    }
}

fn scalar_to_string(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

#[async_trait]
impl Provider for HttpProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        self.find_issues(requirements).await
    }

    async fn probe(&self, login: &Login) -> Probe {
        let (account, id) = self.split_principal(&login.principal);
        let variables = [("account", account), ("principal", id), (PASSWORD, login.password())];
        let send = async {
            let request = self.request(RequestVerb::Probe)?;
            Ok((request, self.client.send(request, &variables).await?))
        };
        match send.await {
            Ok((request, reply)) if request.is_success(reply.status) => {
                self.check_probe_body(request, &variables, &reply).unwrap_or_else(Probe::Unknown)
            }
            Ok((request, reply)) => {
                let fault = self.client.error_fault(request, &variables, &reply);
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
        self.client.send_checked(self.request(RequestVerb::Install)?, &variables).await?;
        Ok(format!("`{account}` has its new value"))
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        if let Some(note) = self.values.already_replaced_note(request) {
            return Ok(note);
        }
        protect_access(&self.client.access, request)?;
        if self.send_for_login(RequestVerb::Retire, request.login).await? == StatusCode::NOT_FOUND {
            return Ok(explain_not_found(self, request.login).await);
        }
        Ok(format!("`{}` is revoked", request.login.principal))
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        if self.requests.get(RequestVerb::Sever).is_some() {
            self.send_for_login(RequestVerb::Sever, request.login).await?;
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
impl TemporaryUsers for HttpProvider {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let (login, until) = (&temporary.login, temporary.valid_until.to_string());
        let variables = [
            ("account", login.principal.as_str()),
            (PASSWORD, login.password()),
            ("role", &temporary.role),
            ("valid_until", &until),
        ];
        self.client.send_checked(self.request(RequestVerb::Lend)?, &variables).await?;
        Ok(format!("`{}` has `{}` until {until}", login.principal, temporary.role))
    }

    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault> {
        if !principal.starts_with(TEMPORARY_PREFIX) {
            return Err(Fault::permanent(format!("`{principal}` is not a temporary user")));
        }
        let reply = self
            .client
            .send_checked(self.request(RequestVerb::Remove)?, &[("account", principal), ("role", role)])
            .await?;
        if reply.status == StatusCode::NOT_FOUND {
            return Ok(format!(
                "`remove` got HTTP 404 for `{principal}`: either it was already gone, or {NOT_FOUND_CAUSES}"
            ));
        }
        Ok(format!("`{principal}` is removed"))
    }
}

#[async_trait]
impl AccountControl for HttpProvider {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        self.values.close_user(self, stand_in).await
    }
}

#[async_trait]
impl Inspector for HttpProvider {
    async fn test_access(&self, account: &str) -> Result<bool, Fault> {
        let request = self.requests.get(RequestVerb::Check).or_else(|| self.requests.get(RequestVerb::List));
        let Some(request) = request else { return Ok(false) };
        if account.is_empty() {
            return Ok(false);
        }
        self.client.send_checked(request, &[("account", account), ("page", "1")]).await.map(|_| true)
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        Ok(Some(match self.requests.get(RequestVerb::Sever) {
            Some(_) => "the request `sever` does not report how many sessions it closed".to_owned(),
            None => "there is no request `sever`: open sessions are not closed".to_owned(),
        }))
    }
}

#[cfg(test)]
mod tests;
