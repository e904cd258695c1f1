//! A call of a [`Provider`] as a message, and how a worker answers it. Nodes and workers are upgraded apart: give new fields a default.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    resource::{credential::Strategy, permissions::Permissions, target::Target},
    time::{Span, Time},
    usage::GateEvidence,
};
use provider_sdk::{
    Fault, InstallRequest, Login, Material, Provider, Requirements, RetireRequest, Temporary,
};
use secrecy::{ExposeSecret as _, SecretString};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned};

use super::Payload;
use crate::Tools;

#[derive(Serialize, Deserialize)]
pub(super) struct Call {
    /// Without its sealed secret.
    pub(super) target: Target,
    pub(super) access: Option<SentMaterial>,
    pub(super) operation: Operation,
}

/// One for each method of [`Provider`] that speaks to the target.
#[derive(Serialize, Deserialize)]
pub(super) enum Operation {
    Check(SentRequirements),
    Preflight(SentRequirements),
    Places,
    ListLogins,
    Sessions,
    Rights(BTreeSet<String>),
    RightToAllData(String),
    CheckPermissions(Permissions),
    Granted(String),
    Used(String),
    UsedThroughGate(String, GateEvidence),
    Probe(SentLogin),
    ProbeEverywhere(SentLogin),
    ClearFailures(SentLogin),
    ProbeForConsumers(SentLogin),
    Usage {
        login: SentLogin,
        since: Time,
    },
    Install {
        login: SentLogin,
        current: Option<SentLogin>,
        needed_until: Time,
        is_urgent: bool,
        overlaps: bool,
    },
    Issue {
        account: String,
        key: String,
    },
    Issued {
        account: String,
    },
    Verify(SentLogin),
    Retire(SentEnding),
    CloseUser(SentLogin),
    Sever(SentEnding),
    SeverAt {
        ending: SentEnding,
        places: Vec<String>,
    },
    Unseen,
    InstallTemporary {
        login: SentLogin,
        role: String,
        may: Option<Permissions>,
        valid_until: Time,
    },
    Remove {
        principal: String,
        role: String,
    },
}

/// Secrets that are written out, which [`Material`] itself never is.
pub(super) struct SentMaterial(pub(super) Material);

