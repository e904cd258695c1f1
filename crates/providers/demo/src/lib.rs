//! The `demo` target. A user can have any number of passwords at once, each with its own sessions.

mod docs;
mod service;

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use provider_sdk::{
    Capabilities, ClosedSessions, Fault, InstallRequest, KindDocs, Login, Material, NodeSettings,
    PreflightIssue, Probe, Provider, Requirements, RetireRequest, RightsComparison, TEMPORARY_PREFIX,
    TargetAddress, TemporaryUser, TemporaryUsers, ValueOrigin,
    params::{KindDescription, Param, ParamError, ParamType, Params},
    target::{AccountNameError, StrategyError, TargetKind, invalid_target_fault},
};
use tokio::{
    io::{AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};
use types::{strategy::Strategy, target::Target};
use zeroize::Zeroizing;

pub use self::service::DemoService;
use crate::service::{digest, read_line};

static DESCRIPTION: KindDescription = KindDescription {
    name: "demo",
    about: "the service of `revolve dev`, which takes any number of passwords for a user",
    params: &[
        Param::required("host", ParamType::Text, "host name or address"),
        Param::required("port", ParamType::Port, "TCP port"),
        Param::default("admin_user", ParamType::Text, "admin", "the user that changes other users")
            .harmless(),
    ],
    access: &[Param::required("password", ParamType::Text, "password of the administrative user")],
    accepts_unlisted: false,
};
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Demo;

impl TargetKind for Demo {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::Equal
    }

    fn documentation(&self) -> KindDocs {
        docs::DOCS
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        DemoSettings::parse(&target.params).map(drop)
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        check_strategy(strategy)
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: ValueOrigin::Generated, distinguishes_sessions: true, expires_users: true }
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        let DemoSettings { host, port, .. } = DemoSettings::parse(&target.params)?;
        Ok(TargetAddress {
            engine: DESCRIPTION.name.to_owned(),
            host: Some(host),
            port: Some(port),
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
            DemoSettings::parse(&target.params).map_err(|error| invalid_target_fault(target, &error))?;
        let admin = Login::new(settings.admin_user.clone(), access);
        Ok(Box::new(DemoProvider { settings, admin }))
    }
}

#[derive(Clone, Debug)]
struct DemoSettings {
    host: String,
    port: u16,
    admin_user: String,
}

impl DemoSettings {
    fn parse(raw_params: &BTreeMap<String, String>) -> Result<Self, ParamError> {
        let params = Params::read(raw_params, &DESCRIPTION)?;
        let (host, port) = (params.required("host")?, params.port("port")?);
        let admin_user = params.required("admin_user")?;
        check_user(admin_user).map_err(|reason| ParamError::invalid("admin_user", reason))?;
        let port = port.ok_or(ParamError::Missing("port"))?;
        Ok(Self { host: host.to_owned(), port, admin_user: admin_user.to_owned() })
    }
}

fn check_strategy(strategy: &Strategy) -> Result<(), StrategyError> {
    match strategy {
        Strategy::Overlapping { username } => Ok(check_user(username)?),
        Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } => {
            Err(StrategyError::NeedsOverlapping {
                reason: "the demo service keeps several passwords for a user",
            })
        }
    }
}

fn check_user(name: &str) -> Result<(), AccountNameError> {
    if name.is_empty() || name.len() > 63 || name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(AccountNameError::invalid(name, "a user", "use 1 to 63 bytes without spaces"));
    }
    Ok(())
}

#[derive(Debug)]
struct DemoProvider {
    settings: DemoSettings,
    admin: Login,
}

impl DemoProvider {
    async fn admin_session(&self) -> Result<DemoConnection, Fault> {
        let mut session = DemoConnection::open(&self.settings).await?;
        match session.login(&self.admin).await?.as_str() {
            "OK" => {}
            "REFUSED" => {
                let name = &self.admin.principal;
                return Err(Fault::wrong_credential(format!("the administrative user `{name}` is refused")));
            }
            _ => return Err(Fault::retryable("the demo service sent an unknown response")),
        }
        Ok(session)
    }

    /// Logs the administrator in and sends one command. Only a failure after the login has an unknown effect.
    async fn admin_command(&self, command: String) -> Result<String, Fault> {
        let mut session = self.admin_session().await?;
        let response = session
            .request(Zeroizing::new(command))
            .await
            .map_err(|fault| Fault::response_lost(fault.message))?;
        match response.strip_prefix("ERROR ") {
            Some(reason) => Err(Fault::rejected(format!("the demo service responded: {reason}"))),
            None => Ok(response),
        }
    }
}

