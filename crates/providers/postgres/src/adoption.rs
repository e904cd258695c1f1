//! Creates the administrative role and the second role for a login that Revolve takes over, and removes them again.

use std::collections::BTreeMap;

use async_trait::async_trait;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use provider_sdk::{
    Fault, Login,
    adoption::{
        AdminUser, Adoptable, ServerSetup, ServerTeardown, SetupRequest, TeardownRequest, UrlConventions,
        is_approved,
    },
    secret::redact_secrets,
};
use tokio_postgres::error::SqlState;
use zeroize::Zeroizing;

use crate::{
    Postgres,
    admin_session::AdminSession,
    catalog::query,
    check_role_name, errors,
    preflight::ADMIN_OPTION_SINCE,
    second_user::{RoleProfile, repair_statements},
    session::PostgresConnector,
    settings::{PasswordForm, PostgresSettings},
    verifier,
};

const DEPENDENCY_ADVICE: &str =
    "if objects depend on a role, run `REASSIGN OWNED` and `DROP OWNED` for it in their database first";
const PLAIN_PASSWORD_ADVICE: &str =
    "if the server does not accept hashed passwords, run `revolve adopt` with `--param password_form=plain`";
/// The routine that refuses to grant a role without `ADMIN OPTION`, from version 16 on.
const MEMBERSHIP_ROUTINE: &str = "check_role_membership_authorization";

