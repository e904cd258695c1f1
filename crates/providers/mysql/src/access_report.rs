//! Reports what a temporary member of a role can change: users, memberships, privileges, objects and prepared transactions.
//! Unlike in PostgreSQL, a member of a role cannot become another login, so passwords are not compared.

use std::collections::BTreeSet;

use mysql_async::Row;
use provider_sdk::{
    Fault, PreflightIssue, TEMPORARY_PREFIX,
    access_report::{ANYONE, AccessFact, AccessQuery, AccessReport, LOGIN_KEY_PREFIX},
};

use crate::{
    accounts::{Dialect, ServerInfo},
    definers,
    privileges::{self, DataPrivilege, read_fault},
    quoting::{quote_account, quote_identifier},
    session::MySqlSession,
};

const DEFINING_PRIVILEGES: [&str; 4] = ["CREATE VIEW", "CREATE ROUTINE", "TRIGGER", "EVENT"];

pub async fn role_privileges(
    session: &mut MySqlSession,
    dialect: Dialect,
    role: &str,
) -> Result<BTreeSet<DataPrivilege>, Fault> {
    let host = if dialect == Dialect::MySql { "%" } else { "" };
    privileges::effective_privileges(session, dialect, vec![(role.to_owned(), host.to_owned())]).await
}

/// Says what a member of the role could do that Revolve would not notice, or that would break an application.
pub async fn check_role(
    session: &mut MySqlSession,
    dialect: Dialect,
    role: &str,
) -> Result<Vec<PreflightIssue>, Fault> {
    let granted = role_privileges(session, dialect, role).await?;
    let gap = describe_gap(&granted)
        .map(|gap| format!("when a grant or lease of `{role}` ends, Revolve cannot check {gap}"));
    let can_define = granted.iter().any(|it| DEFINING_PRIVILEGES.contains(&it.verb.as_str()));
    let warning =
        can_define.then(|| format!("for the temporary users of `{role}`: {}", definer_warning(dialect)));
    Ok(gap.into_iter().chain(warning).map(PreflightIssue::notice).collect())
}

