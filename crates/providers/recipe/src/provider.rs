//! The operations of a target that a recipe describes.

mod check;

use std::collections::BTreeSet;

use async_trait::async_trait;
use minijinja::Value;
use provider_sdk::{
    AccountControl, ClosedSessions, Fault, Inspector, InstallRequest, IssueRequest, IssuedKey, KeyInfo,
    KeyIssuer, KeyRights, Login, Material, Password, PreflightIssue, Probe, Provider, Requirements,
    RetireRequest, Topology, ValueOrigin, Verification,
    preflight::fail_if_blocking,
    provider::verify,
    values::{ValueSettings, explain_not_found, protect_access},
};
use secrecy::ExposeSecret as _;
use types::{
    target::SecretPolicy,
    time::{Span, Time},
};

use crate::{
    connection::Connection,
    filters::parse_time,
    key_pair::PairFormat,
    rights,
    run::{Run, read_access_expiry, unix_now, with_unknown_effect},
    schema::{Keys, Origin, Username, Verb},
    scope::Stop,
    template::{Expression, LENIENT},
    via::ViaConnection,
};

const LOOKUP_NOTE: &str = "tested by a lookup, not by a login";

pub fn value_settings(keys: &Keys) -> ValueSettings {
    let is_issued = keys.origin == Origin::Issued;
    ValueSettings {
        origin: if is_issued { ValueOrigin::Issued } else { ValueOrigin::Generated },
        allows_multiple: !keys.replaces_in_place && keys.max.map_or(is_issued, |max| max.get() > 1),
    }
}

pub struct RecipeProvider {
    pub connection: Connection,
    pub via: Option<ViaConnection>,
    pub keys: &'static Keys,
    pub secret_policy: SecretPolicy,
}

