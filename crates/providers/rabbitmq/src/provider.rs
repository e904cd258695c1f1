//! The operations of the provider at a broker or a cluster.

use std::{collections::BTreeSet, iter, sync::Arc};

use async_trait::async_trait;
use provider_sdk::{
    AccountControl, ClosedSessions, Fault, Inspector, InstallRequest, Login, LoginActivity, Material,
    Password, PlaceKind, PreflightIssue, Probe, Provider, Requirements, RetireRequest, RightsByName,
    TEMPORARY_PREFIX, TargetPlace, TemporaryUser, TemporaryUsers, Topology,
    certificate::ClientCertificate,
    network::{Endpoint, check_reachable, is_loopback},
    preflight::fail_if_blocking,
    provider::check_wrong_password_refused,
    target::protect_admin,
};
use rustls::ClientConfig;
use types::{
    observation::{FailureClass, OTHER_SERVERS_PLACE},
    strategy::Strategy,
    target::SecretPolicy,
    time::Time,
    usage::{AccessRight, ObservedUsage},
};

use crate::{
    amqp, api::ManagementApi, check_strategy, connections, inspection, preflight, settings::RabbitMqSettings,
    statistics,
};

/// The reason given for a node that the others cannot see.
const NODE_DOWN: &str = "the node is not running, or is unreachable from the node that was queried";

/// A broker or a cluster. The nodes of a cluster share their users, and each knows the connections of all nodes that it
/// can reach.
pub struct RabbitMqProvider {
    pub settings: RabbitMqSettings,
    pub tls: Option<Arc<ClientConfig>>,
    pub api: ManagementApi,
    pub access: Material,
}

impl RabbitMqProvider {
    async fn log_in(&self, server: &Endpoint, tls: Option<Arc<ClientConfig>>, login: &Login) -> Probe {
        let RabbitMqSettings { vhost, network, .. } = &self.settings;
        amqp::probe(server, tls, login, vhost, network.connect_timeout).await
    }

    /// Returns the nodes that the responding node cannot see. They may still have open connections and outdated users.
    async fn down_nodes(&self) -> Result<Vec<String>, Fault> {
        let nodes = self.api.nodes().await?.into_iter();
        Ok(nodes.filter(|node| !node.running).map(|node| node.name).collect())
    }

    /// Returns the issues that affect `strategy`.
    async fn run_checks(
        &self,
        strategy: &Strategy,
        is_own_login: bool,
    ) -> Result<Vec<PreflightIssue>, Fault> {
        check_strategy(strategy).map_err(Fault::permanent)?;
        let names = strategy.usernames();
        let admin = &self.settings.admin_user;
        if !is_own_login && names.contains(&admin.as_str()) {
            return Err(Fault::permanent(format!(
                "`{admin}` is the administrative user and cannot revoke its own login"
            )));
        }
        let (mut issues, mut accounts) = (Vec::new(), Vec::new());
        for name in names {
            let account = preflight::read_account(&self.api, name).await?;
            issues.extend(preflight::check_user(name, account.as_ref(), &self.settings.vhost));
            accounts.extend(account);
        }
        if let [first, second] = &accounts[..] {
            issues.extend(preflight::compare_accounts(first, second));
        }
        for account in &accounts {
            issues.extend(preflight::check_protection(&self.api, account.user()).await?);
            let random_login = Login::new(&account.user().name, Password::generate(&SecretPolicy::default()));
            match check_wrong_password_refused(self, &random_login).await {
                Err(fault) if fault.class == FailureClass::Permanent => {
                    issues.push(PreflightIssue { fix: None, ..PreflightIssue::missing(fault.message, "") });
                }
                checked => checked?,
            }
        }
        Ok(issues)
    }
}

