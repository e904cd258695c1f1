//! Creates and drops temporary roles, which are either members of an existing role or have their own grants.

use std::sync::Arc;

use futures::try_join;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use provider_sdk::{Fault, Login, TEMPORARY_PREFIX, TemporaryUser, preflight::fail_if_blocking};
use types::{observation::FailureClass, permissions::LeasePermissions};
use zeroize::Zeroizing;

use crate::{
    PostgresProvider,
    admin_session::AdminSession,
    catalog::query,
    counters::new_role_label,
    errors, grants,
    label::RoleLabel,
    permissions::GrantPlan,
    preflight,
    roles::{self, password_literal, quote_role},
    topology::{PrimaryServer, SessionSource},
};

/// Connection limit of a temporary user.
pub const CONNECTION_LIMIT: u8 = 8;
/// Maximum number of objects or rights that a note lists.
const MAX_LISTED: usize = 20;

impl PostgresProvider {
    /// Creates a temporary member of the requested role, or updates an existing one to the same state.
    pub async fn install_member(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let TemporaryUser { login, role: granted_role, valid_until, .. } = temporary;
        let client = self.admin_session().await?;
        let user = quote_temporary_role(&login.principal)?;
        let check = async {
            let admin = preflight::read_admin_info(&client).await?;
            fail_if_blocking(&preflight::check_break_glass_role(&client, &admin, granted_role).await?)
        };
        let ((), create) = try_join!(check, self.create_role_statements(&client, temporary))?;
        // Several statements in one query are one transaction.
        let statement = Zeroizing::new(format!("{}GRANT {} TO {user}", *create, quote_role(granted_role)?));
        client.batch_execute(&statement).await.map_err(|error| {
            if errors::is_unknown_role(&error) {
                return Fault::rejected(format!("role `{granted_role}` does not exist"));
            }
            errors::classify_write_error(&error)
        })?;
        Ok(format!("`{}` is a member of `{granted_role}` until {valid_until}", login.principal))
    }

    /// Creates or updates a temporary role that has exactly these permissions and no memberships.
    pub async fn install_with_permissions(
        &self,
        temporary: &TemporaryUser,
        permissions: &LeasePermissions,
    ) -> Result<String, Fault> {
        let name = &temporary.login.principal;
        let client = self.admin_session().await?;
        let create = self.create_role_statements(&client, temporary).await?;
        let plan = self.plan_grants(&client, permissions).await?;
        fail_if_blocking(&plan.issues)?;
        let revoke_previous = grants::revoke_statements(&client, name).await?;
        let statement = Zeroizing::new(format!("{}{revoke_previous}{}", *create, plan.statements(name)));
        grants::execute_with_retry(&client, &statement)
            .await
            .map_err(|error| classify_change_error(&error))?;
        let rights = permissions
            .rights()
            .into_iter()
            .map(|right| format!("{} `{}`", right.action.as_str(), right.object));
        let note =
            format!("`{name}` may {} until {}", summarize_list(rights.collect()), temporary.valid_until);
        if plan.public_rights.is_empty() {
            return Ok(note);
        }
        Ok(format!("{note}; through `PUBLIC` it also has {}", summarize_list(plan.public_rights)))
    }

    pub async fn plan_grants(
        &self,
        client: &AdminSession,
        permissions: &LeasePermissions,
    ) -> Result<GrantPlan, Fault> {
        let admin = preflight::read_admin_info(client).await?;
        let mut plan = GrantPlan::new(client, self.connector.settings(), permissions).await?;
        plan.issues.extend(preflight::check_temporary_role_privileges(&admin, "leases"));
        Ok(plan)
    }

    /// Returns the statements that create the role, or alter it if it exists.
    async fn create_role_statements(
        &self,
        client: &AdminSession,
        temporary: &TemporaryUser,
    ) -> Result<Zeroizing<String>, Fault> {
        let name = &temporary.login.principal;
        let user = quote_temporary_role(name)?;
        let (exists, label, (password, _)) = try_join!(
            role_exists(client, name),
            new_role_label(client, temporary.permissions.is_some()),
            password_literal(client, &temporary.login, self.connector.settings().password_form),
        )?;
        let (verb, comment) = if exists {
            ("ALTER", String::new())
        } else {
            ("CREATE", format!("COMMENT ON ROLE {user} IS {}; ", label.to_sql_literal(name)))
        };
        Ok(Zeroizing::new(format!(
            "{verb} ROLE {user} LOGIN PASSWORD {password} VALID UNTIL {until} CONNECTION LIMIT {CONNECTION_LIMIT}; {comment}",
            password = *password,
            until = escape_literal(&temporary.valid_until.to_string()),
        )))
    }