impl RecipeProvider {
    fn pair_format(&self) -> Option<PairFormat<'_>> {
        PairFormat::of(self.keys, self.via.as_ref().map(ViaConnection::target))
    }

    /// The provider that `probe.via` names, which can test a password at each of its servers. `None` for key pairs, which
    /// only [`Self::log_in`] can prepare for a test.
    fn database(&self) -> Option<&dyn Provider> {
        if self.keys.pair.is_some() {
            return None;
        }
        self.via.as_ref().map(ViaConnection::provider)
    }

    fn has(&self, verb: Verb) -> bool {
        self.connection.recipe.has(verb)
    }

    /// Returns the account and the key's id, as far as the principal has them.
    fn split_principal<'a>(&self, principal: &'a str) -> (Option<&'a str>, Option<&'a str>) {
        let pattern = self.connection.recipe.account_pattern.as_ref();
        let is_account = |account: &str| pattern.is_none_or(|pattern| pattern.regex.is_match(account));
        match (self.keys.username(), principal.rsplit_once('/')) {
            (Username::Id, _) => (None, Some(principal)),
            (Username::AccountAndId, Some((account, id))) if is_account(account) => (Some(account), Some(id)),
            (Username::AccountAndId | Username::Account, _) => (Some(principal), None),
        }
    }

    fn start(&self, verb: Verb, account: Option<&str>) -> Result<Run<'_>, Fault> {
        let (mut run, random) = (Run::new(&self.connection, verb)?, Password::generate(&self.secret_policy));
        run.scope.set("account", account);
        run.scope.set("random", random.expose());
        run.scope.hide(random.expose());
        Ok(run)
    }

    fn start_for_login(&self, verb: Verb, login: &Login) -> Result<Run<'_>, Fault> {
        let mut run = self.start(verb, self.split_principal(&login.principal).0)?;
        let variables = self.login_variables(&mut run, login);
        run.scope.variables.extend(variables);
        if let Some(format) = self.pair_format() {
            let pair = Some(login.password()).filter(|key| !key.is_empty()).map(|key| format.parse(key));
            run.scope.set("public_key", pair.transpose().map_err(Fault::permanent)?.map(|pair| pair.public));
        }
        Ok(run)
    }

    fn login_variables(&self, run: &mut Run<'_>, login: &Login) -> [(&'static str, Value); 3] {
        // Only a probe gets a private key, to sign with.
        let is_shown = self.keys.pair.is_none() || run.verb == Verb::Probe;
        let shown: Vec<_> = if is_shown { login.material.iter().collect() } else { Vec::new() };
        let secrets = shown.into_iter().map(|(name, secret)| (name, secret.expose_secret()));
        [
            ("id", self.split_principal(&login.principal).1.into()),
            ("password", Some(login.password()).filter(|password| is_shown && !password.is_empty()).into()),
            ("secrets", Value::from_pairs(secrets.inspect(|(_, secret)| run.scope.hide(secret)))),
        ]
    }

    fn set_login(&self, run: &mut Run<'_>, name: &'static str, login: Option<&Login>) {
        let fields = login.map(|login| Value::from_pairs(self.login_variables(run, login)));
        run.scope.set(name, fields);
    }

    fn set_lifetime(&self, run: &mut Run<'_>, wanted: Option<Span>) {
        let seconds = wanted.or(self.keys.default_lifetime.map(|default| default.0)).map(|lifetime| {
            let lifetime = lifetime.max(self.keys.min_lifetime.0);
            self.keys.max_lifetime.map_or(lifetime, |max| lifetime.min(max.0)).0.div_ceil(1_000)
        });
        run.scope.set("lifetime", seconds);
        run.scope.set("expires", seconds.map(|seconds| unix_now() + seconds));
    }

    /// Evaluates the results that describe a key.
    fn read_key(&self, run: &mut Run<'_>, account: &str) -> Result<KeyInfo, Stop> {
        let (operation, scope) = (run.operation, &mut run.scope);
        let id = match (&operation.id, self.keys.username()) {
            (None, _) | (_, Username::Account) => account.to_owned(),
            (Some(id), Username::Id) => scope.required_text(id)?,
            (Some(id), Username::AccountAndId) => match scope.required_text(id)? {
                text if text.contains('/') => return Err(scope.mistake(id.line, "`id` must not contain `/`")),
                text => format!("{account}/{text}"),
            },
        };
        let mut time = |result: &Option<Expression>| {
            result
                .as_ref()
                .map_or(Ok(None), |time| scope.evaluate(&LENIENT, time).map(|time| parse_time(&time)))
        };
        let (expires, last_used) = (time(&operation.expires)?, time(&operation.last_used)?);
        Ok(KeyInfo { id, expires, last_used, renew_at: None })
    }

    fn read_issued_key(&self, run: &mut Run<'_>, account: &str) -> Result<IssuedKey, Stop> {
        let KeyInfo { id, expires, .. } = self.read_key(run, account)?;
        let secrets = run.operation.secrets.0.iter();
        let secrets =
            secrets.map(|(name, secret)| Ok((name.clone(), run.scope.required_text(secret)?.into())));
        let login = Login::new(id, Material::new(secrets.collect::<Result<Vec<_>, Stop>>()?));
        if login.principal.contains(login.password()) {
            return Err(run.scope.mistake(
                run.operation.line,
                "`id` is public and must not contain the secret: hash it with `sha256`",
            ));
        }
        Ok(IssuedKey { login, expires })
    }

    async fn log_in(&self, login: &Login) -> Result<Probe, Stop> {
        let mut login = login.clone();
        if let Some(format) = self.pair_format() {
            // A deliberately wrong value is a random password, which unlike a PEM key has no spaces. It is replaced with a
            // new key, so that the server gets something that it can refuse.
            let is_wrong_on_purpose = !login.password().is_empty() && !login.password().contains(' ');
            let pair = if is_wrong_on_purpose {
                format.generate()
            } else {
                format.parse(login.password()).map_err(Fault::permanent)
            };
            login.material = pair?.private.into();
        }
        if let Some(via) = &self.via {
            let account = self.split_principal(&login.principal).0.unwrap_or_default();
            return Ok(via.probe(account, &login.password().into()).await);
        }
        self.start_for_login(Verb::Probe, &login)?.execute().await.map(|_| Probe::Live)
    }

    /// Runs an operation that may find a key.
    async fn find_key(&self, mut run: Run<'_>, account: &str) -> Result<Option<KeyInfo>, Fault> {
        let id = run.operation.id.as_ref();
        let is_found = run.execute().await? && (id.is_none() || run.scope.optional_text(id)?.is_some());
        Ok(is_found.then(|| self.read_key(&mut run, account)).transpose()?)
    }

    /// Runs `list`, and returns the ids of the items that meet a condition. `None` if the recipe lacks the condition, or if
    /// it evaluates to nothing, which says that the service does not show it.
    async fn select_keys(
        &self,
        account: &str,
        idempotency_key: Option<&str>,
        condition: Option<&Expression>,
    ) -> Result<Option<BTreeSet<String>>, Fault> {
        let items = self.connection.recipe.operation(Verb::List).and_then(|list| list.items.as_ref());
        let (Some(items), Some(condition)) = (items, condition) else { return Ok(None) };
        let (mut run, mut ids) = (self.start(Verb::List, Some(account))?, BTreeSet::new());
        run.scope.set("idempotency_key", idempotency_key);
        run.execute().await?;
        for item in run.scope.list(items)? {
            run.scope.set("item", item);
            // Only the credential's own keys can have its mark, but an adopted key may not pass the filter.
            if idempotency_key.is_some() && !run.scope.test(run.operation.filter.as_ref(), true)? {
                continue;
            }
            let value = run.scope.evaluate(&LENIENT, condition)?;
            if value.is_none() || value.is_undefined() {
                return Ok(None);
            }
            if value.is_true() {
                ids.insert(self.read_key(&mut run, account)?.id);
            }
        }
        Ok(Some(ids))
    }

    async fn own_principal(&self, account: Option<&str>) -> Result<Option<String>, Fault> {
        if !self.has(Verb::OwnKey) {
            return Ok(None);
        }
        let key = self.find_key(self.start(Verb::OwnKey, account)?, account.unwrap_or_default()).await?;
        Ok(key.map(|key| key.id))
    }

    async fn end_login(&self, verb: Verb, request: &RetireRequest<'_>) -> Result<bool, Fault> {
        let mut run = self.start_for_login(verb, request.login)?;
        self.set_login(&mut run, "survivor", request.survivor);
        Ok(run.execute().await?)
    }
}

