//! Creates the administrative user and the second user, at every server, for a login that Revolve takes over.

use async_trait::async_trait;
use provider_sdk::{
    Fault,
    adoption::{AdminUser, Adoptable, ServerSetup, SetupRequest, UrlConventions},
};

use crate::{
    Redis,
    change::format_server_count,
    session::RedisConnector,
    settings::RedisSettings,
    user::{AclUser, hash_password},
};

/// The commands that the administrative user needs.
const ADMIN_RULES: &str = "+acl|dryrun +acl|list +acl|setuser +acl|deluser +acl|save +client|kill +client|list \
    +config|get +config|rewrite +info +cluster|nodes";

#[async_trait]
impl Adoptable for Redis {
    fn conventions(&self) -> &'static UrlConventions {
        &UrlConventions {
            schemes: &[
                ("redis", Some("disable")),
                ("rediss", Some("verify-full")),
                ("valkey", Some("disable")),
                ("valkeys", Some("verify-full")),
            ],
            default_user: Some("default"),
            superuser: "default",
            is_path_database: false,
            variable: "REDIS_URL",
        }
    }

    async fn set_up(&self, request: &SetupRequest<'_>) -> Result<ServerSetup, Fault> {
        let settings = RedisSettings::parse(request.params).map_err(Fault::permanent)?;
        let connector = RedisConnector::new(settings, &request.inspector.material)?;
        let servers = connector.discover_servers(request.inspector).await;
        let sessions = servers.iter().map(|server| server.session()).collect::<Result<Vec<_>, _>>()?;
        let mut users = Vec::new();
        for session in &sessions {
            let lines: Vec<String> = session.query(&["ACL", "LIST"]).await?;
            users.extend(lines.iter().filter_map(|line| AclUser::parse(line)));
        }
        let name = &request.login.principal;
        let first = users.iter().find(|user| user.name == *name);
        let first = first.ok_or_else(|| Fault::rejected(format!("there is no user `{name}`")))?;
        // A disabled copy without a password is the second user of an earlier attempt.
        let is_prepared =
            |user: &AclUser| !user.is_enabled && user.hashes.is_empty() && user.rules == first.rules;
        let second_user = request
            .second_user_name(|name| users.iter().filter(|user| user.name == name).all(is_prepared))?;
        let admin_user = request.admin_name(|name| users.iter().any(|user| user.name == name))?;

        let (mut statements, mut changes) = (Vec::new(), Vec::new());
        if let AdminUser::New(admin) = request.admin {
            statements.push(format!("ACL SETUSER {admin_user} on >… {ADMIN_RULES}"));
            let login = ["on".to_owned(), format!("#{}", hash_password(admin.password()))];
            changes.push((
                &admin_user,
                login.into_iter().chain(ADMIN_RULES.split(' ').map(str::to_owned)).collect(),
            ));
        }
        if users.iter().filter(|user| user.name == second_user).count() < sessions.len() {
            statements.push(format!("ACL SETUSER {second_user} off {}", first.rules.join(" ")));
            changes.push((&second_user, [&["off".to_owned()], first.rules.as_slice()].concat()));
        }
        if request.is_approved(&statements)? {
            for session in &sessions {
                for (name, rules) in &changes {
                    session.set_user(name, rules).await?;
                }
                session.save_users().await?;
            }
        }
        let product = format!("Redis or Valkey, {}", format_server_count(sessions.len()));
        Ok(ServerSetup { product, admin_user, second_user, statements, ..ServerSetup::default() })
    }
}
