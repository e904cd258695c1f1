//! Finds the members of a replica set, and changes users at its primary.

use async_trait::async_trait;
use bson::{Document, RawDocument, RawDocumentBuf, Uuid, doc};
use provider_sdk::{
    Fault, Login, PreflightIssue,
    network::{Endpoint, parse_endpoints},
};
use scram::{ClusterMember, Connection, Connector, ScramCluster};

use crate::{
    DEFAULT_PORT,
    preflight::{self, AdminPrivileges, CANNOT_LOG_OUT},
    session::{ADMIN_DATABASE, MECHANISM, MongoSession, is_set, malformed, read_documents, read_strings},
};

/// A field of `customData`. The user counts as disabled while this field equals the salt of its password.
const DISABLED_SALT: &str = "revolveDisabledSalt";

pub struct MongoCluster {
    pub connector: Connector,
    /// The database in which the rotated users are defined.
    pub database: String,
}

#[async_trait]
impl ScramCluster for MongoCluster {
    fn connector(&self) -> &Connector {
        &self.connector
    }

    async fn list_members(&self, admin: &Login) -> Result<Vec<ClusterMember>, Fault> {
        if self.only_tests_logins() {
            return self.connector.at_any_server(|server| self.list_advertised_members(server)).await;
        }
        self.connector.at_any_server(|server| self.list_members_at(server, admin)).await
    }

    async fn try_login(&self, login: &Login) -> Result<(), Fault> {
        self.open_primary(login).await.map(drop)
    }

    async fn try_login_at(&self, server: &Endpoint, login: &Login) -> Result<(), Fault> {
        // `places` tests availability with the connector's own admin login. That has no password here, so only greet.
        if self.only_tests_logins() && std::ptr::eq(login, &raw const self.connector.admin) {
            return self.greet(server).await.map(drop);
        }
        self.open(server, login).await.map(drop)
    }

    async fn check_users(&self, users: &[&str]) -> Result<Vec<PreflightIssue>, Fault> {
        preflight::check(self, &mut self.open_admin().await?, users).await
    }

    async fn set_password(&self, login: &Login) -> Result<bool, Fault> {
        let mut session = self.open_admin().await?;
        let Some(user) = self.find_user(&mut session, &login.principal).await? else { return Ok(false) };
        let command = doc! {
            "updateUser": &login.principal,
            // The server accepts no hash for SCRAM-SHA-256. It hides this field in its log.
            "pwd": login.password(),
            // Without this, the user would gain SCRAM-SHA-1.
            "mechanisms": read_strings(&user, "mechanisms")?,
            "writeConcern": self.majority_write_concern(),
        };
        session.run(self.database_of(&login.principal), command).await?;
        Ok(true)
    }

    /// Sets a password that is then discarded, and records its salt. A later password has another salt, which
    /// `is_enabled` notices.
    async fn disable(&self, discarded: &Login) -> Result<bool, Fault> {
        let (name, exists) = (&discarded.principal, self.set_password(discarded).await?);
        let (mut session, database) = (self.open_admin().await?, self.database_of(name));
        if AdminPrivileges::read(&mut session).await?.allows("changeCustomData", database, "")?
            && let Some((Some(salt), mut data)) = self.read_salt_and_data(&mut session, name).await?
        {
            data.insert(DISABLED_SALT, salt);
            let command = doc! { "updateUser": name, "customData": data, "writeConcern": self.majority_write_concern() };
            session.run(database, command).await?;
        }
        Ok(exists)
    }

    async fn is_enabled(&self, user: &str) -> Result<bool, Fault> {
        let found = self.read_salt_and_data(&mut self.open_admin().await?, user).await?;
        Ok(found.is_some_and(|(salt, data)| {
            salt.is_none() || salt.as_deref() != data.get_str(DISABLED_SALT).ok()
        }))
    }

    /// A connection is logged out once its user's `userId` has changed. Dropping and recreating the user has the same
    /// effect, but a crash between the two would lose its roles.
    async fn log_out(&self, user: &str) -> Result<bool, Fault> {
        let mut session = self.open_admin().await?;
        let can_log_out = AdminPrivileges::read(&mut session).await?.can_log_out()?;
        if can_log_out {
            let command = doc! {
                "update": "system.users",
                "updates": [{ "q": { "user": user, "db": &self.database }, "u": { "$set": { "userId": Uuid::new() } } }],
                "writeConcern": self.majority_write_concern(),
            };
            session.run(ADMIN_DATABASE, command).await?;
        }
        Ok(can_log_out)
    }

    async fn describe_open_connections(&self) -> Result<Option<String>, Fault> {
        let can_log_out = AdminPrivileges::read(&mut self.open_admin().await?).await?.can_log_out()?;
        Ok((!can_log_out).then(|| CANNOT_LOG_OUT.to_owned()))
    }
}

impl MongoCluster {
    pub fn database_of(&self, user: &str) -> &str {
        if user == self.connector.admin.principal { ADMIN_DATABASE } else { &self.database }
    }

    pub async fn find_user(
        &self,
        session: &mut MongoSession,
        name: &str,
    ) -> Result<Option<RawDocumentBuf>, Fault> {
        let command = doc! { "usersInfo": name, "showAuthenticationRestrictions": true };
        let response = session.run(self.database_of(name), command).await?;
        Ok(read_documents(&response, "users")?.pop().map(RawDocument::to_owned))
    }

