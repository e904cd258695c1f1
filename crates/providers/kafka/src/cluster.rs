//! Changes users through any broker, which forwards the change to the controller.

use std::collections::BTreeSet;

use async_trait::async_trait;
use futures::future::join_all;
use provider_sdk::{Effect, Fault, Login, PreflightIssue, network::Endpoint};
use scram::{ClusterMember, Connector, ScramCluster, ScramMechanism};

use crate::session::KafkaSession;

const CONNECTIONS_STAY_OPEN: &str = "Kafka cannot close a user's connections, so they keep their access after a \
                                     password is retired: set `connections.max.reauth.ms` on every broker";

/// The highest number of SCRAM iterations that Kafka accepts.
const MAX_ITERATIONS: u32 = 16_384;

pub struct KafkaCluster {
    pub connector: Connector,
    pub mechanism: ScramMechanism,
}

#[async_trait]
impl ScramCluster for KafkaCluster {
    fn connector(&self) -> &Connector {
        &self.connector
    }

    async fn list_members(&self, admin: &Login) -> Result<Vec<ClusterMember>, Fault> {
        let cluster = self.open_any(admin).await?.describe_cluster().await?;
        Ok(cluster.brokers.into_iter().map(ClusterMember::from).collect())
    }

    async fn try_login(&self, login: &Login) -> Result<(), Fault> {
        self.open_any(login).await.map(drop)
    }

    async fn try_login_at(&self, server: &Endpoint, login: &Login) -> Result<(), Fault> {
        self.open(server, login).await.map(drop)
    }

    async fn check_users(&self, users: &[&str]) -> Result<Vec<PreflightIssue>, Fault> {
        let (mut session, mut issues) = (self.open_admin().await?, Vec::new());
        if !session.describe_cluster().await?.may_alter {
            let admin = &self.connector.admin.principal;
            let message = format!("`{admin}` needs `Alter` on the cluster: grant it with `kafka-acls.sh`");
            return Ok(vec![PreflightIssue::blocking(message)]);
        }
        for user in users {
            let credentials = session.list_credentials(user).await?;
            if !credentials.iter().any(|credential| credential.mechanism == self.mechanism) {
                issues.push(PreflightIssue::blocking(format!(
                    "user `{user}` has no {} credential: create one with `kafka-configs.sh`, or correct `mechanism`",
                    self.mechanism.name()
                )));
            }
        }
        if let [first, second] = users {
            let acls = [session.list_acls(first).await?, session.list_acls(second).await?];
            let different: BTreeSet<_> =
                acls[0].symmetric_difference(&acls[1]).map(|acl| acl.resource.as_str()).collect();
            if !different.is_empty() {
                issues.push(PreflightIssue::blocking(format!(
                    "`{first}` and `{second}` need the same ACLs, but they differ for `{}`",
                    Vec::from_iter(different).join("`, `")
                )));
            }
        }
        if session.lifetime_ms == 0 {
            issues.push(PreflightIssue::notice(CONNECTIONS_STAY_OPEN));
        }
        if !session.lists_fenced_brokers() {
            issues.push(PreflightIssue::notice(
                "Kafka before 4.0 does not list brokers that are down, so logins are not tested there",
            ));
        }
        Ok(issues)
    }

    /// Makes the number of iterations even, which clears the mark that `disable` sets.
    async fn set_password(&self, login: &Login) -> Result<bool, Fault> {
        self.replace_credentials(login, |iterations| iterations & !1).await
    }

    /// Kafka reveals nothing of a credential but its number of iterations, so an odd number marks a disabled user.
    async fn disable(&self, discarded: &Login) -> Result<bool, Fault> {
        self.replace_credentials(discarded, |iterations| iterations.min(MAX_ITERATIONS - 1) | 1).await
    }

    async fn is_enabled(&self, user: &str) -> Result<bool, Fault> {
        let credentials = self.open_admin().await?.list_credentials(user).await?;
        Ok(credentials.iter().any(|credential| credential.iterations % 2 == 0))
    }

    /// Kafka has no request for this.
    async fn log_out(&self, _: &str) -> Result<bool, Fault> {
        Ok(false)
    }

    async fn describe_open_connections(&self) -> Result<Option<String>, Fault> {
        let admin = &self.connector.admin;
        let brokers = self.list_members(admin).await?;
        let mut lifetimes_ms = Vec::new();
        for session in join_all(brokers.iter().map(|broker| self.open(&broker.endpoint, admin))).await {
            match session {
                Ok(session) => lifetimes_ms.push(session.lifetime_ms),
                Err(fault) => {
                    return Ok(Some(format!(
                        "Kafka cannot close a user's connections, and it is unknown how long they keep their access at {fault}"
                    )));
                }
            }
        }
        let has_unlimited_lifetime = lifetimes_ms.contains(&0);
        Ok(Some(match lifetimes_ms.iter().max() {
            Some(longest_ms) if !has_unlimited_lifetime => format!(
                "Kafka cannot close a user's connections; those at this listener lose their access within {} s",
                longest_ms.div_ceil(1000)
            ),
            Some(_) | None => CONNECTIONS_STAY_OPEN.to_owned(),
        }))
    }
}

impl KafkaCluster {
    /// Replaces the user's credential for every mechanism, so that none still accepts the old password. A request can
    /// change only one of them. The probed mechanism comes last, so a probe succeeds only after all changes.
    async fn replace_credentials(&self, login: &Login, iterations: fn(u32) -> u32) -> Result<bool, Fault> {
        let mut session = self.open_admin().await?;
        let mut credentials = session.list_credentials(&login.principal).await?;
        credentials.sort_by_key(|credential| credential.mechanism == self.mechanism);
        for (index, credential) in credentials.iter_mut().enumerate() {
            credential.iterations = iterations(credential.iterations);
            let result = session.replace_credential(credential, login).await;
            // After the first change, a failure leaves the user partly changed.
            result.map_err(
                |fault| if index == 0 { fault } else { Fault { effect: Effect::Unknown, ..fault } },
            )?;
        }
        Ok(!credentials.is_empty())
    }

    async fn open(&self, broker: &Endpoint, login: &Login) -> Result<KafkaSession, Fault> {
        self.connector
            .open(broker, |connection| KafkaSession::log_in(connection, self.mechanism, login))
            .await
    }

    async fn open_any(&self, login: &Login) -> Result<KafkaSession, Fault> {
        self.connector.at_any_server(|broker| self.open(broker, login)).await
    }

    async fn open_admin(&self) -> Result<KafkaSession, Fault> {
        let admin = &self.connector.admin;
        self.open_any(admin)
            .await
            .map_err(|fault| fault.with_context(&format!("cannot log in as `{}`", admin.principal)))
    }
}
