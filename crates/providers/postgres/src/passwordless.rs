//! A retired role that keeps `LOGIN` for its background work has no password, but `pg_hba.conf` may admit it without one.
//! A test login shows only the rule for Revolve's own address and database.

use provider_sdk::Fault;

use crate::{admin_session::AdminSession, catalog::query, temporary::summarize_list};

pub const PASSWORDLESS_PLACE: &str = "logins without a password";
pub const HBA_NOT_LOADED: &str =
    "the server has not loaded the present `pg_hba.conf`, so other rules may be in force";

/// Describes how a retired role may still log in. Returns `None` if it cannot, or if it is still in use.
pub async fn describe_logins(client: &AdminSession, name: &str) -> Result<Option<String>, Fault> {
    const KEEPS_LOGIN: &str = concat!(
        "SELECT has_table_privilege('pg_hba_file_rules', 'SELECT') \
            AND has_function_privilege('pg_hba_file_rules()', 'EXECUTE') \
        FROM pg_roles WHERE rolname = $1 AND rolcanlogin AND NOT ",
        crate::roles::can_login!()
    );
    // An earlier rule may take precedence over one of these, so the list can be too long, but not too short.
    const RULES: &str = "SELECT format('line %s (%s)', line_number, auth_method) \
        FROM pg_hba_file_rules, pg_roles AS own WHERE own.rolname = $1 \
            AND auth_method NOT IN ('reject', 'scram-sha-256', 'md5', 'password') \
            AND (own.rolreplication OR own.rolsuper OR database <> '{replication}') \
            AND EXISTS (SELECT FROM unnest(user_name) AS entry WHERE entry IN ('all', own.rolname::text) \
                OR CASE left(entry, 1) WHEN '/' THEN own.rolname::text ~ substr(entry, 2) \
                    WHEN '+' THEN EXISTS (SELECT FROM pg_roles AS granted \
                        WHERE granted.rolname = substr(entry, 2) AND pg_has_role(own.oid, granted.oid, 'MEMBER')) END) \
        ORDER BY line_number";
    let rows = query(client, KEEPS_LOGIN, &[&name]).await?;
    let Some(can_read_rules) = rows.first().map(|row| row.get::<_, bool>(0)) else { return Ok(None) };
    if !can_read_rules {
        return Ok(Some(
            "the role keeps LOGIN for background work, and `pg_hba.conf` cannot be read: grant Revolve SELECT on the view \
             `pg_hba_file_rules` and EXECUTE on its function"
                .to_owned(),
        ));
    }
    let rules: Vec<String> = query(client, RULES, &[&name]).await?.iter().map(|row| row.get(0)).collect();
    let doubt = if rules.is_empty() {
        match is_hba_loaded(client).await? {
            Some(true) => return Ok(None),
            Some(false) => HBA_NOT_LOADED.to_owned(),
            None => "although no rule in `pg_hba.conf` admits it without its password, Revolve cannot see whether the server \
                has loaded that file: grant Revolve `pg_read_all_settings` and EXECUTE on `pg_stat_file(text)`"
                .to_owned(),
        }
    } else {
        format!("`pg_hba.conf` may admit it without its password: {}", summarize_list(rules))
    };
    Ok(Some(format!("the role keeps LOGIN for background work, and {doubt}")))
}

/// `pg_hba_file_rules` shows the file, and not the rules in force. Returns `None` if Revolve may not see the file's age.
pub async fn is_hba_loaded(client: &AdminSession) -> Result<Option<bool>, Fault> {
    const IS_ALLOWED: &str = "SELECT FROM pg_settings \
        WHERE name = 'hba_file' AND has_function_privilege('pg_stat_file(text)', 'EXECUTE')";
    // A reload keeps the earlier rules if one line has an error. Only PostgreSQL 16 and later name included files.
    const IS_LOADED: &str = "SELECT bool_and(entry.error IS NULL \
            AND greatest(stat.modification, stat.change) <= pg_conf_load_time()) \
        FROM pg_hba_file_rules AS entry, \
            pg_stat_file(coalesce(to_jsonb(entry) ->> 'file_name', current_setting('hba_file'))) AS stat";
    if query(client, IS_ALLOWED, &[]).await?.is_empty() {
        return Ok(None);
    }
    match query(client, IS_LOADED, &[]).await {
        Ok(rows) => Ok(rows.first().and_then(|row| row.get::<_, Option<bool>>(0))),
        Err(fault) if fault.class.is_transient() => Err(fault),
        // A file outside the data directory needs further privileges.
        Err(_) => Ok(None),
    }
}