#[derive(Serialize, Deserialize)]
pub(super) struct SentLogin {
    principal: String,
    material: SentMaterial,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SentEnding {
    login: SentLogin,
    survivor: Option<SentLogin>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SentRequirements {
    strategy: Option<Strategy>,
    roles: Vec<String>,
    current: Option<SentLogin>,
    lifetime: Option<Span>,
    is_own_login: bool,
}

/// Makes a call at its target, and returns the answer for the node.
pub async fn answer(call: &Payload, tools: &dyn Tools) -> Payload {
    let made = async { Call::read(call)?.make(tools).await };
    made.await.unwrap_or_else(failure)
}

pub(super) fn failure(fault: Fault) -> Payload {
    write(&Err::<(), _>(fault))
}

pub(super) fn write(value: &impl Serialize) -> Payload {
    serde_json::to_vec(value).expect("plain data can be written as JSON").into()
}

/// The parser's own message is left out: it may quote a secret.
pub(super) fn read_answer<T: DeserializeOwned>(answer: &Payload) -> Result<T, Fault> {
    serde_json::from_slice::<Result<T, Fault>>(&answer.0).unwrap_or_else(|_| {
        Err(Fault::lost("the answer of the worker is not understood: run the same version as the nodes"))
    })
}

impl Call {
    pub(super) fn read(call: &Payload) -> Result<Self, Fault> {
        serde_json::from_slice(&call.0).map_err(|_| {
            Fault::unreachable("the worker does not understand the call: run the same version as the nodes")
        })
    }

    pub(super) async fn make(self, tools: &dyn Tools) -> Result<Payload, Fault> {
        tracing::debug!(target = %self.target.name, "calling");
        let provider = tools.provider(&self.target, self.access.as_ref().map(|access| &access.0))?;
        Ok(self.operation.run(&*provider).await)
    }

    /// The secrets to redact from messages.
    pub(super) fn secrets(&self) -> Vec<Material> {
        let logins = self.operation.logins().into_iter().flatten().map(|login| &login.material);
        self.access.iter().chain(logins).map(|material| material.0.clone()).collect()
    }
}

impl Operation {
    pub(super) const fn changes(&self) -> bool {
        match self {
            Self::Install { .. }
            | Self::Issue { .. }
            | Self::Retire(_)
            | Self::CloseUser(_)
            | Self::Sever(_)
            | Self::SeverAt { .. }
            | Self::InstallTemporary { .. }
            | Self::Remove { .. } => true,
            Self::Check(_)
            | Self::Preflight(_)
            | Self::Places
            | Self::ListLogins
            | Self::Sessions
            | Self::Rights(_)
            | Self::RightToAllData(_)
            | Self::CheckPermissions(_)
            | Self::Granted(_)
            | Self::Used(_)
            | Self::UsedThroughGate(..)
            | Self::Probe(_)
            | Self::ProbeEverywhere(_)
            | Self::ClearFailures(_)
            | Self::ProbeForConsumers(_)
            | Self::Usage { .. }
            | Self::Issued { .. }
            | Self::Verify(_)
            | Self::Unseen => false,
        }
    }

    const fn logins(&self) -> [Option<&SentLogin>; 2] {
        match self {
            Self::Check(wanted) | Self::Preflight(wanted) => [wanted.current.as_ref(), None],
            Self::Probe(login)
            | Self::ProbeEverywhere(login)
            | Self::ClearFailures(login)
            | Self::ProbeForConsumers(login)
            | Self::Usage { login, .. }
            | Self::Verify(login)
            | Self::CloseUser(login)
            | Self::InstallTemporary { login, .. } => [Some(login), None],
            Self::Install { login, current, .. } => [Some(login), current.as_ref()],
            Self::Retire(ending) | Self::Sever(ending) | Self::SeverAt { ending, .. } => {
                [Some(&ending.login), ending.survivor.as_ref()]
            }
            Self::Places
            | Self::ListLogins
            | Self::Sessions
            | Self::Rights(_)
            | Self::RightToAllData(_)
            | Self::CheckPermissions(_)
            | Self::Granted(_)
            | Self::Used(_)
            | Self::UsedThroughGate(..)
            | Self::Issue { .. }
            | Self::Issued { .. }
            | Self::Unseen
            | Self::Remove { .. } => [None, None],
        }
    }

    async fn run(self, provider: &dyn Provider) -> Payload {
        match self {
            Self::Check(wanted) => {
                let current = wanted.current.as_ref().map(Login::from);
                write(&provider.check(wanted.with(current.as_ref())).await)
            }
            Self::Preflight(wanted) => {
                let current = wanted.current.as_ref().map(Login::from);
                write(&provider.preflight(wanted.with(current.as_ref())).await)
            }
            Self::Places => write(&provider.places().await),
            Self::ListLogins => write(&provider.list_logins().await),
            Self::Sessions => write(&provider.sessions().await),
            Self::Rights(names) => write(&provider.rights(&names).await),
            Self::RightToAllData(role) => write(&provider.right_to_all_data(&role).await),
            Self::CheckPermissions(may) => write(&provider.check_permissions(&may).await),
            Self::Granted(principal) => write(&provider.granted(&principal).await),
            Self::Used(principal) => write(&provider.used(&principal).await),
            Self::UsedThroughGate(principal, gate) => {
                write(&provider.used_through_gate(&principal, &gate).await)
            }
            Self::Probe(login) => success(provider.probe(&Login::from(&login)).await),
            Self::ProbeEverywhere(login) => success(provider.probe_everywhere(&Login::from(&login)).await),
            Self::ClearFailures(login) => {
                provider.clear_failures(&Login::from(&login)).await;
                success(())
            }
            Self::ProbeForConsumers(login) => {
                success(provider.probe_for_consumers(&Login::from(&login)).await)
            }
            Self::Usage { login, since } => write(&provider.usage(&Login::from(&login), since).await),
            Self::Install { login, current, needed_until, is_urgent, overlaps } => {
                let (login, current) = (Login::from(&login), current.as_ref().map(Login::from));
                let (login, current) = (&login, current.as_ref());
                let request = InstallRequest { login, current, needed_until, is_urgent, overlaps };
                write(&provider.install(&request).await)
            }
            Self::Issue { account, key } => {
                write(&provider.issue(&account, &key).await.map(|login| SentLogin::from(&login)))
            }
            Self::Issued { account } => write(&provider.issued(&account).await),
            Self::Verify(login) => write(&provider.verify(&Login::from(&login)).await),
            Self::Retire(ending) => write(&provider.retire(&retiring(&ending.open())).await),
            Self::CloseUser(login) => write(&provider.close_user(&Login::from(&login)).await),
            Self::Sever(ending) => write(&provider.sever(&retiring(&ending.open())).await),
            Self::SeverAt { ending, places } => {
                write(&provider.sever_at(&retiring(&ending.open()), &places).await)
            }
            Self::Unseen => write(&provider.unseen().await),
            Self::InstallTemporary { login, role, may, valid_until } => {
                let temporary = Temporary { login: Login::from(&login), role, may, valid_until };
                write(&provider.install_temporary(&temporary).await)
            }
            Self::Remove { principal, role } => write(&provider.remove(&principal, &role).await),
        }
    }
}

fn success(value: impl Serialize) -> Payload {
    write(&Ok::<_, Fault>(value))
}

fn retiring((login, survivor): &(Login, Option<Login>)) -> RetireRequest<'_> {
    RetireRequest { login, survivor: survivor.as_ref() }
}

impl SentEnding {
    fn open(&self) -> (Login, Option<Login>) {
        (Login::from(&self.login), self.survivor.as_ref().map(Login::from))
    }
}

impl From<&RetireRequest<'_>> for SentEnding {
    fn from(ending: &RetireRequest<'_>) -> Self {
        Self { login: ending.login.into(), survivor: ending.survivor.map(SentLogin::from) }
    }
}

impl SentRequirements {
    fn with<'a>(&'a self, current: Option<&'a Login>) -> Requirements<'a> {
        Requirements {
            strategy: self.strategy.as_ref(),
            break_glass_roles: &self.roles,
            current,
            lifetime: self.lifetime,
            is_own_login: self.is_own_login,
        }
    }
}

impl From<Requirements<'_>> for SentRequirements {
    fn from(wanted: Requirements<'_>) -> Self {
        Self {
            strategy: wanted.strategy.cloned(),
            roles: wanted.break_glass_roles.to_vec(),
            current: wanted.current.map(SentLogin::from),
            lifetime: wanted.lifetime,
            is_own_login: wanted.is_own_login,
        }
    }
}

impl From<&Login> for SentLogin {
    fn from(login: &Login) -> Self {
        Self { principal: login.principal.clone(), material: SentMaterial(login.material.clone()) }
    }
}

impl From<&SentLogin> for Login {
    fn from(sent: &SentLogin) -> Self {
        Self::new(&sent.principal, sent.material.0.clone())
    }
}

impl Serialize for SentMaterial {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, secret)| (name, secret.expose_secret())))
    }
}

impl<'de> Deserialize<'de> for SentMaterial {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::<String, SecretString>::deserialize(deserializer).map(|fields| Self(Material::new(fields)))
    }
}
