//! Reads the attributes, settings and database access of one alternating user, so that it can be compared with the other.
//!
//! All of this is in the catalogue that the server's databases share, so one session is enough to read it.

use std::collections::BTreeMap;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use provider_sdk::Fault;

use crate::{admin_session::AdminSession, catalog::query};

/// The setting that makes a session act as another role.
pub const ROLE_SETTING: &str = "role";
/// Settings whose value is a list, which the catalogue shows already quoted.
const LIST_SETTINGS: [&str; 4] =
    ["search_path", "temp_tablespaces", "session_preload_libraries", "local_preload_libraries"];

/// The attributes of the role `$1`. Returns no row if it does not exist.
const ATTRIBUTES_QUERY: &str = concat!(
    "SELECT ",
    crate::roles::can_login!(),
    ", rolreplication, rolconnlimit, \
        ARRAY(SELECT granted.rolname::text FROM pg_roles AS granted \
            WHERE granted.oid <> login.oid AND pg_has_role(login.oid, granted.oid, 'MEMBER')) \
    FROM pg_roles AS login WHERE rolname = $1"
);

/// The database, name and value of each setting of the role `$1`. The catalogue stores a setting as `name=value`.
const SETTINGS_QUERY: &str = "SELECT datname::text, split_part(entry, '=', 1), substr(entry, strpos(entry, '=') + 1) \
    FROM pg_db_role_setting JOIN pg_roles ON pg_roles.oid = setrole \
        LEFT JOIN pg_database ON pg_database.oid = setdatabase, unnest(setconfig) AS entry \
    WHERE rolname = $1";

/// The name of each database, and the [`DatabaseAccess`] of the role `$1` there.
const DATABASES_QUERY: &str = concat!(
    "WITH login AS (SELECT oid, rolname FROM pg_roles WHERE rolname = $1), ",
    // `trace` lists the databases in which the user or one of its roles has objects or grants. `pg_shdepend` names the
    // database in `dbid`, or in `objid` if the object is the database itself. Default privileges have an owner too, but
    // do not count as owned objects.
    "trace AS MATERIALIZED (SELECT DISTINCT \
            CASE WHEN classid = 'pg_database'::regclass THEN objid ELSE dbid END AS database, \
            refobjid = login.oid AND deptype = 'o' AND classid <> 'pg_default_acl'::regclass AS is_owned \
        FROM login, pg_shdepend WHERE refclassid = 'pg_authid'::regclass AND refobjid = ANY( \
            ARRAY(SELECT held.oid FROM login, pg_roles AS held WHERE pg_has_role(login.oid, held.oid, 'MEMBER')))) ",
    // The name, and `can_connect`.
    "SELECT datname::text, has_database_privilege(login.oid, db.oid, 'CONNECT'), ",
    // `acts_as` is the most specific `role` setting, or else the user itself. 0 stands for all roles or all databases.
    // A setting is ignored at login unless the user may switch to that role, which takes `SET` since PostgreSQL 16.
    "coalesce((SELECT target.rolname FROM pg_db_role_setting, pg_roles AS target \
        WHERE setrole IN (login.oid, 0) AND setdatabase IN (db.oid, 0) \
            AND 'role=' || target.rolname = ANY(setconfig) AND pg_has_role(login.oid, target.oid, \
                CASE WHEN current_setting('server_version_num')::int < 160000 THEN 'MEMBER' ELSE 'SET' END) \
        ORDER BY setrole DESC, setdatabase DESC LIMIT 1), login.rolname)::text, ",
    // `is_used`
    "db.oid IN (SELECT database FROM trace) \
        OR EXISTS (SELECT FROM pg_stat_activity WHERE usesysid = login.oid AND datid = db.oid), ",
    // `owns_objects`
    "db.oid IN (SELECT database FROM trace WHERE is_owned) ",
    "FROM login, pg_database AS db WHERE datallowconn AND NOT datistemplate"
);

/// What the server knows about one user.
pub struct RoleProfile {
    pub name: String,
    pub can_login: bool,
    pub can_replicate: bool,
    /// Negative for no limit.
    pub connection_limit: i32,
    /// Every role that it is a member of, directly or not.
    pub member_of: Vec<String>,
    /// The values that were set with `ALTER ROLE … SET`.
    pub settings: BTreeMap<RoleSetting, String>,
    /// Every database that allows connections and is not a template, by name.
    pub databases: BTreeMap<String, DatabaseAccess>,
}

/// Identifies a setting of a role, which can have another value in each database.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoleSetting {
    /// `None` for all databases.
    pub database: Option<String>,
    pub name: String,
}

/// How a user can access one database, and whether it does.
pub struct DatabaseAccess {
    pub can_connect: bool,
    /// The `current_user` of a new session.
    pub acts_as: String,
    /// Whether the user has sessions there, or objects or grants through any of its roles.
    pub is_used: bool,
    /// Whether the user itself owns objects there.
    pub owns_objects: bool,
}

