//! Checks the administrative user's privileges and the users to rotate.

use std::collections::BTreeSet;

use bson::{RawDocument, RawDocumentBuf, doc};
use provider_sdk::{Fault, PreflightIssue};

use crate::{
    cluster::MongoCluster,
    session::{ADMIN_DATABASE, MECHANISM, MongoSession, is_set, malformed, read_documents, read_strings},
};

/// What a released worker reports as hidden sessions although it can log them out.
pub const LOGS_OUT: &str = "MongoDB cannot count connections; they are logged out at their next command, unless the \
                            same user has the new password";
pub const CANNOT_LOG_OUT: &str = "open connections keep their access after a password is retired: to log them out, \
                                  grant the administrative user `update` on `admin.system.users`";

pub async fn check(
    cluster: &MongoCluster,
    session: &mut MongoSession,
    users: &[&str],
) -> Result<Vec<PreflightIssue>, Fault> {
    let (admin, mut issues) = (&cluster.connector.admin.principal, Vec::new());
    let database = users.first().map_or(cluster.database.as_str(), |user| cluster.database_of(user));
    let privileges = AdminPrivileges::read(session).await?;
    for action in ["viewUser", "changePassword"] {
        if !privileges.allows(action, database, "")? {
            issues.push(PreflightIssue::blocking(format!(
                "`{admin}` needs a role with `{action}` on the database `{database}`"
            )));
        }
    }
    if !issues.is_empty() {
        return Ok(issues);
    }
    if !privileges.can_log_out()? {
        issues.push(PreflightIssue::notice(CANNOT_LOG_OUT));
    }
    if !cluster.connector.network.is_private() {
        issues.push(PreflightIssue::notice("MongoDB accepts no password hashes, so new passwords cross the network unencrypted: enable `tls`"));
    }
    let mut roles = Vec::new();
    for name in users {
        let Some(user) = cluster.find_user(session, name).await? else {
            issues.push(PreflightIssue::blocking(format!(
                "user `{name}` does not exist in the database `{database}`: create it, or correct the parameter `database`"
            )));
            continue;
        };
        if !read_strings(&user, "mechanisms")?.contains(&MECHANISM.name()) {
            issues.push(PreflightIssue::missing(
                format!("`{name}` cannot log in with SCRAM-SHA-256"),
                format!("db.getSiblingDB({database:?}).changeUserPassword({name:?}, passwordPrompt())"),
            ));
        }
        if user.get_array("inheritedAuthenticationRestrictions").is_ok_and(|all| !all.is_empty()) {
            issues.push(PreflightIssue::notice(format!(
                "`{name}` has authentication restrictions: they must admit Revolve, or its logins cannot be tested"
            )));
        }
        roles.push(read_roles(&user)?);
    }
    if let ([first, second], [first_roles, second_roles]) = (users, &roles[..])
        && first_roles != second_roles
    {
        let different = Vec::from_iter(first_roles.symmetric_difference(second_roles).cloned()).join(", ");
        issues.push(PreflightIssue::blocking(format!(
            "`{first}` and `{second}` need the same roles, but only one has {different}"
        )));
    }
    Ok(issues)
}

pub struct AdminPrivileges(RawDocumentBuf);

impl AdminPrivileges {
    pub async fn read(session: &mut MongoSession) -> Result<Self, Fault> {
        session.run(ADMIN_DATABASE, doc! { "connectionStatus": 1, "showPrivileges": true }).await.map(Self)
    }

    pub fn can_log_out(&self) -> Result<bool, Fault> {
        self.allows("update", ADMIN_DATABASE, "system.users")
    }

    /// An empty `collection` means the database itself, which does not include its system collections.
    pub fn allows(&self, action: &str, database: &str, collection: &str) -> Result<bool, Fault> {
        let info = self.0.get_document("authInfo").map_err(malformed)?;
        for privilege in read_documents(info, "authenticatedUserPrivileges")? {
            let resource = privilege.get_document("resource").map_err(malformed)?;
            let applies = is_set(resource, "anyResource")
                || (resource.get_str("db").is_ok_and(|name| name.is_empty() || name == database)
                    && resource.get_str("collection").is_ok_and(|name| name == collection));
            if applies
                && read_strings(privilege, "actions")?.iter().any(|name| [action, "anyAction"].contains(name))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn read_roles(user: &RawDocument) -> Result<BTreeSet<String>, Fault> {
    let describe =
        |role: &RawDocument| Ok(format!("`{}` on `{}`", role.get_str("role")?, role.get_str("db")?));
    read_documents(user, "roles")?
        .into_iter()
        .map(describe)
        .collect::<bson::error::Result<_>>()
        .map_err(malformed)
}
