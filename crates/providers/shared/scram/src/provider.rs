//! The operations of a target, in terms of a [`ScramCluster`].

use std::{collections::BTreeSet, time::Duration};

use async_trait::async_trait;
use futures::future::join_all;
use provider_sdk::{
    AccountControl, ClosedSessions, Fault, Inspector, InstallRequest, IssueSeverity, Login, Password,
    PlaceKind, PreflightIssue, Probe, Provider, Requirements, RetireRequest, TargetPlace, Topology,
    Verification, provider::verify, target::protect_admin, values::ValueSettings,
};
use tokio::time::{Instant, sleep};
use types::{observation::FailureClass, strategy::Strategy, target::SecretPolicy};

use crate::{ClusterMember, ScramCluster};

/// How long one attempt waits for a member to learn a new password.
const REPLICATION_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct ScramProvider(pub Box<dyn ScramCluster>);

#[async_trait]
impl Provider for ScramProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let users = requirements.strategy.map(Strategy::usernames).unwrap_or_default();
        let mut issues = self.0.check_users(&users).await?;
        let admin = self.admin().principal.as_str();
        if users.contains(&admin) && !requirements.is_own_login {
            issues.push(PreflightIssue::refused(format!(
                "`{admin}` is the administrative user and cannot revoke its own login"
            )));
        }
        let are_all_down =
            |places: &[TargetPlace]| places.iter().all(|place| place.unavailable_reason.is_some());
        let mut places = self.places().await?;
        if are_all_down(&places) {
            // One lost connection does not show that the addresses are wrong.
            places = self.places().await?;
        }
        if are_all_down(&places) {
            issues.push(PreflightIssue::blocking(
                "no server is reachable at the address that the cluster advertises for it, so logins cannot be tested",
            ));
        }
        issues.extend(places.into_iter().filter_map(|place| {
            Some(PreflightIssue::notice(format!(
                "{} is unavailable: {}",
                place.name, place.unavailable_reason?
            )))
        }));
        issues.extend(self.0.connector().network.tls.unverified_notice());
        Ok(issues)
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let name = &request.login.principal;
        if !self.0.set_password(request.login).await? {
            return Err(Fault::rejected(format!("user `{name}` does not exist: create it first")));
        }
        // Kafka responds before its brokers have the change. An immediate rollback would see nothing to undo.
        let is_lagging = await_replication(|| self.probe(request.login)).await.is_lagging();
        let suffix = if is_lagging { "; it is not accepted yet" } else { "" };
        Ok(format!("set the password of `{name}`{suffix}"))
    }

    async fn probe(&self, login: &Login) -> Probe {
        to_probe(self.0.try_login(login).await)
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let members = self.members_for(login).await?;
        let probes =
            join_all(members.iter().map(|member| await_replication(|| self.probe_at(member, login)))).await;
        let note = verify(self, login).await?;
        let voters = || members.iter().zip(&probes).filter(|(member, _)| member.is_voter);
        let (total, live) = (voters().count(), voters().filter(|(_, probe)| **probe == Probe::Live).count());
        if total > 0 && live * 2 <= total {
            return Err(Fault::unreachable(format!(
                "only {live} of {total} voting members accept the password of `{}`, so a failover could lose it",
                login.principal
            )));
        }
        let places =
            members.iter().zip(probes).filter(|(member, probe)| !(member.is_hidden && probe.is_lagging()));
        Ok(Verification {
            note,
            places: places.map(|(member, probe)| (member.endpoint.to_string(), probe)).collect(),
        })
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        protect_admin(request, |name| name == self.admin().principal)?;
        if let Some(note) = ValueSettings::default().already_replaced_note(request) {
            return Ok(note);
        }
        let name = &request.login.principal;
        let discarded = Login::new(name, Password::generate(&SecretPolicy::default()));
        Ok(match self.0.disable(&discarded).await? {
            true => format!("replaced the password of `{name}` with a random one that is not kept"),
            false => format!("user `{name}` does not exist"),
        })
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        protect_admin(request, |name| name == self.admin().principal)?;
        let name = &request.login.principal;
        // Drivers do not log in again on a connection that was logged out, so those of the survivor must be spared.
        let is_spared = request.survivor.is_some_and(|survivor| survivor.principal == *name);
        let is_uncounted = !is_spared && self.0.log_out(name).await?;
        Ok(ClosedSessions { is_uncounted, is_spared, ..ClosedSessions::default() })
    }

    fn accounts(&self) -> &dyn AccountControl {
        self
    }

    fn inspector(&self) -> &dyn Inspector {
        self
    }

    fn topology(&self) -> Option<&dyn Topology> {
        Some(self)
    }
}