    /// Drops a temporary role and reports what it owned. Its objects in every database are reassigned to `new_owner`,
    /// the role it was a member of, so they keep working for that role's members and never run with admin rights. The
    /// objects of a role with its own permissions are dropped with it.
    pub async fn remove_temporary(&self, name: &str, new_owner: &str) -> Result<String, Fault> {
        quote_temporary_role(name)?;
        let topology = self.topology(SessionSource::Cached).await;
        let mut notes = Vec::new();
        for primary in topology.all_primaries()? {
            notes.push(self.remove_at(primary, name, new_owner).await?);
        }
        notes.dedup();
        Ok(notes.join("; "))
    }

    async fn remove_at(&self, primary: &PrimaryServer, name: &str, new_owner: &str) -> Result<String, Fault> {
        let client = Arc::clone(&primary.session);
        let (exists, databases, prepared) = try_join!(
            role_exists(&client, name),
            databases_with_dependencies(&client, name),
            list_prepared_transactions(&client, name, false)
        )?;
        if !exists {
            return Ok(format!("there is no role `{name}`"));
        }
        // A prepared transaction may already be committed in other systems, so only a person can decide how it ends.
        if let Some((id, database)) = prepared.first() {
            let advice = self.manual_cleanup_advice(primary, name, new_owner, &databases).await;
            return Err(Fault::permanent(format!(
                "its prepared transaction keeps its locks: in the database `{database}`, run `ROLLBACK PREPARED {}` or commit it, \
                 and likewise any other in `pg_prepared_xacts`. If that commits a policy for the user, add the role to that \
                 policy. Afterwards, {advice}",
                escape_literal(id)
            )));
        }
        match self.drop_with_objects(primary, name, new_owner, &databases).await {
            Err(fault) if fault.class != FailureClass::Unreachable => {
                Err(fault
                    .with_advice(&self.manual_cleanup_advice(primary, name, new_owner, &databases).await))
            }
            result => result,
        }
    }

    /// Says how a person can remove the role. The policies come first, because `DROP OWNED` would drop them.
    async fn manual_cleanup_advice(
        &self,
        primary: &PrimaryServer,
        name: &str,
        new_owner: &str,
        databases: &[String],
    ) -> String {
        if databases.is_empty() {
            return format!("as a superuser, run `DROP ROLE {name}`");
        }
        let heir = if new_owner.is_empty() { "ROLE_NAME".to_owned() } else { escape_identifier(new_owner) };
        let policies = match self.describe_pending_policies(primary, name, new_owner, databases).await {
            Ok(steps) => steps.concat(),
            Err(fault) => {
                tracing::debug!(user = name, %fault, "failed to list the policies of a temporary user");
                format!(
                    "`ALTER POLICY` to add {heir} to each policy in `pg_policies` that names it and must stay, and then "
                )
            }
        };
        format!(
            "as a superuser, run {policies}`REASSIGN OWNED BY {name} TO {heir}; DROP OWNED BY {name}` in the database `{}`, \
             and then `DROP ROLE {name}`",
            databases.join("` and `")
        )
    }

    /// Describes the statements that remain to hand over the role's policies, for each database that has any.
    async fn describe_pending_policies(
        &self,
        primary: &PrimaryServer,
        name: &str,
        new_owner: &str,
        databases: &[String],
    ) -> Result<Vec<String>, Fault> {
        let mut steps = Vec::new();
        if RoleLabel::read(&primary.session, name).await?.is_some_and(|label| label.has_own_permissions) {
            return Ok(steps);
        }
        let has_new_owner = role_exists(&primary.session, new_owner).await?;
        for database in databases {
            let session = primary.connector.open_admin_session(&self.admin, Some(database)).await?;
            let policies = list_policies(&session, name, new_owner).await?;
            if !has_new_owner && !policies.is_empty() {
                return Err(Fault::rejected(format!("there is no role `{new_owner}`")));
            }
            let pending = policies.into_iter().filter(|policy| !policy.is_handed_over);
            let statements: String = pending.filter_map(|policy| policy.handover).collect();
            if !statements.is_empty() {
                steps.push(format!("`{}` in the database `{database}`, and then ", statements.trim_end()));
            }
        }
        Ok(steps)
    }

