//! Finds what `PUBLIC` gives a login beyond its permissions. It cannot be taken from one role, and Revolve changes nobody else's rights.

use model::resource::permissions::Permissions;
use provider_sdk::{Fault, IssueSeverity, PreflightIssue};

use crate::{
    admin_session::AdminSession,
    catalog,
    catalog::{CLOSED_CATALOGS, IS_DATA, IS_SENSITIVE_ROUTINE, query},
    permissions::{Table, privileges},
};

/// Most rights that get an obstacle of their own.
const SHOWN: usize = 20;

pub struct Beyond {
    /// Such as `TEMPORARY ON DATABASE shop`.
    pub rights: Vec<String>,
    /// They block where a right undoes a limit of the permissions, or reaches password hashes or files.
    pub obstacles: Vec<PreflightIssue>,
}

/// A right of everybody, and why no login is made while it stands, if so.
type Open = (String, Option<String>);

pub async fn beyond(client: &AdminSession, tables: &[Table], may: &Permissions) -> Result<Beyond, Fault> {
    let schemas: Vec<u32> = tables.iter().map(|table| table.schema).collect();
    let mut open = on_relations(client, tables, &schemas, may).await?;
    open.extend(on_the_rest(client, &schemas).await?);
    open.sort_by_key(|(_, harm)| harm.is_none());
    let obstacle = |(right, harm): &Open| PreflightIssue {
        severity: if harm.is_some() { IssueSeverity::Missing } else { IssueSeverity::Notice },
        message: format!("everybody has {right}, {}", harm.as_deref().unwrap_or("so the login has it too")),
        fix: Some(format!("REVOKE {right} FROM PUBLIC")),
    };
    let mut obstacles: Vec<PreflightIssue> = open.iter().take(SHOWN).map(obstacle).collect();
    if open.len() > SHOWN {
        let more = open.len() - SHOWN;
        obstacles.push(PreflightIssue::notice(format!(
            "everybody has {more} more rights: revoke these to see them"
        )));
    }
    Ok(Beyond { rights: open.into_iter().map(|(right, _)| right).collect(), obstacles })
}

async fn on_relations(
    client: &AdminSession,
    tables: &[Table],
    schemas: &[u32],
    may: &Permissions,
) -> Result<Vec<Open>, Fault> {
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
         WHERE ({IS_DATA} OR (oid < 16384 AND relname IN ({CLOSED_CATALOGS}))) \
            AND (relnamespace = ANY($1) OR has_schema_privilege('public', relnamespace, 'USAGE')) ORDER BY 4"
    );
    let named: Vec<u32> = tables.iter().map(|table| table.oid).collect();
    let rows = query(client, &text, &[&schemas, &named]).await?;
    let oids: Vec<u32> = rows.iter().map(|row| row.get(0)).collect();
    let sensitive = catalog::sensitive(client, &oids).await?;
    let mut open = Vec::new();
    for row in rows {
        let (oid, column, privilege): (u32, Option<&str>, &str) = (row.get(0), row.get(1), row.get(2));
        let root: Option<u32> = row.get(4);
        let harm = if let Some(Table { name, oid: own, .. }) = tables.iter().find(|it| Some(it.oid) == root) {
            let fits_columns =
                may.columns.get(name).is_none_or(|only| column.is_some_and(|it| only.contains(it)));
            // The policies of a table do not bind those who name its partitions.
            let fits_rows = *own == oid || !may.rows.contains_key(name);
            if fits_columns && fits_rows && privileges(may, name).contains(&privilege) {
                continue;
            }
            Some(format!("which is more than `may` allows on `{name}`"))
        } else {
            sensitive.get(&oid).map(|what| format!("which reaches {what}"))
        };
        open.push((row.get(3), harm));
    }
    Ok(open)
}

/// Functions with their owner's rights, schemas, databases and foreign servers.
async fn on_the_rest(client: &AdminSession, schemas: &[u32]) -> Result<Vec<Open>, Fault> {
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
    let harm = |is_sensitive: bool| is_sensitive.then(|| "which reaches password hashes or files".to_owned());
    Ok(query(client, &text, &[&schemas]).await?.iter().map(|row| (row.get(0), harm(row.get(1)))).collect())
}
