//! The provider's optional traits: topology, temporary users, account control and inspection.

use std::collections::BTreeSet;

use async_trait::async_trait;
use futures::future::join_all;
use ldap3::Scope;
use provider_sdk::{
    AccountControl, Fault, Inspector, Login, LoginActivity, PlaceKind, Probe, TEMPORARY_PREFIX, TargetPlace,
    TemporaryUser, TemporaryUsers, Topology, network::Endpoint,
};
use types::{
    observation::{OTHER_NAMES_PLACE, OTHER_SERVERS_PLACE},
    strategy::Strategy,
    time::{Span, Time},
};

use super::LdapProvider;
use crate::{
    entries, groups, names, password, preflight,
    session::first_value,
    settings::{DESCRIPTION, DirectoryKind},
};

/// Attributes in which OpenLDAP records the last login: with `lastbind on` since version 2.5, with a module before.
const LAST_LOGIN_ATTRIBUTES: [&str; 2] = ["pwdLastSuccess", "authTimestamp"];

#[async_trait]
impl Topology for LdapProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let known = self.servers().await;
        if let Some(fault) = known.blocking_fault() {
            return Err(fault.clone());
        }
        let servers = known.endpoints;
        if servers.len() == 1 {
            return Ok(Vec::new());
        }
        Ok(join_all(servers.iter().map(async |server| {
            let reason =
                self.connector.open_admin_session(server, &self.admin).await.err().map(|fault| fault.message);
            TargetPlace { name: server.to_string(), kind: PlaceKind::Server, unavailable_reason: reason }
        }))
        .await)
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let dn = match self.account_dn(&login.principal) {
            Ok(dn) => dn,
            Err(fault) => return vec![(String::new(), Probe::Unknown(fault))],
        };
        let servers = self.servers().await;
        let mut probes =
            super::into_probes(self.bind_at_each(&servers.endpoints, &dn, login.password()).await);
        let mut at_other_dn = None;
        for (server, (_, probe)) in servers.endpoints.iter().zip(&mut probes) {
            if !matches!(probe, Probe::Refused(_)) {
                continue;
            }
            if let Some(fault) = servers.blocking_fault() {
                *probe = Probe::Unknown(fault.clone());
            } else if let Some(moved) = self.probe_moved_entry(server, &dn, login).await {
                // The refusal stays, because it also shows that applications cannot use this login.
                if matches!(moved, Probe::Untestable(_)) {
                    at_other_dn = Some((OTHER_NAMES_PLACE.to_owned(), moved));
                } else {
                    *probe = moved;
                }
            }
        }
        probes.extend(at_other_dn);
        // A denied discovery limits the proof only at Active Directory. Other directories usually hide their
        // configuration, so `endpoints` has to list their replicas.
        if self.settings().directory == DirectoryKind::ActiveDirectory
            && let Some(fault) = &servers.discovery_fault
            && servers.blocking_fault().is_none()
        {
            let reason = format!("they could not be listed: {fault}");
            probes.push((OTHER_SERVERS_PLACE.to_owned(), Probe::Untestable(reason)));
        }
        probes
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        let address = self.settings().network.consumer_address(DESCRIPTION.name, None);
        let consumers = Endpoint { host: address.host?, port: address.port? };
        if self.servers().await.endpoints.contains(&consumers) {
            return None;
        }
        let dn = self.account_dn(&login.principal).ok()?;
        Some((consumers.to_string(), self.connector.try_bind(&consumers, &dn, login.password()).await.probe))
    }
}