    /// Retires a temporary role after a first attempt has failed with `fault`. The role can block its retirement for
    /// ever with a prepared transaction that alters a role, so such transactions are rolled back first.
    pub async fn retire_blocked_temporary(
        &self,
        primary: &PrimaryServer,
        login: &Login,
        fault: Fault,
    ) -> Result<String, Fault> {
        let (name, user) = (&login.principal, quote_temporary_role(&login.principal)?);
        if fault.class == FailureClass::Unreachable {
            return Err(fault);
        }
        let blocking = list_prepared_transactions(&primary.session, name, true).await?;
        if blocking.is_empty() {
            return Err(fault.with_advice(&format!(
                "as a superuser, run `ALTER ROLE {name} NOSUPERUSER NOLOGIN PASSWORD NULL`"
            )));
        }
        for (id, database) in &blocking {
            let session = primary.connector.open_admin_session(&self.admin, Some(database)).await?;
            execute(&session, &format!("GRANT {user} TO CURRENT_USER; SET ROLE {user}")).await?;
            execute(&session, &format!("ROLLBACK PREPARED {}", escape_literal(id))).await?;
        }
        roles::retire(primary, login).await
    }

    async fn drop_with_objects(
        &self,
        primary: &PrimaryServer,
        name: &str,
        new_owner: &str,
        databases: &[String],
    ) -> Result<String, Fault> {
        let (user, client) = (quote_temporary_role(name)?, Arc::clone(&primary.session));
        if databases.is_empty() {
            drop_role(&client, name).await?;
            return Ok(format!("`{name}` is removed; it owned nothing"));
        }
        let label = RoleLabel::read(&client, name).await?;
        let has_own_permissions = label.is_some_and(|label| label.has_own_permissions);
        let (superuser, may_reassign) = read_reassign_privileges(&client, new_owner).await?;
        if !superuser {
            // Reassigning the role's objects needs membership in it, which disappears when the role is dropped.
            execute(&client, &format!("GRANT {user} TO CURRENT_USER")).await?;
        }
        let has_new_owner = !has_own_permissions && role_exists(&client, new_owner).await?;
        let is_member = superuser || may_reassign;
        let (mut all_objects, mut remarks) = (Vec::new(), Vec::new());
        for database in databases {
            let with_database = |fault: Fault| fault.with_context(&format!("database `{database}`"));
            let session = primary.connector.open_admin_session(&self.admin, Some(database)).await?;
            let objects = list_owned_objects(&session, name).await.map_err(with_database)?;
            if !has_own_permissions && !has_new_owner {
                let checked =
                    check_nothing_to_hand_over(&session, name, new_owner, objects.clone(), label.is_some());
                checked.await.map_err(with_database)?;
            }
            all_objects.extend(objects);
            if has_new_owner {
                let policies = hand_over_policies(&session, name, new_owner, is_member).await;
                remarks.extend(policies.map_err(with_database)?);
                remarks.extend(check_user_mappings(&session, name, new_owner).await.map_err(with_database)?);
            }
            // Revolve grants privileges only to a role with its own permissions. A role without a label might be one.
            let revoke = if has_own_permissions || label.is_none() {
                grants::revoke_statements(&session, name).await.map_err(with_database)?
            } else {
                String::new()
            };
            let drop_owned = format!("DROP OWNED BY {user}");
            // The handover is a transaction of its own, so that it is kept even if a privilege that a superuser has granted
            // prevents dropping the role.
            let transactions = if has_new_owner {
                let defaults =
                    default_privilege_statements(&session, name, new_owner).await.map_err(with_database)?;
                let heir = quote_role(new_owner)?;
                let reassign = format!("{defaults}REASSIGN OWNED BY {user} TO {heir}; ");
                vec![format!("{revoke}{}", as_member_of(&heir, &reassign, is_member)), drop_owned]
            } else {
                vec![format!("{revoke}{drop_owned}")]
            };
            for statements in transactions {
                let result = grants::execute_with_retry(&session, &statements).await;
                result.map_err(|error| with_database(classify_change_error(&error)))?;
            }
        }
        drop_role(&client, name).await?;
        remarks.insert(0, describe_removal(name, has_new_owner.then_some(new_owner), all_objects));
        Ok(remarks.join("; "))
    }
}

