//! Finds the rights that `PUBLIC` gives a login beyond its permissions. They cannot be revoked from a single role, and
//! Revolve does not change the rights of other roles, so each issue suggests a `REVOKE` statement.
//!
//! - Relations and routines count only in schemas that the login can use: those of its tables and those open to
//!   `PUBLIC`.
//! - A right on a granted table or its partitions is blocking if it exceeds the permitted privileges or columns. With a
//!   row limit, any right on a partition is blocking, because the table's policies do not apply there.
//! - A right on any other sensitive relation or routine is blocking too. All remaining rights are notices.
//! - At most `MAX_REPORTED` rights get an issue of their own, blocking ones first. A final notice counts the rest.

use provider_sdk::{Fault, IssueSeverity, PreflightIssue};
use types::permissions::LeasePermissions;

use crate::{
    admin_session::AdminSession,
    catalog,
    catalog::{IS_DATA, IS_SENSITIVE_ROUTINE, SENSITIVE_CATALOGS, query},
    permissions::{GrantedTable, table_privileges},
};

/// Maximum number of rights that are reported individually.
const MAX_REPORTED: usize = 20;

pub struct ExtraPublicRights {
    /// Such as `TEMPORARY ON DATABASE shop`.
    pub rights: Vec<String>,
    /// An issue is blocking if the right defeats a limit in the permissions, or exposes password hashes or files.
    pub issues: Vec<PreflightIssue>,
}

/// A right of `PUBLIC`, and the reason if it prevents a login from being created.
type PublicRight = (String, Option<String>);

pub async fn find_extra_rights(
    client: &AdminSession,
    tables: &[GrantedTable],
    permissions: &LeasePermissions,
) -> Result<ExtraPublicRights, Fault> {
    let schemas: Vec<u32> = tables.iter().map(|table| table.schema).collect();
    let mut public_rights = rights_on_relations(client, tables, &schemas, permissions).await?;
    public_rights.extend(rights_on_other_objects(client, &schemas).await?);
    public_rights.sort_by_key(|(_, risk)| risk.is_none());
    let to_issue = |(right, risk): &PublicRight| PreflightIssue {
        severity: if risk.is_some() { IssueSeverity::Missing } else { IssueSeverity::Notice },
        message: format!("`PUBLIC` has {right}, {}", risk.as_deref().unwrap_or("so the login has it too")),
        fix: Some(format!("REVOKE {right} FROM PUBLIC")),
    };
    let mut issues: Vec<PreflightIssue> = public_rights.iter().take(MAX_REPORTED).map(to_issue).collect();
    if public_rights.len() > MAX_REPORTED {
        let unlisted_count = public_rights.len() - MAX_REPORTED;
        issues.push(PreflightIssue::notice(format!(
            "`PUBLIC` has {unlisted_count} more rights: revoke these to see them"
        )));
    }
    Ok(ExtraPublicRights { rights: public_rights.into_iter().map(|(right, _)| right).collect(), issues })
}

