//! Reports what a temporary member of a role can change: the passwords of the logins that it can become, memberships, and
//! the objects of those roles with their privileges.

use futures::try_join;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use provider_sdk::{
    Fault, PreflightIssue, TEMPORARY_PREFIX,
    access_report::{
        ANYONE, AccessFact, AccessQuery, AccessReport, INEXACT_KEY_SUFFIX, LOGIN_KEY_PREFIX,
        PASSWORD_KEY_PREFIX,
    },
};
use tokio_postgres::Row;

use crate::{PostgresProvider, admin_session::AdminSession, catalog::query, topology::SessionSource};

/// The roles that a member of `$1` can become, and the temporary user `$2`.
const REACH: &str = "WITH reach AS MATERIALIZED (SELECT role.oid, role.rolname::text AS name, \
        role.rolcanlogin AND coalesce(role.rolvaliduntil > now(), true) AS can_log_in, \
        role.rolname = $2::text AS is_temporary \
    FROM pg_roles AS role, pg_roles AS granted \
    WHERE granted.rolname = $1::text \
        AND (pg_has_role(granted.oid, role.oid, 'MEMBER') OR role.rolname = $2::text))";
/// More databases than this are not searched for the role's objects.
const MAX_DATABASES: usize = 20;
const DEFINER_WARNING: &str = "A `SECURITY DEFINER` function that you create keeps running with the role's privileges after the \
    grant, so someone will have to review it. Run `SET ROLE` first if new tables need the role's default privileges";
const ROW_SECURITY_GAP: &str =
    "whether a restrictive policy was dropped, or row security was disabled on a table without policies";

/// What the role can do at the whole server.
struct RoleAbilities {
    /// The logins that a member can become, and whose passwords it can therefore change.
    logins: Vec<String>,
    /// The databases in which the role or the user has objects.
    databases: Vec<String>,
    /// Whether the administrative user, not the role, may read `pg_authid`.
    can_read_hashes: bool,
    /// Whether the role was granted `CREATE` on a schema of this database.
    can_create: bool,
    /// The next transaction id.
    marker: i64,
    gaps: Vec<String>,
}

/// Says what a member of the role could do that Revolve would not notice.
pub async fn check_role(client: &AdminSession, role: &str) -> Result<Vec<PreflightIssue>, Fault> {
    const CLOSED_DATABASES: &str = "SELECT datname::text, current_user::text FROM pg_database \
        WHERE datname::text = ANY($1) AND datallowconn AND NOT has_database_privilege(oid, 'CONNECT') ORDER BY 1";
    let mut abilities = read_abilities(client, role, "", true).await?;
    let closed = query(client, CLOSED_DATABASES, &[&abilities.databases]).await?;
    if !abilities.can_read_hashes && !abilities.logins.is_empty() {
        let logins = abilities.logins.join("`, `");
        abilities.gaps.push(format!(
            "the password of `{logins}`, which the role can change, unless Revolve manages that login"
        ));
    }
    let notice = |gap: String| {
        PreflightIssue::notice(format!("when a grant or lease of `{role}` ends, Revolve cannot check {gap}"))
    };
    let mut issues = Vec::from_iter(abilities.gaps.into_iter().map(notice));
    issues.extend(closed.iter().map(|row| {
        let (database, admin): (&str, &str) = (row.get(0), row.get(1));
        notice(format!("the objects in database `{database}`, because `{admin}` may not connect to it"))
            .with_fix(grant_connect(database, admin))
    }));
    Ok(issues)
}

