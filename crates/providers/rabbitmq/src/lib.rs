//! RabbitMQ, tested with version 3.10. Users are changed through the management API, which is given a hash computed here; a login is
//! proven by logging in over AMQP 0-9-1; connections are closed by the broker.
//!
//! What the administrative user needs is in docs/guides/rabbitmq.md; [`Provider::preflight`] names what is missing.

mod amqp;
mod api;
mod connections;
mod preflight;
mod settings;
mod statistics;
mod survey;
mod wire;

use std::{collections::BTreeSet, iter, sync::Arc};

use api::Api;
use async_trait::async_trait;
use model::{
    process::attempt::FailureClass,
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
    time::Time,
    usage::{Right, Usage},
};
use provider_sdk::{
    AccountControl, Address, Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, Login,
    LoginActivity, Material, NodeSettings, Origin, Password, Place, PlaceKind, PreflightIssue, Probe,
    Provider, Requirements, RetireRequest, Rights, TEMPORARY_PREFIX, TemporaryUser, TemporaryUsers, Topology,
    certificate::ClientCertificate,
    network::{Endpoint, is_loopback, reach},
    params::{Description, ParamError},
    preflight::pass,
    provider::refuses_any_password,
    target::{TargetKind, protect_admin, refused},
};
use rustls::ClientConfig;
use settings::{DESCRIPTION, Settings};

/// Longest name of a user: AMQP gives it one byte for its length.
const NAME_BYTES: usize = 255;
pub struct RabbitMq;

impl TargetKind for RabbitMq {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        let settings = Settings::parse(&target.params)?;
        match target.break_glass_roles.contains(&settings.admin_user) {
            true => Err(ParamError::invalid("breakGlassRoles", "the administrative user is not handed out")),
            false => Ok(()),
        }
    }

    fn supports(&self, _: &Target, strategy: &Strategy) -> Result<(), String> {
        supports(strategy)
    }

    fn shows_sessions(&self) -> bool {
        true
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: Origin::Generated, tells_sessions_apart: false, ends_by_itself: false }
    }

    fn sees_session_activity(&self) -> bool {
        false
    }

    fn address(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(&target.params).map(|settings| settings.address())
    }

    fn server(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(&target.params).map(|settings| settings.server())
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = Settings::parse(&target.params).map_err(|error| refused(target, &error))?;
        let own = ClientCertificate::of(&access)?;
        let tls = settings.network.tls.client_config(own.as_ref())?;
        let api = Api::new(&settings, tls.clone(), Login::new(settings.admin_user.clone(), access.clone()))?;
        Ok(Box::new(Broker { settings, tls: tls.map(Arc::new), api, access }))
    }
}

fn supports(strategy: &Strategy) -> Result<(), String> {
    if let Strategy::Overlapping { .. } = strategy {
        let message =
            "a RabbitMQ user has one password: use single-user, or alternating-users for an overlap";
        return Err(message.into());
    }
    if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy
        && first == second
    {
        return Err(format!("alternating-users needs two users, not `{first}` twice"));
    }
    strategy.usernames().into_iter().try_for_each(check_name)
}

/// Checks that a text can be the name of a user or virtual host, and one part of a path.
fn check_name(name: &str) -> Result<(), String> {
    let is_path = matches!(name, "" | "." | "..");
    if is_path || name.len() > NAME_BYTES || name.contains('\0') {
        return Err(format!("`{name}` is no name for RabbitMQ: use 1 to {NAME_BYTES} bytes"));
    }
    Ok(())
}

/// What is said of a node that the others do not see.
const AWAY: &str = "it does not run, or is cut off from the node that was asked";

/// One broker, or a cluster of them: they share their users, and each knows the connections of all that it sees.
struct Broker {
    settings: Settings,
    tls: Option<Arc<ClientConfig>>,
    api: Api,
    access: Material,
}

impl Broker {
    async fn log_in(&self, server: &Endpoint, tls: Option<Arc<ClientConfig>>, login: &Login) -> Probe {
        let Settings { vhost, network, .. } = &self.settings;
        amqp::probe(server, tls, login, vhost, network.connect_timeout).await
    }