#[async_trait]
impl Provider for RecipeProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = self.find_issues(requirements).await?;
        if fail_if_blocking(&issues).is_ok() {
            issues.extend(self.check_same_account(requirements).await?);
            issues.extend(self.compare_accounts(requirements).await?);
        }
        Ok(issues)
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        // After a revocation, a password with other rights is better than none.
        fail_if_blocking(&match requirements.current {
            Some(_) => self.check(requirements).await?,
            None => self.find_issues(requirements).await?,
        })
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let mut run = self.start_for_login(Verb::Install, request.login)?;
        let remaining = request.needed_until.since(Time(unix_now() * 1_000));
        self.set_lifetime(&mut run, Some(remaining).filter(|remaining| remaining.0 > 0));
        self.set_login(&mut run, "current", request.current);
        run.execute().await?;
        Ok(format!("`{}` has its new value", request.login.principal))
    }

    async fn probe(&self, login: &Login) -> Probe {
        match self.log_in(login).await {
            Ok(probe) => probe,
            Err(Stop::Refused(reason)) if self.keys.tested_by_lookup => {
                Probe::Refused(format!("{LOOKUP_NOTE}: {reason}"))
            }
            Err(Stop::Refused(reason)) => Probe::Refused(reason),
            Err(stop) => Probe::Unknown(stop.into()),
        }
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        if let Some(database) = self.database() {
            return database.verify(login).await;
        }
        let note = verify(self, login).await?;
        Ok(Verification::from(if self.keys.tested_by_lookup {
            format!("the service knows `{}`, and not a wrong value ({LOOKUP_NOTE})", login.principal)
        } else {
            note
        }))
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        if let Some(note) = value_settings(self.keys).already_replaced_note(request) {
            return Ok(note);
        }
        let name = &request.login.principal;
        protect_access(&self.connection.access, request)?;
        if self.own_principal(self.split_principal(name).0).await?.as_ref() == Some(name) {
            return Err(Fault::permanent(format!(
                "`{name}` is the target's own `access`: give the target another one first"
            )));
        }
        if !self.end_login(Verb::Retire, request).await? {
            return Ok(explain_not_found(self, request.login).await);
        }
        Ok(format!("`{name}` was revoked at the service"))
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        if self.has(Verb::Sever) {
            self.end_login(Verb::Sever, request).await?;
        }
        Ok(ClosedSessions::default())
    }

    fn topology(&self) -> Option<&dyn Topology> {
        self.database()?.topology()
    }

    fn issuer(&self) -> &dyn KeyIssuer {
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
impl KeyIssuer for RecipeProvider {
    async fn issue_key(&self, request: &IssueRequest<'_>) -> Result<IssuedKey, Fault> {
        if self.keys.replaces_in_place
            && let Some(login) = request.current
        {
            protect_access(&self.connection.access, &RetireRequest { login, survivor: None })?;
        }
        let mut run = self.start(Verb::Issue, Some(request.account))?;
        run.scope.set("idempotency_key", request.idempotency_key);
        self.set_login(&mut run, "current", request.current);
        self.set_lifetime(&mut run, request.lifetime);
        run.scope.set("rights", rights::next(&self.connection, request.inherited)?);
        let pair = self.pair_format().map(PairFormat::generate).transpose()?;
        run.scope.set("public_key", pair.as_ref().map(|pair| pair.public.as_str()));
        run.execute().await?;
        let Some(pair) = pair else {
            return self.read_issued_key(&mut run, request.account).map_err(with_unknown_effect);
        };
        let KeyInfo { id, expires, .. } =
            self.read_key(&mut run, request.account).map_err(with_unknown_effect)?;
        Ok(IssuedKey { login: Login::new(id, pair.private), expires })
    }

    async fn list_keys(&self, account: &str) -> Result<Vec<KeyInfo>, Fault> {
        let mut keys = Vec::new();
        let list = self.connection.recipe.operation(Verb::List);
        let Some(items) = list.and_then(|list| list.items.as_ref()) else { return Ok(keys) };
        let mut run = self.start(Verb::List, Some(account))?;
        run.execute().await?;
        for item in run.scope.list(items)? {
            run.scope.set("item", item);
            if run.scope.test(run.operation.filter.as_ref(), true)? {
                keys.push(self.read_key(&mut run, account)?);
            }
        }
        let own_principal = self.own_principal(Some(account)).await?;
        keys.retain(|key| Some(&key.id) != own_principal.as_ref());
        Ok(keys)
    }

    async fn find_marked_keys(
        &self,
        account: &str,
        idempotency_key: &str,
    ) -> Result<Option<BTreeSet<String>>, Fault> {
        let marked = self.connection.recipe.operation(Verb::List).and_then(|list| list.marked.as_ref());
        self.select_keys(account, Some(idempotency_key), marked).await
    }

    async fn list_active_keys(&self, account: &str) -> Result<Option<BTreeSet<String>>, Fault> {
        let active = self.connection.recipe.operation(Verb::List).and_then(|list| list.active.as_ref());
        self.select_keys(account, None, active).await
    }

    async fn list_key_usage(&self, account: &str) -> Result<Option<Vec<KeyInfo>>, Fault> {
        let list = self.connection.recipe.operation(Verb::List).filter(|list| list.last_used.is_some());
        let Some(items) = list.and_then(|list| list.items.as_ref()) else { return Ok(None) };
        let (mut run, mut keys) = (self.start(Verb::List, Some(account))?, Vec::new());
        run.execute().await?;
        for item in run.scope.list(items)? {
            run.scope.set("item", item);
            // An item that `where` excludes need not be a key, and then has no id.
            let id = run.operation.id.as_ref();
            if id.is_none() || matches!(run.scope.optional_text(id), Ok(Some(_))) {
                keys.push(self.read_key(&mut run, account)?);
            }
        }
        Ok(Some(keys))
    }

    async fn identify_key(&self, account: &str, login: &Login) -> Result<Option<KeyInfo>, Fault> {
        // The principal is the account only as long as the key's id is unknown.
        let is_adoption = login.principal == account;
        if is_adoption {
            protect_access(&self.connection.access, &RetireRequest { login, survivor: None })?;
        }
        if !self.has(Verb::Identify) {
            return Ok(None);
        }
        let mut run = self.start_for_login(Verb::Identify, login)?;
        run.scope.set("account", account);
        if is_adoption {
            run.scope.set("id", ());
        }
        // A recipe whose service cannot look keys up has the constant `id: none`.
        let can_find = run.operation.id.as_ref().is_some_and(|id| !id.variables.is_empty());
        let key = self.find_key(run, account).await?;
        // If this returned `None`, Revolve would assume that the value is the account's only key, and later delete that key.
        if key.is_none() && is_adoption && can_find && value_settings(self.keys).allows_multiple {
            return Err(Fault::rejected(format!("the value is not a key of `{account}`; check both")));
        }
        Ok(key)
    }
}

#[async_trait]
impl AccountControl for RecipeProvider {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        if self.keys.replaces_in_place {
            let login = Login::new(&stand_in.principal, Material::default());
            return self.retire(&RetireRequest { login: &login, survivor: None }).await;
        }
        value_settings(self.keys).close_user(self, stand_in).await
    }
}

#[async_trait]
impl Inspector for RecipeProvider {
    async fn test_access(&self, account: &str) -> Result<bool, Fault> {
        self.test_access_to(account).await
    }

    async fn describe_rights(&self, login: &Login) -> Result<Option<KeyRights>, Fault> {
        if !self.has(Verb::Describe) {
            return Ok(None);
        }
        Ok(rights::describe(self.start_for_login(Verb::Describe, login)?).await?)
    }

    async fn access_expiry(&self) -> Result<Option<Time>, Fault> {
        read_access_expiry(&self.connection).await
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        let reason = if self.has(Verb::Sever) {
            "the service does not report how many sessions were closed"
        } else {
            "Revolve cannot end sessions at this service, so any session or token that was obtained with the value may still work"
        };
        Ok(Some(reason.to_owned()))
    }
}