#[async_trait]
impl TemporaryUsers for LdapProvider {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let dn = self.temporary_dn(&temporary.login.principal)?;
        let mut failover = self.failover().await;
        loop {
            let mut session = failover.next_session().await?;
            let checked =
                preflight::check_break_glass_group(&mut session, self.settings(), &temporary.role).await?;
            let group = checked.map_err(|issue| Fault::rejected(issue.message))?;
            match self.create_temporary_entry(&mut session, &dn, temporary, &group).await {
                Ok(note) => return Ok(note),
                Err(fault) => failover.record_failure(fault)?,
            }
        }
    }

    async fn list_users(&self) -> Result<Option<Vec<String>>, Fault> {
        // Without a base DN for temporary entries, none can have been created.
        let Ok(dn) = self.temporary_dn(TEMPORARY_PREFIX) else { return Ok(None) };
        let Some(base) = names::parent_dn(&dn) else { return Ok(None) };
        let attribute = self.settings().directory.rdn_attribute();
        let filter = format!("({attribute}={TEMPORARY_PREFIX}*)");
        let mut session = self.failover().await.next_session().await?;
        let found = session.search(base, Scope::OneLevel, &filter, &[attribute]).await?;
        Ok(Some(found.iter().filter_map(|entry| first_value(entry, attribute)).map(str::to_owned).collect()))
    }

    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault> {
        let dn = self.temporary_dn(principal)?;
        let mut failover = self.failover().await;
        loop {
            let mut session = failover.next_session().await?;
            // The group of a pruned grant is not known, and an empty DN would name the root DSE.
            let group = if role.is_empty() {
                None
            } else {
                groups::read_group(&mut session, self.settings().directory, role).await?
            };
            match entries::remove_temporary(&mut session, &dn, group.as_ref()).await {
                Ok(note) => return Ok(note),
                Err(fault) => failover.record_failure(fault)?,
            }
        }
    }
}

#[async_trait]
impl AccountControl for LdapProvider {
    async fn clear_failures(&self, survivor: &Login) {
        self.probe_everywhere(survivor).await;
    }

    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        provider_sdk::provider::close_user(self, stand_in, self.is_admin(&stand_in.principal)).await
    }
}

#[async_trait]
impl Inspector for LdapProvider {
    async fn find_lost_rights(&self, _: &Strategy, old: &Login, new: &Login) -> Result<Vec<String>, Fault> {
        if old.principal == new.principal {
            return Ok(Vec::new());
        }
        let (old, new) = (self.account_dn(&old.principal)?, self.account_dn(&new.principal)?);
        let mut session = self.failover().await.next_session().await?;
        let had = groups::groups_of(&mut session, self.settings().directory, &old).await?;
        let has = groups::groups_of(&mut session, self.settings().directory, &new).await?;
        Ok(had.difference(&has).map(|group| format!("`{new}` is not in `{}`", group.dn)).collect())
    }

    async fn test_access(&self, _: &str) -> Result<bool, Fault> {
        provider_sdk::Provider::check(self, provider_sdk::Requirements::default()).await.map(|_| true)
    }

    async fn enabled_users(&self, users: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>, Fault> {
        let mut session = self.failover().await.next_session().await?;
        let (mut enabled, mut is_complete) = (BTreeSet::new(), true);
        for user in users {
            let dn = self.account_dn(user)?;
            match entries::is_enabled(&mut session, self.settings().directory, &dn).await? {
                Some(is_enabled) => enabled.extend(is_enabled.then(|| user.clone())),
                None => is_complete = false,
            }
        }
        // Report the enabled entries even if others were unreadable, but an empty set only if all were read.
        Ok((is_complete || !enabled.is_empty()).then_some(enabled))
    }

    /// Uses the last login time, which each OpenLDAP server records separately if configured. Active Directory does not
    /// record every login.
    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        let dn = self.account_dn(&login.principal)?;
        let servers = self.servers().await;
        let queries = servers.endpoints.iter().map(async |server| {
            let mut session = match self.connector.open_admin_session(server, &self.admin).await {
                // A discovered server may never accept Revolve, so it counts as one that is down.
                Err(fault) if !self.settings().network.servers.contains(server) => {
                    return Err(Fault::unreachable(fault));
                }
                opened => opened?,
            };
            let entry = session.read_entry(&dn, "(objectClass=*)", &LAST_LOGIN_ATTRIBUTES).await?;
            let last_login = entry.and_then(|entry| {
                LAST_LOGIN_ATTRIBUTES
                    .iter()
                    .find_map(|name| password::parse_ldap_time(first_value(&entry, name)?))
            });
            Ok::<_, Fault>(match last_login {
                // Some servers record whole seconds, so a login in the same second may have been earlier.
                Some(time) if time.0 > since.plus(Span::seconds(1)).0 => {
                    LoginActivity::Active(format!("a login at {server}, {time}"))
                }
                Some(_) => LoginActivity::Idle,
                None => LoginActivity::Unsupported,
            })
        });
        let mut results = join_all(queries).await;
        results.extend(servers.blocking_fault().cloned().map(Err));
        LoginActivity::merge(results)
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        Ok(Some("connections to the directory stay open until their clients close them".into()))
    }
}