impl PostgresProvider {
    pub async fn read_access_report(&self, request: &AccessQuery) -> Result<AccessReport, Fault> {
        let topology = self.topology(SessionSource::Cached).await;
        let primary = topology.primary()?;
        let client = &*primary.session;
        let (abilities, mut facts) = try_join!(
            read_abilities(client, &request.role, &request.principal, request.is_thorough),
            read_server_facts(client, request)
        )?;
        let mut gaps = abilities.gaps;
        if abilities.can_read_hashes && !abilities.logins.is_empty() {
            facts.extend(read_password_facts(client, &abilities.logins).await?);
        }
        for database in abilities.databases.iter().take(MAX_DATABASES) {
            if *database == self.connector.settings().database {
                facts.extend(read_database_facts(client, request).await?);
                continue;
            }
            match primary.connector.open_admin_session(&self.admin, Some(database)).await {
                Ok(session) => facts.extend(read_database_facts(&session, request).await?),
                Err(fault) if fault.class.is_transient() => return Err(fault),
                Err(fault) => {
                    gaps.push(format!("the objects in database `{database}`: {}", fault.message));
                    // A lease would repeat this finding for every job.
                    if request.is_thorough {
                        facts.push(unread_database(database, &self.admin.principal));
                    }
                }
            }
        }
        if abilities.databases.len() > MAX_DATABASES {
            gaps.push(format!("the objects in more than {MAX_DATABASES} databases"));
        }
        let has_marker = request.is_thorough || abilities.can_create || !abilities.databases.is_empty();
        // Any other role is unlikely to create functions, so its leases do not print this warning in every job.
        let mut warnings = Vec::from_iter(has_marker.then(|| DEFINER_WARNING.to_owned()));
        warnings.extend(abilities.logins.iter().map(|login| {
            format!("After `SET ROLE {login}`, a change of your password changes that of `{login}`, and locks its applications out")
        }));
        let marker = has_marker.then_some(abilities.marker.unsigned_abs());
        Ok(AccessReport {
            facts,
            hides_passwords: !abilities.can_read_hashes,
            logins: abilities.logins.into_iter().collect(),
            marker,
            warnings,
            gaps,
        })
    }
}

fn grant_connect(database: &str, admin: &str) -> String {
    format!("GRANT CONNECT ON DATABASE {} TO {}", escape_identifier(database), escape_identifier(admin))
}

fn unread_database(database: &str, admin: &str) -> AccessFact {
    AccessFact {
        key: None,
        description: format!("Revolve could not check what was changed in database `{database}`"),
        advice: format!(
            "check its privileges and functions yourself, and let Revolve connect there: `{}`",
            grant_connect(database, admin)
        ),
        beneficiaries: vec![ANYONE.to_owned()],
    }
}

async fn read_abilities(
    client: &AdminSession,
    role: &str,
    user: &str,
    is_thorough: bool,
) -> Result<RoleAbilities, Fault> {
    let text = format!(
        "{REACH} SELECT ARRAY(SELECT name FROM reach WHERE can_log_in AND NOT is_temporary ORDER BY 1), \
            ARRAY(SELECT DISTINCT datname::text FROM reach JOIN pg_shdepend ON refclassid = 'pg_authid'::regclass \
                AND refobjid = reach.oid AND (deptype = 'o' OR $3) \
                JOIN pg_database AS db ON db.oid = dbid OR classid = 'pg_database'::regclass AND db.oid = objid ORDER BY 1), \
            has_table_privilege('pg_authid', 'SELECT'), \
            txid_snapshot_xmax(txid_current_snapshot()) % 4294967296, \
            ARRAY(SELECT routine.oid::regprocedure::text FROM pg_proc AS routine JOIN pg_roles AS owner ON owner.oid = proowner \
                WHERE routine.oid >= 16384 AND prosecdef AND (owner.rolsuper OR owner.rolcreaterole) \
                    AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype) \
                    AND prosrc ~* '[[:<:]](execute|grant|(create|alter)[[:space:]]+(role|user))[[:>:]]' \
                    AND EXISTS (SELECT FROM reach WHERE has_function_privilege(reach.oid, routine.oid, 'EXECUTE') \
                        AND has_schema_privilege(reach.oid, pronamespace, 'USAGE')) ORDER BY 1 LIMIT 3), \
            EXISTS (SELECT FROM reach WHERE name = 'pg_read_all_data'), \
            EXISTS (SELECT FROM pg_namespace, aclexplode(nullif(nspacl, '{{}}')) AS item \
                WHERE item.privilege_type = 'CREATE' AND item.grantee IN (SELECT reach.oid FROM reach)), \
            $3 AND EXISTS (SELECT FROM reach JOIN pg_shdepend ON refclassid = 'pg_authid'::regclass \
                AND refobjid = reach.oid AND deptype = 'o' AND classid = 'pg_class'::regclass WHERE NOT is_temporary)"
    );
    let rows = query(client, &text, &[&role, &user, &is_thorough]).await?;
    let row = rows.first().ok_or_else(|| Fault::retryable("the server returned no row"))?;
    let (logins, can_read_hashes, routines): (Vec<String>, bool, Vec<String>) =
        (row.get(0), row.get(2), row.get(4));
    let mut gaps = Vec::new();
    if !routines.is_empty() {
        gaps.push(format!(
            "what was done through `{}`, which runs with an administrator's privileges",
            routines.join("`, `")
        ));
    }
    if row.get(5) {
        gaps.push("whether the password hashes were read, which `pg_read_all_data` allows".to_owned());
    }
    // Only a table's owner can do either. Both remove a fact, and a comparison finds only new ones.
    if row.get(7) {
        gaps.push(ROW_SECURITY_GAP.to_owned());
    }
    Ok(RoleAbilities {
        logins,
        databases: row.get(1),
        can_read_hashes,
        can_create: row.get(6),
        marker: row.get(3),
        gaps,
    })
}

