//! The LDAP provider, which acts on all servers of a directory.

use async_trait::async_trait;
use futures::future::join_all;
use model::{
    process::attempt::FailureClass,
    time::{Span, Time},
};
use provider_sdk::{
    AccountControl, ClosedSessions, Effect, Fault, Inspector, InstallRequest, IssueSeverity, Login,
    LoginActivity, Place, PlaceKind, PreflightIssue, Probe, Provider, Requirements, RetireRequest,
    TEMPORARY_PREFIX, TemporaryUser, TemporaryUsers, Topology, Verification, network::Endpoint,
    preflight::pass, provider::verify, target::protect_admin,
};
use tokio::sync::OnceCell;

use crate::{
    answer, entries, groups, must_change, names, password, policy, preflight, replicas,
    session::{Connector, Session, first},
    settings::{DESCRIPTION, Directory, Settings},
    supports,
};

/// What OpenLDAP notes at a login: since version 2.5 by `lastbind on`, before by a module.
const LAST_LOGIN: [&str; 2] = ["pwdLastSuccess", "authTimestamp"];

pub struct Server {
    connector: Connector,
    admin: Login,
    /// Those that are declared, and those that the directory names; the first one answered.
    servers: OnceCell<Vec<Endpoint>>,
}

/// The servers of a directory one after the other, until one makes a change.
struct Tries<'a> {
    directory: &'a Server,
    left: std::slice::Iter<'a, Endpoint>,
    /// Why those before did not.
    fault: Option<Fault>,
}

impl Server {
    pub fn new(connector: Connector, admin: Login) -> Self {
        Self { connector, admin, servers: OnceCell::new() }
    }

    fn settings(&self) -> &Settings {
        self.connector.settings()
    }

    fn entry(&self, account: &str) -> Result<String, Fault> {
        self.settings().entry(account).map_err(Fault::permanent)
    }

    fn is_admin(&self, account: &str) -> bool {
        self.entry(account).is_ok_and(|dn| names::is_same(&dn, &self.settings().admin_user))
    }

    /// The entry of a temporary user. Rejects any other name.
    fn temporary(&self, name: &str) -> Result<String, Fault> {
        match name.starts_with(TEMPORARY_PREFIX) {
            true => self.entry(name),
            false => Err(Fault::permanent(format!("`{name}` is not a temporary user"))),
        }
    }

    async fn servers(&self) -> &[Endpoint] {
        let declared = &self.settings().network.servers;
        let find = || async {
            for (at, server) in declared.iter().enumerate() {
                let found = match self.connector.administer(server, &self.admin).await {
                    Ok(mut session) => replicas::found(&mut session, self.settings()).await,
                    Err(fault) if fault.class == FailureClass::Unreachable => continue,
                    Err(_) => Vec::new(),
                };
                // Those that do not answer come last: each costs as long as a connection may take.
                let (silent, others) = declared.split_at(at);
                return [others, &found, silent].concat();
            }
            declared.clone()
        };
        self.servers.get_or_init(find).await
    }