/// Says what Revolve cannot check if these privileges cover the tables that hold password hashes.
fn describe_gap(granted: &BTreeSet<DataPrivilege>) -> Option<String> {
    let can_access = granted
        .iter()
        .filter(|it| it.covers_system_table(&["user", "global_priv"]))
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

/// The role, the member's name, the member's host, and whether the member may grant the role.
type Membership = (String, String, String, bool);

async fn read_memberships(session: &mut MySqlSession, dialect: Dialect) -> Result<Vec<Membership>, Fault> {
    let query = match dialect {
        Dialect::MariaDb => "SELECT Role, User, Host, Admin_option = 'Y' FROM mysql.roles_mapping",
        Dialect::MySql => "SELECT FROM_USER, TO_USER, TO_HOST, WITH_ADMIN_OPTION = 'Y' FROM mysql.role_edges",
    };
    session.query(query).await.map_err(read_fault)
}

/// Leaves out the memberships of other temporary users, because Revolve removes those users anyway.
fn membership_fact((role, member, host, is_admin): Membership, query: &AccessQuery) -> Option<AccessFact> {
    let quoted = quote_identifier(&role);
    if member == query.principal && role != query.role {
        let description = format!("the temporary user was also made a member of {quoted}");
        let advice = "check what it did as that role".to_owned();
        return Some(AccessFact { key: None, description, advice, beneficiaries: vec![ANYONE.to_owned()] });
    }
    let account = quote_grantee(&member, &host);
    (!member.starts_with(TEMPORARY_PREFIX)).then(|| AccessFact {
        key: Some(format!("member {quoted} {account} {is_admin}")),
        description: format!("{account} has become a member of {quoted}"),
        advice: format!("unless that is wanted, run REVOKE {quoted} FROM {account}"),
        beneficiaries: vec![member],
    })
}

/// MariaDB's roles have no host.
fn quote_grantee(name: &str, host: &str) -> String {
    if host.is_empty() { quote_identifier(name) } else { quote_account(name, host) }
}

/// The accounts, and their privileges.
async fn read_account_facts(session: &mut MySqlSession) -> Result<Vec<AccessFact>, Fault> {
    // The server gives the creator of a routine privileges on it, so those of the administrative user are left out.
    const NARROW: &str = "SELECT User, Host, Db, Table_name, '', CAST(Table_priv AS CHAR) FROM mysql.tables_priv \
        UNION ALL SELECT User, Host, Db, Table_name, Column_name, CAST(Column_priv AS CHAR) FROM mysql.columns_priv \
        UNION ALL SELECT User, Host, Db, Routine_name, '', CAST(Proc_priv AS CHAR) FROM mysql.procs_priv \
            WHERE CONCAT(User, '@', Host) <> CURRENT_USER()";
    let (mut facts, mut granted) = (Vec::new(), Vec::new());
    for table in ["user", "db"] {
        let rows: Vec<Row> =
            session.query(&format!("SELECT * FROM mysql.{table}")).await.map_err(read_fault)?;
        for row in rows {
            let text =
                |column: &str| row.get_opt::<String, _>(column).and_then(Result::ok).unwrap_or_default();
            let (user, host) = (text("User"), text("Host"));
            granted.extend(
                privileges::privileges_from_row(&row).into_iter().map(|it| (user.clone(), host.clone(), it)),
            );
            if table == "user" && !host.is_empty() {
                let account = quote_account(&user, &host);
                let (description, advice) = (
                    format!("{account} is a new account"),
                    format!("unless it is wanted, run DROP USER {account}"),
                );
                let key = Some(format!("{LOGIN_KEY_PREFIX}{account}"));
                facts.push(AccessFact { key, description, advice, beneficiaries: vec![user] });
            }
        }
    }
    let rows: Vec<(String, String, String, String, String, String)> =
        session.query(NARROW).await.map_err(read_fault)?;
    for (user, host, database, table, column, verbs) in rows {
        let verbs = verbs.split(',').filter(|verb| !verb.is_empty());
        granted.extend(
            verbs.map(|verb| {
                (user.clone(), host.clone(), DataPrivilege::new(&database, &table, &column, verb))
            }),
        );
    }
    facts.extend(granted.into_iter().map(|(user, host, privilege)| {
        let grantee = quote_grantee(&user, &host);
        let [database, table] =
            [&privilege.database, &privilege.table].map(|name| if name.is_empty() { "*" } else { name });
        AccessFact {
            key: Some(format!("{grantee} {database} {table} {} {}", privilege.column, privilege.verb)),
            description: format!("{grantee} has new privileges on {database}.{table}"),
            advice: format!("check them with SHOW GRANTS FOR {grantee}"),
            beneficiaries: vec![user],
        }
    }));
    facts.retain(|fact| !fact.beneficiaries.iter().any(|user| user.starts_with(TEMPORARY_PREFIX)));
    Ok(facts)
}

/// A prepared transaction outlives its session, and the server does not record whose it is.
async fn read_prepared_transactions(session: &mut MySqlSession) -> Result<Vec<AccessFact>, Fault> {
    const QUERY: &str = "SELECT CAST(trx_id AS CHAR) FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id = 0 AND trx_rows_modified > 0 AND trx_state <> 'ROLLING BACK'";
    let ids: Vec<String> = session.query(QUERY).await.map_err(read_fault)?;
    let facts = ids.into_iter().map(|id| AccessFact {
        key: Some(format!("prepared {id}")),
        description: "a prepared transaction keeps its locks".to_owned(),
        advice: "find it with `XA RECOVER`, and run `XA ROLLBACK` or `XA COMMIT`".to_owned(),
        beneficiaries: vec![ANYONE.to_owned()],
    });
    Ok(facts.collect())
}

/// Reports the objects whose definer is the temporary user or its role. A thorough report covers all definers, and also
/// the tables that were created or changed since the start.
async fn read_object_facts(
    session: &mut MySqlSession,
    dialect: Dialect,
    host: &str,
    query: &AccessQuery,
) -> Result<Vec<AccessFact>, Fault> {
    const TABLES: &str = "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES \
        WHERE TABLE_TYPE = 'BASE TABLE' AND TABLE_SCHEMA NOT IN ('mysql', 'performance_schema') AND CREATE_TIME >= FROM_UNIXTIME(?)";
    let own_definers = [format!("{}@{host}", query.principal), format!("{}@", query.role)];
    let mut facts = Vec::new();
    for object in definers::list(session, if query.is_thorough { &[] } else { &own_definers }).await? {
        let is_defined_by_user = object.definer == own_definers[0];
        let (key, verb) = match is_defined_by_user {
            true => (None, "created"),
            false => {
                (Some(format!("{object} {} {:?}", object.definer, object.written_at)), "created or changed")
            }
        };
        // Only MariaDB hands objects over to the role. At MySQL, the failure to remove the user already names them.
        let keeps_privileges = dialect == Dialect::MariaDb
            && own_definers.contains(&object.definer)
            && object.runs_as_definer
            && !["VIEW", "TRIGGER"].contains(&object.kind.as_str());
        facts.push(if keeps_privileges {
            let (role, kind, name) = (&query.role, &object.kind, object.quoted_name());
            let description = format!("{object} runs with the privileges of `{role}`");
            let advice = format!("review it, and unless it is wanted, run DROP {kind} {name}");
            AccessFact { key, description, advice, beneficiaries: vec![ANYONE.to_owned()] }
        } else {
            AccessFact {
                key,
                description: format!("{object} was {verb}"),
                advice: String::new(),
                beneficiaries: Vec::new(),
            }
        });
    }
    if query.is_thorough
        && let Some(since) = query.since
    {
        let tables: Vec<String> = session.query_with_params(TABLES, (since,)).await.map_err(read_fault)?;
        facts.extend(tables.into_iter().map(|table| AccessFact {
            key: None,
            description: format!("table {table} was created or changed"),
            advice: String::new(),
            beneficiaries: Vec::new(),
        }));
    }
    Ok(facts)
}