/// An md5 hash has no random salt, so its digest must not be stored. The row's version stands in for it.
async fn read_password_facts(client: &AdminSession, logins: &[String]) -> Result<Vec<AccessFact>, Fault> {
    const QUERY: &str = "SELECT $2::text || rolname || CASE WHEN rolpassword LIKE 'md5%' THEN xmin::text || $3::text \
            ELSE coalesce(encode(sha256(convert_to(rolpassword, 'UTF8')), 'hex'), '') END, \
        format('the password of `%s` may have been changed', rolname), 'set a new one, and terminate its sessions', \
        ARRAY[rolname::text] FROM pg_authid WHERE rolname = ANY($1)";
    Ok(query(client, QUERY, &[&logins, &PASSWORD_KEY_PREFIX, &INEXACT_KEY_SUFFIX])
        .await?
        .iter()
        .map(to_fact)
        .collect())
}

/// Reads logins, memberships, settings and prepared transactions. Leaves out other temporary users, because
/// Revolve removes them anyway.
async fn read_server_facts(client: &AdminSession, request: &AccessQuery) -> Result<Vec<AccessFact>, Fault> {
    let (prefix, anyone) = (escape_literal(TEMPORARY_PREFIX), escape_literal(ANYONE));
    let login = escape_literal(LOGIN_KEY_PREFIX);
    let text = format!(
        "{REACH}, lasting AS MATERIALIZED (SELECT * FROM pg_roles WHERE NOT starts_with(rolname, {prefix})), \
        grantable AS (SELECT roleid FROM pg_auth_members WHERE admin_option AND member IN (SELECT oid FROM reach)) \
        SELECT {login} || concat_ws(' ', rolname, rolsuper, rolcreaterole, rolreplication, rolbypassrls), \
            format('the login `%s` is new, or has other attributes', rolname), \
            format('unless that is wanted, run `ALTER ROLE %I NOLOGIN`', rolname), \
            ARRAY[rolname::text] FROM lasting WHERE $3 AND rolcanlogin \
        UNION ALL SELECT CASE WHEN roleid IN (SELECT roleid FROM grantable) THEN '' ELSE {login} END \
                || concat_ws(' ', 'member', granted.oid, member.oid, admin_option), \
            format('`%s` has become a member of `%s`', member.rolname, granted.rolname), \
            format('unless that is wanted, run `REVOKE %I FROM %I`', granted.rolname, member.rolname), ARRAY[member.rolname::text] \
            FROM pg_auth_members JOIN lasting AS granted ON granted.oid = roleid JOIN lasting AS member ON member.oid = pg_auth_members.member \
            WHERE member.rolname <> current_user AND ($3 OR roleid IN (SELECT roleid FROM grantable)) \
        UNION ALL SELECT NULL, format('the temporary user was also made a member of `%s`', rolname), 'check what it did as that role', \
            ARRAY[{anyone}] FROM pg_auth_members JOIN lasting ON lasting.oid = roleid \
            WHERE member IN (SELECT oid FROM reach WHERE is_temporary) AND roleid NOT IN (SELECT oid FROM reach) \
        UNION ALL SELECT concat_ws(' ', 'settings', setdatabase, setrole, setconfig), \
            format('the settings of `%s` were changed: %s', name, (SELECT string_agg(split_part(it, '=', 1), ', ') FROM unnest(setconfig) AS it)), \
            '', '{{}}' FROM pg_db_role_setting JOIN reach ON reach.oid = setrole AND NOT is_temporary \
        UNION ALL SELECT concat_ws(' ', 'settings', setdatabase, setrole, setconfig), \
            format('the settings of database `%s` were changed: %s', datname, (SELECT string_agg(split_part(it, '=', 1), ', ') FROM unnest(setconfig) AS it)), \
            '', '{{}}' FROM pg_db_role_setting JOIN pg_database AS db ON db.oid = setdatabase \
            WHERE setrole = 0 AND datdba IN (SELECT oid FROM reach) \
        UNION ALL SELECT 'prepared ' || transaction, \
            format('a prepared transaction of `%s` keeps its locks', owner), \
            format('as a superuser in database `%s`, run `ROLLBACK PREPARED %L` or commit it', database, gid), \
            ARRAY[{anyone}] FROM pg_prepared_xacts JOIN reach ON name = owner AND NOT is_temporary"
    );
    let rows = query(client, &text, &[&request.role, &request.principal, &request.is_thorough]).await?;
    Ok(rows.iter().map(to_fact).collect())
}