fn describe_removal(name: &str, new_owner: Option<&str>, objects: Vec<String>) -> String {
    if objects.is_empty() {
        return format!("`{name}` is removed; it owned nothing");
    }
    let objects = summarize_list(objects);
    match new_owner {
        Some(new_owner) => format!("`{name}` is removed; `{new_owner}` now owns its objects: {objects}"),
        None => format!("`{name}` is removed with its objects: {objects}"),
    }
}

/// A row security policy that names a temporary user.
struct UserPolicy {
    description: String,
    /// The statement that extends it to the new owner. `None` if that role does not control the table.
    handover: Option<String>,
    is_handed_over: bool,
    has_no_other_role: bool,
}

async fn list_policies(client: &AdminSession, name: &str, new_owner: &str) -> Result<Vec<UserPolicy>, Fault> {
    const POLICIES: &str = "SELECT pg_describe_object(policy.tableoid, policy.oid, 0), \
            CASE WHEN relowner = own.oid OR pg_has_role(own.oid, heir.oid, 'MEMBER') AND pg_has_role(heir.oid, relowner, 'USAGE') \
                THEN format('ALTER POLICY %I ON %s TO %s; ', polname, polrelid::regclass, \
                    (SELECT string_agg(DISTINCT it::regrole::text, ', ') FROM unnest(polroles || heir.oid) AS it)) END, \
            coalesce(heir.oid = ANY(polroles), false), polroles <@ ARRAY[own.oid] \
        FROM pg_policy AS policy JOIN pg_class ON pg_class.oid = polrelid, \
            pg_roles AS own LEFT JOIN pg_roles AS heir ON heir.rolname = $2 \
        WHERE own.rolname = $1 AND own.oid = ANY(polroles) ORDER BY 1";
    let rows = query(client, POLICIES, &[&name, &new_owner]).await?;
    let policies = rows.iter().map(|row| UserPolicy {
        description: row.get(0),
        handover: row.get(1),
        is_handed_over: row.get(2),
        has_no_other_role: row.get(3),
    });
    Ok(policies.collect())
}

/// Extends the policies that name the user to `new_owner`, because `REASSIGN OWNED` skips them, and says what becomes of
/// each. A policy on a table that the role does not control is not extended, because that would give the role new access.
async fn hand_over_policies(
    client: &AdminSession,
    name: &str,
    new_owner: &str,
    is_member: bool,
) -> Result<Vec<String>, Fault> {
    let mut remarks = Vec::new();
    for policy in list_policies(client, name, new_owner).await? {
        let description = &policy.description;
        if let Some(statement) = &policy.handover {
            // One transaction each, so that no table stays locked during the wait for another.
            let statements = as_member_of(&quote_role(new_owner)?, statement, is_member);
            let result = grants::execute_with_retry(client, &statements).await;
            result.map_err(|error| classify_change_error(&error).with_context(description))?;
            remarks.push(format!("{description} now applies to `{new_owner}`"));
        } else if policy.has_no_other_role {
            remarks.push(format!("{description} was dropped"));
        }
    }
    Ok(remarks)
}

/// Fails if a member of a role that is gone or unknown has objects or policies, which would be dropped with it.
async fn check_nothing_to_hand_over(
    client: &AdminSession,
    name: &str,
    new_owner: &str,
    mut objects: Vec<String>,
    is_known_member: bool,
) -> Result<(), Fault> {
    if is_known_member {
        objects.extend(list_policies(client, name, new_owner).await?.into_iter().map(|it| it.description));
    }
    if objects.is_empty() {
        return Ok(());
    }
    let objects = summarize_list(objects);
    Err(Fault::rejected(if new_owner.is_empty() {
        format!("it is not known which role should own {objects}")
    } else {
        format!("there is no role `{new_owner}` to own {objects}: create it")
    }))
}

