//! The `manual` target, which operators change by hand. Revolve keeps the schedule, the values and the operators'
//! reports, and never contacts the target.

use async_trait::async_trait;
use model::resource::{
    credential::Strategy,
    target::{ProviderProfile, Target},
};
use provider_sdk::{
    Address, Capabilities, ClosedSessions, Fault, InstallRequest, KeyIssuer, Login, Material, NodeSettings,
    Origin, PreflightIssue, Probe, Provider, Requirements, RetireRequest, TemporaryUser, TemporaryUsers,
    params::{Description, Form, Param, ParamError, Params},
    target::{StrategyError, TargetKind},
};

const NAME: &str = "manual";

static DESCRIPTION: Description = Description {
    name: NAME,
    about: "a system that people change: Revolve keeps schedule, values and evidence",
    params: &[
        Param::optional("assignee", Form::Text, "who makes the change").harmless(),
        Param::optional("days", Form::Count(365), "days allowed for each part before a reminder"),
        Param::optional("install", Form::Text, "instructions for installing a new value").harmless(),
        Param::optional("retire", Form::Text, "instructions for retiring the old value").harmless(),
        Param::optional("rollback", Form::Text, "instructions for rolling back a new value").harmless(),
        Param::optional("host", Form::Text, "where consumers connect"),
        Param::optional("port", Form::Port, "the port for consumers"),
        Param::optional("engine", Form::Text, "engine name that consumers see; defaults to `manual`"),
    ],
    access: &[],
    is_open: false,
};

pub struct Manual;

impl TargetKind for Manual {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        if !target.break_glass_roles.is_empty() {
            return Err(ParamError::invalid(
                "breakGlassRoles",
                "a manual target cannot create temporary users",
            ));
        }
        self.address(target).map(drop)
    }

    fn supports(&self, _: &Target, _: &Strategy) -> Result<(), StrategyError> {
        Ok(())
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile { is_manual: true, ..ProviderProfile::default() }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: Origin::Issued, tells_sessions_apart: true, ends_by_itself: false }
    }

    fn address(&self, target: &Target) -> Result<Address, ParamError> {
        let params = Params::read(&target.params, &DESCRIPTION)?;
        let text = |name| params.text(name).map(|text| text.map(str::to_owned));
        if params.text("days")?.is_some() {
            params.count("days")?;
        }
        for name in ["assignee", "install", "retire", "rollback"] {
            params.text(name)?;
        }
        Ok(Address {
            engine: text("engine")?.unwrap_or_else(|| NAME.to_owned()),
            host: text("host")?,
            port: params.port("port")?,
            database: None,
        })
    }

    fn connect(&self, _: &Target, _: Material, _: &NodeSettings) -> Result<Box<dyn Provider>, Fault> {
        Ok(Box::new(People))
    }
}

struct People;

/// The fault of every operation that would contact the target. Workers only run the `Prepare` step here, which lists
/// the values that are not recorded.
fn by_hand() -> Fault {
    Fault::permanent("this target is changed by hand: Revolve cannot contact it")
}

#[async_trait]
impl Provider for People {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(vec![PreflightIssue::notice("this target is changed by hand: Revolve cannot check it")])
    }

    async fn preflight(&self, _: Requirements<'_>) -> Result<(), Fault> {
        Ok(())
    }

    async fn probe(&self, _: &Login) -> Probe {
        Probe::Unknown(by_hand())
    }

    async fn install(&self, _: &InstallRequest<'_>) -> Result<String, Fault> {
        Err(by_hand())
    }

    async fn retire(&self, _: &RetireRequest<'_>) -> Result<String, Fault> {
        Err(by_hand())
    }

    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Err(by_hand())
    }

    fn issuer(&self) -> &dyn KeyIssuer {
        self
    }

    fn temporary_users(&self) -> &dyn TemporaryUsers {
        self
    }
}

#[async_trait]
impl KeyIssuer for People {
    async fn issue_key(&self, _: &str, _: &str) -> Result<Login, Fault> {
        Err(by_hand())
    }

    async fn list_keys(&self, _: &str) -> Result<Vec<String>, Fault> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl TemporaryUsers for People {
    async fn install_user(&self, _: &TemporaryUser) -> Result<String, Fault> {
        Err(by_hand())
    }

    async fn remove_user(&self, _: &str, _: &str) -> Result<String, Fault> {
        Err(by_hand())
    }
}