#[async_trait]
impl Adoptable for Postgres {
    fn conventions(&self) -> &'static UrlConventions {
        &UrlConventions {
            schemes: &[("postgres", None), ("postgresql", None), ("postgis", None), ("pgsql", None)],
            default_user: None,
            superuser: "postgres",
            is_path_database: true,
            is_user_default_database: true,
            other_hosts_param: "standbys",
            statement_end: ";",
            variable: "DATABASE_URL",
        }
    }

    async fn set_up(&self, request: &SetupRequest<'_>) -> Result<ServerSetup, Fault> {
        let settings = PostgresSettings::parse(request.params).map_err(Fault::permanent)?;
        let password_form = settings.password_form;
        let session =
            PostgresConnector::new(settings, None)?.open_admin_session(request.inspector, None).await?;
        let mut setup = choose_roles(&session, request).await?;
        // Neon refuses a hash only when the transaction commits, so `check_setup` cannot find that.
        const NEON: &str = "SELECT FROM pg_roles WHERE rolname = 'neon_superuser'";
        if password_form == PasswordForm::Hashed && !query(&session, NEON, &[]).await?.is_empty() {
            return Err(Fault::rejected(
                "Neon does not accept hashed passwords: run `revolve adopt` with `--param password_form=plain`",
            ));
        }
        let grants = grant_statements(&session, &request.login.principal, &setup).await?;
        if request.is_inspected_by_application() && !grants.is_empty() {
            setup.warnings.extend(ungrantable_role_warning(&session, &request.login.principal).await?);
        }
        let AdminUser::New(admin) = request.admin else {
            setup.manual_statements = Some(grants.clone());
            setup.statements = grants;
            if request.is_approved(&setup.statements)? {
                run_in_transaction(&session, &setup.statements).await?;
            }
            return Ok(setup);
        };
        let role = escape_identifier(&setup.admin_user);
        let with_password = |password: &str| {
            let create = format!("CREATE ROLE {role} LOGIN CREATEROLE PASSWORD {}", escape_literal(password));
            std::iter::once(create).chain(grants.iter().cloned()).collect::<Vec<_>>()
        };
        setup.statements = with_password("…");
        if password_form == PasswordForm::Hashed {
            let verifier = verifier::scram_verifier(admin.password(), verifier::DEFAULT_ITERATIONS).await;
            setup.manual_statements = Some(with_password(&verifier));
        }
        if request.is_approved(&setup.statements)? {
            let statements =
                setup.manual_statements.clone().unwrap_or_else(|| with_password(admin.password()));
            run_in_transaction(&session, &Zeroizing::new(statements)).await.map_err(|fault| Fault {
                message: redact_secrets(&fault.message, [&admin.material]),
                ..fault
            })?;
        }
        Ok(setup)
    }

    /// Tries the statements in a transaction that is rolled back. The catalogue cannot tell what a password check accepts,
    /// or what a hosting provider lets its admin do.
    async fn check_setup(
        &self,
        params: &BTreeMap<String, String>,
        superuser: &Login,
        setup: &ServerSetup,
    ) -> Result<(), Fault> {
        // These servers may commit such statements at once.
        const NO_ROLLBACK: &str = "SELECT 1 WHERE version() ~ '-YB-|CockroachDB'";
        let settings = PostgresSettings::parse(params).map_err(Fault::permanent)?;
        let session = PostgresConnector::new(settings, None)?.open_admin_session(superuser, None).await?;
        if !query(&session, NO_ROLLBACK, &[]).await?.is_empty() {
            return Ok(());
        }
        let runnable = setup.manual_statements.as_ref().unwrap_or(&setup.statements);
        let mut statements =
            Vec::from_iter(runnable.iter().map(|text| text.replace("PASSWORD '…'", "PASSWORD NULL")));
        // Begin with the second role: if the application's role cannot be granted, no other fix helps.
        statements.sort_by_key(|statement| !statement.contains(" NOLOGIN IN ROLE "));
        session.batch_execute("BEGIN").await.map_err(|error| errors::classify_read_error(&error))?;
        for statement in &statements {
            // Closing the session rolls the transaction back.
            session
                .batch_execute(statement)
                .await
                .map_err(|error| explain_refusal(&error, statement, &superuser.principal))?;
        }
        session.batch_execute("ROLLBACK").await.map_err(|error| errors::classify_read_error(&error))
    }

    async fn tear_down(&self, request: &TeardownRequest<'_>) -> Result<ServerTeardown, Fault> {
        let mut statements = Vec::new();
        if let Some(admin) = request.admin_user.map(escape_identifier) {
            let revoke = |name: &String| {
                format!("REVOKE CONNECT ON DATABASE {} FROM {admin}", escape_identifier(name))
            };
            statements.extend(request.databases.iter().map(revoke));
            statements.extend(
                request
                    .keeps_admin
                    .then(|| format!("REVOKE {} FROM {admin}", escape_identifier(request.user))),
            );
        }
        statements.extend(
            request.users_to_drop().map(|role| format!("DROP ROLE IF EXISTS {}", escape_identifier(role))),
        );
        let dropped_user = if request.drops_second_user { request.second_user } else { None };
        let is_session_optional = request.approved.is_none() && request.is_inspected_by_application();
        if is_session_optional && dropped_user.is_none() {
            return Ok(ServerTeardown { statements, notes: Vec::new() });
        }
        let session = match open_teardown_session(request).await {
            Ok(session) => session,
            // The application's password may have been changed on purpose, which must not prevent the undo.
            Err(fault) if is_session_optional => {
                let note = format!("Revolve could not check whether the second role owns objects: {fault}");
                return Ok(ServerTeardown { statements, notes: vec![note] });
            }
            Err(fault) => return Err(fault),
        };
        if is_approved(request.approved, &statements)? {
            run_in_transaction(&session, &statements)
                .await
                .map_err(|fault| fault.with_advice(DEPENDENCY_ADVICE))?;
        } else if let Some(second_user) = dropped_user {
            check_owns_nothing(&session, second_user, request.user).await?;
        }
        Ok(ServerTeardown { statements, notes: Vec::new() })
    }
}

async fn open_teardown_session(request: &TeardownRequest<'_>) -> Result<AdminSession, Fault> {
    let settings = PostgresSettings::parse(request.params).map_err(Fault::permanent)?;
    PostgresConnector::new(settings, None)?.open_admin_session(request.inspector, None).await
}