/// Describes the user mappings that end with the user. They are not handed over, because every member of the role could
/// then read the password in them. Fails if a view or function that runs as the user may need one.
async fn check_user_mappings(
    client: &AdminSession,
    name: &str,
    new_owner: &str,
) -> Result<Vec<String>, Fault> {
    const MAPPINGS: &str = "SELECT quote_ident(srvname), quote_ident($2::text), \
            NOT EXISTS (SELECT FROM pg_user_mappings AS other WHERE other.srvid = own.srvid \
                AND (other.umuser = 0 OR other.usename = $2::text)) \
            AND (EXISTS (SELECT FROM pg_class WHERE relowner = own.umuser AND relkind IN ('v', 'm')) \
                OR EXISTS (SELECT FROM pg_proc WHERE proowner = own.umuser AND prosecdef)) \
        FROM pg_user_mappings AS own WHERE usename = $1 ORDER BY 1";
    let (mut remarks, mut missing) = (Vec::new(), Vec::new());
    for row in query(client, MAPPINGS, &[&name, &new_owner]).await? {
        let (server, role, is_needed): (String, String, bool) = (row.get(0), row.get(1), row.get(2));
        remarks.push(format!("its user mapping for server {server} was dropped"));
        if is_needed {
            missing.push(format!("`CREATE USER MAPPING FOR {role} SERVER {server} OPTIONS (…)`"));
        }
    }
    if missing.is_empty() {
        return Ok(remarks);
    }
    Err(Fault::permanent(format!(
        "its views or functions may stop working without its user mapping: first run {}",
        summarize_list(missing)
    )))
}

async fn drop_role(client: &AdminSession, name: &str) -> Result<(), Fault> {
    let dropped = client.batch_execute(&format!("DROP ROLE IF EXISTS {}", quote_temporary_role(name)?)).await;
    dropped.map_err(|error| classify_change_error(&error))
}

/// Wraps statements that need membership in `role`. An admin user who is not a member becomes one for this transaction
/// only, which no other session sees.
fn as_member_of(role: &str, statements: &str, is_member: bool) -> String {
    if is_member {
        statements.to_owned()
    } else {
        format!("GRANT {role} TO CURRENT_USER; {statements}REVOKE {role} FROM CURRENT_USER; ")
    }
}

fn classify_change_error(error: &tokio_postgres::Error) -> Fault {
    let fault = errors::classify_write_error(error);
    if errors::is_lock_timeout(error) {
        fault.with_advice("an open transaction keeps a table locked: wait for it, or end it")
    } else if errors::has_dependents(error) {
        fault.with_advice("other roles have granted it privileges or depend on its objects")
    } else {
        fault
    }
}

pub fn summarize_list(items: Vec<String>) -> String {
    text::truncate::join_truncated(items, MAX_LISTED)
}

/// Describes the objects that a role owns in this database.
async fn list_owned_objects(client: &AdminSession, username: &str) -> Result<Vec<String>, Fault> {
    const QUERY: &str = "SELECT pg_describe_object(classid, objid, objsubid) \
            || CASE WHEN classid = 'pg_proc'::regclass AND (SELECT prosecdef FROM pg_proc WHERE oid = objid) \
                THEN ' (with its owner''s rights)' ELSE '' END \
            || coalesce((SELECT ' (open to ' || string_agg(DISTINCT CASE WHEN grantee = 0 THEN 'everybody' \
                    ELSE grantee::regrole::text END, ' and ') || ')' \
                FROM pg_class, aclexplode(relacl) WHERE oid = objid AND classid = 'pg_class'::regclass \
                    AND grantee <> relowner), '') \
        FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass AND deptype = 'o' \
            AND classid NOT IN ('pg_default_acl'::regclass, 'pg_user_mapping'::regclass) \
            AND refobjid = (SELECT oid FROM pg_roles WHERE rolname = $1) \
            AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) ORDER BY 1";
    let rows =
        client.query(QUERY, &[&username]).await.map_err(|error| errors::classify_read_error(&error))?;
    Ok(rows.iter().filter_map(|row| row.get(0)).collect())
}

