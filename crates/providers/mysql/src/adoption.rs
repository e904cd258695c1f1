//! Creates the administrative user and the second user for a login that Revolve takes over.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use provider_sdk::{
    Fault, Login,
    adoption::{AdminUser, Adoptable, ServerSetup, SetupRequest, UrlConventions},
    secret::redact_secrets,
};
use zeroize::Zeroizing;

use crate::{
    MySql,
    accounts::{self, Dialect},
    auth_method::{AuthMethod, NATIVE},
    errors,
    preflight::{self, AdminInfo},
    privileges::read_fault,
    quoting::{quote_account, quote_literal},
    second_user,
    session::{MySqlConnector, MySqlSession},
    settings::MySqlSettings,
};

#[async_trait]
impl Adoptable for MySql {
    fn conventions(&self) -> &'static UrlConventions {
        &UrlConventions {
            schemes: &[("mysql", None), ("mysql2", None), ("mariadb", None)],
            default_user: None,
            superuser: "root",
            is_path_database: true,
            variable: "DATABASE_URL",
        }
    }

    async fn set_up(&self, request: &SetupRequest<'_>) -> Result<ServerSetup, Fault> {
        let settings = MySqlSettings::parse(request.params).map_err(Fault::permanent)?;
        let is_private = settings.network.is_private();
        let connector = MySqlConnector::new(settings, &request.inspector.material)?;
        let server = &connector.servers()[0];
        let user = request.login.principal.as_str();
        // The server decides which of the user's accounts a login matches.
        let mut session = connector.open_admin_session(server, request.login).await?;
        let host = preflight::read_admin_info(&mut session).await?.account_id.1;
        let mut session = connector.open_admin_session(server, request.inspector).await?;
        let inspector = preflight::read_admin_info(&mut session).await?;
        check_inspector(&inspector, user)?;
        if let Some(issue) = preflight::check_password_policy(&inspector.server_info, false, is_private)
            && !is_private
        {
            return Err(Fault::rejected(issue.message));
        }
        let mut setup = choose_users(&mut session, &inspector, request, &host).await?;
        let admin = quote_account(&setup.admin_user, &host);
        if matches!(request.admin, AdminUser::New(_)) {
            setup.statements = vec![
                format!("CREATE USER {admin} IDENTIFIED BY '…'"),
                format!("GRANT {} ON *.* TO {admin}", inspector.needed_global_privileges().join(", ")),
                format!("GRANT SELECT ON mysql.* TO {admin}"),
            ];
        }
        let users = [user, &setup.second_user];
        let comparison =
            second_user::compare(&mut session, &inspector, users, &host, Some(request.login)).await?;
        setup.statements.extend(comparison.to_issues(false).into_iter().filter_map(|issue| issue.fix));
        if request.is_approved(&setup.statements)? {
            let mut remaining = setup.statements.as_slice();
            if let AdminUser::New(login) = request.admin {
                create_admin(&mut session, &inspector, &admin, login).await?;
                remaining = &remaining[1..];
            }
            for statement in remaining {
                let result = session.execute(statement).await;
                result.map_err(|error| errors::classify_write_error(&error).with_context(statement))?;
            }
        }
        Ok(setup)
    }
}

fn check_inspector(inspector: &AdminInfo, user: &str) -> Result<(), Fault> {
    let name = &inspector.account_id.0;
    if inspector.server_info.read_only {
        Err(Fault::rejected("the server is read-only: use the primary's address"))
    } else if !inspector.can_read_accounts() {
        Err(Fault::rejected(format!("`{name}` may not read the server's accounts, so a superuser is needed")))
    } else if name == user {
        Err(Fault::rejected(format!(
            "`{user}` administers the server, and a rotation would disable its login: give the application a user of its own first"
        )))
    } else {
        Ok(())
    }
}

async fn choose_users(
    session: &mut MySqlSession,
    inspector: &AdminInfo,
    request: &SetupRequest<'_>,
    host: &str,
) -> Result<ServerSetup, Fault> {
    let dialect = inspector.server_info.dialect;
    let users: Vec<String> =
        session.query("SELECT DISTINCT User FROM mysql.user").await.map_err(read_fault)?;
    // A user whose accounts are all marked as retired is the second user of an earlier attempt.
    let mut prepared = BTreeSet::new();
    for name in users.iter().filter(|name| name.starts_with(&request.login.principal)) {
        let accounts = accounts::read_accounts(session, dialect, name).await?;
        if accounts.iter().all(|account| account.is_locked && account.is_retired) {
            prepared.insert(name.as_str());
        }
    }
    let exists = |name: &str| users.iter().any(|user| user == name);
    let (major, minor) = inspector.server_info.version;
    let product = if dialect == Dialect::MariaDb { "MariaDB" } else { "MySQL" };
    Ok(ServerSetup {
        product: format!("{product} {major}.{minor}"),
        admin_user: request.admin_name(exists)?,
        second_user: request.second_user_name(|name| !exists(name) || prepared.contains(name))?,
        params: BTreeMap::from_iter((host != "%").then(|| ("user_host".to_owned(), host.to_owned()))),
        ..ServerSetup::default()
    })
}

async fn create_admin(
    session: &mut MySqlSession,
    inspector: &AdminInfo,
    account: &str,
    login: &Login,
) -> Result<(), Fault> {
    let method = Zeroizing::new(if inspector.server_info.accepts_hashes() {
        format!("VIA {}", AuthMethod::from_password(NATIVE, login.password()).to_clause())
    } else {
        format!("BY {}", quote_literal(login.password()))
    });
    let statement = Zeroizing::new(format!("CREATE USER {account} IDENTIFIED {}", *method));
    session.execute_secret(statement).await.map_err(|error| {
        let fault = errors::classify_write_error(&error);
        Fault { message: redact_secrets(&fault.message, [&login.material]), ..fault }
    })
}