    async fn tries(&self) -> Tries<'_> {
        Tries { directory: self, left: self.servers().await.iter(), fault: None }
    }

    /// Finds what blocks a strategy.
    async fn survey(
        &self,
        session: &mut Session,
        wanted: Requirements<'_>,
    ) -> Result<Vec<PreflightIssue>, Fault> {
        let Some(strategy) = wanted.strategy else { return Ok(Vec::new()) };
        let settings = self.settings();
        supports(settings, strategy).map_err(Fault::permanent)?;
        let (mut found, mut ruled) = (Vec::new(), Vec::new());
        let mut entries = Vec::new();
        for name in strategy.usernames() {
            let dn = self.entry(name)?;
            if !wanted.is_own_login && names::is_same(&dn, &settings.admin_user) {
                let message = format!("`{dn}` is the administrative user and cannot end itself");
                return Err(Fault::permanent(message));
            }
            found.extend(preflight::of_entry(session, settings, &dn).await?);
            ruled.extend(policy::of_entry(session, settings, &dn, wanted).await?);
            entries.push(dn);
        }
        if let ([], [first, second]) = (&found[..], &entries[..]) {
            found = preflight::alike(session, settings, [first, second]).await?;
        }
        found.append(&mut ruled);
        Ok(found)
    }

    /// A login at one server. A locked account refuses every password: then the values of its entry tell.
    async fn probe_at(&self, server: &Endpoint, dn: &str, secret: &str) -> Probe {
        let seen = self.connector.probe(server, dn, secret).await;
        if !matches!(seen, Probe::Refused(_)) || self.settings().directory == Directory::ActiveDirectory {
            return seen;
        }
        let Ok(mut session) = self.connector.administer(server, &self.admin).await else { return seen };
        match session.entry(dn, "(pwdAccountLockedTime=*)", &["pwdAccountLockedTime"]).await {
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => return seen,
        }
        let stored = entries::stored(&mut session, dn).await.unwrap_or_default();
        let known: Vec<_> = stored.iter().map(|value| password::is_value_of(value, secret)).collect();
        match &known[..] {
            known if known.contains(&Some(true)) => {
                Probe::Admitted("it is right, and the account is locked".into())
            }
            [] => Probe::Unknown(Fault::retryable("the account is locked: it refuses every password")),
            known if known.contains(&None) => {
                Probe::Unknown(Fault::retryable("the account is locked: it refuses every password"))
            }
            _ => seen,
        }
    }

    async fn set(
        &self,
        session: &mut Session,
        dn: &str,
        login: &Login,
        is_added: bool,
    ) -> Result<String, Fault> {
        let directory = self.settings().directory;
        let note = match entries::install(session, directory, dn, login.password(), is_added).await {
            // Some policies refuse the password that is there already, which an earlier attempt may have set.
            Err(fault) if fault.class == FailureClass::RejectedByTarget => {
                let probe = self.probe(login).await;
                if probe != Probe::Live && !answer::must_change(&probe) {
                    return Err(fault);
                }
                format!("`{dn}` has this password already")
            }
            done => done?,
        };
        match must_change::clear(session, directory, dn).await {
            Ok(()) => Ok(note),
            // The password is set, so the install has happened. Verification stops the rotation.
            Err(fault) if fault.class == FailureClass::RejectedByTarget => Ok(format!("{note}; {fault}")),
            Err(fault) => Err(Fault { effect: Effect::Unknown, ..fault }),
        }
    }

    async fn lend(
        &self,
        session: &mut Session,
        dn: &str,
        temporary: &TemporaryUser,
        group: &groups::Group,
    ) -> Result<String, Fault> {
        let directory = self.settings().directory;
        entries::add_temporary(session, directory, dn, temporary).await?;
        self.set(session, dn, &temporary.login, false).await?;
        entries::join(session, directory, dn, temporary, group).await
    }

    /// Ends a login at one server; `None` if that is a replica, which follows the others.
    async fn retire_at(
        &self,
        server: &Endpoint,
        dn: &str,
        ending: &RetireRequest<'_>,
    ) -> Result<Option<String>, Fault> {
        let mut session = self.connector.administer(server, &self.admin).await?;
        let survivor = match ending.survivor {
            Some(survivor) if names::is_same(dn, &self.entry(&survivor.principal)?) => Some(survivor),
            Some(_) | None => None,
        };
        let ended = match survivor {
            Some(survivor) => {
                let passwords = [ending.login.password(), survivor.password()];
                match self.retire_value(&mut session, server, dn, passwords).await {
                    // Removing a password counts as a reset too.
                    Ok(note) => {
                        must_change::clear(&mut session, self.settings().directory, dn).await.map(|()| note)
                    }
                    Err(fault) => Err(fault),
                }
            }
            None => entries::retire(&mut session, self.settings().directory, dn).await,
        };
        if session.is_replica { Ok(None) } else { ended.map(Some) }
    }

    async fn retire_value(
        &self,
        session: &mut Session,
        server: &Endpoint,
        dn: &str,
        passwords: [&str; 2],
    ) -> Result<String, Fault> {
        if let Some(ended) = entries::retire_value(session, self.settings().directory, dn, passwords).await? {
            return Ok(ended);
        }
        let [old, new] = passwords;
        let gone = || Ok(format!("`{dn}` has this password no more"));
        if entries::has_alone(session, dn, new).await? {
            return gone();
        }
        match self.probe_at(server, dn, old).await {
            Probe::Refused(_) => gone(),
            Probe::Live | Probe::Admitted(_) => entries::retire_foreign(session, dn, passwords).await,
            Probe::Unknown(fault) => Err(fault),
            Probe::Unasked(why) => Err(Fault::permanent(why)),
        }
    }
}