/// Returns statements that give `new_owner` the role's default privileges. A rule for all schemas also lists what `PUBLIC`
/// has by default, which is left out.
async fn default_privilege_statements(
    client: &AdminSession,
    username: &str,
    new_owner: &str,
) -> Result<String, Fault> {
    const QUERY: &str = "SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %I%s GRANT %s ON %s TO %s; ', $2::text, \
            ' IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace::text, privilege_type, \
            CASE defaclobjtype WHEN 'r' THEN 'TABLES' WHEN 'S' THEN 'SEQUENCES' WHEN 'f' THEN 'FUNCTIONS' WHEN 'T' THEN 'TYPES' \
                WHEN 'n' THEN 'SCHEMAS' ELSE 'LARGE OBJECTS' END, \
            CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END) \
        FROM pg_default_acl, aclexplode(defaclacl) \
        WHERE defaclrole = (SELECT oid FROM pg_roles WHERE rolname = $1) AND grantee <> defaclrole \
            AND NOT (grantee = 0 AND defaclnamespace = 0 AND defaclobjtype IN ('f', 'T'))";
    Ok(query(client, QUERY, &[&username, &new_owner])
        .await?
        .iter()
        .map(|row| row.get::<_, &str>(0))
        .collect())
}

/// Returns the id and the database of each of the role's prepared transactions, or of those that have changed a role.
async fn list_prepared_transactions(
    client: &AdminSession,
    username: &str,
    only_role_changes: bool,
) -> Result<Vec<(String, String)>, Fault> {
    const QUERY: &str = "SELECT gid, database::text FROM pg_prepared_xacts WHERE owner = $1 AND (NOT $2 OR EXISTS ( \
        SELECT FROM pg_locks AS own JOIN pg_locks AS held USING (virtualtransaction) WHERE own.transactionid = transaction \
            AND own.granted AND held.relation = 'pg_authid'::regclass AND held.mode = 'RowExclusiveLock')) ORDER BY prepared";
    let rows = query(client, QUERY, &[&username, &only_role_changes]).await?;
    Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
}

async fn execute(client: &AdminSession, statement: &str) -> Result<(), Fault> {
    client.batch_execute(statement).await.map_err(|error| errors::classify_write_error(&error))
}

pub async fn role_exists(client: &AdminSession, username: &str) -> Result<bool, Fault> {
    let row = client.query_opt("SELECT FROM pg_roles WHERE rolname = $1", &[&username]).await;
    row.map(|row| row.is_some()).map_err(|error| errors::classify_read_error(&error))
}

/// Returns whether the admin user is a superuser, and whether it may reassign objects to `new_owner`.
async fn read_reassign_privileges(client: &AdminSession, new_owner: &str) -> Result<(bool, bool), Fault> {
    const QUERY: &str = "SELECT own.rolsuper, coalesce((SELECT pg_has_role(current_user, oid, 'USAGE') \
        FROM pg_roles WHERE rolname = $1), false) FROM pg_roles AS own WHERE own.rolname = current_user";
    let row =
        client.query_one(QUERY, &[&new_owner]).await.map_err(|error| errors::classify_read_error(&error))?;
    Ok((row.get(0), row.get(1)))
}

/// The databases in which a role owns something or was granted something.
async fn databases_with_dependencies(client: &AdminSession, username: &str) -> Result<Vec<String>, Fault> {
    const QUERY: &str = "SELECT DISTINCT coalesce(db.datname, current_database())::text FROM pg_shdepend AS dep \
        LEFT JOIN pg_database AS db ON db.oid = dep.dbid \
        WHERE dep.refclassid = 'pg_authid'::regclass \
            AND dep.refobjid = (SELECT oid FROM pg_roles WHERE rolname = $1) ORDER BY 1";
    let rows =
        client.query(QUERY, &[&username]).await.map_err(|error| errors::classify_read_error(&error))?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// Quotes a temporary role's name. Rejects any other name.
fn quote_temporary_role(name: &str) -> Result<String, Fault> {
    if !name.starts_with(TEMPORARY_PREFIX) {
        return Err(Fault::permanent(format!("`{name}` is not a temporary user")));
    }
    quote_role(name)
}