/// Reads who holds the privileges that the role can grant, except those that its default privileges give anyway. The
/// final report also lists the objects that were written since the start. A role without members counts as a
/// beneficiary itself, because another grant or lease may hand it out. A policy, or disabled row security, benefits the
/// logins that may use the table and cannot become its owner.
async fn read_database_facts(client: &AdminSession, request: &AccessQuery) -> Result<Vec<AccessFact>, Fault> {
    let (prefix, anyone) = (escape_literal(TEMPORARY_PREFIX), escape_literal(ANYONE));
    let text = format!(
        "{REACH}, object(class, oid, part, owner, acl, version, is_definer) AS ( \
            SELECT 'pg_class'::regclass, oid, 0, relowner, relacl, xmin, false FROM pg_class \
                WHERE relkind <> 't' AND relpersistence <> 't' AND relnamespace <> 'pg_toast'::regnamespace \
            UNION ALL SELECT 'pg_class'::regclass, attrelid, attnum, relowner, attacl, attribute.xmin, false FROM pg_attribute AS attribute \
                JOIN pg_class ON oid = attrelid WHERE attacl IS NOT NULL \
            UNION ALL SELECT 'pg_proc'::regclass, oid, 0, proowner, NULL, xmin, prosecdef FROM pg_proc \
            UNION ALL SELECT 'pg_namespace'::regclass, oid, 0, nspowner, nspacl, xmin, false FROM pg_namespace \
            UNION ALL SELECT 'pg_database'::regclass, oid, 0, datdba, coalesce(datacl, acldefault('d', datdba)), xmin, false \
                FROM pg_database WHERE datname = current_database() \
            UNION ALL SELECT 'pg_default_acl'::regclass, oid, 0, defaclrole, CASE WHEN defaclobjtype = 'r' THEN defaclacl END, xmin, false \
                FROM pg_default_acl \
            UNION ALL SELECT 'pg_trigger'::regclass, it.oid, 0, relowner, NULL, it.xmin, false FROM pg_trigger AS it \
                JOIN pg_class ON pg_class.oid = tgrelid WHERE NOT tgisinternal \
            UNION ALL SELECT 'pg_policy'::regclass, it.oid, 0, relowner, NULL, it.xmin, false FROM pg_policy AS it \
                JOIN pg_class ON pg_class.oid = polrelid), \
        described AS (SELECT object.*, reach.oid IS NOT NULL AS is_owned, coalesce(is_temporary, false) AS is_temporary, \
                coalesce($3::bigint = 0 AND reach.oid IS NOT NULL OR $3 > 0 AND age(version) BETWEEN 0 AND age($3::bigint::text::xid), false) AS is_written \
            FROM object LEFT JOIN reach ON reach.oid = owner \
            WHERE object.oid >= 16384 OR acl IS NOT NULL AND class <> 'pg_class'::regclass), \
        person AS MATERIALIZED (SELECT oid, rolname::text FROM pg_roles \
            WHERE rolcanlogin AND NOT rolsuper AND rolname <> current_user AND NOT starts_with(rolname, {prefix})), \
        table_user AS NOT MATERIALIZED (SELECT it.oid AS table_id, person.oid AS login, rolname FROM pg_class AS it, person \
            WHERE has_any_column_privilege(person.oid, it.oid, 'SELECT, INSERT, UPDATE') AND NOT pg_has_role(person.oid, it.relowner, 'MEMBER')), \
        privilege AS (SELECT grantee, class, oid, part, string_agg(DISTINCT privilege_type, ' ') AS actions, \
                bool_or(is_written OR is_temporary) AS is_recent \
            FROM described, aclexplode(acl) AS item WHERE grantor IN (SELECT oid FROM reach) AND grantee NOT IN (SELECT oid FROM reach) \
                AND NOT starts_with(grantee::regrole::text, {prefix}) \
                AND NOT (class = 'pg_class'::regclass AND EXISTS (SELECT FROM pg_default_acl, aclexplode(defaclacl) AS usual \
                    WHERE defaclrole = owner AND (usual.grantee, usual.privilege_type) = (item.grantee, item.privilege_type))) \
            GROUP BY 1, 2, 3, 4), \
        holder AS MATERIALIZED (SELECT grantee, \
                (array_agg(DISTINCT pg_describe_object(class, oid, part)) FILTER (WHERE is_recent))[1:5] AS objects, \
                CASE WHEN grantee = 0 THEN ARRAY[{anyone}] \
                    WHEN $4 AND NOT EXISTS (SELECT FROM person WHERE pg_has_role(person.oid, grantee, 'MEMBER')) \
                        THEN ARRAY(SELECT rolname::text FROM pg_roles WHERE pg_roles.oid = grantee AND NOT rolcanlogin) \
                    ELSE ARRAY(SELECT rolname FROM person WHERE pg_has_role(person.oid, grantee, 'MEMBER')) END AS logins \
            FROM privilege GROUP BY grantee) \
        SELECT concat_ws(' ', 'privilege', current_database(), grantee, class, oid, part, actions), \
            format('`%s` has new or changed privileges in database `%s`%s', \
                CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, current_database(), \
                ' on ' || array_to_string(objects, ', ')), \
            'revoke them unless they are wanted', logins FROM privilege JOIN holder USING (grantee) \
        UNION ALL SELECT concat_ws(' ', 'row security', current_database(), oid, relrowsecurity, relforcerowsecurity), \
            format('row security of %s in database `%s` is now %s', pg_describe_object(tableoid, oid, 0), current_database(), \
                CASE WHEN NOT relrowsecurity THEN 'disabled' WHEN relforcerowsecurity THEN 'forced' ELSE 'enabled, except for the owner' END), \
            'enable it unless that is wanted', ARRAY(SELECT rolname FROM table_user WHERE table_id = pg_class.oid AND NOT pg_class.relrowsecurity) \
            FROM pg_class WHERE relowner IN (SELECT oid FROM reach) AND (relrowsecurity OR oid IN (SELECT polrelid FROM pg_policy)) \
        UNION ALL SELECT NULL, format('%s in database `%s` runs with the privileges of `%s`', pg_describe_object(class, oid, 0), \
                current_database(), CASE WHEN is_temporary THEN $1::text ELSE owner::regrole::text END), \
            format('review it, and unless it is wanted, drop it or revoke `EXECUTE ON ROUTINE %s` from its callers', oid::regprocedure), \
            CASE WHEN has_function_privilege('public', oid, 'EXECUTE') THEN ARRAY[{anyone}] ELSE ARRAY(SELECT rolname FROM person \
                WHERE has_function_privilege(person.oid, described.oid, 'EXECUTE') AND NOT pg_has_role(person.oid, owner, 'MEMBER')) END \
            FROM described WHERE is_definer AND (is_temporary OR is_owned AND is_written) \
        UNION ALL SELECT NULL, format('%s in database `%s` was %s', pg_describe_object(class, oid, 0), current_database(), \
                CASE WHEN is_temporary THEN 'created' ELSE 'created or changed' END), \
            'review the policy, and drop it unless it is wanted', ARRAY(SELECT rolname FROM pg_policy AS it JOIN table_user ON table_id = polrelid \
                WHERE described.class = 'pg_policy'::regclass AND it.oid = described.oid \
                    AND EXISTS (SELECT FROM unnest(polroles) AS member_of WHERE member_of = 0 OR pg_has_role(login, member_of, 'MEMBER'))) \
            FROM described WHERE NOT is_definer AND (is_temporary OR is_written AND (is_owned OR $4 AND class = 'pg_trigger'::regclass))"
    );
    let since = request.since.and_then(|marker| i64::try_from(marker).ok());
    let rows =
        query(client, &text, &[&request.role, &request.principal, &since, &request.is_thorough]).await?;
    Ok(rows.iter().map(to_fact).collect())
}

fn to_fact(row: &Row) -> AccessFact {
    AccessFact {
        key: row.get(0),
        description: row.get::<_, Option<String>>(1).unwrap_or_default(),
        advice: row.get(2),
        beneficiaries: row.get(3),
    }
}