impl Tries<'_> {
    /// A session at the next server that answers.
    async fn next(&mut self) -> Result<Session, Fault> {
        let Server { connector, admin, .. } = self.directory;
        while let Some(server) = self.left.next() {
            match connector.administer(server, admin).await {
                Ok(session) => return Ok(session),
                Err(fault) => self.note(fault)?,
            }
        }
        Err(self.fault.take().unwrap_or_else(|| Fault::unreachable("no server is known")))
    }

    /// Goes on after a failure that another server may not have.
    fn note(&mut self, fault: Fault) -> Result<(), Fault> {
        if !fault.class.may_pass() || fault.effect != Effect::None {
            return Err(fault);
        }
        // That a replica takes no changes is of less interest than why the others do not answer.
        if self.fault.is_none() || fault.class == FailureClass::Unreachable {
            self.fault = Some(fault);
        }
        Ok(())
    }
}

#[async_trait]
impl Provider for Server {
    async fn check(&self, wanted: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let mut tries = self.tries().await;
        loop {
            let mut session = tries.next().await?;
            let mut found = match self.survey(&mut session, wanted).await {
                Ok(found) => found,
                Err(fault) => {
                    tries.note(fault)?;
                    continue;
                }
            };
            for role in wanted.break_glass_roles {
                found.extend(preflight::of_lent(&mut session, self.settings(), role).await?.err());
            }
            found.extend(self.settings().network.tls.unverified_notice());
            return Ok(found);
        }
    }

    async fn preflight(&self, wanted: Requirements<'_>) -> Result<(), Fault> {
        if wanted.strategy.is_none() {
            return Ok(());
        }
        let mut found = self.check(Requirements { break_glass_roles: &[], ..wanted }).await?;
        // A new password is what helps a login that has ended.
        found.retain(|obstacle| obstacle.severity != IssueSeverity::LockedOut);
        pass(&found)
    }

    /// At the first server that answers.
    async fn probe(&self, login: &Login) -> Probe {
        let dn = match self.entry(&login.principal) {
            Ok(dn) => dn,
            Err(fault) => return Probe::Unknown(fault),
        };
        let mut unknown = None;
        for server in self.servers().await {
            let seen = self.probe_at(server, &dn, login.password()).await;
            let Probe::Unknown(fault) = seen else { return seen };
            if fault.class != FailureClass::Unreachable {
                return Probe::Unknown(fault);
            }
            unknown = unknown.or(Some(fault));
        }
        Probe::Unknown(unknown.unwrap_or_else(|| Fault::unreachable("no server is known")))
    }

    async fn install(&self, installing: &InstallRequest<'_>) -> Result<String, Fault> {
        let login = installing.login;
        let dn = self.entry(&login.principal)?;
        let mut tries = self.tries().await;
        loop {
            let mut session = tries.next().await?;
            match self.set(&mut session, &dn, login, installing.overlaps).await {
                Ok(done) => return Ok(done),
                Err(fault) => tries.note(fault)?,
            }
        }
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let note = verify(self, login).await?;
        // A successful login resets the count of failures.
        let places = self.probe_everywhere(login).await;
        let name = &login.principal;
        if places.iter().any(|(_, probe)| answer::must_change(probe))
            && !places.iter().any(|(_, it)| *it == Probe::Live)
        {
            return Err(Fault::rejected(format!(
                "`{name}` can bind, but must change its password before it can work: let Revolve write `pwdReset` (389 Directory \
                 Server: `passwordExpirationTime`; Active Directory: `pwdLastSet`), or exempt the entry from that policy"
            )));
        }
        let is_behind = |probe: &Probe| matches!(probe, Probe::Refused(_)) || answer::must_change(probe);
        if let Some((place, _)) = places.iter().find(|(_, probe)| is_behind(probe)) {
            let message = format!("waiting for {place} to replicate the new password of `{name}`");
            // A rotation waits for as long as it takes. A grant has someone waiting for an answer.
            let is_temporary = name.starts_with(TEMPORARY_PREFIX);
            return Err(if is_temporary { Fault::retryable(message) } else { Fault::unreachable(message) });
        }
        Ok(Verification { note, places: if places.len() > 1 { places } else { Vec::new() } })
    }

    async fn retire(&self, ending: &RetireRequest<'_>) -> Result<String, Fault> {
        protect_admin(ending, |name| self.is_admin(name))?;
        let dn = self.entry(&ending.login.principal)?;
        let servers = self.servers().await;
        let ended = join_all(servers.iter().map(|server| self.retire_at(server, &dn, ending))).await;
        let (mut notes, mut faults) = (Vec::new(), Vec::new());
        for one in ended {
            match one {
                Ok(note) => notes.extend(note),
                Err(fault) => faults.push(fault),
            }
        }
        notes.dedup();
        if notes.is_empty() {
            let replicas =
                || Fault::retryable("each server that is known is a replica, which takes no changes");
            return Err(faults.into_iter().next().unwrap_or_else(replicas));
        }
        notes.extend(faults.into_iter().map(|fault| fault.message));
        Ok(notes.join("; "))
    }

