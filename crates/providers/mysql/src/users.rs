//! Changes MySQL passwords, locks accounts and manages temporary users.
//!
//! Rotated accounts are changed with `IF EXISTS`, because a replica that lacks one would otherwise stop replicating.

use provider_sdk::{Effect, Fault, InstallRequest, Login, TEMPORARY_PREFIX, TemporaryUser};
use types::time::Time;
use zeroize::Zeroizing;

use crate::{
    accounts,
    accounts::{Dialect, MySqlAccount, ServerInfo},
    auth_method::{AuthMethod, NATIVE},
    definers, errors,
    permissions::TableGrant,
    privileges,
    quoting::{quote_account, quote_identifier, quote_literal},
    session::MySqlSession,
};

/// Connection limit of a temporary user.
const TEMPORARY_CONNECTION_LIMIT: u8 = 8;
const DAY_SECONDS: u64 = 24 * 60 * 60;

pub struct UserManager<'a> {
    pub session: MySqlSession,
    pub server_info: ServerInfo,
    /// The host part of the declared account. The user's other accounts change with it if they have the same password.
    pub host: &'a str,
    /// Whether a plaintext password may be sent to a server that does not accept hashes.
    pub is_private: bool,
}

impl UserManager<'_> {
    /// Adds a password to a user and unlocks it.
    pub async fn install(&mut self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let name = &request.login.principal;
        let (declared, others) = self.read_accounts(name).await?;
        let Some(declared) = declared else {
            let user = quote_account(name, self.host);
            return Err(Fault::rejected(format!("there is no user {user}: create it with its grants first")));
        };
        let current = request.current.filter(|current| current.principal == *name).map(Login::password);
        let shared_hosts = match request.current.filter(|current| current.principal != *name) {
            Some(other_user) => self.hosts_accepting(other_user).await?,
            None => Vec::new(),
        };
        let is_rotated_together = |other: &&MySqlAccount| {
            declared.rotates_with(other, current) || shared_hosts.contains(&other.host)
        };
        let mut notes = Vec::new();
        // The declared account comes last, so once the password works there, it works for the others too.
        for other in others.iter().filter(is_rotated_together) {
            notes.push(self.add_password(other, request, current).await?);
        }
        notes.push(self.add_password(&declared, request, current).await?);
        Ok(notes.join("; "))
    }

    /// The host patterns from which applications can use `login`. The user that takes over must work from all of them.
    async fn hosts_accepting(&mut self, login: &Login) -> Result<Vec<String>, Fault> {
        let (_, others) = self.read_accounts(&login.principal).await?;
        let accepts_login =
            |account: &MySqlAccount| !account.is_locked && account.accepts(login.password()) == Some(true);
        Ok(others.into_iter().filter(accepts_login).map(|account| account.host).collect())
    }

    async fn add_password(
        &mut self,
        account: &MySqlAccount,
        request: &InstallRequest<'_>,
        current: Option<&str>,
    ) -> Result<String, Fault> {
        let login = request.login;
        let user = quote_account(&login.principal, &account.host);
        if !account.is_locked && account.accepts(login.password()) == Some(true) {
            return Ok(format!("{user} has this password already"));
        }
        let (expiry_clause, expiry_note) = self.extend_expiry_clause(account, request.needed_until);
        let (secret, format_note) = match self.server_info.accepts_hashes() {
            true => (identified_via_clause(&account.methods_after_adding(login.password())), ""),
            false => (self.plaintext_clause(login, Some(account))?, ", which was sent unhashed"),
        };
        let (mut retain, mut clear_mark) = ("", "");
        if self.server_info.dialect == Dialect::MySql {
            // An empty password cannot be retained, and a locked account's password was retired.
            if !account.is_locked
                && account.methods.iter().take(1).any(|method| method.is_known() && !method.stored.is_empty())
            {
                self.make_current_password_primary(account, &user, current).await?;
                retain = " RETAIN CURRENT PASSWORD";
            }
            clear_mark = if account.is_retired { " ATTRIBUTE '{\"revolve\": null}'" } else { "" };
        }
        let statement = Zeroizing::new(format!(
            "ALTER USER IF EXISTS {user} {}{retain} ACCOUNT UNLOCK{expiry_clause}{clear_mark}",
            *secret
        ));
        self.alter_user(statement, login).await?;
        Ok(format!("{user} has a new password{format_note}{expiry_note}"))
    }

    /// Makes the password in use the primary one. MySQL retains only the primary password when a new one is added.
    async fn make_current_password_primary(
        &mut self,
        account: &MySqlAccount,
        user: &str,
        current: Option<&str>,
    ) -> Result<(), Fault> {
        if let ([newer, older], Some(current)) = (account.methods.as_slice(), current)
            && newer.accepts(current) == Some(false)
            && older.accepts(current) == Some(true)
        {
            self.set_hash(user, older).await?;
        }
        Ok(())
    }

    /// Sets the password of a MySQL account from a hash, which bypasses the password history.
    async fn set_hash(&mut self, user: &str, method: &AuthMethod) -> Result<(), Fault> {
        self.execute(&format!("ALTER USER IF EXISTS {user} {}", identified_with_hash_clause(method))).await
    }

    /// Removes a password and keeps that of `survivor`, or locks the account if there is no survivor. Does so for each
    /// of the user's accounts that accepts the password.
    pub async fn retire(&mut self, login: &Login, survivor: Option<&Login>) -> Result<String, Fault> {
        let name = &login.principal;
        let (declared, others) = self.read_accounts(name).await?;
        let accepts_login =
            |other: &&MySqlAccount| !other.is_locked && other.accepts(login.password()) == Some(true);
        let mut notes = Vec::new();
        for account in declared.iter().chain(others.iter().filter(accepts_login)) {
            notes.push(match survivor {
                Some(survivor) => self.remove_password(account, login, survivor).await?,
                None => {
                    self.lock_accounts(&[(login, account)]).await?;
                    format!("{} is locked", quote_account(name, &account.host))
                }
            });
        }
        if declared.is_none() {
            notes.push(format!("there is no user {}", quote_account(name, self.host)));
        }
        Ok(notes.join("; "))
    }

    async fn remove_password(
        &mut self,
        account: &MySqlAccount,
        login: &Login,
        survivor: &Login,
    ) -> Result<String, Fault> {
        let user = quote_account(&login.principal, &account.host);
        if self.server_info.dialect == Dialect::MySql {
            let accepts_survivor = |method: &AuthMethod| method.accepts(survivor.password()) == Some(true);
            match account.methods.as_slice() {
                [newest, ..] if accepts_survivor(newest) => {}
                [_, older] if accepts_survivor(older) => self.set_hash(&user, older).await?,
                _ => {
                    let plain = self.plaintext_clause(survivor, Some(account))?;
                    self.alter_user(
                        Zeroizing::new(format!("ALTER USER IF EXISTS {user} {}", *plain)),
                        survivor,
                    )
                    .await?;
                }
            }
            self.execute(&format!("ALTER USER IF EXISTS {user} DISCARD OLD PASSWORD")).await?;
            return Ok(format!("{user} has one password"));
        }
        let remaining = account.methods_after_removing(login.password(), survivor.password());
        if remaining != account.methods {
            let statement =
                Zeroizing::new(format!("ALTER USER IF EXISTS {user} {}", *identified_via_clause(&remaining)));
            self.alter_user(statement, login).await?;
        }
        Ok(format!("{user} no longer has the old password"))
    }

    /// Fails if the user has unlocked accounts for other hosts. Without the password, there is no way to check whether
    /// they accept the same login.
    pub async fn check_no_other_account(&mut self, name: &str) -> Result<(), Fault> {
        let (_, others) = self.read_accounts(name).await?;
        let unlocked: Vec<String> = others
            .iter()
            .filter(|account| !account.is_locked)
            .map(|account| quote_account(name, &account.host))
            .collect();
        if unlocked.is_empty() {
            Ok(())
        } else {
            Err(Fault::permanent(format!("{} may have the same password", unlocked.join(", "))))
        }
    }

    /// Locks accounts. Where the server allows it, also removes their passwords, so that unlocking does not bring those
    /// back, and marks the accounts as retired by Revolve, so that they get the next password.
    pub async fn lock_accounts(&mut self, accounts: &[(&Login, &MySqlAccount)]) -> Result<(), Fault> {
        let Some((first_login, _)) = accounts.first() else { return Ok(()) };
        let alter_all = |clause: &dyn Fn(&Login, &MySqlAccount) -> String| {
            let each = accounts.iter().map(|(login, account)| {
                format!("{} {}", quote_account(&login.principal, &account.host), clause(login, account))
            });
            format!("ALTER USER IF EXISTS {}", Vec::from_iter(each).join(", "))
        };
        let lock =
            format!("{} ACCOUNT LOCK", alter_all(&|login, account| self.retired_clause(login, account)));
        let discard = alter_all(&|_, _| "DISCARD OLD PASSWORD".to_owned());
        let mark = format!("{}ATTRIBUTE '{{\"revolve\": \"ended\"}}'", alter_all(&|_, _| String::new()));
        self.alter_user(Zeroizing::new(lock), first_login).await?;
        if self.server_info.dialect == Dialect::MariaDb {
            return Ok(());
        }
        self.execute(&discard).await?;
        match self.session.execute(&mark).await {
            // MySQL before 8.0.21 has no attributes.
            Err(error) if errors::server_code(&error) != Some(errors::SYNTAX_ERROR) => {
                Err(errors::classify_write_error(&error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// The clause that replaces an account's passwords with a hash that nothing matches. Empty if no hash can be set.
    fn retired_clause(&self, login: &Login, account: &MySqlAccount) -> String {
        match (self.server_info.dialect, account.methods.first()) {
            (Dialect::MariaDb, _) if self.server_info.accepts_hashes() => {
                identified_via_clause(&[AuthMethod::retired(account.plugin())]).as_str().to_owned()
            }
            // MySQL refuses a malformed hash for this plugin.
            (Dialect::MySql, Some(method)) if method.plugin == NATIVE => identified_with_hash_clause(
                &AuthMethod::from_password(NATIVE, crate::random_login(&login.principal).password()),
            ),
            (Dialect::MySql, Some(method)) if method.is_known() => {
                identified_with_hash_clause(&AuthMethod::retired(&method.plugin))
            }
            (Dialect::MariaDb | Dialect::MySql, _) => String::new(),
        }
    }

    /// Creates a temporary user, or updates an existing one to the same state. The user is granted the role, which is
    /// not active yet.
    pub async fn install_temporary(&mut self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let user = self.quote_temporary_user(&temporary.login.principal)?;
        let role = quote_identifier(&temporary.role);
        let mut grants = vec![format!("GRANT {role} TO {user}")];
        if self.server_info.dialect == Dialect::MySql {
            grants.push(format!("ALTER USER {user} DEFAULT ROLE {role}"));
        }
        let days = self.create_user(&user, temporary, &grants).await?;
        Ok(format!("{user} is a member of {role}; its password expires after {days} days at the latest"))
    }

    /// Like [`Self::install_temporary`], but with these grants instead of a role.
    pub async fn install_with_grants(
        &mut self,
        temporary: &TemporaryUser,
        grants: &[TableGrant<'_>],
    ) -> Result<String, Fault> {
        let user = self.quote_temporary_user(&temporary.login.principal)?;
        let account_id = (temporary.login.principal.clone(), self.host.to_owned());
        let desired = grants.iter().flat_map(TableGrant::privileges).collect();
        // Keeps an existing user that has no other privileges, so that a retry does not disturb its work.
        if !privileges::direct_privileges(&mut self.session, &account_id).await?.is_subset(&desired)
            || !privileges::direct_roles(&mut self.session, self.server_info.dialect, &account_id)
                .await?
                .is_empty()
        {
            self.execute(&format!("DROP USER IF EXISTS {user}")).await?;
        }
        let statements: Vec<String> = grants.iter().map(|grant| grant.statement(&user)).collect();
        let days = self.create_user(&user, temporary, &statements).await?;
        Ok(format!("{user} has the grants of `may`; its password expires after {days} days at the latest"))
    }

    /// Unlocks the user last, so that a replica that accepts its login also has its grants. Returns the password's
    /// lifetime in days.
    async fn create_user(
        &mut self,
        user: &str,
        temporary: &TemporaryUser,
        grants: &[String],
    ) -> Result<u64, Fault> {
        let login = &temporary.login;
        let secret = match self.server_info.accepts_hashes() {
            true => identified_via_clause(&[AuthMethod::from_password(NATIVE, login.password())]),
            false => self.plaintext_clause(login, None)?,
        };
        if self.server_info.dialect == Dialect::MariaDb {
            // Otherwise `GRANT` would bring back a user that was removed meanwhile, without a password.
            self.execute("SET SESSION sql_mode = 'NO_AUTO_CREATE_USER'").await?;
        }
        // A password history would reject the same password in the last statement.
        let history = match self.server_info.dialect {
            Dialect::MariaDb => "",
            Dialect::MySql => " PASSWORD HISTORY 0 PASSWORD REUSE INTERVAL 0 DAY",
        };
        let create = format!("CREATE USER IF NOT EXISTS {user} {} ACCOUNT LOCK{history}", *secret);
        self.execute_with_secret(Zeroizing::new(create), login).await?;
        for grant in grants {
            self.execute(grant).await?;
        }
        let days = self.days_until(temporary.valid_until).max(1);
        let unlock = format!(
            "ALTER USER {user} {} WITH MAX_USER_CONNECTIONS {TEMPORARY_CONNECTION_LIMIT} ACCOUNT UNLOCK PASSWORD EXPIRE INTERVAL {days} DAY",
            *secret
        );
        self.execute_with_secret(Zeroizing::new(unlock), login).await.map(|()| days)
    }

    /// Drops a temporary user. MariaDB lets its role take over the objects that run as the user. MySQL does not, so there the
    /// locked user stays as their definer.
    pub async fn remove_temporary(&mut self, name: &str, role: &str) -> Result<String, Fault> {
        let user = self.quote_temporary_user(name)?;
        if self.read_accounts(name).await?.0.is_none() {
            return Ok(format!("there is no user {user}"));
        }
        let (account_id, dialect) = ((name.to_owned(), self.host.to_owned()), self.server_info.dialect);
        let roles = privileges::direct_roles(&mut self.session, dialect, &account_id).await?;
        // Prefer the caller's role, but take any other, because after a restore the caller does not know it. A user
        // without a role could not define any objects.
        let role = roles.iter().map(|(name, _)| name.as_str()).min_by_key(|name| *name != role);
        let mut note = "no objects defined by it were found".to_owned();
        if let Some(role) = role {
            if !definers::activate_role(&mut self.session, role).await? {
                note = format!(
                    "the administrative user is not a member of `{role}`, and may not see all objects that it defined"
                );
            }
            let objects = definers::list(&mut self.session, &[format!("{name}@{}", self.host)]).await?;
            if !objects.is_empty() && dialect == Dialect::MySql {
                return Err(Fault::permanent(format!(
                    "{} would stop working without it. Recreate or drop them, and then run: DROP USER {user}",
                    definers::summarize(&objects)
                )));
            }
            if !objects.is_empty() {
                definers::hand_over_all(&mut self.session, &objects, &user, role).await?;
                note = format!("`{role}` is now the definer of {}", definers::summarize(&objects));
            }
        }
        // The handover has changed the settings of the session.
        self.execute("SET SESSION sql_mode = ''").await?;
        self.execute(&format!("DROP USER IF EXISTS {user}")).await.map_err(|fault| {
            if fault.class.is_transient() {
                fault
            } else {
                fault.with_advice(&format!("as an administrator, run: DROP USER {user}"))
            }
        })?;
        Ok(format!("{user} is removed; {note}"))
    }

    /// Returns the user's declared account and its other accounts.
    async fn read_accounts(
        &mut self,
        name: &str,
    ) -> Result<(Option<MySqlAccount>, Vec<MySqlAccount>), Fault> {
        let user_accounts =
            accounts::read_accounts(&mut self.session, self.server_info.dialect, name).await?;
        Ok(accounts::split_declared(user_accounts, self.host))
    }

    /// Quotes a temporary user's name. Rejects any other name.
    fn quote_temporary_user(&self, name: &str) -> Result<String, Fault> {
        match name.starts_with(TEMPORARY_PREFIX) {
            true => Ok(quote_account(name, self.host)),
            false => Err(Fault::permanent(format!("`{name}` is not a temporary user"))),
        }
    }

    /// If the password would expire before `needed_until`, returns the clause that extends it and a remark for the
    /// note.
    fn extend_expiry_clause(&self, account: &MySqlAccount, needed_until: Time) -> (String, String) {
        let lifetime = account.password_lifetime_days.unwrap_or(self.server_info.password_lifetime_days);
        let needed_days = self.days_until(needed_until);
        if lifetime <= 0 || lifetime.unsigned_abs() >= needed_days {
            return (String::new(), String::new());
        }
        (
            format!(" PASSWORD EXPIRE INTERVAL {needed_days} DAY"),
            format!(", which expires after {needed_days} days"),
        )
    }

    /// Returns the days until `time` by the server's clock, rounded up.
    fn days_until(&self, time: Time) -> u64 {
        (time.0 / 1_000).saturating_sub(self.server_info.now).div_ceil(DAY_SECONDS)
    }

    /// Returns the `IDENTIFIED` clause with a plaintext password, for servers that do not accept hashes.
    fn plaintext_clause(
        &self,
        login: &Login,
        account: Option<&MySqlAccount>,
    ) -> Result<Zeroizing<String>, Fault> {
        if !self.is_private {
            return Err(Fault::permanent(
                "the server does not accept hashed passwords, and without TLS the password would be sent unencrypted",
            ));
        }
        let text = Zeroizing::new(quote_literal(login.password()));
        // Unless the plugin is named, the server resets it to the default, and MySQL then does not retain the old
        // password.
        let plugin = account.and_then(|account| account.methods.iter().find(|method| method.is_known()));
        let plugin = plugin.map(|method| method.plugin.as_str());
        Ok(Zeroizing::new(match (self.server_info.dialect, plugin) {
            (Dialect::MySql, Some(plugin)) => {
                format!("IDENTIFIED WITH {} BY {}", quote_literal(plugin), *text)
            }
            (Dialect::MariaDb, Some(plugin)) if plugin != NATIVE => {
                format!("IDENTIFIED VIA {} USING PASSWORD({})", quote_identifier(plugin), *text)
            }
            (Dialect::MySql | Dialect::MariaDb, _) => format!("IDENTIFIED BY {}", *text),
        }))
    }

    async fn execute(&mut self, statement: &str) -> Result<(), Fault> {
        self.session.execute(statement).await.map_err(|error| errors::classify_write_error(&error))
    }

    /// Runs `ALTER USER IF EXISTS`. MariaDB reports its failures, such as a rejected password, only as warnings.
    async fn alter_user(&mut self, statement: Zeroizing<String>, login: &Login) -> Result<(), Fault> {
        self.execute_with_secret(statement, login).await?;
        let warnings: Vec<(String, u16, String)> = self
            .session
            .query("SHOW WARNINGS")
            .await
            .map_err(|error| Fault { effect: Effect::Unknown, ..errors::classify_write_error(&error) })?;
        let failure = warnings
            .iter()
            .find(|(level, code, _)| level == "Error" || *code == errors::USER_OPERATION_FAILED);
        let Some((_, _, message)) = failure else { return Ok(()) };
        let mut fault = errors::with_warnings(Fault::rejected(message.clone()), &warnings);
        fault.message = provider_sdk::secret::redact(&fault.message, [login.password()]);
        Err(fault)
    }

    /// Sends a statement with a secret. If it fails, reads the warnings, because the error does not always give the
    /// reason.
    async fn execute_with_secret(
        &mut self,
        statement: Zeroizing<String>,
        login: &Login,
    ) -> Result<(), Fault> {
        let Err(error) = self.session.execute_secret(statement).await else { return Ok(()) };
        let mut fault = errors::classify_write_error(&error);
        if errors::server_code(&error).is_some_and(|code| errors::DETAILED_IN_WARNINGS.contains(&code)) {
            let warnings: Vec<(String, u16, String)> =
                self.session.query("SHOW WARNINGS").await.unwrap_or_default();
            fault = errors::with_warnings(fault, &warnings);
        }
        fault.message = provider_sdk::secret::redact(&fault.message, [login.password()]);
        Err(fault)
    }
}

/// The authentication clause that follows the user name.
fn identified_via_clause(methods: &[AuthMethod]) -> Zeroizing<String> {
    let clauses: Vec<String> = methods.iter().map(AuthMethod::to_clause).collect();
    Zeroizing::new(format!("IDENTIFIED VIA {}", clauses.join(" OR ")))
}

/// The authentication clause for MySQL, in hexadecimal because its hashes may contain any character.
fn identified_with_hash_clause(method: &AuthMethod) -> String {
    let bytes: String = method.stored.bytes().map(|byte| format!("{byte:02X}")).collect();
    format!("IDENTIFIED WITH {} AS 0x{bytes}", quote_literal(&method.plugin))
}
