//! Finds what depends on a user's name and not on its privileges: row policies, views and user mappings.

use provider_sdk::{Fault, PreflightIssue};

use super::objects::summarize_objects;
use crate::{admin_session::AdminSession, catalog::query};

const SESSION_USER: &str = "SESSION_USER";
const CURRENT_USER: &str = "(CURRENT_USER|CURRENT_ROLE|USER)";

/// Lists the policies and views that apply to the role `$1` and read a name that matches `$2`. Each comes with whether it
/// certainly differs for the two users `$3`: it is a policy that looks nothing up, and that either names only one of them
/// or compares the name with something other than a literal.
const NAME_READERS_QUERY: &str = r"WITH me AS (SELECT * FROM pg_roles WHERE rolname = $1),
    reader(name, is_policy, source) AS (
        SELECT format('policy %I on %s', polname, polrelid::regclass), true,
                concat_ws(' ', pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid))
            FROM me, pg_policy JOIN pg_class ON pg_class.oid = polrelid
            WHERE relrowsecurity AND NOT rolsuper AND NOT rolbypassrls
                AND (relforcerowsecurity OR NOT pg_has_role(me.oid, relowner, 'USAGE'))
                AND has_any_column_privilege(me.oid, polrelid, 'SELECT, INSERT, UPDATE')
                AND EXISTS (SELECT FROM unnest(polroles) AS it WHERE it = 0 OR pg_has_role(me.oid, it, 'USAGE'))
        UNION ALL SELECT 'view ' || pg_class.oid::regclass, false, pg_get_viewdef(pg_class.oid)
            FROM me, pg_class
            WHERE relkind = 'v' AND pg_class.oid >= 16384 AND relnamespace <> coalesce(to_regnamespace('information_schema')::oid, 0)
                AND has_any_column_privilege(me.oid, pg_class.oid, 'SELECT'))
    SELECT name, is_policy AND source !~ '\mSELECT\M'
            AND (SELECT NOT bool_and(is_named) AND (bool_or(is_named)
                    OR regexp_replace(source, '= (''|ANY)|''(::\w+)? =', '', 'g') ~ ('= \(?' || $2::text || '\M|\m' || $2 || '(\)::\w+)? ='))
                FROM (SELECT strpos(source, quote_literal(it)) > 0 FROM unnest($3::text[]) AS it) AS users(is_named))
        FROM reader WHERE regexp_replace(source, 'pg_has_role\(\(?\w+', '', 'g') ~ ('\m' || $2 || '\M') ORDER BY 1";

const LOST_MAPPINGS_QUERY: &str = "SELECT quote_ident(srvname) FROM pg_user_mappings AS own WHERE usename = $1 \
    AND NOT EXISTS (SELECT FROM pg_user_mappings WHERE srvid = own.srvid AND usename = $2) ORDER BY 1";

/// Two users in one database.
pub struct NameCheck<'a> {
    pub session: &'a AdminSession,
    pub database: &'a str,
    pub usernames: &'a [String; 2],
    /// The role that the application acts as now.
    pub role: &'a str,
}

impl NameCheck<'_> {
    /// `session_user` differs even if both users act as one role.
    pub async fn check_login_name(&self) -> Result<Vec<PreflightIssue>, Fault> {
        let advice =
            "use `current_user` there and let both users act as one role, or use the strategy `single-user`";
        self.check_readers(
            SESSION_USER,
            &format!("`session_user`, which changes with every rotation: {advice}"),
        )
        .await
    }

    /// For users that act as different roles. `fix` makes them act as one.
    pub async fn check_role_name(&self, next_role: &str, fix: &str) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues =
            self.check_readers(CURRENT_USER, "`current_user`, which changes with every rotation").await?;
        let servers = query(self.session, LOST_MAPPINGS_QUERY, &[&self.role, &next_role]).await?;
        if !servers.is_empty() {
            issues.push(PreflightIssue::blocking(format!(
                "in the database `{}`, `{next_role}` lacks the user mapping that `{}` has for the foreign server {}",
                self.database,
                self.role,
                summarize_objects(servers.iter().map(|row| row.get(0)).collect())
            )));
        }
        Ok(issues.into_iter().map(|issue| issue.with_fix(fix)).collect())
    }

    async fn check_readers(&self, pattern: &str, description: &str) -> Result<Vec<PreflightIssue>, Fault> {
        let rows =
            query(self.session, NAME_READERS_QUERY, &[&self.role, &pattern, &&self.usernames[..]]).await?;
        let (certain, possible): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.get(1));
        let describe = |rows: Vec<&tokio_postgres::Row>, verb: &str| {
            let names = summarize_objects(rows.iter().map(|row| row.get(0)).collect());
            (!rows.is_empty()).then(|| format!("in the database `{}`, the two users {verb} different rows, because of {names}. That reads {description}", self.database))
        };
        let blocking = describe(certain, "see").map(PreflightIssue::blocking);
        Ok(blocking.into_iter().chain(describe(possible, "may see").map(PreflightIssue::notice)).collect())
    }
}