#[async_trait]
impl Provider for RabbitMqProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        // A user that cannot read itself cannot change others.
        self.api.user(&self.settings.admin_user).await?;
        let mut issues = match requirements.strategy {
            None => Vec::new(),
            Some(strategy) => self.run_checks(strategy, requirements.is_own_login).await?,
        };
        for role in requirements.break_glass_roles {
            issues.extend(preflight::check_break_glass_user(
                role,
                preflight::read_account(&self.api, role).await?.as_ref(),
            ));
        }
        issues.extend(self.settings.network.tls.unverified_notice());
        Ok(issues)
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        let Some(strategy) = requirements.strategy else { return Ok(()) };
        fail_if_blocking(&self.run_checks(strategy, requirements.is_own_login).await?)
    }

    async fn probe(&self, login: &Login) -> Probe {
        self.log_in(&self.settings.amqp, self.tls.clone(), login).await
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let login = request.login;
        let name = &login.principal;
        let Some(user) = self.api.user(name).await? else {
            return Err(Fault::rejected(format!(
                "user `{name}` does not exist: create it with its permissions first"
            )));
        };
        self.api.put_user(name, Some(login.password()), &user).await?;
        Ok(format!("`{name}` has a new password"))
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        protect_admin(request, |name| name == self.settings.admin_user)?;
        let name = &request.login.principal;
        if keeps_newer_password(request) {
            return Ok(format!("`{name}` has one password, which stays in use"));
        }
        let Some(user) = self.api.user(name).await? else {
            return Ok(format!("there is no user `{name}`"));
        };
        self.api.put_user(name, None, &user).await?;
        Ok(format!("`{name}` has no password any more"))
    }

    /// If the user keeps a newer password, its connections are closed only once, and clients with that password
    /// reconnect.
    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        protect_admin(request, |name| name == self.settings.admin_user)?;
        let count =
            connections::close(&self.api, &request.login.principal, keeps_newer_password(request)).await?;
        let missed = self.down_nodes().await?.into_iter().map(|node| (node, NODE_DOWN.to_owned())).collect();
        Ok(ClosedSessions { count, missed, ..ClosedSessions::default() })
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
impl Topology for RabbitMqProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let nodes = self.api.nodes().await?.into_iter().map(|node| TargetPlace {
            name: node.name,
            kind: PlaceKind::Server,
            unavailable_reason: (!node.running).then(|| NODE_DOWN.to_owned()),
        });
        let mut places: Vec<TargetPlace> = nodes.collect();
        if let Some((consumer, _)) = self.settings.consumer_endpoint() {
            let reached = check_reachable(&consumer, self.settings.network.connect_timeout).await;
            places.push(TargetPlace {
                name: consumer.to_string(),
                kind: PlaceKind::ForConsumers,
                unavailable_reason: reached.err().map(|error| error.to_string()),
            });
        }
        Ok(if places.len() > 1 { places } else { Vec::new() })
    }

    /// A probe at one node also holds for all nodes that it can reach.
    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let probe = self.probe(login).await;
        let down = match self.down_nodes().await {
            Ok(nodes) => nodes,
            // Without the list of nodes, a refusal proves nothing, because a node that is cut off may accept the login.
            Err(fault) if matches!(probe, Probe::Refused(_)) => {
                // A refused admin login must not prevent testing logins, as at a former server.
                if fault.class == FailureClass::WrongCredential {
                    let gap =
                        Probe::Untestable(format!("the nodes of the broker could not be listed: {fault}"));
                    return vec![(String::new(), probe), (OTHER_SERVERS_PLACE.to_owned(), gap)];
                }
                let fault =
                    fault.with_context("one node refuses the login, but the others could not be listed");
                return vec![(String::new(), Probe::Unknown(fault))];
            }
            Err(fault) => {
                tracing::debug!(%fault, "failed to list the nodes that are down");
                Vec::new()
            }
        };
        let place = if down.is_empty() { String::new() } else { self.settings.amqp.to_string() };
        let down = down.into_iter().map(|node| (node, Probe::Unknown(Fault::unreachable(NODE_DOWN))));
        iter::once((place, probe)).chain(down).collect()
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        let (consumer, tls) = self.settings.consumer_endpoint()?;
        let place = consumer.to_string();
        if is_loopback(&consumer.host) && !is_loopback(&self.settings.amqp.host) {
            return Some((place, Probe::Untestable("the address is local to each consumer's host".into())));
        }
        let tls = ClientCertificate::from_access(&self.access)
            .and_then(|certificate| tls.client_config(certificate.as_ref()));
        Some((
            place,
            match tls {
                Ok(tls) => self.log_in(&consumer, tls.map(Arc::new), login).await,
                Err(fault) => Probe::Unknown(fault),
            },
        ))
    }

    /// A broker can only close a user's connections at all nodes at once, so this does nothing until all of `places` are
    /// up again.
    async fn sever_at(
        &self,
        request: &RetireRequest<'_>,
        places: &[String],
    ) -> Result<ClosedSessions, Fault> {
        let down = self.down_nodes().await?.into_iter().filter(|node| places.contains(node));
        let missed: Vec<_> = down.map(|node| (node, NODE_DOWN.to_owned())).collect();
        if missed.is_empty() {
            self.sever(request).await
        } else {
            Ok(ClosedSessions { missed, ..ClosedSessions::default() })
        }
    }
}

