//! Reports what a temporary member of a role can change: users, memberships, privileges, objects and prepared transactions.
//! A role cannot act as another login here, so no password is within its reach.

use std::collections::BTreeSet;

use mysql_async::Row;
use provider_sdk::{
    Fault, PreflightIssue, TEMPORARY_PREFIX,
    access_report::{ANYONE, AccessFact, AccessQuery, AccessReport},
};

use crate::{
    accounts::{Dialect, ServerInfo},
    definers,
    privileges::{self, DataPrivilege, read_fault},
    quoting::{quote_account, quote_identifier},
    session::MySqlSession,
};

const DEFINING_PRIVILEGES: [&str; 4] = ["CREATE VIEW", "CREATE ROUTINE", "TRIGGER", "EVENT"];

async fn role_privileges(
    session: &mut MySqlSession,
    dialect: Dialect,
    role: &str,
) -> Result<BTreeSet<DataPrivilege>, Fault> {
    let host = if dialect == Dialect::MySql { "%" } else { "" };
    privileges::effective_privileges(session, dialect, vec![(role.to_owned(), host.to_owned())]).await
}

/// Says what a member of the role could do that Revolve would not notice.
pub async fn check_role(
    session: &mut MySqlSession,
    dialect: Dialect,
    role: &str,
) -> Result<Option<PreflightIssue>, Fault> {
    let gap = describe_gap(&role_privileges(session, dialect, role).await?);
    Ok(gap.map(|gap| {
        PreflightIssue::notice(format!("when a grant of `{role}` ends, Revolve cannot check {gap}"))
    }))
}

fn describe_gap(granted: &BTreeSet<DataPrivilege>) -> Option<String> {
    let is_on_accounts = |it: &&DataPrivilege| {
        let is_prefix = it.database.strip_suffix('%').is_some_and(|prefix| "mysql".starts_with(prefix));
        (it.database.is_empty() || it.database == "mysql" || is_prefix)
            && ["", "user", "global_priv"].contains(&it.table.as_str())
    };
    let can_access = granted
        .iter()
        .filter(is_on_accounts)
        .any(|it| ["SELECT", "INSERT", "UPDATE"].contains(&it.verb.as_str()));
    can_access.then(|| {
        "what was done with the password hashes in the database `mysql`, which the role can access".to_owned()
    })
}

pub async fn read(
    session: &mut MySqlSession,
    server: &ServerInfo,
    host: &str,
    query: &AccessQuery,
) -> Result<AccessReport, Fault> {
    let granted = role_privileges(session, server.dialect, &query.role).await?;
    let has_any = |verbs: &[&str]| granted.iter().any(|privilege| verbs.contains(&privilege.verb.as_str()));
    let mut report = AccessReport { gaps: Vec::from_iter(describe_gap(&granted)), ..AccessReport::default() };
    let memberships = read_memberships(session, server.dialect).await?;
    let can_grant_roles =
        memberships.iter().any(|(_, member, _, is_admin)| *is_admin && *member == query.role);
    if query.is_thorough || can_grant_roles || has_any(&["GRANT"]) {
        report.facts.extend(read_account_facts(session).await?);
        report.facts.extend(memberships.into_iter().filter_map(|it| membership_fact(it, query)));
    }
    if query.is_thorough || has_any(&["INSERT", "UPDATE", "DELETE"]) {
        report.facts.extend(read_prepared_transactions(session).await?);
    }
    let can_define = has_any(&DEFINING_PRIVILEGES);
    if can_define {
        report.warnings.push(definer_warning(server.dialect).to_owned());
    }
    if query.is_thorough || can_define {
        report.marker = Some(server.now);
        if !definers::activate_role(session, &query.role).await? {
            report.gaps.push(format!(
                "the objects that only `{}` can see, because the administrative user is not its member",
                query.role
            ));
        }
        report.facts.extend(read_object_facts(session, server.dialect, host, query).await?);
    }
    Ok(report)
}

const fn definer_warning(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::MariaDb => {
            "Create views, triggers, routines and events with `DEFINER = CURRENT_ROLE`. Otherwise they fail, and so do the \
             application's statements that use them, until the grant ends and Revolve hands them over to the role"
        }
        Dialect::MySql => {
            "MySQL cannot hand over a view, trigger, routine or event. If you create one, your user stays locked after the \
             grant, until someone recreates that object"
        }
    }
}

/// The role, its member with the host, and whether the member may grant it.
type Membership = (String, String, String, bool);

async fn read_memberships(session: &mut MySqlSession, dialect: Dialect) -> Result<Vec<Membership>, Fault> {
    let query = match dialect {
        Dialect::MariaDb => "SELECT Role, User, Host, Admin_option = 'Y' FROM mysql.roles_mapping",
        Dialect::MySql => "SELECT FROM_USER, TO_USER, TO_HOST, WITH_ADMIN_OPTION = 'Y' FROM mysql.role_edges",
    };
    session.query(query).await.map_err(read_fault)
}

/// Other temporary users end by themselves.
fn membership_fact((role, member, host, is_admin): Membership, query: &AccessQuery) -> Option<AccessFact> {
    let quoted = quote_identifier(&role);
    if member == query.principal && role != query.role {
        let description = format!(
            "the temporary user was also made a member of {quoted}, so check what it did as that role"
        );
        return Some(AccessFact { key: None, description, beneficiaries: vec![ANYONE.to_owned()] });
    }
    let account = quote_grantee(&member, &host);
    (!member.starts_with(TEMPORARY_PREFIX)).then(|| AccessFact {
        key: Some(format!("member {quoted} {account} {is_admin}")),
        description: format!("{account} has become a member of {quoted}. Unless that is wanted, run: REVOKE {quoted} FROM {account}"),
        beneficiaries: vec![member],
    })
}

