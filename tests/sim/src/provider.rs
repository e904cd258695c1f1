//! Adapts the simulated target and store to the workers' traits.

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use async_trait::async_trait;
use model::resource::{
    credential::Strategy,
    target::{SecretPolicy, Target as Declared},
};
use provider_sdk::{
    Capabilities, ClosedSessions, Fault, InstallRequest, KeyRules, Login, Material, Password, PreflightIssue,
    Probe, Provider, Requirements, RetireRequest, TemporaryUser, TemporaryUsers, ValueOrigin, bundle::Bundle,
    store::Store, target::find_target_kind,
};
use secrecy::SecretString;
use workers::{StepTools, placement::StorePlacement};

use crate::{
    key_rings::KeyProvider,
    mishaps::{HOSTS, HostsProvider},
    secrets::secret_of,
    target::{Caller, SimTarget},
    target_state::{TargetRequest, TargetResponse},
};

/// The simulated tools for one attempt.
#[derive(Clone)]
pub(crate) struct SimTools {
    pub(crate) target: SimTarget,
    pub(crate) caller: Arc<Caller>,
}

impl SimTools {
    /// The attempt's fence. A value that is generated without an intent has none, so it gets a hash above all fences.
    fn unique_number(&self) -> u64 {
        let Caller { node, job, fence, deadline } = &*self.caller;
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((node.id().0, job, deadline));
        if *fence > 0 { *fence } else { hash >> 16 | 1 << 48 }
    }

    async fn send(&self, request: TargetRequest) -> Result<TargetResponse, Fault> {
        self.target.send(&self.caller, request).await
    }

    async fn send_change(&self, request: TargetRequest) -> Result<String, Fault> {
        self.send(request).await.map(|_| String::new())
    }
}

#[async_trait]
impl StepTools for SimTools {
    fn provider(&self, target: &Declared, _: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        if target.profile().has_key_ring {
            return Ok(Box::new(KeyProvider(self.caller.node.local_state())));
        }
        if target.name.as_str() == HOSTS {
            return Ok(Box::new(HostsProvider {
                first: self.clone(),
                second: self.target.second_host().clone(),
            }));
        }
        Ok(Box::new(self.clone()))
    }

    fn key_rules(&self, target: &Declared) -> KeyRules {
        let rules = find_target_kind(&target.provider).map(|kind| kind.key_rules(target)).unwrap_or_default();
        KeyRules { has_independent_places: target.name.as_str() == HOSTS, ..rules }
    }

    fn capabilities(&self, _: &Declared) -> Result<Capabilities, Fault> {
        Ok(Capabilities { origin: ValueOrigin::Generated, distinguishes_sessions: true, expires_users: true })
    }

    async fn store(&self, _: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        Ok(Box::new(self.clone()))
    }

    fn generate_password(&self, _: &SecretPolicy) -> Password {
        Password::from(SecretString::from(self.unique_number().to_string()))
    }

    fn random_suffix(&self) -> String {
        self.unique_number().to_string()
    }

    fn random_fraction(&self) -> f64 {
        0.5
    }
}

#[async_trait]
impl Provider for SimTools {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(Vec::new())
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        let users = requirements.strategy.map(Strategy::usernames).unwrap_or_default();
        match users.iter().find(|user| self.target.is_protected(user)) {
            Some(user) => Err(Fault::permanent(format!("`{user}` may not be changed"))),
            None => Ok(()),
        }
    }

    async fn probe(&self, login: &Login) -> Probe {
        let (user, secret) = (login.principal.clone(), secret_of(login));
        match self.send(TargetRequest::Probe { user, secret }).await {
            Ok(TargetResponse::Live) => Probe::Live,
            Ok(TargetResponse::Refused | TargetResponse::Done) => Probe::Refused("wrong secret".to_owned()),
            Err(fault) => Probe::Unknown(fault),
        }
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let login = request.login;
        self.send_change(TargetRequest::Install { user: login.principal.clone(), secret: secret_of(login) })
            .await
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        match TargetRequest::for_retirement(request) {
            Some(request) => self.send_change(request).await,
            None => Ok("its only secret is a newer one".to_owned()),
        }
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        let RetireRequest { login, .. } = request;
        self.send(TargetRequest::Sever { user: login.principal.clone(), secret: secret_of(login) }).await?;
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
        let (user, secret) = (login.principal.clone(), secret_of(login));
        self.send_change(TargetRequest::InstallTemporary { user, secret, until: *until }).await
    }

    async fn remove_user(&self, principal: &str, _: &str) -> Result<String, Fault> {
        self.send_change(TargetRequest::Remove { user: principal.to_owned() }).await
    }
}

#[async_trait]
impl Store for SimTools {
    async fn stage(&self, _: &str, bundle: &Bundle) -> Result<(), Fault> {
        let (credential, secret) = (bundle.credential.clone(), secret_of(&bundle.login));
        self.send(TargetRequest::Stage { credential, secret }).await.map(drop)
    }

    async fn promote(&self, _: &str, bundle: &Bundle) -> Result<(), Fault> {
        let (credential, secret) = (bundle.credential.clone(), secret_of(&bundle.login));
        self.send(TargetRequest::Publish { credential, secret }).await.map(drop)
    }

    async fn restore(&self, _: &str, candidate: &Bundle, current: Option<&Bundle>) -> Result<(), Fault> {
        let (credential, unstaged) = (candidate.credential.clone(), secret_of(&candidate.login));
        let secret = current.map(|current| secret_of(&current.login));
        self.send(TargetRequest::Restore { credential, unstaged, secret }).await.map(drop)
    }
}