impl RoleProfile {
    /// `None` if the role does not exist.
    pub async fn read(session: &AdminSession, name: &str) -> Result<Option<Self>, Fault> {
        let Some(role) = query(session, ATTRIBUTES_QUERY, &[&name]).await?.pop() else { return Ok(None) };
        let mut profile = Self {
            can_login: role.get(0),
            can_replicate: role.get(1),
            connection_limit: role.get(2),
            member_of: role.get(3),
            ..Self::empty(name)
        };
        for row in query(session, SETTINGS_QUERY, &[&name]).await? {
            let setting = RoleSetting { database: row.get(0), name: row.get(1) };
            profile.settings.insert(setting, row.get(2));
        }
        for row in query(session, DATABASES_QUERY, &[&name]).await? {
            let access = DatabaseAccess {
                can_connect: row.get(1),
                acts_as: row.get(2),
                is_used: row.get(3),
                owns_objects: row.get(4),
            };
            profile.databases.insert(row.get(0), access);
        }
        Ok(Some(profile))
    }

    /// Returns the profile of a newly created role.
    pub fn empty(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            can_login: false,
            can_replicate: false,
            connection_limit: -1,
            member_of: Vec::new(),
            settings: BTreeMap::new(),
            databases: BTreeMap::new(),
        }
    }

    pub fn quoted_name(&self) -> String {
        escape_identifier(&self.name)
    }

    /// The `current_user` of a new session in `database`.
    pub fn acts_as(&self, database: &str) -> &str {
        self.databases.get(database).map_or(&self.name, |access| &access.acts_as)
    }

    pub fn can_connect(&self, database: &str) -> bool {
        self.databases.get(database).is_some_and(|access| access.can_connect)
    }

    pub fn owns_objects(&self, database: &str) -> bool {
        self.databases.get(database).is_some_and(|access| access.owns_objects)
    }

    pub fn is_member_of(&self, role: &str) -> bool {
        self.member_of.iter().any(|group| group == role)
    }

    /// The statement that gives this user a setting, or resets it if `value` is `None`.
    pub fn alter_setting_statement(&self, setting: &RoleSetting, value: Option<&str>) -> String {
        let RoleSetting { database, name } = setting;
        let scope = database.as_ref().map(|database| format!(" IN DATABASE {}", escape_identifier(database)));
        let is_plain_name = name.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
        let name_sql = if is_plain_name { name.clone() } else { escape_identifier(name) };
        let change = match value {
            None => format!("RESET {name_sql}"),
            Some(list) if LIST_SETTINGS.contains(&name.as_str()) => {
                format!("SET {name_sql} = {}", quote_list(list))
            }
            Some(value) => format!("SET {name_sql} = {}", escape_literal(value)),
        };
        format!("ALTER ROLE {}{} {change}", self.quoted_name(), scope.unwrap_or_default())
    }
}

impl RoleSetting {
    /// The `role` setting in one database, or in all of them.
    pub fn role(database: Option<&str>) -> Self {
        Self { database: database.map(str::to_owned), name: ROLE_SETTING.to_owned() }
    }
}

/// Converts a list from the catalogue, such as `"$user", public`, to SQL literals: `'$user', 'public'`. A user can store
/// any text in its own settings with `SET … FROM CURRENT`, so the catalogue's quoting is not trusted.
fn quote_list(list: &str) -> String {
    let mut is_inside_quotes = false;
    let elements = list.split(|character| {
        if character == '"' {
            is_inside_quotes = !is_inside_quotes;
        }
        character == ',' && !is_inside_quotes
    });
    let literals: Vec<_> =
        elements.map(|element| escape_literal(&parse_identifier(element.trim()))).collect();
    literals.join(", ")
}

/// Reads an element like an SQL identifier: without quotes it is folded to lower case, and within them `""` means `"`.
fn parse_identifier(element: &str) -> String {
    match element.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(quoted) => quoted.replace("\"\"", "\""),
        None => element.to_ascii_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_names_and_values_are_quoted() {
        let alter = |database: Option<&str>, name: &str, value| {
            let setting = RoleSetting { database: database.map(str::to_owned), name: name.to_owned() };
            RoleProfile::empty("a").alter_setting_statement(&setting, value)
        };
        assert_eq!(
            alter(None, "search_path", Some(r#""$user", "A,""b", x;'y"#)),
            r#"ALTER ROLE "a" SET search_path = '$user', 'A,"b', 'x;''y'"#
        );
        assert_eq!(
            alter(Some("orders"), "work_mem", Some("64MB")),
            r#"ALTER ROLE "a" IN DATABASE "orders" SET work_mem = '64MB'"#
        );
        assert_eq!(alter(None, "app.tenant", None), r#"ALTER ROLE "a" RESET "app.tenant""#);
    }
}