/// MariaDB's roles have no host.
fn quote_grantee(name: &str, host: &str) -> String {
    if host.is_empty() { quote_identifier(name) } else { quote_account(name, host) }
}

/// The accounts, and their privileges on databases and objects.
async fn read_account_facts(session: &mut MySqlSession) -> Result<Vec<AccessFact>, Fault> {
    // The server gives the creator of a routine privileges on it, and takes them back when the routine is recreated.
    const PRIVILEGES: [&str; 3] = [
        "SELECT User, Host, Db, '*', db.* FROM mysql.db AS db",
        "SELECT User, Host, Db, Table_name, Table_priv, Column_priv FROM mysql.tables_priv",
        "SELECT User, Host, Db, Routine_name, Proc_priv FROM mysql.procs_priv WHERE CONCAT(User, '@', Host) <> CURRENT_USER()",
    ];
    let accounts: Vec<(String, String)> =
        session.query("SELECT User, Host FROM mysql.user WHERE Host <> ''").await.map_err(read_fault)?;
    let mut facts = Vec::from_iter(accounts.into_iter().map(|(user, host)| {
        let account = quote_account(&user, &host);
        let description =
            format!("{account} is a new account. Unless it is wanted, run: DROP USER {account}");
        AccessFact { key: Some(account), description, beneficiaries: vec![user] }
    }));
    for query in PRIVILEGES {
        let rows: Vec<Row> = session.query(query).await.map_err(read_fault)?;
        facts.extend(rows.into_iter().map(|row| {
            let text = |index: usize| row.get_opt::<String, _>(index).and_then(Result::ok).unwrap_or_default();
            let (user, grantee) = (text(0), quote_grantee(&text(0), &text(1)));
            let description = format!(
                "the privileges of {grantee} on {}.{} have changed. To check them, run: SHOW GRANTS FOR {grantee}",
                text(2),
                text(3)
            );
            let key = Vec::from_iter((0..row.len()).map(text)).join("\n");
            AccessFact { key: Some(key), description, beneficiaries: vec![user] }
        }));
    }
    facts.retain(|fact| !fact.beneficiaries.iter().any(|user| user.starts_with(TEMPORARY_PREFIX)));
    Ok(facts)
}

/// A prepared transaction outlives its session, and the server does not record whose it is.
async fn read_prepared_transactions(session: &mut MySqlSession) -> Result<Vec<AccessFact>, Fault> {
    const QUERY: &str = "SELECT CAST(trx_id AS CHAR) FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id = 0 AND trx_rows_modified > 0 AND trx_state <> 'ROLLING BACK'";
    let ids: Vec<String> = session.query(QUERY).await.map_err(read_fault)?;
    let description = "a prepared transaction keeps its locks: find it with `XA RECOVER`, and run `XA ROLLBACK` or `XA COMMIT`";
    let facts = ids.into_iter().map(|id| AccessFact {
        key: Some(format!("prepared {id}")),
        description: description.to_owned(),
        beneficiaries: vec![ANYONE.to_owned()],
    });
    Ok(facts.collect())
}

/// The user's own objects, and what else was written since the start. A lease answers only for those of its user and role.
async fn read_object_facts(
    session: &mut MySqlSession,
    dialect: Dialect,
    host: &str,
    query: &AccessQuery,
) -> Result<Vec<AccessFact>, Fault> {
    const TABLES: &str = "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES \
        WHERE TABLE_TYPE = 'BASE TABLE' AND TABLE_SCHEMA NOT IN ('mysql', 'performance_schema') AND CREATE_TIME >= FROM_UNIXTIME(?)";
    let own = [format!("{}@{host}", query.principal), format!("{}@", query.role)];
    let mut facts = Vec::new();
    for object in definers::list(session, if query.is_thorough { &[] } else { &own }).await? {
        let is_users = object.definer == own[0];
        let (key, verb) = match is_users {
            true => (None, "created"),
            false => {
                (Some(format!("{object} {} {:?}", object.definer, object.written_at)), "created or changed")
            }
        };
        // At MySQL, the finding about the user that stays names these.
        let keeps_privileges = dialect == Dialect::MariaDb
            && own.contains(&object.definer)
            && object.runs_as_definer
            && !["VIEW", "TRIGGER"].contains(&object.kind.as_str());
        facts.push(if keeps_privileges {
            let (role, kind, name) = (&query.role, &object.kind, object.quoted_name());
            let description = format!("{object} runs with the privileges of `{role}`. Review it, and unless it is wanted, run: DROP {kind} {name}");
            AccessFact { key, description, beneficiaries: vec![ANYONE.to_owned()] }
        } else {
            AccessFact { key, description: format!("{object} was {verb}"), beneficiaries: Vec::new() }
        });
    }
    if let Some(since) = query.since.filter(|_| query.is_thorough) {
        let tables: Vec<String> = session.query_with_params(TABLES, (since,)).await.map_err(read_fault)?;
        facts.extend(tables.into_iter().map(|table| AccessFact {
            key: None,
            description: format!("table {table} was created or changed"),
            beneficiaries: Vec::new(),
        }));
    }
    Ok(facts)
}