async fn rights_on_relations(
    client: &AdminSession,
    tables: &[GrantedTable],
    schemas: &[u32],
    permissions: &LeasePermissions,
) -> Result<Vec<PublicRight>, Fault> {
    let text = format!(
        "WITH RECURSIVE parts(root, part) AS (SELECT root, root FROM unnest($2::oid[]) AS root \
            UNION SELECT root, inhrelid FROM parts JOIN pg_inherits ON inhparent = part), \
         open(oid, col, privilege) AS ( \
            SELECT oid, NULL::text, privilege_type FROM pg_class, aclexplode(nullif(relacl, '{{}}')) WHERE grantee = 0 \
            UNION SELECT attrelid, attname::text, privilege_type FROM pg_attribute, aclexplode(nullif(attacl, '{{}}')) \
                WHERE attacl IS NOT NULL AND grantee = 0 AND NOT attisdropped) \
         SELECT oid, col, privilege, format('%s%s ON %s %s', privilege, ' (' || quote_ident(col) || ')', \
                CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, oid::regclass), \
            (SELECT root FROM parts WHERE part = oid ORDER BY root = part DESC LIMIT 1) \
         FROM open JOIN pg_class AS class USING (oid) \
         WHERE ({IS_DATA} OR (oid < 16384 AND relname IN ({SENSITIVE_CATALOGS}))) \
            AND (relnamespace = ANY($1) OR has_schema_privilege('public', relnamespace, 'USAGE')) ORDER BY 4"
    );
    let table_oids: Vec<u32> = tables.iter().map(|table| table.oid).collect();
    let rows = query(client, &text, &[&schemas, &table_oids]).await?;
    let oids: Vec<u32> = rows.iter().map(|row| row.get(0)).collect();
    let sensitive = catalog::find_sensitive_relations(client, &oids).await?;
    let mut public_rights = Vec::new();
    for row in rows {
        let (oid, column, privilege): (u32, Option<&str>, &str) = (row.get(0), row.get(1), row.get(2));
        let root: Option<u32> = row.get(4);
        let risk = if let Some(GrantedTable { name, oid: table_oid, .. }) =
            tables.iter().find(|table| Some(table.oid) == root)
        {
            let fits_columns = permissions
                .columns
                .get(name)
                .is_none_or(|allowed| column.is_some_and(|column| allowed.contains(column)));
            // A table's policies do not apply to queries that name its partitions directly.
            let fits_rows = *table_oid == oid || !permissions.rows.contains_key(name);
            if fits_columns && fits_rows && table_privileges(permissions, name).contains(&privilege) {
                continue;
            }
            Some(format!("which is more than `may` allows on `{name}`"))
        } else {
            sensitive.get(&oid).map(|exposed| format!("which exposes {exposed}"))
        };
        public_rights.push((row.get(3), risk));
    }
    Ok(public_rights)
}

/// Returns the rights of `PUBLIC` on `SECURITY DEFINER` functions, schemas, databases and foreign servers.
async fn rights_on_other_objects(client: &AdminSession, schemas: &[u32]) -> Result<Vec<PublicRight>, Fault> {
    let text = format!(
        "SELECT format('EXECUTE ON ROUTINE %s', oid::regprocedure), {IS_SENSITIVE_ROUTINE} FROM pg_proc AS routine \
            WHERE CASE WHEN oid < 16384 THEN proacl IS NOT NULL AND {IS_SENSITIVE_ROUTINE} ELSE prosecdef END \
                AND prorettype <> 'event_trigger'::regtype AND has_function_privilege('public', oid, 'EXECUTE') \
                AND (pronamespace = ANY($1) OR has_schema_privilege('public', pronamespace, 'USAGE')) \
         UNION ALL SELECT format('CREATE ON SCHEMA %I', nspname), false FROM pg_namespace \
            WHERE nspname !~ '^pg_(toast_)?temp_' AND has_schema_privilege('public', oid, 'CREATE') \
         UNION ALL SELECT format('%s ON DATABASE %I', it, datname), false \
            FROM pg_database, unnest(ARRAY['CONNECT', 'CREATE', 'TEMPORARY']) AS it \
            WHERE datallowconn AND (it = 'CONNECT') = (datname <> current_database()) \
                AND has_database_privilege('public', oid, it) \
         UNION ALL SELECT format('USAGE ON FOREIGN SERVER %I', srvname), false FROM pg_foreign_server \
            WHERE has_server_privilege('public', oid, 'USAGE') \
         UNION ALL SELECT format('USAGE ON FOREIGN DATA WRAPPER %I', fdwname), false FROM pg_foreign_data_wrapper \
            WHERE has_foreign_data_wrapper_privilege('public', oid, 'USAGE') \
         ORDER BY 1"
    );
    let risk = |is_sensitive: bool| is_sensitive.then(|| "which exposes password hashes or files".to_owned());
    Ok(query(client, &text, &[&schemas]).await?.iter().map(|row| (row.get(0), risk(row.get(1)))).collect())
}
