//! Read-only checks of the admin's rights and of the roles to rotate or grant. Reports all problems at once.

use postgres_protocol::escape::escape_identifier;
use provider_sdk::{Fault, PreflightIssue};

use crate::{admin_session::AdminSession, answer};

/// From this version on, changing a role takes ADMIN OPTION on it beside CREATEROLE.
const ADMIN_OPTION_SINCE: i32 = 160_000;
/// Roles with access to the server's host.
const MACHINE_ROLES: [&str; 3] =
    ["pg_execute_server_program", "pg_read_server_files", "pg_write_server_files"];
/// Roles that reach every table there is, the system's own too.
const DATA_ROLES: [&str; 2] = ["pg_read_all_data", "pg_write_all_data"];

/// The server, and what the administrative user may do everywhere.
pub struct Admin {
    name: String,
    superuser: bool,
    create_role: bool,
    signal: bool,
    stats: bool,
    server: i32,
    /// Whether the server stores new passwords as md5.
    md5: bool,
}

/// A role that is to be rotated or granted.
pub struct Role {
    pub name: String,
    pub can_login: bool,
    superuser: bool,
    replication: bool,
    create_role: bool,
    connection_limit: i32,
    administered: bool,
    usable: bool,
    /// The databases that it may connect to.
    databases: Vec<String>,
}

impl Admin {
    /// What the administrative user needs to rotate a role that somebody else has created.
    pub fn grant_for_new_role(&self, role: &str) -> Option<String> {
        let (own, role) = (escape_identifier(&self.name), escape_identifier(role));
        (!self.superuser && self.server >= ADMIN_OPTION_SINCE)
            .then(|| format!("GRANT {role} TO {own} WITH ADMIN OPTION"))
    }
}

pub async fn admin(client: &AdminSession) -> Result<Admin, Fault> {
    const QUERY: &str = "SELECT rolname::text, rolsuper, rolcreaterole, \
        pg_has_role(current_user, 'pg_signal_backend', 'USAGE'), \
        pg_has_role(current_user, 'pg_read_all_stats', 'USAGE'), \
        current_setting('server_version_num')::int, \
        current_setting('password_encryption') = 'md5' \
        FROM pg_roles WHERE rolname = current_user";
    let row = client.query_one(QUERY, &[]).await.map_err(|error| answer::unsent(&error))?;
    Ok(Admin {
        name: row.get(0),
        superuser: row.get(1),
        create_role: row.get(2),
        signal: row.get(3),
        stats: row.get(4),
        server: row.get(5),
        md5: row.get(6),
    })
}

pub async fn role(client: &AdminSession, name: &str) -> Result<Option<Role>, Fault> {
    const QUERY: &str = "SELECT rolname::text, rolcanlogin, rolsuper, rolreplication, rolcreaterole, \
        rolconnlimit, pg_has_role(current_user, oid, 'MEMBER WITH ADMIN OPTION'), \
        pg_has_role(current_user, oid, 'USAGE'), \
        ARRAY(SELECT datname::text FROM pg_database AS db WHERE has_database_privilege(pg_roles.oid, db.oid, 'CONNECT')) \
        FROM pg_roles WHERE rolname = $1";
    let row = client.query_opt(QUERY, &[&name]).await.map_err(|error| answer::unsent(&error))?;
    Ok(row.map(|row| Role {
        name: row.get(0),
        can_login: row.get(1),
        superuser: row.get(2),
        replication: row.get(3),
        create_role: row.get(4),
        connection_limit: row.get(5),
        administered: row.get(6),
        usable: row.get(7),
        databases: row.get(8),
    }))
}

/// The database in which logins are verified: that of the consumers, unless only a pooler knows it by that name.
pub async fn login_database(client: &AdminSession, consumer_database: &str) -> Result<String, Fault> {
    const QUERY: &str =
        "SELECT coalesce((SELECT datname FROM pg_database WHERE datname = $1), current_database())::text";
    let row = client.query_one(QUERY, &[&consumer_database]).await;
    Ok(row.map_err(|error| answer::unsent(&error))?.get(0))
}

/// What is worth knowing of the server.
pub fn of_server(admin: &Admin) -> Vec<PreflightIssue> {
    let mut found = Vec::new();
    if admin.md5 {
        found.push(PreflightIssue::notice(
            "the server is set to md5 passwords, and new ones are stored so: move its clients to SCRAM",
        ));
    }
    found
}

/// What keeps the administrative user from changing a role and cutting its sessions, and the role from using `database`.
pub fn of_rotated(admin: &Admin, name: &str, role: Option<&Role>, database: &str) -> Vec<PreflightIssue> {
    let Some(role) = role else { return vec![missing_role(name)] };
    let mut found = may_change(admin, role);
    let quoted = escape_identifier(name);
    if !role.databases.iter().any(|it| it == database) {
        found.push(PreflightIssue::missing(
            format!("`{name}` may not connect to the database `{database}` of this target"),
            format!("GRANT CONNECT ON DATABASE {} TO {quoted}", escape_identifier(database)),
        ));
    }
    if role.connection_limit == 0 {
        let what = format!("`{name}` may have no connection at all");
        found.push(PreflightIssue::missing(what, format!("ALTER ROLE {quoted} CONNECTION LIMIT -1")));
    }
    found
}

fn missing_role(name: &str) -> PreflightIssue {
    let what = format!("role `{name}` does not exist: create it with its grants first");
    PreflightIssue::missing(what, format!("CREATE ROLE {} LOGIN", escape_identifier(name)))
}

