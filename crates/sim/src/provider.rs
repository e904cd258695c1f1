//! Adapts the simulated target and store to the workers' traits.

use std::sync::Arc;

use async_trait::async_trait;
use model::resource::{
    credential::Strategy,
    target::{SecretPolicy, Target as Declared},
};
use provider_sdk::{
    Capabilities, ClosedSessions, Fault, InstallRequest, Login, Material, Origin, Password, PreflightIssue,
    Probe, Provider, Requirements, RetireRequest, TemporaryUser, TemporaryUsers, bundle::Bundle,
    store::Store,
};
use secrecy::SecretString;
use workers::{Tools, task::StorePlacement};

use crate::{
    secrets::number,
    target::{Answer, Caller, Request, SEVERAL, Target},
};

/// The simulated tools for one attempt.
#[derive(Clone)]
pub(crate) struct SimTools {
    pub(crate) target: Target,
    pub(crate) caller: Arc<Caller>,
}

impl SimTools {
    async fn ask(&self, request: Request) -> Result<Answer, Fault> {
        self.target.ask(&self.caller, request).await
    }

    async fn order(&self, request: Request) -> Result<String, Fault> {
        self.ask(request).await.map(|_| String::new())
    }
}

#[async_trait]
impl Tools for SimTools {
    fn provider(&self, _: &Declared, _: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        Ok(Box::new(self.clone()))
    }

    fn capabilities(&self, _: &Declared) -> Result<Capabilities, Fault> {
        Ok(Capabilities { origin: Origin::Generated, tells_sessions_apart: true, ends_by_itself: true })
    }

    async fn store(&self, _: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        Ok(Box::new(self.clone()))
    }

    /// Every attempt has a fence of its own.
    fn password(&self, _: &SecretPolicy) -> Password {
        Password::from(SecretString::from(self.caller.fence.to_string()))
    }

    fn suffix(&self) -> String {
        self.caller.fence.to_string()
    }

    fn chance(&self) -> f64 {
        0.5
    }
}

#[async_trait]
impl Provider for SimTools {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(Vec::new())
    }

    async fn preflight(&self, wanted: Requirements<'_>) -> Result<(), Fault> {
        let users = wanted.strategy.map(Strategy::usernames).unwrap_or_default();
        match users.iter().find(|user| self.target.is_protected(user)) {
            Some(user) => Err(Fault::permanent(format!("`{user}` may not be changed"))),
            None => Ok(()),
        }
    }

    async fn probe(&self, login: &Login) -> Probe {
        let (user, secret) = (login.principal.clone(), number(login));
        match self.ask(Request::Probe { user, secret }).await {
            Ok(Answer::Live) => Probe::Live,
            Ok(Answer::Refused | Answer::Done) => Probe::Refused("wrong secret".to_owned()),
            Err(fault) => Probe::Unknown(fault),
        }
    }

    async fn install(&self, installing: &InstallRequest<'_>) -> Result<String, Fault> {
        let login = installing.login;
        self.order(Request::Install { user: login.principal.clone(), secret: number(login) }).await
    }

    /// As at PostgreSQL, a user with one secret is disabled as a whole, unless the surviving version is its own.
    async fn retire(&self, ending: &RetireRequest<'_>) -> Result<String, Fault> {
        let (user, secret) = (ending.login.principal.clone(), number(ending.login));
        let user_survives =
            user.starts_with(SEVERAL) || ending.survivor.is_some_and(|survivor| survivor.principal == user);
        self.order(if user_survives { Request::Retire { user, secret } } else { Request::Disable { user } })
            .await
    }

    async fn sever(&self, ending: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        let RetireRequest { login, .. } = ending;
        self.ask(Request::Sever { user: login.principal.clone(), secret: number(login) }).await?;
        Ok(1.into())
    }

    fn temporary_users(&self) -> &dyn TemporaryUsers {
        self
    }
}

#[async_trait]
impl TemporaryUsers for SimTools {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let TemporaryUser { login, valid_until: until, .. } = temporary;
        let (user, secret) = (login.principal.clone(), number(login));
        self.order(Request::InstallTemporary { user, secret, until: *until }).await
    }

    async fn remove_user(&self, principal: &str, _: &str) -> Result<String, Fault> {
        self.order(Request::Remove { user: principal.to_owned() }).await
    }
}

#[async_trait]
impl Store for SimTools {
    async fn stage(&self, _: &str, bundle: &Bundle) -> Result<(), Fault> {
        let (credential, secret) = (bundle.credential.clone(), number(&bundle.login));
        self.ask(Request::Stage { credential, secret }).await.map(drop)
    }

    async fn promote(&self, _: &str, bundle: &Bundle) -> Result<(), Fault> {
        let (credential, secret) = (bundle.credential.clone(), number(&bundle.login));
        self.ask(Request::Publish { credential, secret }).await.map(drop)
    }

    async fn restore(&self, _: &str, candidate: &Bundle, current: Option<&Bundle>) -> Result<(), Fault> {
        let (credential, unstaged) = (candidate.credential.clone(), number(&candidate.login));
        let secret = current.map(|current| number(&current.login));
        self.ask(Request::Restore { credential, unstaged, secret }).await.map(drop)
    }
}
