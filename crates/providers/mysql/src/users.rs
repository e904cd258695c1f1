//! Changes MySQL passwords, locks accounts and manages temporary users.

use model::time::Time;
use mysql_async::Error;
use provider_sdk::{Fault, InstallRequest, Login, TEMPORARY_PREFIX, TemporaryUser};
use zeroize::Zeroizing;

use crate::{
    accounts,
    accounts::{Account, Dialect, ServerInfo, identifier, literal, quoted},
    answer,
    method::{Method, NATIVE},
    permissions::TableGrant,
    privileges,
    session::Session,
};

/// Sessions a temporary user may have at once.
const TEMPORARY_CONNECTIONS: u8 = 8;
/// Most leftover objects of a temporary user to list.
const LEFT_SHOWN: usize = 20;
const DAY_SECONDS: u64 = 24 * 60 * 60;

pub struct Users<'a> {
    pub session: Session,
    pub facts: ServerInfo,
    /// The host part of the account that is declared. Others of the name are changed with it where they have the same password.
    pub host: &'a str,
    /// Whether a password may be sent as it is, where the server takes no hash.
    pub is_private: bool,
}

impl Users<'_> {
    /// Gives a user one more password, and lets it log in.
    pub async fn install(&mut self, installing: &InstallRequest<'_>) -> Result<String, Fault> {
        let name = &installing.login.principal;
        let (declared, others) = self.accounts(name).await?;
        let Some(declared) = declared else {
            let user = quoted(name, self.host);
            return Err(Fault::rejected(format!("there is no user {user}: create it with its grants first")));
        };
        let current = installing.current.filter(|current| current.principal == *name).map(Login::password);
        let shared_hosts = match installing.current.filter(|current| current.principal != *name) {
            Some(other_user) => self.hosts_opened_by(other_user).await?,
            None => Vec::new(),
        };
        let moves =
            |other: &&Account| declared.moves_with(other, current) || shared_hosts.contains(&other.host);
        let mut said = Vec::new();
        // The declared one comes last: once the password works there, it works at the others too.
        for other in others.iter().filter(moves) {
            said.push(self.add(other, installing, current).await?);
        }
        said.push(self.add(&declared, installing, current).await?);
        Ok(said.join("; "))
    }

    /// The host patterns from which applications can use `login`. The user that takes over must work from all of them.
    async fn hosts_opened_by(&mut self, login: &Login) -> Result<Vec<String>, Fault> {
        let (_, others) = self.accounts(&login.principal).await?;
        let is_opened =
            |account: &Account| !account.is_locked && account.takes(login.password()) == Some(true);
        Ok(others.into_iter().filter(is_opened).map(|account| account.host).collect())
    }

    async fn add(
        &mut self,
        account: &Account,
        installing: &InstallRequest<'_>,
        current: Option<&str>,
    ) -> Result<String, Fault> {
        let login = installing.login;
        let user = quoted(&login.principal, &account.host);
        if !account.is_locked && account.takes(login.password()) == Some(true) {
            return Ok(format!("{user} has this password already"));
        }
        let (ends, expiry_note) = self.ends(account, installing.needed_until);
        let (secret, said) = match self.facts.takes_hashes() {
            true => (alternatives(&account.with(login.password())), ""),
            false => (self.plain(login, Some(account))?, ", which was sent as it is"),
        };
        let (mut retain, mut unmarked) = ("", "");
        if self.facts.dialect == Dialect::MySql {
            // An empty password cannot stay, and what a locked account had was ended.
            if !account.is_locked
                && account.methods.iter().take(1).any(|it| it.is_known() && !it.stored.is_empty())
            {
                self.bring_forward(account, &user, current).await?;
                retain = " RETAIN CURRENT PASSWORD";
            }
            unmarked = if account.is_ended { " ATTRIBUTE '{\"revolve\": null}'" } else { "" };
        }
        let statement =
            Zeroizing::new(format!("ALTER USER {user} {}{retain} ACCOUNT UNLOCK{ends}{unmarked}", *secret));
        self.change(statement, login).await?;
        Ok(format!("{user} has a new password{said}{expiry_note}"))
    }

    /// MySQL keeps one password beside the new one, the newer of two: the one in use must be that.
    async fn bring_forward(
        &mut self,
        account: &Account,
        user: &str,
        current: Option<&str>,
    ) -> Result<(), Fault> {
        if let ([newer, older], Some(current)) = (account.methods.as_slice(), current)
            && newer.takes(current) == Some(false)
            && older.takes(current) == Some(true)
        {
            self.set_hash(user, older).await?;
        }
        Ok(())
    }

    /// Gives an account of MySQL the password of a hash. No history of passwords is asked.
    async fn set_hash(&mut self, user: &str, method: &Method) -> Result<(), Fault> {
        self.send(&format!("ALTER USER {user} {}", by_hash(method))).await
    }

    /// Takes away one password and leaves that of `survivor`, or closes the account where there is none. So it does at each account of
    /// the name that the password opens.
    pub async fn retire(&mut self, login: &Login, survivor: Option<&Login>) -> Result<String, Fault> {
        let name = &login.principal;
        let (declared, others) = self.accounts(name).await?;
        let is_open = |other: &&Account| !other.is_locked && other.takes(login.password()) == Some(true);
        let mut said = Vec::new();
        for account in declared.iter().chain(others.iter().filter(is_open)) {
            said.push(match survivor {
                Some(survivor) => self.take_away(account, login, survivor).await?,
                None => self.close(account, name).await?,
            });
        }
        if declared.is_none() {
            said.push(format!("there is no user {}", quoted(name, self.host)));
        }
        Ok(said.join("; "))
    }

    async fn take_away(
        &mut self,
        account: &Account,
        login: &Login,
        survivor: &Login,
    ) -> Result<String, Fault> {
        let user = quoted(&login.principal, &account.host);
        if self.facts.dialect == Dialect::MySql {
            let is_survivors = |method: &Method| method.takes(survivor.password()) == Some(true);
            match account.methods.as_slice() {
                [newest, ..] if is_survivors(newest) => {}
                [_, older] if is_survivors(older) => self.set_hash(&user, older).await?,
                _ => {
                    let plain = self.plain(survivor, Some(account))?;
                    self.change(Zeroizing::new(format!("ALTER USER {user} {}", *plain)), survivor).await?;
                }
            }
            self.send(&format!("ALTER USER {user} DISCARD OLD PASSWORD")).await?;
            return Ok(format!("{user} has one password"));
        }
        let left = account.without(login.password(), survivor.password());
        if left != account.methods {
            let statement = Zeroizing::new(format!("ALTER USER {user} {}", *alternatives(&left)));
            self.change(statement, login).await?;
        }
        Ok(format!("{user} has one password less"))
    }

    /// Fails while the name logs in from other hosts. Without the password nobody can tell whether that is the same login.
    pub async fn check_no_other_account(&mut self, name: &str) -> Result<(), Fault> {
        let (_, others) = self.accounts(name).await?;
        let open: Vec<String> =
            others.iter().filter(|it| !it.is_locked).map(|it| quoted(name, &it.host)).collect();
        if open.is_empty() {
            Ok(())
        } else {
            Err(Fault::permanent(format!("{} may have the same password", open.join(", "))))
        }
    }

    /// Locks an account and takes its passwords: nobody who unlocks it brings them back. What is left tells that it was Revolve, for the
    /// next password.
    async fn close(&mut self, account: &Account, name: &str) -> Result<String, Fault> {
        let user = quoted(name, &account.host);
        let emptied = match (self.facts.dialect, account.methods.first()) {
            (Dialect::MariaDb, _) if self.facts.takes_hashes() => {
                alternatives(&[Method::ended(account.plugin())]).as_str().to_owned()
            }
            // MySQL refuses a malformed hash for this plugin.
            (Dialect::MySql, Some(method)) if method.plugin == NATIVE => {
                by_hash(&Method::password(NATIVE, crate::anyone(name).password()))
            }
            (Dialect::MySql, Some(method)) if method.is_known() => by_hash(&Method::ended(&method.plugin)),
            (Dialect::MariaDb | Dialect::MySql, _) => String::new(),
        };
        self.send(&format!("ALTER USER {user} {emptied} ACCOUNT LOCK")).await?;
        if self.facts.dialect == Dialect::MySql {
            self.send(&format!("ALTER USER {user} DISCARD OLD PASSWORD")).await?;
            let mark = format!("ALTER USER {user} ATTRIBUTE '{{\"revolve\": \"ended\"}}'");
            match self.session.run(&mark).await {
                // MySQL before 8.0.21 has no attributes.
                Err(error) if answer::code(&error) != Some(answer::NOT_UNDERSTOOD) => {
                    return Err(answer::sent(&error));
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(format!("{user} is locked"))
    }

    /// Makes a temporary user, or brings one that exists to the same state. It is a member of the role and does not have it on yet.
    pub async fn install_temporary(&mut self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let user = self.temporary(&temporary.login.principal)?;
        let role = identifier(&temporary.role);
        let mut grants = vec![format!("GRANT {role} TO {user}")];
        if self.facts.dialect == Dialect::MySql {
            grants.push(format!("ALTER USER {user} DEFAULT ROLE {role}"));
        }
        let days = self.create(&user, temporary, &grants).await?;
        Ok(format!("{user} is a member of {role}; its password expires after {days} days at the latest"))
    }

    /// The same with these grants and no role.
    pub async fn install_with_grants(
        &mut self,
        temporary: &TemporaryUser,
        grants: &[TableGrant<'_>],
    ) -> Result<String, Fault> {
        let user = self.temporary(&temporary.login.principal)?;
        let holder = (temporary.login.principal.clone(), self.host.to_owned());
        let wanted = grants.iter().flat_map(TableGrant::privileges).collect();
        // A user that has no more than this stays, so that a repetition does not disturb its work.
        if !privileges::own(&mut self.session, &holder).await?.is_subset(&wanted)
            || !privileges::roles(&mut self.session, self.facts.dialect, &holder).await?.is_empty()
        {
            self.send(&format!("DROP USER IF EXISTS {user}")).await?;
        }
        let statements: Vec<String> = grants.iter().map(|grant| grant.statement(&user)).collect();
        let days = self.create(&user, temporary, &statements).await?;
        Ok(format!("{user} has the grants of `may`; its password expires after {days} days at the latest"))
    }

    /// Unlocks the user last, so that a replica that lets it in has its grants too. Returns the days that its password lasts.
    async fn create(
        &mut self,
        user: &str,
        temporary: &TemporaryUser,
        grants: &[String],
    ) -> Result<u64, Fault> {
        let login = &temporary.login;
        let secret = match self.facts.takes_hashes() {
            true => alternatives(&[Method::password(NATIVE, login.password())]),
            false => self.plain(login, None)?,
        };
        if self.facts.dialect == Dialect::MariaDb {
            // Otherwise `GRANT` would bring back a user that was removed meanwhile, without a password.
            self.send("SET SESSION sql_mode = 'NO_AUTO_CREATE_USER'").await?;
        }
        // A history of passwords would refuse the same one in the last statement.
        let history = match self.facts.dialect {
            Dialect::MariaDb => "",
            Dialect::MySql => " PASSWORD HISTORY 0 PASSWORD REUSE INTERVAL 0 DAY",
        };
        let create = format!("CREATE USER IF NOT EXISTS {user} {} ACCOUNT LOCK{history}", *secret);
        self.change(Zeroizing::new(create), login).await?;
        for grant in grants {
            self.send(grant).await?;
        }
        let days = self.days_until(temporary.valid_until).max(1);
        let unlock = format!(
            "ALTER USER {user} {} WITH MAX_USER_CONNECTIONS {TEMPORARY_CONNECTIONS} ACCOUNT UNLOCK PASSWORD EXPIRE INTERVAL {days} DAY",
            *secret
        );
        self.change(Zeroizing::new(unlock), login).await.map(|()| days)
    }

    /// Removes a temporary user, and says what still names it.
    pub async fn remove(&mut self, name: &str, role: &str) -> Result<String, Fault> {
        let user = self.temporary(name)?;
        if self.accounts(name).await?.0.is_none() {
            return Ok(format!("there is no user {user}"));
        }
        let holder = (name.to_owned(), self.host.to_owned());
        // Without a role it could define nothing.
        let left = match privileges::roles(&mut self.session, self.facts.dialect, &holder).await {
            Ok(roles) if roles.is_empty() => Ok(Vec::new()),
            Ok(_) | Err(_) => self.left(name, role).await,
        };
        self.send(&format!("DROP USER IF EXISTS {user}")).await?;
        Ok(match left {
            Err(_) => format!("{user} is removed; what it made could not be looked up"),
            Ok(left) if left.is_empty() => format!("{user} is removed; nothing was found that it made"),
            Ok(left) => {
                let shown = left[..left.len().min(LEFT_SHOWN)].join(", ");
                let more = left.len().saturating_sub(LEFT_SHOWN);
                let more = if more > 0 { format!(" and {more} more") } else { String::new() };
                format!("{user} is removed; still defined by it, and to be defined anew: {shown}{more}")
            }
        })
    }

    /// What runs with the rights of a user, as far as the role shows it: the server keeps no other owner.
    async fn left(&mut self, name: &str, role: &str) -> Result<Vec<String>, Error> {
        const QUERY: &str = "SELECT CONCAT('view ', TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.VIEWS WHERE DEFINER = ? \
            UNION ALL SELECT CONCAT(LOWER(ROUTINE_TYPE), ' ', ROUTINE_SCHEMA, '.', ROUTINE_NAME) \
                FROM information_schema.ROUTINES WHERE DEFINER = ? \
            UNION ALL SELECT CONCAT('trigger ', TRIGGER_SCHEMA, '.', TRIGGER_NAME) FROM information_schema.TRIGGERS WHERE DEFINER = ? \
            UNION ALL SELECT CONCAT('event ', EVENT_SCHEMA, '.', EVENT_NAME) FROM information_schema.EVENTS WHERE DEFINER = ?";
        self.session.run(&format!("SET ROLE {}", identifier(role))).await?;
        let definer = format!("{name}@{}", self.host);
        let values = (&definer, &definer, &definer, &definer);
        let found = self.session.rows_for(QUERY, values).await;
        self.session.run("SET ROLE NONE").await?;
        found
    }

    /// The account that is declared, and the others of its name.
    async fn accounts(&mut self, name: &str) -> Result<(Option<Account>, Vec<Account>), Fault> {
        let all = accounts::named(&mut self.session, self.facts.dialect, name).await?;
        Ok(accounts::declared(all, self.host))
    }

    /// Quotes a temporary user's name. Rejects any other name.
    fn temporary(&self, name: &str) -> Result<String, Fault> {
        match name.starts_with(TEMPORARY_PREFIX) {
            true => Ok(quoted(name, self.host)),
            false => Err(Fault::permanent(format!("`{name}` is not a temporary user"))),
        }
    }

    /// Moves the end of a password that would come before `needed_until`, and says so.
    fn ends(&self, account: &Account, needed_until: Time) -> (String, String) {
        let lifetime = account.lifetime.unwrap_or(self.facts.lifetime);
        let needed = self.days_until(needed_until);
        if lifetime <= 0 || lifetime.unsigned_abs() >= needed {
            return (String::new(), String::new());
        }
        (format!(" PASSWORD EXPIRE INTERVAL {needed} DAY"), format!(", which expires after {needed} days"))
    }

    /// Full days by the server's clock, the last one begun.
    fn days_until(&self, time: Time) -> u64 {
        (time.0 / 1_000).saturating_sub(self.facts.now).div_ceil(DAY_SECONDS)
    }

    /// A password in a statement as it is, for servers that take no hash.
    fn plain(&self, login: &Login, account: Option<&Account>) -> Result<Zeroizing<String>, Fault> {
        if !self.is_private {
            return Err(Fault::permanent(
                "the server takes no hashed password, and without TLS anyone on the way could read it",
            ));
        }
        let text = Zeroizing::new(literal(login.password()));
        // Unless it is named, the server changes the plugin of an account to its default, and MySQL then keeps no old password.
        let plugin = account.and_then(|account| account.methods.iter().find(|method| method.is_known()));
        let plugin = plugin.map(|method| method.plugin.as_str());
        Ok(Zeroizing::new(match (self.facts.dialect, plugin) {
            (Dialect::MySql, Some(plugin)) => format!("IDENTIFIED WITH {} BY {}", literal(plugin), *text),
            (Dialect::MariaDb, Some(plugin)) if plugin != NATIVE => {
                format!("IDENTIFIED VIA {} USING PASSWORD({})", identifier(plugin), *text)
            }
            (Dialect::MySql | Dialect::MariaDb, _) => format!("IDENTIFIED BY {}", *text),
        }))
    }

    async fn send(&mut self, statement: &str) -> Result<(), Fault> {
        self.session.run(statement).await.map_err(|error| answer::sent(&error))
    }

    /// Sends a statement with a secret, and finds out why it is refused: the error itself does not always say.
    async fn change(&mut self, statement: Zeroizing<String>, login: &Login) -> Result<(), Fault> {
        let Err(error) = self.session.run_secret(statement).await else { return Ok(()) };
        let mut fault = answer::sent(&error);
        if answer::code(&error).is_some_and(|code| answer::EXPLAINED.contains(&code)) {
            let warnings: Vec<(String, u16, String)> =
                self.session.rows("SHOW WARNINGS").await.unwrap_or_default();
            fault = answer::explained(fault, &warnings);
        }
        fault.message = fault.message.replace(login.password(), "…");
        Err(fault)
    }
}

/// The authentication clause that follows the user name.
fn alternatives(methods: &[Method]) -> Zeroizing<String> {
    let clauses: Vec<String> = methods.iter().map(Method::clause).collect();
    Zeroizing::new(format!("IDENTIFIED VIA {}", clauses.join(" OR ")))
}

/// The same for MySQL, whose hashes may hold any character.
fn by_hash(method: &Method) -> String {
    let bytes: String = method.stored.bytes().map(|byte| format!("{byte:02X}")).collect();
    format!("IDENTIFIED WITH {} AS 0x{bytes}", literal(&method.plugin))
}