    /// The nodes that the one that answers does not see: there, connections may go on and users be as they were.
    async fn away(&self) -> Result<Vec<String>, Fault> {
        let nodes = self.api.nodes().await?.into_iter();
        Ok(nodes.filter(|node| !node.running).map(|node| node.name).collect())
    }

    /// Finds what blocks a strategy.
    async fn survey(&self, strategy: &Strategy, is_own_login: bool) -> Result<Vec<PreflightIssue>, Fault> {
        supports(strategy).map_err(Fault::permanent)?;
        let names = strategy.usernames();
        let admin = &self.settings.admin_user;
        if !is_own_login && names.contains(&admin.as_str()) {
            return Err(Fault::permanent(format!(
                "`{admin}` is the administrative user and cannot end itself"
            )));
        }
        let (mut found, mut accounts) = (Vec::new(), Vec::new());
        for name in names {
            let account = preflight::account(&self.api, name).await?;
            found.extend(preflight::of_user(name, account.as_ref(), &self.settings.vhost));
            accounts.extend(account);
        }
        if let [first, second] = &accounts[..] {
            found.extend(preflight::alike(first, second));
        }
        for account in &accounts {
            found.extend(preflight::of_protection(&self.api, account.user()).await?);
            let anyone = Login::new(&account.user().name, Password::generate(&SecretPolicy::default()));
            match refuses_any_password(self, &anyone).await {
                Err(fault) if fault.class == FailureClass::Permanent => {
                    found.push(PreflightIssue { fix: None, ..PreflightIssue::missing(fault.message, "") });
                }
                checked => checked?,
            }
        }
        Ok(found)
    }
}

#[async_trait]
impl Provider for Broker {
    async fn check(&self, wanted: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        // A user that cannot read itself cannot change others.
        self.api.user(&self.settings.admin_user).await?;
        let mut found = match wanted.strategy {
            None => Vec::new(),
            Some(strategy) => self.survey(strategy, wanted.is_own_login).await?,
        };
        for role in wanted.break_glass_roles {
            found.extend(preflight::of_lent(role, preflight::account(&self.api, role).await?.as_ref()));
        }
        found.extend(self.settings.network.tls.unverified_notice());
        Ok(found)
    }

    async fn preflight(&self, wanted: Requirements<'_>) -> Result<(), Fault> {
        let Some(strategy) = wanted.strategy else { return Ok(()) };
        pass(&self.survey(strategy, wanted.is_own_login).await?)
    }

    async fn probe(&self, login: &Login) -> Probe {
        self.log_in(&self.settings.amqp, self.tls.clone(), login).await
    }

    async fn install(&self, installing: &InstallRequest<'_>) -> Result<String, Fault> {
        let login = installing.login;
        let name = &login.principal;
        let Some(user) = self.api.user(name).await? else {
            return Err(Fault::rejected(format!(
                "user `{name}` does not exist: create it with its permissions first"
            )));
        };
        self.api.put_user(name, Some(login.password()), &user).await?;
        Ok(format!("`{name}` has a new password"))
    }

    async fn retire(&self, ending: &RetireRequest<'_>) -> Result<String, Fault> {
        protect_admin(ending, |name| name == self.settings.admin_user)?;
        let name = &ending.login.principal;
        if lives_on(ending) {
            return Ok(format!("`{name}` has one password, and it is a newer one"));
        }
        let Some(user) = self.api.user(name).await? else {
            return Ok(format!("there is no user `{name}`"));
        };
        self.api.put_user(name, None, &user).await?;
        Ok(format!("`{name}` has no password any more"))
    }

    /// Where the user lives on, its connections are closed once: those with the new password come back.
    async fn sever(&self, ending: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        protect_admin(ending, |name| name == self.settings.admin_user)?;
        let count = connections::close(&self.api, &ending.login.principal, lives_on(ending)).await?;
        let missed = self.away().await?.into_iter().map(|node| (node, AWAY.to_owned())).collect();
        Ok(ClosedSessions { count, missed })
    }

