//! The MariaDB and MySQL provider. MariaDB receives hashes that are computed here, so no password appears in a
//! statement. A login is verified by logging in with it. Sessions are terminated with `KILL CONNECTION`. The places of
//! a target are its servers, including discovered ones, and the accounts that accept a login.
//!
//! docs/guides/mysql.md lists the privileges that the admin user needs; [`Provider::preflight`] reports missing ones.

mod accounts;
mod activity;
mod answer;
mod grants;
mod members;
mod method;
mod permissions;
mod places;
mod preflight;
mod privileges;
mod second_user;
mod session;
mod settings;
mod sha_crypt;
mod statistics;
mod survey;
mod tls;
mod users;

use std::collections::BTreeSet;

use accounts::{Dialect, identifier};
use async_trait::async_trait;
use model::{
    process::attempt::FailureClass,
    resource::{
        credential::Strategy,
        permissions::Permissions,
        target::{SecretPolicy, Target},
    },
    time::Time,
    usage::{Right, Usage},
};
use permissions::TableGrant;
use preflight::Connection;
use provider_sdk::{
    AccountControl, Address, Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, Login,
    LoginActivity, Material, NodeSettings, Origin, Password, Place, PreflightIssue, Probe, Provider,
    Requirements, RetireRequest, Rights, TemporaryUser, TemporaryUsers, Topology, Verification,
    network::Endpoint,
    params::{Description, ParamError},
    preflight::pass,
    provider::{refuses_any_password, verify},
    target::{AccountNameError, StrategyError, TargetKind, protect_admin, refused},
};
use second_user::UserComparison;
use session::{Connector, Session};
use settings::{DESCRIPTION, Settings};
use users::Users;

/// Maximum length of a user name in characters. Every MariaDB version accepts this many; MySQL accepts fewer.
const USER_CHARACTERS: usize = 80;

pub struct MySql;

impl TargetKind for MySql {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        Settings::parse(&target.params).map(drop)
    }

    fn supports(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        supports(strategy)
    }

    fn shows_sessions(&self) -> bool {
        true
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: Origin::Generated, tells_sessions_apart: false, ends_by_itself: false }
    }

    fn address(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(&target.params).map(|settings| settings.address())
    }

    fn server(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(&target.params).map(|settings| settings.server())
    }

    fn steps_at_once(&self, target: &Target) -> usize {
        Settings::parse(&target.params).map_or(1, |settings| settings.max_connections)
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = Settings::parse(&target.params).map_err(|error| refused(target, &error))?;
        let connector = Connector::new(settings, &access)?;
        let admin = Login::new(connector.settings().admin_user.clone(), access);
        Ok(Box::new(Server { connector, admin }))
    }
}

fn supports(strategy: &Strategy) -> Result<(), StrategyError> {
    if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy
        && first == second
    {
        return Err(StrategyError::SameUserTwice { noun: "users", name: first.clone() });
    }
    Ok(strategy.usernames().into_iter().try_for_each(check_user)?)
}

fn check_user(name: &str) -> Result<(), AccountNameError> {
    match name.chars().count() {
        0 => Err(AccountNameError::Empty { noun: "a user" }),
        1..=USER_CHARACTERS if !name.contains('\0') => Ok(()),
        _ => Err(AccountNameError::invalid(
            name,
            "a user",
            format!("at most {USER_CHARACTERS} characters and no NUL"),
        )),
    }
}

/// A server, and the replicas and cluster members that share its accounts.
#[derive(Debug)]
struct Server {
    connector: Connector,
    admin: Login,
}

/// The result of the read-only checks.
#[derive(Default)]
struct Survey {
    obstacles: Vec<PreflightIssue>,
    /// The users that can currently log in.
    live: Vec<String>,
    /// How two alternating users differ.
    comparison: UserComparison,
}

impl Server {
    /// Returns the declared primary.
    fn primary(&self) -> &Endpoint {
        &self.connector.servers()[0]
    }

    fn user_host(&self) -> &str {
        &self.connector.settings().user_host
    }

    async fn administer(&self) -> Result<Session, Fault> {
        self.writer().await.map(|(_, session)| session)
    }