#[async_trait]
impl TemporaryUsers for RabbitMqProvider {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let (name, role) = (check_temporary_name(&temporary.login.principal)?, &temporary.role);
        let account = preflight::read_account(&self.api, role).await?;
        fail_if_blocking(&Vec::from_iter(preflight::check_break_glass_user(role, account.as_ref())))?;
        let Some(account) = account else {
            return Err(Fault::rejected(format!("user `{role}` does not exist")));
        };
        // A protected copy could never be removed.
        self.api.put_user(name, Some(temporary.login.password()), &account.user().unprotected()).await?;
        account.copy_to(&self.api, name).await?;
        Ok(format!("`{name}` has the permissions of `{role}` until Revolve removes it"))
    }

    async fn remove_user(&self, principal: &str, _role: &str) -> Result<String, Fault> {
        self.api.delete_user(check_temporary_name(principal)?).await?;
        Ok(format!("`{principal}` is removed; queues and exchanges that it declared stay"))
    }
}

#[async_trait]
impl AccountControl for RabbitMqProvider {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        provider_sdk::provider::close_user(self, stand_in, stand_in.principal == self.settings.admin_user)
            .await
    }
}

#[async_trait]
impl Inspector for RabbitMqProvider {
    async fn find_lost_rights(&self, _: &Strategy, old: &Login, new: &Login) -> Result<Vec<String>, Fault> {
        let old = preflight::read_account(&self.api, &old.principal).await?;
        let new = preflight::read_account(&self.api, &new.principal).await?;
        Ok(old.zip(new).map(|(old, new)| preflight::find_losses(&old, &new)).unwrap_or_default())
    }

    async fn list_sessions(&self) -> Result<Option<Vec<types::observation::TargetSession>>, Fault> {
        inspection::list_sessions(&self.api).await.map(Some)
    }

    async fn list_rights(&self, names: &BTreeSet<String>) -> Result<RightsByName, Fault> {
        inspection::list_rights(&self.api, names).await
    }

    async fn granted_rights(&self, principal: &str) -> Result<BTreeSet<AccessRight>, Fault> {
        statistics::granted_rights(&self.api, principal).await
    }

    async fn access_stats(&self, principal: &str) -> Result<ObservedUsage, Fault> {
        statistics::measure_usage(&self.api, principal).await
    }

    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        let mut users = self.api.users().await?;
        users.retain(|name| *name != self.settings.admin_user);
        Ok(users)
    }

    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        connections::sample_activity(&self.api, &login.principal, since).await
    }

    async fn enabled_users(&self, users: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>, Fault> {
        Ok(Some(
            self.api.users_with_password().await?.into_iter().filter(|name| users.contains(name)).collect(),
        ))
    }
}

/// Whether the user keeps a newer password.
fn keeps_newer_password(request: &RetireRequest<'_>) -> bool {
    request.survivor.is_some_and(|survivor| survivor.principal == request.login.principal)
}

