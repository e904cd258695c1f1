//! Read-only checks that entries can be rotated and groups granted. Reports all problems at once.

use std::collections::HashSet;

use ldap3::Mod;
use provider_sdk::{Fault, Password, PreflightIssue, shell::shell_quote};

use crate::errors::INSUFFICIENT_ACCESS;
use crate::errors::NO_SUCH_ATTRIBUTE;
use crate::errors::NO_SUCH_OBJECT;
use crate::groups;
use crate::groups::LdapGroup;
use crate::password;
use crate::session::LdapSession;
use crate::settings::DirectoryKind;
use crate::settings::LdapSettings;

/// Checks that an entry exists and that the admin may change its password.
pub async fn check_entry(
    session: &mut LdapSession,
    settings: &LdapSettings,
    dn: &str,
) -> Result<Option<PreflightIssue>, Fault> {
    let missing =
        || PreflightIssue { fix: None, ..PreflightIssue::missing(format!("there is no entry `{dn}`"), "") };
    if settings.directory == DirectoryKind::ActiveDirectory {
        // Active Directory counts removing a nonexistent password as a wrong password, so the permission is not tested.
        let entry = session.read_entry(dn, "(objectClass=*)", &["objectClass"]).await?;
        return Ok(entry.is_none().then(missing));
    }
    // Removing a value that does not exist changes nothing, but the server checks the permission first.
    let random_hash =
        password::ssha_hash(Password::generate(&types::target::SecretPolicy::default()).expose());
    let change = Mod::Delete(b"userPassword".to_vec(), HashSet::from([random_hash]));
    let result = session.modify(dn, vec![change]).await?;
    match result.rc {
        NO_SUCH_ATTRIBUTE => Ok(None),
        NO_SUCH_OBJECT => Ok(Some(missing())),
        INSUFFICIENT_ACCESS => {
            let admin = &settings.admin_user;
            let rule =
                format!("olcAccess: to attrs=userPassword by dn.exact=\"{admin}\" write by anonymous auth");
            let message =
                format!("`{admin}` may not change the password of `{dn}`; it needs a rule such as `{rule}`");
            Ok(Some(PreflightIssue { fix: None, ..PreflightIssue::missing(message, "") }))
        }
        _ => Err(session.result_fault(&result)),
    }
}

/// Checks that two alternating entries are in the same groups.
pub async fn compare_groups(
    session: &mut LdapSession,
    settings: &LdapSettings,
    [first, second]: [&str; 2],
) -> Result<Vec<PreflightIssue>, Fault> {
    let first_groups = groups::groups_of(session, settings.directory, first).await?;
    let second_groups = groups::groups_of(session, settings.directory, second).await?;
    let membership_issue = |member: &str, non_member: &str, group: &LdapGroup| {
        let message = format!(
            "alternating entries must be in the same groups: `{member}` is in `{}`, `{non_member}` is not",
            group.dn
        );
        PreflightIssue::refused(message).with_fix(join_group_command(settings, group, non_member))
    };
    let second_lacks =
        first_groups.difference(&second_groups).map(|group| membership_issue(first, second, group));
    let first_lacks =
        second_groups.difference(&first_groups).map(|group| membership_issue(second, first, group));
    Ok(second_lacks.chain(first_lacks).collect())
}

/// Returns the shell command that adds an entry to a group.
fn join_group_command(settings: &LdapSettings, group: &LdapGroup, dn: &str) -> String {
    let attribute = group.member_attribute;
    let scheme = if settings.uses_implicit_tls() { "ldaps" } else { "ldap" };
    let starttls = if settings.start_tls { " -ZZ" } else { "" };
    format!(
        r"printf 'dn: %s\nchangetype: modify\nadd: {attribute}\n{attribute}: %s\n' {} {} | ldapmodify -x{starttls} -W -H {scheme}://{} -D {}",
        shell_quote(&group.dn),
        shell_quote(dn),
        settings.network.servers[0],
        shell_quote(&settings.admin_user),
    )
}

/// Checks that a break-glass group exists and is not too privileged.
pub async fn check_break_glass_group(
    session: &mut LdapSession,
    settings: &LdapSettings,
    dn: &str,
) -> Result<Result<LdapGroup, PreflightIssue>, Fault> {
    let Some(group) = groups::read_group(session, settings.directory, dn).await? else {
        return Ok(Err(PreflightIssue {
            fix: None,
            ..PreflightIssue::missing(format!("there is no group `{dn}`"), "")
        }));
    };
    if groups::has_member(session, &group, &settings.admin_user).await? {
        return Ok(Err(PreflightIssue::refused(format!(
            "`{}` is in `{dn}`, whose members may set passwords that outlive a grant, so it is not allowed for break-glass",
            settings.admin_user
        ))));
    }
    Ok(Ok(group))
}
