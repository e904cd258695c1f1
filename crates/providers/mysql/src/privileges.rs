//! Reads the privileges of accounts from the grant tables.

use std::collections::BTreeSet;

use mysql_async::{Error, Row};
use provider_sdk::Fault;
use types::usage::{AccessAction, AccessRight};

use crate::accounts::Dialect;
use crate::errors;
use crate::session::MySqlSession;

/// A user or role name and its host. MariaDB roles have no host.
pub type AccountId = (String, String);

/// One privilege. An empty database, table or column stands for all.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataPrivilege {
    /// A pattern, if there is no table.
    pub database: String,
    pub table: String,
    pub column: String,
    /// Such as `SELECT`, or `GRANT` for the grant option.
    pub verb: String,
}

impl DataPrivilege {
    pub fn new(database: &str, table: &str, column: &str, verb: &str) -> Self {
        Self {
            database: database.to_owned(),
            table: table.to_owned(),
            column: column.to_lowercase(),
            verb: verb.to_uppercase(),
        }
    }

    /// Whether it applies to one of these tables of the database `mysql`.
    pub fn covers_system_table(&self, tables: &[&str]) -> bool {
        if self.table.is_empty() {
            return self.database.is_empty() || matches_pattern(self.database.as_bytes(), b"mysql");
        }
        self.database == "mysql" && tables.contains(&self.table.as_str())
    }

    fn to_right(&self) -> Option<AccessRight> {
        let action = match self.verb.as_str() {
            "SELECT" => AccessAction::Read,
            "INSERT" | "UPDATE" | "DELETE" | "ALTER" | "DROP" => AccessAction::Write,
            _ => return None,
        };
        let [database, table] =
            [&self.database, &self.table].map(|name| if name.is_empty() { "*" } else { name });
        Some(AccessRight::new(action, format!("{database}.{table}")))
    }
}

/// Whether the database pattern of a grant, which has the syntax of `LIKE`, matches `name`.
fn matches_pattern(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern, name) {
        ([], _) => name.is_empty(),
        ([b'%', rest @ ..], _) => (0..=name.len()).any(|skipped| matches_pattern(rest, &name[skipped..])),
        (_, []) => false,
        ([b'_', rest @ ..], [_, tail @ ..]) => matches_pattern(rest, tail),
        ([b'\\', literal, rest @ ..] | [literal, rest @ ..], [first, tail @ ..]) => {
            literal == first && matches_pattern(rest, tail)
        }
    }
}

/// Returns the data that any account with this name may read and write.
pub async fn granted_rights(
    session: &mut MySqlSession,
    dialect: Dialect,
    name: &str,
) -> Result<BTreeSet<AccessRight>, Fault> {
    const ACCOUNTS: &str = "SELECT User, Host FROM mysql.user WHERE User = ? AND Host <> ''";
    let accounts: Vec<AccountId> = session.query_with_params(ACCOUNTS, (name,)).await.map_err(read_fault)?;
    if accounts.is_empty() {
        return Ok(BTreeSet::new());
    }
    Ok(effective_privileges(session, dialect, accounts)
        .await?
        .iter()
        .filter_map(DataPrivilege::to_right)
        .collect())
}

/// Returns the privileges of these accounts, of their roles, and those that every account has.
pub async fn effective_privileges(
    session: &mut MySqlSession,
    dialect: Dialect,
    mut pending: Vec<AccountId>,
) -> Result<BTreeSet<DataPrivilege>, Fault> {
    const ANONYMOUS: &str = "SELECT * FROM mysql.db WHERE User = ''";
    pending.extend(match dialect {
        Dialect::MariaDb => vec![("PUBLIC".to_owned(), String::new())],
        Dialect::MySql => mandatory_roles(session).await?,
    });
    let anonymous: Vec<Row> = session.query(ANONYMOUS).await.map_err(read_fault)?;
    let mut privileges: BTreeSet<DataPrivilege> = anonymous.iter().flat_map(privileges_from_row).collect();
    let mut seen = BTreeSet::new();
    while let Some(holder) = pending.pop() {
        if seen.insert(holder.clone()) {
            privileges.extend(direct_privileges(session, &holder).await?);
            pending.extend(direct_roles(session, dialect, &holder).await?);
        }
    }
    Ok(privileges)
}

/// Returns the privileges that were granted directly to an account.
pub async fn direct_privileges(
    session: &mut MySqlSession,
    (user, host): &AccountId,
) -> Result<BTreeSet<DataPrivilege>, Fault> {
    const WIDE: [&str; 2] = [
        "SELECT * FROM mysql.user WHERE User = ? AND Host = ?",
        "SELECT * FROM mysql.db WHERE User = ? AND Host = ?",
    ];
    const NARROW: [&str; 2] = [
        "SELECT Db, Table_name, '', Table_priv FROM mysql.tables_priv WHERE User = ? AND Host = ?",
        "SELECT Db, Table_name, Column_name, Column_priv FROM mysql.columns_priv WHERE User = ? AND Host = ?",
    ];
    let mut privileges = BTreeSet::new();
    for query in WIDE {
        let rows: Vec<Row> = session.query_with_params(query, (user, host)).await.map_err(read_fault)?;
        privileges.extend(rows.iter().flat_map(privileges_from_row));
    }
    for query in NARROW {
        let rows: Vec<(String, String, String, String)> =
            session.query_with_params(query, (user, host)).await.map_err(read_fault)?;
        for (database, table, column, verbs) in rows {
            let verbs = verbs.split(',').filter(|verb| !verb.is_empty());
            privileges.extend(verbs.map(|verb| DataPrivilege::new(&database, &table, &column, verb)));
        }
    }
    Ok(privileges)
}

/// Returns the roles that were granted directly to an account.
pub async fn direct_roles(
    session: &mut MySqlSession,
    dialect: Dialect,
    (user, host): &AccountId,
) -> Result<Vec<AccountId>, Fault> {
    let query = match dialect {
        Dialect::MariaDb => "SELECT Role, '' FROM mysql.roles_mapping WHERE User = ? AND Host = ?",
        Dialect::MySql => {
            "SELECT FROM_USER, FROM_HOST FROM mysql.role_edges WHERE TO_USER = ? AND TO_HOST = ?"
        }
    };
    session.query_with_params(query, (user, host)).await.map_err(read_fault)
}

/// Returns the roles that every MySQL account may activate.
pub async fn mandatory_roles(session: &mut MySqlSession) -> Result<Vec<AccountId>, Fault> {
    const QUERY: &str =
        "SELECT ROLE_NAME, ROLE_HOST FROM information_schema.APPLICABLE_ROLES WHERE IS_MANDATORY = 'YES'";
    let setting: Vec<String> = session.query("SELECT @@mandatory_roles").await.map_err(read_fault)?;
    if setting.iter().all(String::is_empty) {
        return Ok(Vec::new());
    }
    session.query(QUERY).await.map_err(read_fault)
}

/// A row of `mysql.user` or `mysql.db` has a column for each privilege, such as `Select_priv`.
pub fn privileges_from_row(row: &Row) -> Vec<DataPrivilege> {
    let text = |column: &str| row.get_opt::<String, _>(column).and_then(Result::ok).unwrap_or_default();
    let database = text("Db");
    let privileges = row.columns_ref().iter().filter_map(|column| {
        let name = column.name_str();
        let verb = name.strip_suffix("_priv")?.replace('_', " ");
        (text(&name) == "Y").then(|| DataPrivilege::new(&database, "", "", &verb))
    });
    privileges.collect()
}

pub fn read_fault(error: Error) -> Fault {
    errors::classify_read_error(&error)
}