/// The second role owns what a session creates after `SET ROLE NONE`, and the application would lose access to that.
async fn check_owns_nothing(session: &AdminSession, second_user: &str, user: &str) -> Result<(), Fault> {
    let Some(role) = RoleProfile::read(session, second_user).await? else { return Ok(()) };
    let owning = role.databases.iter().filter(|(_, access)| access.owns_objects);
    let databases: Vec<String> = owning.map(|(name, _)| format!("`{name}`")).collect();
    if databases.is_empty() {
        return Ok(());
    }
    Err(Fault::rejected(format!(
        "`{second_user}` owns objects that `{user}` may be unable to use: first run `REASSIGN OWNED BY {} TO {}` \
         as a superuser, connected to {}",
        role.quoted_name(),
        escape_identifier(user),
        databases.join(" and to ")
    )))
}

async fn choose_roles(session: &AdminSession, request: &SetupRequest<'_>) -> Result<ServerSetup, Fault> {
    const SERVER: &str = "SELECT split_part(current_setting('server_version'), ' ', 1), pg_is_in_recovery(), \
        coalesce((SELECT rolsuper FROM pg_roles WHERE rolname = $1), false)";
    // A role that cannot log in and acts as the application's is the second role of an earlier attempt.
    const ROLES: &str = "SELECT rolname::text, NOT rolcanlogin AND pg_has_role(oid, $1::text::name, 'MEMBER') \
        AND coalesce('role=' || $1::text = ANY(rolconfig), false) FROM pg_roles";
    let user = &request.login.principal;
    let server =
        session.query_one(SERVER, &[user]).await.map_err(|error| errors::classify_read_error(&error))?;
    let (is_standby, is_superuser): (bool, bool) = (server.get(1), server.get(2));
    if is_standby {
        return Err(Fault::rejected("the server is a standby: use the primary's address"));
    }
    if is_superuser {
        return Err(Fault::rejected(format!(
            "`{user}` is a superuser, and a rotation would disable its login: give the application a role of its own first"
        )));
    }
    let roles = query(session, ROLES, &[user]).await?;
    let find = |name: &str| roles.iter().find(|role| role.get::<_, &str>(0) == name);
    let second_user = request.second_user_name(|name| find(name).is_none_or(|role| role.get(1)))?;
    check_role_name(&second_user).map_err(Fault::rejected)?;
    Ok(ServerSetup {
        product: format!("PostgreSQL {}", server.get::<_, &str>(0)),
        admin_user: request.admin_name(|name| find(name).is_some())?,
        second_user,
        ..ServerSetup::default()
    })
}

/// Returns the statements that create the second role, and that give the administrative role what it lacks.
async fn grant_statements(
    session: &AdminSession,
    user: &str,
    setup: &ServerSetup,
) -> Result<Vec<String>, Fault> {
    const ADMIN: &str = "SELECT current_setting('server_version_num')::int, current_database()::text, \
        has_database_privilege(coalesce(admin.rolname, 'public'), current_database(), 'CONNECT'), \
        ARRAY(SELECT rolname::text FROM pg_roles WHERE pg_has_role(admin.oid, oid, 'USAGE')), \
        ARRAY(SELECT rolname::text FROM pg_roles WHERE pg_has_role(admin.oid, oid, 'MEMBER WITH ADMIN OPTION')) \
        FROM (SELECT) AS one LEFT JOIN pg_roles AS admin ON admin.rolname = $1";
    let row = session.query_one(ADMIN, &[&setup.admin_user]).await;
    let row = row.map_err(|error| errors::classify_read_error(&error))?;
    let (usable, administered): (Vec<&str>, Vec<&str>) = (row.get(3), row.get(4));
    let admin = escape_identifier(&setup.admin_user);
    let mut statements = Vec::new();
    let mut missing: Vec<&str> =
        Vec::from_iter(Some("pg_signal_backend").filter(|role| !usable.contains(role)));
    if !usable.contains(&"pg_read_all_stats") {
        missing.push(choose_statistics_role(session).await?);
    }
    if !missing.is_empty() {
        statements.push(format!("GRANT {} TO {admin}", missing.join(", ")));
    }
    let can_connect: bool = row.get(2);
    if !can_connect {
        statements.push(format!("GRANT CONNECT ON DATABASE {} TO {admin}", escape_identifier(row.get(1))));
    }
    let first = RoleProfile::read(session, user).await?;
    let first = first.ok_or_else(|| Fault::rejected(format!("role `{user}` does not exist")))?;
    let second = RoleProfile::read(session, &setup.second_user).await?;
    statements.extend(repair_statements(&first, &setup.second_user, second.as_ref()));
    if row.get::<_, i32>(0) >= ADMIN_OPTION_SINCE {
        let roles = [user, &setup.second_user].into_iter().filter(|role| !administered.contains(role));
        statements.extend(
            roles.map(|role| format!("GRANT {} TO {admin} WITH ADMIN OPTION", escape_identifier(role))),
        );
    }
    Ok(statements)
}