#[async_trait]
impl Topology for ScramProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let members = self.0.list_members(self.admin()).await?;
        let places = members.iter().map(|member| async {
            let name = member.endpoint.to_string();
            let fault = self.0.try_login_at(&member.endpoint, self.admin()).await.err();
            let unavailable_reason = fault.map(|fault| fault.message_without_place(&name).to_owned());
            TargetPlace { name, kind: PlaceKind::Server, unavailable_reason }
        });
        Ok(join_all(places).await)
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        match self.members_for(login).await {
            Ok(members) => {
                let probes = members.iter().map(|member| async {
                    (member.endpoint.to_string(), self.probe_at(member, login).await)
                });
                join_all(probes).await
            }
            // One server is enough to show that a login works, but a refusal needs all members.
            Err(fault) if fault.class == FailureClass::WrongCredential => {
                let probe = self.probe(login).await;
                vec![(String::new(), if probe.is_accepted() { probe } else { Probe::Unknown(fault) })]
            }
            Err(fault) => vec![(String::new(), Probe::Unknown(fault))],
        }
    }

    /// A member that was down receives the earlier logout through replication.
    async fn sever_at(&self, _: &RetireRequest<'_>, _: &[String]) -> Result<ClosedSessions, Fault> {
        Ok(ClosedSessions::default())
    }
}

#[async_trait]
impl AccountControl for ScramProvider {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        self.retire(&RetireRequest { login: stand_in, survivor: None }).await
    }
}

#[async_trait]
impl Inspector for ScramProvider {
    async fn find_lost_rights(&self, _: &Strategy, old: &Login, new: &Login) -> Result<Vec<String>, Fault> {
        let mut issues = self.0.check_users(&[old.principal.as_str(), new.principal.as_str()]).await?;
        issues.retain(|issue| issue.severity > IssueSeverity::Notice);
        Ok(issues.into_iter().map(|issue| issue.message).collect())
    }

    async fn test_access(&self, _: &str) -> Result<bool, Fault> {
        self.0.check_users(&[]).await.map(|_| true)
    }

    async fn enabled_users(&self, users: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>, Fault> {
        let mut enabled = BTreeSet::new();
        for user in users {
            enabled.extend(self.0.is_enabled(user).await?.then(|| user.clone()));
        }
        Ok(Some(enabled))
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        self.0.describe_open_connections().await
    }
}

impl ScramProvider {
    fn admin(&self) -> &Login {
        &self.0.connector().admin
    }

    /// Lists the members. While the administrative login rotates itself, `login` may be the one that works.
    async fn members_for(&self, login: &Login) -> Result<Vec<ClusterMember>, Fault> {
        match self.0.list_members(self.admin()).await {
            Err(fault)
                if fault.class == FailureClass::WrongCredential
                    && login.principal == self.admin().principal =>
            {
                self.0.list_members(login).await
            }
            result => result,
        }
    }

    async fn probe_at(&self, member: &ClusterMember, login: &Login) -> Probe {
        let result = self.0.try_login_at(&member.endpoint, login).await;
        let place = member.endpoint.to_string();
        to_probe(result.map_err(|fault| Fault::new(fault.class, fault.message_without_place(&place))))
    }
}

/// Repeats a refused login for up to [`REPLICATION_WAIT`]. A refusal that persists is reported as lag.
async fn await_replication<F: Future<Output = Probe>>(try_login: impl Fn() -> F) -> Probe {
    let deadline = Instant::now() + REPLICATION_WAIT;
    loop {
        let probe = try_login().await;
        let Probe::Refused(reason) = &probe else { return probe };
        if Instant::now() >= deadline {
            return Probe::lagging(reason);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn to_probe(login_result: Result<(), Fault>) -> Probe {
    match login_result {
        Ok(()) => Probe::Live,
        Err(fault) if fault.class == FailureClass::WrongCredential => Probe::Refused(fault.message),
        Err(fault) => Probe::Unknown(fault),
    }
}