    async fn users(&self) -> Result<Users<'_>, Fault> {
        let mut session = self.administer().await?;
        let facts = accounts::facts(&mut session).await?;
        let is_private = self.connector.settings().network.is_private();
        Ok(Users { session, facts, host: self.user_host(), is_private })
    }

    async fn survey(&self, requirements: Requirements<'_>) -> Result<Survey, Fault> {
        let mut session = self.administer().await?;
        let admin = preflight::admin(&mut session).await?;
        let mut survey = Survey { obstacles: admin.obstacles(), ..Survey::default() };
        if !admin.reads_accounts() {
            return Ok(survey);
        }
        if let Some(strategy) = requirements.strategy {
            supports(strategy).map_err(Fault::permanent)?;
            if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy {
                let host = self.user_host();
                survey.comparison =
                    second_user::compare(&mut session, &admin, [first, second], host, requirements.current)
                        .await?;
            }
            self.survey_users(&mut session, &admin, strategy, requirements, &mut survey).await?;
            survey
                .obstacles
                .extend(survey.comparison.obstacles(self.connector.settings().manages_second_user));
        }
        for role in requirements.break_glass_roles {
            survey.obstacles.extend(preflight::of_lent(&mut session, &admin, role).await?);
        }
        Ok(survey)
    }

    async fn survey_users(
        &self,
        session: &mut Session,
        admin: &preflight::Admin,
        strategy: &Strategy,
        requirements: Requirements<'_>,
        Survey { obstacles: found, live, comparison }: &mut Survey,
    ) -> Result<(), Fault> {
        let network = &self.connector.settings().network;
        let connection = Connection {
            has_tls: network.tls.is_enabled(),
            has_certificate: self.connector.has_certificate(),
        };
        let (host, server_info) = (self.user_host(), &admin.facts);
        let overlaps = matches!(strategy, Strategy::Overlapping { .. });
        found.extend(preflight::of_policy(server_info, overlaps, network.is_private()));
        for name in strategy.usernames() {
            if name == self.admin.principal && !requirements.is_own_login {
                return Err(Fault::permanent(format!(
                    "`{name}` is the administrative user and cannot revoke its own login"
                )));
            }
            let all = accounts::named(session, server_info.dialect, name).await?;
            let (account, others) = accounts::declared(all, host);
            let current =
                requirements.current.filter(|current| current.principal == name).map(Login::password);
            // The comparison reports a missing second user, with everything that it needs.
            if account.is_some() || comparison.is_equal() {
                found.extend(preflight::of_account(name, host, account.as_ref(), connection));
                found.extend(preflight::namesakes(
                    name,
                    account.as_ref(),
                    &others,
                    current,
                    &comparison.hosts,
                ));
            }
            found.extend(admin.followed_as(name));
            if let Some(account) = account {
                let together = others.iter().filter(|other| account.moves_with(other, current));
                found.extend(
                    std::iter::once(&account)
                        .chain(together)
                        .filter_map(|one| preflight::of_overlap(name, one, server_info, overlaps)),
                );
                found.extend(preflight::of_refusals(name, &account, server_info, strategy));
                found.extend(preflight::of_lifetime(name, &account, server_info, requirements.lifetime));
                live.extend((!account.is_locked).then(|| name.to_owned()));
            }
        }
        Ok(())
    }

    fn protect_admin(&self, request: &RetireRequest<'_>) -> Result<(), Fault> {
        protect_admin(request, |name| name == self.admin.principal)
    }

    /// Checks that the server rejects a wrong password. It may count failed logins until one succeeds.
    async fn refuses_any(&self, name: &str, requirements: Requirements<'_>) -> Result<(), Fault> {
        let checked = refuses_any_password(self, &anyone(name)).await;
        if let Some(current) = requirements.current.filter(|current| current.principal == name) {
            self.probe(current).await;
        }
        checked
    }

    /// Sets a temporary user's default role, which is active from its next login. The user runs the statement itself,
    /// because setting another user's default role needs write access to the grant tables.
    async fn switch_on(&self, temporary: &TemporaryUser) -> Result<(), Fault> {
        let login = &temporary.login;
        let opened = self.connector.open(self.primary(), login, None).await;
        let mut session = opened.map_err(|error| match answer::login_refused(&error) {
            Probe::Unknown(fault) => fault,
            Probe::Refused(reason) | Probe::Admitted(reason) => Fault::retryable(reason),
            Probe::Live | Probe::Unasked(_) => Fault::retryable("failed to open a session"),
        })?;
        let statement = format!("SET DEFAULT ROLE {}", identifier(&temporary.role));
        session.run(&statement).await.map_err(|error| answer::sent(&error))
    }
}

#[async_trait]
impl Provider for Server {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let Survey { obstacles: mut issues, live, .. } = self.survey(requirements).await?;
        issues.extend(self.hidden_sessions().await?.map(PreflightIssue::notice));
        issues.extend(self.connector.settings().network.tls.unverified_notice());
        for name in live {
            match self.refuses_any(&name, requirements).await {
                Err(fault) if fault.class == FailureClass::Permanent => {
                    issues.push(PreflightIssue { fix: None, ..PreflightIssue::missing(fault.message, "") });
                }
                checked => checked?,
            }
        }
        Ok(issues)
    }

    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        let Survey { obstacles, live, comparison } = self.survey(requirements).await?;
        pass(&obstacles)?;
        for name in live {
            self.refuses_any(&name, requirements).await?;
        }
        if comparison.is_equal() {
            return Ok(());
        }
        // Differences pass only with `manage_second_user`.
        let mut users = self.users().await?;
        comparison.repair(&mut users.session, users.facts.dialect).await?;
        drop(users);
        pass(&self.survey(requirements).await?.comparison.obstacles(false))
    }

    async fn probe(&self, login: &Login) -> Probe {
        self.probe_at_writer(login).await
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let note = verify(self, login).await?;
        let mut places = self.followed(login).await;
        self.mark_lagging(login, &mut places).await?;
        Ok(Verification { note, places })
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        self.users().await?.install(request).await
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        self.protect_admin(request)?;
        let survivor = request.survivor.filter(|survivor| survivor.principal == request.login.principal);
        self.users().await?.retire(request.login, survivor).await
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        self.protect_admin(request)?;
        self.cut(&request.login.principal).await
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
        self.all_servers().await
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        self.probe_each(login).await
    }

    async fn sever_at(
        &self,
        request: &RetireRequest<'_>,
        places: &[String],
    ) -> Result<ClosedSessions, Fault> {
        self.protect_admin(request)?;
        self.cut_late(&request.login.principal, places).await
    }
}