    /// No directory lets its connections be closed by others.
    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(ClosedSessions::default())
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
impl Topology for Server {
    async fn places(&self) -> Result<Vec<Place>, Fault> {
        let servers = self.servers().await;
        if servers.len() == 1 {
            return Ok(Vec::new());
        }
        Ok(join_all(servers.iter().map(async |server| {
            let hindrance =
                self.connector.administer(server, &self.admin).await.err().map(|fault| fault.message);
            Place { name: server.to_string(), kind: PlaceKind::Server, hindrance }
        }))
        .await)
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let dn = match self.entry(&login.principal) {
            Ok(dn) => dn,
            Err(fault) => return vec![(String::new(), Probe::Unknown(fault))],
        };
        let servers = self.servers().await;
        if let [only] = servers {
            return vec![(String::new(), self.probe_at(only, &dn, login.password()).await)];
        }
        let probes = servers
            .iter()
            .map(async |server| (server.to_string(), self.probe_at(server, &dn, login.password()).await));
        join_all(probes).await
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        let address = self.settings().network.address(DESCRIPTION.name, None);
        let consumers = Endpoint { host: address.host?, port: address.port? };
        if self.servers().await.contains(&consumers) {
            return None;
        }
        let dn = self.entry(&login.principal).ok()?;
        Some((consumers.to_string(), self.connector.probe(&consumers, &dn, login.password()).await))
    }
}

#[async_trait]
impl TemporaryUsers for Server {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let dn = self.temporary(&temporary.login.principal)?;
        let mut tries = self.tries().await;
        loop {
            let mut session = tries.next().await?;
            let lent = preflight::of_lent(&mut session, self.settings(), &temporary.role).await?;
            let group = lent.map_err(|obstacle| Fault::rejected(obstacle.message))?;
            match self.lend(&mut session, &dn, temporary, &group).await {
                Ok(done) => return Ok(done),
                Err(fault) => tries.note(fault)?,
            }
        }
    }

    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault> {
        let dn = self.temporary(principal)?;
        let mut tries = self.tries().await;
        loop {
            let mut session = tries.next().await?;
            let group = groups::group(&mut session, self.settings().directory, role).await?;
            match entries::remove(&mut session, &dn, group.as_ref()).await {
                Ok(done) => return Ok(done),
                Err(fault) => tries.note(fault)?,
            }
        }
    }
}

#[async_trait]
impl AccountControl for Server {
    async fn clear_failures(&self, survivor: &Login) {
        self.probe_everywhere(survivor).await;
    }

    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        provider_sdk::provider::close_user(self, stand_in, self.is_admin(&stand_in.principal)).await
    }
}

#[async_trait]
impl Inspector for Server {
    /// Uses the last login time, which each OpenLDAP server records separately if configured. Active Directory does not
    /// record every login.
    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        let dn = self.entry(&login.principal)?;
        let asked = self.servers().await.iter().map(async |server| {
            let mut session = self.connector.administer(server, &self.admin).await?;
            let entry = session.entry(&dn, "(objectClass=*)", &LAST_LOGIN).await?;
            let last = entry.and_then(|entry| {
                LAST_LOGIN.iter().find_map(|name| password::read_time(first(&entry, name)?))
            });
            Ok::<_, Fault>((server, last))
        });
        let asked = join_all(asked).await;
        let replies: Vec<_> = asked.iter().filter_map(|one| one.as_ref().ok()).collect();
        // Some keep whole seconds: a login in the same one may have been before.
        let is_later = |last: Time| last.0 > since.plus(Span::seconds(1)).0;
        let seen = replies
            .iter()
            .find_map(|(server, last)| last.filter(|last| is_later(*last)).map(|last| (server, last)));
        Ok(match seen {
            Some((server, last)) => LoginActivity::Active(format!("a login at {server}, {last}")),
            None if replies.len() == asked.len() && replies.iter().all(|(_, last)| last.is_some()) => {
                LoginActivity::Idle
            }
            None => LoginActivity::Unsupported,
        })
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        Ok(Some("connections that are open at the directory go on until their clients close them".into()))
    }
}
