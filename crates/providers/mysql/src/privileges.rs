//! Reads the privileges of accounts from the grant tables.

use std::collections::BTreeSet;

use model::usage::{Action, Right};
use mysql_async::{Error, Row};
use provider_sdk::Fault;

use crate::{accounts::Dialect, answer, session::Session};

/// A user or role name and its host. MariaDB roles have no host.
pub type Holder = (String, String);

/// One privilege. An empty database, table or column stands for all.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Privilege {
    /// A pattern, if there is no table.
    pub database: String,
    pub table: String,
    pub column: String,
    /// Such as `SELECT`, or `GRANT` for the grant option.
    pub verb: String,
}

impl Privilege {
    pub fn new(database: &str, table: &str, column: &str, verb: &str) -> Self {
        Self {
            database: database.to_owned(),
            table: table.to_owned(),
            column: column.to_lowercase(),
            verb: verb.to_uppercase(),
        }
    }

    fn right(&self) -> Option<Right> {
        let action = match self.verb.as_str() {
            "SELECT" => Action::Read,
            "INSERT" | "UPDATE" | "DELETE" | "ALTER" | "DROP" => Action::Write,
            _ => return None,
        };
        let [database, table] = [&self.database, &self.table].map(|it| if it.is_empty() { "*" } else { it });
        Some(Right::new(action, format!("{database}.{table}")))
    }
}

/// Returns the data that any account with this name may read and write.
pub async fn granted(session: &mut Session, dialect: Dialect, name: &str) -> Result<BTreeSet<Right>, Fault> {
    const ACCOUNTS: &str = "SELECT User, Host FROM mysql.user WHERE User = ? AND Host <> ''";
    let accounts: Vec<Holder> = session.rows_for(ACCOUNTS, (name,)).await.map_err(unsent)?;
    if accounts.is_empty() {
        return Ok(BTreeSet::new());
    }
    Ok(effective(session, dialect, accounts).await?.iter().filter_map(Privilege::right).collect())
}

/// Returns the privileges of these accounts, of their roles, and those that every account has.
pub async fn effective(
    session: &mut Session,
    dialect: Dialect,
    mut pending: Vec<Holder>,
) -> Result<BTreeSet<Privilege>, Fault> {
    const ANONYMOUS: &str = "SELECT * FROM mysql.db WHERE User = ''";
    pending.extend(match dialect {
        Dialect::MariaDb => vec![("PUBLIC".to_owned(), String::new())],
        Dialect::MySql => mandatory_roles(session).await?,
    });
    let anonymous: Vec<Row> = session.rows(ANONYMOUS).await.map_err(unsent)?;
    let mut all: BTreeSet<Privilege> = anonymous.iter().flat_map(flagged).collect();
    let mut seen = BTreeSet::new();
    while let Some(holder) = pending.pop() {
        if seen.insert(holder.clone()) {
            all.extend(own(session, &holder).await?);
            pending.extend(roles(session, dialect, &holder).await?);
        }
    }
    Ok(all)
}

/// Returns the privileges that were granted directly to an account.
pub async fn own(session: &mut Session, (user, host): &Holder) -> Result<BTreeSet<Privilege>, Fault> {
    const WIDE: [&str; 2] = [
        "SELECT * FROM mysql.user WHERE User = ? AND Host = ?",
        "SELECT * FROM mysql.db WHERE User = ? AND Host = ?",
    ];
    const NARROW: [&str; 2] = [
        "SELECT Db, Table_name, '', Table_priv FROM mysql.tables_priv WHERE User = ? AND Host = ?",
        "SELECT Db, Table_name, Column_name, Column_priv FROM mysql.columns_priv WHERE User = ? AND Host = ?",
    ];
    let mut all = BTreeSet::new();
    for query in WIDE {
        let rows: Vec<Row> = session.rows_for(query, (user, host)).await.map_err(unsent)?;
        all.extend(rows.iter().flat_map(flagged));
    }
    for query in NARROW {
        let rows: Vec<(String, String, String, String)> =
            session.rows_for(query, (user, host)).await.map_err(unsent)?;
        for (database, table, column, verbs) in rows {
            let verbs = verbs.split(',').filter(|verb| !verb.is_empty());
            all.extend(verbs.map(|verb| Privilege::new(&database, &table, &column, verb)));
        }
    }
    Ok(all)
}

/// Returns the roles that were granted directly to an account.
pub async fn roles(
    session: &mut Session,
    dialect: Dialect,
    (user, host): &Holder,
) -> Result<Vec<Holder>, Fault> {
    let query = match dialect {
        Dialect::MariaDb => "SELECT Role, '' FROM mysql.roles_mapping WHERE User = ? AND Host = ?",
        Dialect::MySql => {
            "SELECT FROM_USER, FROM_HOST FROM mysql.role_edges WHERE TO_USER = ? AND TO_HOST = ?"
        }
    };
    session.rows_for(query, (user, host)).await.map_err(unsent)
}

/// Returns the roles that every MySQL account may activate.
pub async fn mandatory_roles(session: &mut Session) -> Result<Vec<Holder>, Fault> {
    const QUERY: &str =
        "SELECT ROLE_NAME, ROLE_HOST FROM information_schema.APPLICABLE_ROLES WHERE IS_MANDATORY = 'YES'";
    let setting: Vec<String> = session.rows("SELECT @@mandatory_roles").await.map_err(unsent)?;
    if setting.iter().all(String::is_empty) {
        return Ok(Vec::new());
    }
    session.rows(QUERY).await.map_err(unsent)
}

/// A row of `mysql.user` or `mysql.db` has a column for each privilege, such as `Select_priv`.
fn flagged(row: &Row) -> Vec<Privilege> {
    let text = |column: &str| row.get_opt::<String, _>(column).and_then(Result::ok).unwrap_or_default();
    let database = text("Db");
    let held = row.columns_ref().iter().filter_map(|column| {
        let name = column.name_str();
        let verb = name.strip_suffix("_priv")?.replace('_', " ");
        (text(&name) == "Y").then(|| Privilege::new(&database, "", "", &verb))
    });
    held.collect()
}

pub fn unsent(error: Error) -> Fault {
    answer::unsent(&error)
}