    fn topology(&self) -> Option<&dyn Topology> {
        Some(self)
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
impl Topology for Broker {
    async fn places(&self) -> Result<Vec<Place>, Fault> {
        let nodes = self.api.nodes().await?.into_iter().map(|node| Place {
            name: node.name,
            kind: PlaceKind::Server,
            hindrance: (!node.running).then(|| AWAY.to_owned()),
        });
        let mut places: Vec<Place> = nodes.collect();
        if let Some((there, _)) = self.settings.for_consumers() {
            let reached = reach(&there, self.settings.network.connect_timeout).await;
            places.push(Place {
                name: there.to_string(),
                kind: PlaceKind::ForConsumers,
                hindrance: reached.err(),
            });
        }
        Ok(if places.len() > 1 { places } else { Vec::new() })
    }

    /// What one node says of a login holds for all that it sees.
    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let probe = self.probe(login).await;
        let away = match self.away().await {
            Ok(away) => away,
            Err(fault) => {
                tracing::debug!(%fault, "whether a node is away is not known");
                Vec::new()
            }
        };
        let place = if away.is_empty() { String::new() } else { self.settings.amqp.to_string() };
        let away = away.into_iter().map(|node| (node, Probe::Unknown(Fault::unreachable(AWAY))));
        iter::once((place, probe)).chain(away).collect()
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        let (there, tls) = self.settings.for_consumers()?;
        let place = there.to_string();
        if is_loopback(&there.host) && !is_loopback(&self.settings.amqp.host) {
            return Some((place, Probe::Unasked("it is on the machine of each consumer".into())));
        }
        let tls = ClientCertificate::of(&self.access).and_then(|own| tls.client_config(own.as_ref()));
        Some((
            place,
            match tls {
                Ok(tls) => self.log_in(&there, tls.map(Arc::new), login).await,
                Err(fault) => Probe::Unknown(fault),
            },
        ))
    }

    /// A broker closes the connections of a user at all nodes: that is done once more when none of these is down any longer.
    async fn sever_at(&self, ending: &RetireRequest<'_>, places: &[String]) -> Result<ClosedSessions, Fault> {
        let away = self.away().await?.into_iter().filter(|node| places.contains(node));
        let missed: Vec<_> = away.map(|node| (node, AWAY.to_owned())).collect();
        if missed.is_empty() { self.sever(ending).await } else { Ok(ClosedSessions { count: 0, missed }) }
    }
}

#[async_trait]
impl TemporaryUsers for Broker {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let (name, role) = (check_temporary(&temporary.login.principal)?, &temporary.role);
        let account = preflight::account(&self.api, role).await?;
        pass(&Vec::from_iter(preflight::of_lent(role, account.as_ref())))?;
        let Some(account) = account else {
            return Err(Fault::rejected(format!("user `{role}` does not exist")));
        };
        // A protected copy could never be removed.
        self.api.put_user(name, Some(temporary.login.password()), &account.user().unprotected()).await?;
        account.copy_to(&self.api, name).await?;
        Ok(format!("`{name}` may do what `{role}` may, until Revolve ends it"))
    }

    async fn remove_user(&self, principal: &str, _role: &str) -> Result<String, Fault> {
        self.api.delete_user(check_temporary(principal)?).await?;
        Ok(format!("`{principal}` is removed; queues and exchanges that it declared stay"))
    }
}

#[async_trait]
impl AccountControl for Broker {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        provider_sdk::provider::close_user(self, stand_in, stand_in.principal == self.settings.admin_user)
            .await
    }
}

#[async_trait]
impl Inspector for Broker {
    async fn list_sessions(&self) -> Result<Option<Vec<model::watch::Session>>, Fault> {
        survey::sessions(&self.api).await.map(Some)
    }

    async fn list_rights(&self, names: &BTreeSet<String>) -> Result<Rights, Fault> {
        survey::rights(&self.api, names).await
    }

    async fn granted_rights(&self, principal: &str) -> Result<BTreeSet<Right>, Fault> {
        statistics::granted(&self.api, principal).await
    }

    async fn access_stats(&self, principal: &str) -> Result<Usage, Fault> {
        statistics::used(&self.api, principal).await
    }

    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        let mut users = self.api.users().await?;
        users.retain(|name| *name != self.settings.admin_user);
        Ok(users)
    }

    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        connections::watch(&self.api, &login.principal, since).await
    }
}