fn check_temporary_name(name: &str) -> Result<&str, Fault> {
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

    use provider_sdk::{NodeSettings, target::TargetKind as _};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };
    use types::target::Target;

    use super::*;
    use crate::{RabbitMq, connections::STATISTICS_DELAY};

    /// Starts a mock management API that maps the start of each request to a status and a body.
    async fn mock_broker(respond: impl Fn(&str) -> (u16, &'static str) + Send + 'static) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut buffer = [0; 4_096];
                let length = stream.read(&mut buffer).await.unwrap();
                let (status, body) = respond(&String::from_utf8_lossy(&buffer[..length]));
                let head =
                    format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}", body.len());
                stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
            }
        });
        address
    }

    fn connect(address: SocketAddr) -> Box<dyn Provider> {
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
            without_approver: None,
            requires_review: None,
        };
        let access = Material::from(secrecy::SecretString::from("administrator"));
        RabbitMq.connect(&target, access, &NodeSettings::default()).unwrap()
    }

    async fn sever(address: SocketAddr) -> Result<ClosedSessions, tokio::time::error::Elapsed> {
        let server = connect(address);
        let login = Login::new("app", secrecy::SecretString::from("ended"));
        let request = RetireRequest { login: &login, survivor: None };
        tokio::time::timeout(STATISTICS_DELAY + Duration::from_secs(2), server.sever(&request))
            .await
            .map(Result::unwrap)
    }

    #[tokio::test]
    async fn a_stale_entry_in_the_connection_list_counts_as_closed() {
        let listing = |stats_body: &'static str| {
            mock_broker(move |request| match request {
                _ if request.starts_with("GET /api/connections?") => (200, stats_body),
                _ if request.starts_with("GET /api/nodes") => (200, r#"[{"name": "b", "running": false}]"#),
                _ => (200, r#"[{"name": "a -> b"}]"#),
            })
        };
        let gone = listing(r#"{"items": []}"#).await;
        let open = listing(r#"{"items": [{"name": "a -> b"}]}"#).await;
        let (gone, open) = tokio::join!(sever(gone), sever(open));
        assert_eq!(
            gone,
            Ok(ClosedSessions {
                count: 1,
                missed: vec![("b".into(), NODE_DOWN.into())],
                ..ClosedSessions::default()
            })
        );
        assert!(open.is_err(), "an open connection is waited for");
    }

    #[tokio::test]
    async fn an_older_broker_closes_connections_by_their_names() {
        let is_open = AtomicBool::new(true);
        let older = mock_broker(move |request| match request {
            _ if request.starts_with("GET /api/connections?") && is_open.load(Relaxed) => {
                (200, r#"[{"name": "a -> b", "user": "app"}, {"name": "c -> b", "user": "other"}]"#)
            }
            _ if request.starts_with("DELETE /api/connections/a%20-%3E%20b ") => {
                is_open.store(false, Relaxed);
                (204, "")
            }
            _ if request.starts_with("GET /api/connections/username/") => (404, "{}"),
            _ if request.starts_with("GET ") => (200, "[]"),
            _ => (500, "{}"),
        });
        assert_eq!(sever(older.await).await, Ok(ClosedSessions::from(1)));
    }

    #[tokio::test]
    async fn an_unresponsive_client_of_a_user_that_keeps_a_password_is_closed_by_name() {
        let is_open = AtomicBool::new(true);
        let broker = mock_broker(move |request| match request {
            _ if request.starts_with("GET /api/connections/username/") && is_open.load(Relaxed) => {
                (200, r#"[{"name": "a -> b"}]"#)
            }
            _ if request.starts_with("GET /api/connections?") => (200, r#"{"items": [{"name": "a -> b"}]}"#),
            _ if request.starts_with("DELETE /api/connections/a%20-%3E%20b ") => {
                is_open.store(false, Relaxed);
                (204, "")
            }
            _ if request.starts_with("GET ") => (200, "[]"),
            _ => (204, ""),
        });
        let server = connect(broker.await);
        let [old, new] = ["old", "new"].map(|text| Login::new("app", secrecy::SecretString::from(text)));
        let request = RetireRequest { login: &old, survivor: Some(&new) };
        let closed = tokio::time::timeout(STATISTICS_DELAY, server.sever(&request)).await;
        assert_eq!(closed.unwrap().unwrap(), ClosedSessions::from(1));
    }

    #[tokio::test]
    async fn an_application_named_revolve_counts_as_a_client() {
        const STATISTICS: &str = r#"[{"name": "a -> b", "user": "app", "connected_at": 5, "peer_host": "a",
            "client_properties": {"connection_name": "revolve"}}]"#;
        let broker = mock_broker(|request| {
            (200, if request.starts_with("GET /api/connections?") { STATISTICS } else { "[]" })
        });
        let login = Login::new("app", secrecy::SecretString::from("old"));
        let activity = connect(broker.await).inspector().logins_since(&login, Time(0)).await.unwrap();
        assert_eq!(activity, LoginActivity::Active("1 session of revolve from a".into()));
    }
}
