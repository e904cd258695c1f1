//! A retired role that keeps `LOGIN` for its background work has no password, but `pg_hba.conf` may admit it without one.
//! A test login shows only the rule for Revolve's own address and database.

use provider_sdk::Fault;

use crate::{admin_session::AdminSession, catalog::query, temporary::summarize_list};

pub const PASSWORDLESS_PLACE: &str = "logins without a password";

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
    Ok((!rules.is_empty()).then(|| {
        format!(
            "the role keeps LOGIN for background work, and `pg_hba.conf` may admit it without its password: {}",
            summarize_list(rules)
        )
    }))
}