/// Whether the user goes on with a newer password.
fn lives_on(ending: &RetireRequest<'_>) -> bool {
    ending.survivor.is_some_and(|survivor| survivor.principal == ending.login.principal)
}

fn check_temporary(name: &str) -> Result<&str, Fault> {
    match name.starts_with(TEMPORARY_PREFIX) {
        true => Ok(name),
        false => Err(Fault::permanent(format!("`{name}` is not a temporary user"))),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        net::SocketAddr,
        sync::atomic::{AtomicBool, Ordering::Relaxed},
        time::Duration,
    };

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::{connections::STATISTICS_AFTER, *};

    /// A management API that answers the beginning of a request with a status and a body.
    async fn broker(answer: impl Fn(&str) -> (u16, &'static str) + Send + 'static) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut heard = [0; 4_096];
                let length = stream.read(&mut heard).await.unwrap();
                let (status, body) = answer(&String::from_utf8_lossy(&heard[..length]));
                let head =
                    format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}", body.len());
                stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
            }
        });
        address
    }

    async fn sever(address: SocketAddr) -> Result<ClosedSessions, tokio::time::error::Elapsed> {
        let params =
            [("host", "127.0.0.1"), ("port", &address.port().to_string()), ("admin_user", "revolve")];
        let target = Target {
            name: "broker".parse().unwrap(),
            provider: "rabbitmq".into(),
            params: params.map(|(name, text)| (name.to_owned(), text.to_owned())).into(),
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: Vec::new(),
            network: None,
            profile: None,
        };
        let access = Material::from(secrecy::SecretString::from("administrator"));
        let server = RabbitMq.connect(&target, access, &NodeSettings::default()).unwrap();
        let login = Login::new("app", secrecy::SecretString::from("ended"));
        let ending = RetireRequest { login: &login, survivor: None };
        tokio::time::timeout(STATISTICS_AFTER + Duration::from_secs(2), server.sever(&ending))
            .await
            .map(Result::unwrap)
    }

    #[tokio::test]
    async fn a_connection_that_the_broker_forgot_to_strike_off_is_gone() {
        let listing = |shown: &'static str| {
            broker(move |asked| match asked {
                _ if asked.starts_with("GET /api/connections?") => (200, shown),
                _ if asked.starts_with("GET /api/nodes") => (200, r#"[{"name": "b", "running": false}]"#),
                _ => (200, r#"[{"name": "a -> b"}]"#),
            })
        };
        let gone = listing(r#"{"items": []}"#).await;
        let open = listing(r#"{"items": [{"name": "a -> b"}]}"#).await;
        let (gone, open) = tokio::join!(sever(gone), sever(open));
        assert_eq!(gone, Ok(ClosedSessions { count: 1, missed: vec![("b".into(), AWAY.into())] }));
        assert!(open.is_err(), "what is open is waited for");
    }

    #[tokio::test]
    async fn an_older_broker_closes_connections_by_their_names() {
        let is_open = AtomicBool::new(true);
        let older = broker(move |asked| match asked {
            _ if asked.starts_with("GET /api/connections?") && is_open.load(Relaxed) => {
                (200, r#"[{"name": "a -> b", "user": "app"}, {"name": "c -> b", "user": "other"}]"#)
            }
            _ if asked.starts_with("DELETE /api/connections/a%20-%3E%20b ") => {
                is_open.store(false, Relaxed);
                (204, "")
            }
            _ if asked.starts_with("GET /api/connections/username/") => (404, "{}"),
            _ if asked.starts_with("GET ") => (200, "[]"),
            _ => (500, "{}"),
        });
        assert_eq!(sever(older.await).await, Ok(ClosedSessions::from(1)));
    }

    #[test]
    fn strategies_that_a_user_cannot_serve_are_refused_with_another() {
        let overlapping = supports(&Strategy::Overlapping { username: "app".into() });
        assert!(overlapping.unwrap_err().contains("alternating-users"));
        let two = |second: &str| Strategy::AlternatingUsers { usernames: ["app".into(), second.into()] };
        assert!(supports(&two("app")).is_err() && supports(&two("..")).is_err());
        assert_eq!(supports(&two("app b")), Ok(()));
    }
}