async fn ungrantable_role_warning(session: &AdminSession, user: &str) -> Result<Option<String>, Fault> {
    const UNGRANTABLE: &str = "SELECT WHERE current_setting('server_version_num')::int >= $2 AND NOT EXISTS ( \
        SELECT FROM pg_roles WHERE NOT rolsuper AND pg_has_role(oid, $1::text::name, 'MEMBER WITH ADMIN OPTION'))";
    let rows = query(session, UNGRANTABLE, &[&user, &ADMIN_OPTION_SINCE]).await?;
    Ok((!rows.is_empty()).then(|| {
        format!(
            "Only a superuser may grant `{user}`, and the admin of a hosted server usually is not one. In that case, \
             create another role for the application as that admin, and adopt that one."
        )
    }))
}

/// The admin of a managed server may grant `pg_monitor`, but often not `pg_read_all_stats`, which is a part of it.
async fn choose_statistics_role(session: &AdminSession) -> Result<&'static str, Fault> {
    // This session may be the application's, so check which of the two roles any member may grant.
    const NEEDS_MONITOR: &str = "SELECT NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) \
        AND coalesce(bool_and(roleid = 'pg_monitor'::regrole), false) FROM pg_auth_members \
        WHERE admin_option AND roleid IN ('pg_monitor'::regrole, 'pg_read_all_stats'::regrole)";
    let row =
        session.query_one(NEEDS_MONITOR, &[]).await.map_err(|error| errors::classify_read_error(&error))?;
    Ok(if row.get(0) { "pg_monitor" } else { "pg_read_all_stats" })
}

async fn run_in_transaction(session: &AdminSession, statements: &[String]) -> Result<(), Fault> {
    // The statements of one message form one transaction.
    let batch = Zeroizing::new(statements.join("; "));
    session.batch_execute(&batch).await.map_err(|error| classify_setup_error(&error, &batch))
}

fn classify_setup_error(error: &tokio_postgres::Error, statements: &str) -> Fault {
    let fault = errors::classify_write_error(error);
    if statements.contains("PASSWORD 'SCRAM-") && errors::may_need_plaintext(error) {
        return fault.with_advice(PLAIN_PASSWORD_ADVICE);
    }
    fault
}

fn explain_refusal(error: &tokio_postgres::Error, statement: &str, superuser: &str) -> Fault {
    let Some(denial) =
        error.as_db_error().filter(|denial| *denial.code() == SqlState::INSUFFICIENT_PRIVILEGE)
    else {
        return classify_setup_error(error, statement);
    };
    let advice = if statement.starts_with("GRANT pg_") {
        format!(
            "Revolve needs that role to see and close sessions: ask the server's operator to grant it to `{superuser}` \
             with `ADMIN OPTION`"
        )
    } else if denial.routine() == Some(MEMBERSHIP_ROUTINE) {
        format!(
            "`{superuser}` lacks `ADMIN OPTION` on it, as is usual for a role that a hosting provider has created: as \
             `{superuser}`, create another role with `CREATE ROLE`, give it the application's rights, switch the \
             application to it, and adopt that one"
        )
    } else {
        format!(
            "`{superuser}` may not do that: name another superuser, or give none to have the statements printed"
        )
    };
    Fault::rejected(denial.message()).with_advice(&advice)
}