    /// Whether this is a recipe's `probe.via`, which has no admin password because the recipe changes users through an API.
    fn only_tests_logins(&self) -> bool {
        self.connector.admin.password().is_empty()
    }

    /// Returns the salt of the user's password and its `customData`, if the user exists.
    async fn read_salt_and_data(
        &self,
        session: &mut MongoSession,
        name: &str,
    ) -> Result<Option<(Option<String>, Document)>, Fault> {
        let response =
            session.run(self.database_of(name), doc! { "usersInfo": name, "showCredentials": true }).await?;
        let Some(user) = read_documents(&response, "users")?.pop() else { return Ok(None) };
        let salt = user
            .get_document("credentials")
            .and_then(|all| all.get_document(MECHANISM.name())?.get_str("salt"));
        let data =
            user.get_document("customData").ok().map(Document::try_from).transpose().map_err(malformed)?;
        Ok(Some((salt.ok().map(str::to_owned), data.unwrap_or_default())))
    }

    async fn open(&self, server: &Endpoint, login: &Login) -> Result<MongoSession, Fault> {
        let database = self.database_of(&login.principal);
        let log_in = |connection| async {
            let mut session = self.start_session(connection).await?;
            let mechanism = if self.only_tests_logins() {
                session.negotiate_mechanism(database, &login.principal).await?
            } else {
                MECHANISM
            };
            session.log_in(mechanism, database, login).await
        };
        self.connector.open(server, log_in).await
    }

    async fn open_admin(&self) -> Result<MongoSession, Fault> {
        let admin = &self.connector.admin;
        self.open_primary(admin)
            .await
            .map_err(|fault| fault.with_context(&format!("cannot log in as `{}`", admin.principal)))
    }

    async fn open_primary(&self, login: &Login) -> Result<MongoSession, Fault> {
        let primary = self.connector.at_any_server(|server| self.find_primary(server)).await?;
        self.open(&primary, login).await
    }

    async fn find_primary(&self, server: &Endpoint) -> Result<Endpoint, Fault> {
        let session = self.greet(server).await?;
        if session.is_primary() {
            return Ok(server.clone());
        }
        if let Ok(address) = session.hello.get_str("primary") {
            let primary = parse_address(address)?;
            if self.greet(&primary).await?.is_primary() {
                return Ok(primary);
            }
        }
        Err(Fault::unreachable(format!("{server}: the replica set has no primary")))
    }

    async fn greet(&self, server: &Endpoint) -> Result<MongoSession, Fault> {
        self.connector.open(server, |connection| self.start_session(connection)).await
    }

    async fn start_session(&self, connection: Connection) -> Result<MongoSession, Fault> {
        let session = MongoSession::start(connection).await?;
        if self.only_tests_logins() {
            return Ok(session);
        }
        if session.hello.get_str("msg").is_ok_and(|role| role == "isdbgrid") {
            return Err(Fault::permanent(
                "this is a router of a sharded cluster: use an `exec` target for it",
            ));
        }
        // A member that runs standalone for maintenance accepts writes, but does not replicate them.
        if session.is_standalone() && self.connector.network.servers.len() > 1 {
            return Err(Fault::unreachable("it is not in a replica set, which `endpoints` requires"));
        }
        Ok(session)
    }

    async fn list_members_at(&self, server: &Endpoint, admin: &Login) -> Result<Vec<ClusterMember>, Fault> {
        let mut session = self.open(server, admin).await?;
        if session.is_standalone() {
            return Ok(vec![server.clone().into()]);
        }
        // `hello` omits hidden members, which accept logins too.
        let response = session.run(ADMIN_DATABASE, doc! { "replSetGetConfig": 1 }).await?;
        let members = read_documents(response.get_document("config").map_err(malformed)?, "members")?;
        let parse = |member: &RawDocument| {
            Ok(ClusterMember {
                endpoint: parse_address(member.get_str("host").map_err(malformed)?)?,
                is_hidden: is_set(member, "hidden"),
                is_voter: member.get_i32("votes").map_err(malformed)? > 0,
            })
        };
        members.into_iter().filter(|member| !is_set(member, "arbiterOnly")).map(parse).collect()
    }

    /// Lists the members that applications see. A router or standalone server names none, so the declared ones are used.
    async fn list_advertised_members(&self, server: &Endpoint) -> Result<Vec<ClusterMember>, Fault> {
        let session = self.greet(server).await?;
        if session.is_standalone() {
            return Ok(self.connector.network.servers.iter().cloned().map(ClusterMember::from).collect());
        }
        let mut addresses = read_strings(&session.hello, "hosts")?;
        addresses.extend(read_strings(&session.hello, "passives").unwrap_or_default());
        addresses.into_iter().map(|address| parse_address(address).map(ClusterMember::from)).collect()
    }

    /// Times out before the request does, so that the error names the cause.
    fn majority_write_concern(&self) -> Document {
        let timeout_ms = self.connector.network.statement_timeout.as_millis().div_ceil(2);
        doc! { "w": "majority", "wtimeout": i32::try_from(timeout_ms).unwrap_or(i32::MAX) }
    }
}

fn parse_address(address: &str) -> Result<Endpoint, Fault> {
    let endpoint = parse_endpoints("host", Some(address), DEFAULT_PORT).ok().and_then(|mut all| all.pop());
    endpoint.ok_or_else(|| malformed(format!("`{address}` is not the address of a member")))
}