#[async_trait]
impl TemporaryUsers for Server {
    async fn check_permissions(&self, may: &Permissions) -> Result<Vec<PreflightIssue>, Fault> {
        let grants = match TableGrant::all(may) {
            Ok(grants) => grants,
            Err(refused) => return Ok(refused),
        };
        let mut session = self.administer().await?;
        let admin = preflight::admin(&mut session).await?;
        let mut issues = admin.obstacles();
        if admin.reads_accounts() {
            issues.extend(permissions::obstacles(&mut session, &admin, &grants).await?);
        }
        issues.extend(permissions::of_database(self.connector.settings().database.as_deref(), &grants));
        Ok(issues)
    }

    async fn right_to_all_data(&self, role: &str) -> Result<Option<String>, Fault> {
        const ON_DATA: [&str; 5] = ["SELECT", "INSERT", "UPDATE", "DELETE", "ALL PRIVILEGES"];
        let is_global = |right: &String| {
            let (privilege, object) = right.split_once(" on ").unwrap_or_default();
            ON_DATA.contains(&privilege)
                && ["*.* ", "`%`.* ", "`mysql`."].iter().any(|it| object.starts_with(it))
        };
        Ok(self.list_rights(&[role.to_owned()].into()).await?.into_values().flatten().find(is_global))
    }

    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        if let Some(may) = &temporary.may {
            pass(&self.check_permissions(may).await?)?;
            let grants = TableGrant::all(may).expect("`check_permissions` has validated the grants");
            return self.users().await?.install_with_grants(temporary, &grants).await;
        }
        let roles = std::slice::from_ref(&temporary.role);
        let survey =
            self.survey(Requirements { break_glass_roles: roles, ..Requirements::default() }).await?;
        pass(&survey.obstacles)?;
        let mut users = self.users().await?;
        let note = users.install_temporary(temporary).await?;
        if users.facts.dialect == Dialect::MariaDb {
            self.switch_on(temporary).await?;
        }
        Ok(note)
    }

    async fn remove_user(&self, principal: &str, role: &str) -> Result<String, Fault> {
        self.users().await?.remove(principal, role).await
    }
}

#[async_trait]
impl AccountControl for Server {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        let closed =
            provider_sdk::provider::close_user(self, stand_in, stand_in.principal == self.admin.principal)
                .await?;
        self.users().await?.check_no_other_account(&stand_in.principal).await.map(|()| closed)
    }
}

#[async_trait]
impl Inspector for Server {
    async fn list_sessions(&self) -> Result<Option<Vec<model::watch::Session>>, Fault> {
        self.sessions_everywhere().await.map(Some)
    }

    async fn list_rights(&self, names: &BTreeSet<String>) -> Result<Rights, Fault> {
        survey::rights(&mut self.administer().await?, names).await
    }

    async fn granted_rights(&self, principal: &str) -> Result<BTreeSet<Right>, Fault> {
        let mut session = self.administer().await?;
        let dialect = accounts::facts(&mut session).await?.dialect;
        privileges::granted(&mut session, dialect, principal).await
    }

    async fn access_stats(&self, principal: &str) -> Result<Usage, Fault> {
        self.statistics(principal).await
    }

    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        // Skips roles, which have no host, and the server's built-in users.
        const QUERY: &str = "SELECT User FROM mysql.user WHERE Host = ? AND Host <> '' \
            AND User <> ? AND User <> '' AND User NOT LIKE 'mysql.%' AND User <> 'mariadb.sys' ORDER BY User";
        let mut session = self.administer().await?;
        let names = session.rows_for(QUERY, (self.user_host(), self.admin.principal.as_str())).await;
        names.map_err(|error| answer::unsent(&error))
    }

    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        self.clients_since(&login.principal, since).await
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        self.out_of_reach().await
    }
}

/// Returns a login for the user `name` with a random password.
fn anyone(name: &str) -> Login {
    Login::new(name, Password::generate(&SecretPolicy::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_and_invalid_user_names_are_rejected() {
        let twice = Strategy::AlternatingUsers { usernames: ["app".into(), "app".into()] };
        assert!(supports(&twice).is_err());
        for bad in ["", "a\0b", &"x".repeat(81)] {
            assert!(supports(&Strategy::Overlapping { username: bad.into() }).is_err(), "{bad}");
        }
        assert_eq!(supports(&Strategy::SingleUser { username: "app`; b".into() }), Ok(()));
    }
}