pub fn may_change(admin: &Admin, role: &Role) -> Vec<PreflightIssue> {
    // Every role may change its own password.
    if admin.superuser || admin.name == role.name {
        return Vec::new();
    }
    let (own, other) = (escape_identifier(&admin.name), escape_identifier(&role.name));
    let mut found = Vec::new();
    let mut lacks = |what: &str, grant: String| {
        found
            .push(PreflightIssue::missing(format!("`{}` may not {what} `{}`", admin.name, role.name), grant));
    };
    if role.superuser {
        lacks("change the superuser", format!("ALTER ROLE {own} SUPERUSER"));
    } else if role.replication && admin.server < ADMIN_OPTION_SINCE {
        lacks("change, before PostgreSQL 16, the replication role", format!("ALTER ROLE {own} SUPERUSER"));
    }
    if !admin.create_role {
        lacks("change", format!("ALTER ROLE {own} CREATEROLE"));
    }
    if admin.server >= ADMIN_OPTION_SINCE && !role.administered {
        lacks("change", format!("GRANT {other} TO {own} WITH ADMIN OPTION"));
    }
    // In PostgreSQL 16 a role's admin may also use it, unless that was revoked.
    let usable = role.usable || (admin.server >= ADMIN_OPTION_SINCE && !role.administered);
    if !admin.signal && !usable {
        lacks("cut the sessions of", format!("GRANT pg_signal_backend TO {own}"));
    }
    if !admin.stats && !usable {
        lacks("see the sessions of", format!("GRANT pg_read_all_stats TO {own}"));
    }
    found
}

/// Checks that a break-glass role exists, can be granted and is not too privileged.
pub async fn of_lent(client: &AdminSession, admin: &Admin, name: &str) -> Result<Vec<PreflightIssue>, Fault> {
    const POWERS: &str = "SELECT powerful.rolname::text FROM pg_roles AS powerful, pg_roles AS lent \
        WHERE lent.rolname = $1 AND pg_has_role(lent.oid, powerful.oid, 'MEMBER') \
            AND (powerful.rolname = current_user OR powerful.rolname = ANY($2) \
                OR powerful.rolsuper OR powerful.rolcreaterole)";
    let Some(role) = role(client, name).await? else {
        return Ok(vec![missing_role(name)]);
    };
    // A superuser is a member of every role.
    if role.superuser || role.create_role {
        return Ok(vec![PreflightIssue::refused(format!(
            "`{name}` may make logins that outlive a grant: break-glass does not hand it out"
        ))]);
    }
    let machine: Vec<&str> = MACHINE_ROLES.to_vec();
    let rows = client.query(POWERS, &[&name, &machine]).await.map_err(|error| answer::unsent(&error))?;
    let mut found: Vec<PreflightIssue> =
        rows.iter().map(|row| PreflightIssue::refused(too_much(name, row.get(0)))).collect();
    const REACH: &str = "SELECT wide.rolname::text FROM pg_roles AS wide, pg_roles AS lent \
        WHERE lent.rolname = $1 AND wide.rolname = ANY($2) AND pg_has_role(lent.oid, wide.oid, 'MEMBER')";
    let wide: Vec<&str> = DATA_ROLES.to_vec();
    let rows = client.query(REACH, &[&name, &wide]).await.map_err(|error| answer::unsent(&error))?;
    found.extend(rows.iter().map(|row| {
        let power: String = row.get(0);
        let how = if power == name { String::new() } else { format!(" by `{power}`") };
        PreflightIssue::notice(format!(
            "`{name}` reaches every table{how}, the password hashes of all logins among them: the role of one application does not"
        ))
    }));
    found.extend(of_temporary(admin, "break-glass"));
    if !admin.superuser && admin.server >= ADMIN_OPTION_SINCE && !role.administered {
        let (own, other) = (escape_identifier(&admin.name), escape_identifier(name));
        let what = format!("`{}` may not hand out `{name}`", admin.name);
        found.push(PreflightIssue::missing(what, format!("GRANT {other} TO {own} WITH ADMIN OPTION")));
    }
    Ok(found)
}

/// What keeps the administrative user from making and ending the temporary roles of `purpose`.
pub fn of_temporary(admin: &Admin, purpose: &str) -> Vec<PreflightIssue> {
    let own = escape_identifier(&admin.name);
    let needs = [
        (admin.create_role, "make the roles", format!("ALTER ROLE {own} CREATEROLE")),
        (admin.signal, "end the sessions", format!("GRANT pg_signal_backend TO {own}")),
        (admin.stats, "see the sessions", format!("GRANT pg_read_all_stats TO {own}")),
    ];
    let unmet = needs.into_iter().filter(|(is_met, ..)| !is_met && !admin.superuser);
    unmet
        .map(|(_, what, mend)| {
            PreflightIssue::missing(format!("`{}` may not {what} of {purpose}", admin.name), mend)
        })
        .collect()
}

/// Whether a role is refused for break-glass by its name alone, and why.
pub fn refused_by_name(name: &str, admin: &str) -> Option<String> {
    (name == admin || MACHINE_ROLES.contains(&name)).then(|| too_much(name, name))
}

fn too_much(lent: &str, power: &str) -> String {
    let how = if MACHINE_ROLES.contains(&power) {
        "gives the machine under the server away"
    } else {
        "may make logins that outlive a grant"
    };
    if lent == power {
        format!("`{lent}` {how}: break-glass does not hand it out")
    } else {
        format!("`{lent}` is a member of `{power}`, which {how}: break-glass does not hand it out")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_gives_revolve_or_the_machine_away_is_not_lent() {
        assert!(refused_by_name("revolve", "revolve").is_some());
        assert!(refused_by_name("pg_execute_server_program", "revolve").is_some());
        assert_eq!(refused_by_name("orders", "revolve"), None);
    }
}