#[async_trait]
impl provider_sdk::Inspector for DemoProvider {
    async fn test_access(&self, _: &str) -> Result<bool, Fault> {
        self.admin_session().await.map(|_| true)
    }
}

#[async_trait]
impl Provider for DemoProvider {
    fn inspector(&self) -> &dyn provider_sdk::Inspector {
        self
    }

    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let strategy_error = requirements.strategy.map(check_strategy).and_then(Result::err);
        Ok(strategy_error.map(PreflightIssue::refused).into_iter().collect())
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        requirements.strategy.map_or(Ok(()), check_strategy).map_err(Fault::permanent)
    }

    async fn probe(&self, login: &Login) -> Probe {
        let attempt = async {
            let mut session = DemoConnection::open(&self.settings).await?;
            session.login(login).await
        };
        match attempt.await {
            Ok(response) if response == "OK" => Probe::Live,
            Ok(response) if response == "REFUSED" => Probe::Refused("refused by the demo service".into()),
            Ok(_) => Probe::Unknown(Fault::retryable("the demo service sent an unknown response")),
            Err(fault) => Probe::Unknown(fault),
        }
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let login = request.login;
        check_user(&login.principal).map_err(Fault::permanent)?;
        self.admin_command(format!("ADD {} {}", login.principal, password_digest_hex(login))).await?;
        Ok(format!("`{}` has one more password", login.principal))
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        let login = request.login;
        check_user(&login.principal).map_err(Fault::permanent)?;
        self.admin_command(format!("DROP {} {}", login.principal, password_digest_hex(login))).await?;
        Ok(format!("`{}` has one password less", login.principal))
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        let login = request.login;
        check_user(&login.principal).map_err(Fault::permanent)?;
        let response =
            self.admin_command(format!("CUT {} {}", login.principal, password_digest_hex(login))).await?;
        let count = response.strip_prefix("CUT ").and_then(|count| count.parse::<u64>().ok());
        count
            .map(ClosedSessions::from)
            .ok_or_else(|| Fault::retryable("the demo service sent an unknown response"))
    }

    fn temporary_users(&self) -> &dyn TemporaryUsers {
        self
    }
}

#[async_trait]
impl TemporaryUsers for DemoProvider {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let login = &temporary.login;
        check_user(&login.principal).map_err(Fault::permanent)?;
        self.admin_command(format!(
            "ADD {} {} {}",
            login.principal,
            password_digest_hex(login),
            temporary.valid_until.0
        ))
        .await?;
        Ok(format!("`{}` is valid until {}", login.principal, temporary.valid_until))
    }

    async fn remove_user(&self, principal: &str, _role: &str) -> Result<String, Fault> {
        if !principal.starts_with(TEMPORARY_PREFIX) {
            return Err(Fault::permanent(format!("`{principal}` is not a temporary user")));
        }
        self.admin_command(format!("FORGET {principal}")).await?;
        Ok(format!("`{principal}` is removed"))
    }
}

/// Returns the password's digest in hex. Administrative commands never carry the password itself.
fn password_digest_hex(login: &Login) -> String {
    hex::encode(digest(login.password()))
}

struct DemoConnection(BufReader<TcpStream>);

impl DemoConnection {
    async fn open(settings: &DemoSettings) -> Result<Self, Fault> {
        let address = (settings.host.as_str(), settings.port);
        match timeout(RESPONSE_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => Ok(Self(BufReader::new(stream))),
            Ok(Err(error)) => {
                Err(Fault::unreachable(format!("{}:{}: {error}", settings.host, settings.port)))
            }
            Err(_) => Err(Fault::unreachable(format!(
                "{}:{}: the connection timed out",
                settings.host, settings.port
            ))),
        }
    }

    async fn login(&mut self, login: &Login) -> Result<String, Fault> {
        let text = format!("LOGIN {} {}", login.principal, login.password());
        self.request(Zeroizing::new(text)).await
    }

    async fn request(&mut self, text: impl Into<Zeroizing<String>>) -> Result<String, Fault> {
        let mut text = text.into();
        text.push('\n');
        let exchange = async {
            self.0.get_mut().write_all(text.as_bytes()).await?;
            read_line(&mut self.0).await
        };
        match timeout(RESPONSE_TIMEOUT, exchange).await {
            Ok(Ok(Some(response))) => Ok(response.to_string()),
            Ok(Ok(None)) => Err(Fault::unreachable("the demo service closed the connection")),
            Ok(Err(error)) => Err(Fault::unreachable(format!("the demo service: {error}"))),
            Err(_) => Err(Fault::unreachable("the demo service did not respond in time")),
        }
    }
}
