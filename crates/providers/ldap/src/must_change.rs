//! Handles the mark with which a directory demands a password change after an administrator has set one. A marked entry
//! can bind, but can do nothing except change its password.

use std::{collections::HashSet, time::Duration};

use ldap3::{LdapResult, Mod};
use provider_sdk::Fault;

use crate::errors::INSUFFICIENT_ACCESS;
use crate::errors::SUCCESS;
use crate::session::LdapSession;
use crate::settings::DirectoryKind;

const PWD_RESET: &[u8] = b"pwdReset";
/// 389 Directory Server responds to a password change before it marks the entry, and nothing shows when it has finished.
const LATE_MARK_DELAY: Duration = Duration::from_millis(250);

/// How one kind of directory marks an entry.
struct MustChangeMark {
    attribute: &'static str,
    value: &'static str,
    /// The value that clears it. Without one, the attribute is removed.
    cleared: Option<&'static str>,
}

const OPENLDAP: MustChangeMark = MustChangeMark { attribute: "pwdReset", value: "TRUE", cleared: None };
const DS_389: MustChangeMark =
    MustChangeMark { attribute: "passwordExpirationTime", value: "19700101000000Z", cleared: None };
const ACTIVE_DIRECTORY: MustChangeMark =
    MustChangeMark { attribute: "pwdLastSet", value: "0", cleared: Some("-1") };

/// Changes `userPassword`. Where possible, the same request keeps OpenLDAP from marking the entry: the mark would also
/// restrict the password that is still in use.
pub async fn modify_password(
    session: &mut LdapSession,
    dn: &str,
    changes: &[Mod<Vec<u8>>],
) -> Result<LdapResult, Fault> {
    if session.has_ppolicy().await? {
        let unmark = Mod::Replace(PWD_RESET.to_vec(), HashSet::new());
        let result = session.modify(dn, [changes, &[unmark]].concat()).await?;
        if result.rc == SUCCESS {
            return Ok(result);
        }
    }
    session.modify(dn, changes.to_vec()).await
}

/// The attribute that marks the entry, if it is marked.
pub async fn marking_attribute(
    session: &mut LdapSession,
    directory: DirectoryKind,
    dn: &str,
) -> Result<Option<&'static str>, Fault> {
    Ok(find_mark(session, directory, dn).await?.map(|mark| mark.attribute))
}

/// Clears the mark after a change of the password, if the entry has it.
pub async fn clear_mark(session: &mut LdapSession, directory: DirectoryKind, dn: &str) -> Result<(), Fault> {
    clear_present_mark(session, directory, dn).await?;
    if matches!(directory, DirectoryKind::OpenLdap) && session.is_389().await? {
        tokio::time::sleep(LATE_MARK_DELAY).await;
        clear_present_mark(session, directory, dn).await?;
    }
    Ok(())
}

async fn clear_present_mark(
    session: &mut LdapSession,
    directory: DirectoryKind,
    dn: &str,
) -> Result<(), Fault> {
    let Some(MustChangeMark { attribute, cleared, .. }) = find_mark(session, directory, dn).await? else {
        return Ok(());
    };
    let values = cleared.iter().map(|value| value.as_bytes().to_vec()).collect();
    let result = session.modify(dn, vec![Mod::Replace(attribute.as_bytes().to_vec(), values)]).await?;
    if result.rc == SUCCESS {
        return Ok(());
    }
    let advice =
        format!("`{dn}` must change its password before it can work: let Revolve write `{attribute}`");
    Err(session.result_fault(&result).with_advice(&advice))
}

/// Whether the administrative entry may write OpenLDAP's mark. Deleting the value `FALSE` tests that harmlessly: the
/// server checks the right before it looks for the value, and `FALSE` means the same as no value.
pub async fn may_clear_pwd_reset(session: &mut LdapSession, dn: &str) -> Result<bool, Fault> {
    let change = Mod::Delete(PWD_RESET.to_vec(), HashSet::from([b"FALSE".to_vec()]));
    Ok(session.modify(dn, vec![change]).await?.rc != INSUFFICIENT_ACCESS)
}

async fn find_mark(
    session: &mut LdapSession,
    directory: DirectoryKind,
    dn: &str,
) -> Result<Option<MustChangeMark>, Fault> {
    let mark = match directory {
        DirectoryKind::ActiveDirectory => ACTIVE_DIRECTORY,
        DirectoryKind::OpenLdap if session.is_389().await? => DS_389,
        DirectoryKind::OpenLdap => OPENLDAP,
    };
    let filter = format!("({}={})", mark.attribute, mark.value);
    Ok(session.read_entry(dn, &filter, &[mark.attribute]).await?.map(|_| mark))
}
