//! Changes the passwords of LDAP entries and manages temporary break-glass entries.

use std::{collections::HashSet, time::Duration};

use ldap3::{LdapResult, Mod};
use provider_sdk::{Effect, Fault, Login, Password, TemporaryUser, secret::contains_name_part};
use types::{target::SecretPolicy, time::Time};

use crate::errors::CONSTRAINT_VIOLATION;
use crate::errors::ENTRY_EXISTS;
use crate::errors::NO_SUCH_ATTRIBUTE;
use crate::errors::NO_SUCH_OBJECT;
use crate::errors::SUCCESS;
use crate::errors::VALUE_EXISTS;
use crate::errors::is_history_conflict;
use crate::groups::LdapGroup;
use crate::must_change;
use crate::names;
use crate::password;
use crate::session::EntryAttributes;
use crate::session::LdapSession;
use crate::session::attribute_values;
use crate::settings::DirectoryKind;

/// Flags of `userAccountControl`.
const DISABLED: u32 = 0x2;
const NORMAL_ACCOUNT: u32 = 0x200;
/// Together, these retry a change for more than a second: see [`apply_with_history_retry`].
const MAX_HISTORY_ATTEMPTS: u32 = 6;
const HISTORY_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Sets an entry's password. If `keeps_others`, its other passwords are kept.
pub async fn install(
    session: &mut LdapSession,
    directory: DirectoryKind,
    dn: &str,
    secret: &str,
    keeps_others: bool,
) -> Result<String, Fault> {
    let result = match directory {
        DirectoryKind::OpenLdap if keeps_others => {
            let value =
                if session.wants_plaintext().await? { to_bytes(secret) } else { password::ssha_hash(secret) };
            modify_passwords(session, dn, vec![Mod::Add(to_bytes("userPassword"), single_value(value))])
                .await?
        }
        DirectoryKind::OpenLdap => {
            replace_passwords(session, dn, password::ssha_hash(secret), secret).await?
        }
        DirectoryKind::ActiveDirectory => {
            let mut changes = vec![replace_change("unicodePwd", password::encode_unicode_pwd(secret))];
            changes.extend(enable_change(session, dn, true).await?);
            let result = session.modify(dn, changes).await?;
            unlock(session, dn).await.map_err(|fault| Fault { effect: Effect::Unknown, ..fault })?;
            result
        }
    };
    match result.rc {
        SUCCESS | VALUE_EXISTS if keeps_others && !is_history_conflict(&result) => {
            Ok(format!("`{dn}` has one more password"))
        }
        SUCCESS => Ok(format!("`{dn}` has a new password")),
        NO_SUCH_OBJECT => Err(Fault::rejected(format!("there is no entry `{dn}`: create it first"))),
        CONSTRAINT_VIOLATION if directory == DirectoryKind::ActiveDirectory => {
            let advice = complexity_advice(session, dn, secret).await?;
            Err(session.result_fault(&result).with_advice(advice))
        }
        CONSTRAINT_VIOLATION if !session.is_private => Err(session.result_fault(&result).with_advice(
            "if the server rejects hashes, passwords must be sent over TLS: declare `tls: verify-full`",
        )),
        CONSTRAINT_VIOLATION if keeps_others => Err(session.result_fault(&result).with_advice(
            "if the server rejects hashes, an entry can have only one password: use `alternating-users`",
        )),
        _ => Err(session.result_fault(&result)),
    }
}

/// Infers why a password was rejected, because Active Directory does not say which rule it breaks.
async fn complexity_advice(session: &mut LdapSession, dn: &str, secret: &str) -> Result<&'static str, Fault> {
    const NAMES: [&str; 2] = ["sAMAccountName", "displayName"];
    let entry = session.read_entry(dn, "(objectClass=*)", &NAMES).await?;
    let mut names =
        entry.iter().flat_map(|entry| NAMES.iter().flat_map(move |name| attribute_values(entry, name)));
    Ok(match names.any(|name| contains_name_part(secret, name)) {
        true => {
            "the new password happens to contain a part of the account's name: abort the rotation and start another"
        }
        false => "`secrets` of the target sets the length and the characters of passwords",
    })
}

/// Removes the old password from an entry that keeps a new one. Returns `None` if the entry does not have it in the
/// form that Revolve stores.
pub async fn remove_password(
    session: &mut LdapSession,
    directory: DirectoryKind,
    dn: &str,
    [old, new]: [&str; 2],
) -> Result<Option<String>, Fault> {
    if directory == DirectoryKind::ActiveDirectory {
        return invalidate_previous_password(session, dn, new).await.map(Some);
    }
    let is_plaintext = session.wants_plaintext().await?;
    let old = if is_plaintext { to_bytes(old) } else { password::ssha_hash(old) };
    let result =
        modify_passwords(session, dn, vec![Mod::Delete(to_bytes("userPassword"), single_value(old))]).await?;
    match result.rc {
        SUCCESS => Ok(Some(format!("`{dn}` no longer has the old password"))),
        NO_SUCH_OBJECT => Ok(Some(format!("there is no entry `{dn}`"))),
        // A server that hashes passwords itself compares the password with every value, whoever stored it.
        NO_SUCH_ATTRIBUTE if is_plaintext => Ok(Some(format!("`{dn}` no longer has this password"))),
        NO_SUCH_ATTRIBUTE => Ok(None),
        _ => Err(session.result_fault(&result)),
    }
}

/// Whether the entry's passwords are readable and all match `new`.
pub async fn has_only_password(session: &mut LdapSession, dn: &str, new: &str) -> Result<bool, Fault> {
    let stored = read_password_values(session, dn).await?;
    Ok(!stored.is_empty()
        && stored.iter().all(|value| password::matches_stored_value(value, new) == Some(true)))
}

/// Removes an old password that still works and was not stored by Revolve. Deletes the value that matches it, or else
/// all values with an unknown scheme. If the values are not readable, replaces them with the new password.
pub async fn remove_foreign_password(
    session: &mut LdapSession,
    dn: &str,
    [old, new]: [&str; 2],
) -> Result<String, Fault> {
    let stored = read_password_values(session, dn).await?;
    // `None` selects the values with an unknown scheme.
    let values_where = |secret: &str, is_match: Option<bool>| -> HashSet<Vec<u8>> {
        let found = stored.iter().filter(|value| password::matches_stored_value(value, secret) == is_match);
        found.map(|value| to_bytes(value)).collect()
    };
    let matching = values_where(old, Some(true));
    let to_delete = if matching.is_empty() { values_where(old, None) } else { matching };
    let keeps_new_password = !values_where(new, Some(true)).is_subset(&to_delete);
    let (changes, note) = match to_delete.len() {
        1 if keeps_new_password => {
            (Mod::Delete(to_bytes("userPassword"), to_delete), "no longer has the old password".to_owned())
        }
        count if count > 0 && keeps_new_password => (
            Mod::Delete(to_bytes("userPassword"), to_delete),
            format!("had {count} passwords removed, because they could not be told apart"),
        ),
        _ => (
            replace_change("userPassword", password::ssha_hash(new)),
            "has only its newer password".to_owned(),
        ),
    };
    let result = modify_passwords(session, dn, vec![changes]).await?;
    check_result(session, &result, &[NO_SUCH_ATTRIBUTE, NO_SUCH_OBJECT])?;
    Ok(format!("`{dn}` {note}"))
}

/// Returns the values of `userPassword`. Empty if they may not be read.
pub async fn read_password_values(session: &mut LdapSession, dn: &str) -> Result<Vec<String>, Fault> {
    let entry = session.read_entry(dn, "(objectClass=*)", &["userPassword"]).await?;
    Ok(entry.map(|entry| attribute_values(&entry, "userPassword").to_vec()).unwrap_or_default())
}

/// Active Directory accepts the previous password for another hour (`OldPasswordAllowedPeriod`). Setting a random one
/// and then the new one again pushes it out.
async fn invalidate_previous_password(
    session: &mut LdapSession,
    dn: &str,
    new: &str,
) -> Result<String, Fault> {
    reset_password(session, dn, random_password().expose()).await?;
    reset_password(session, dn, new).await?;
    Ok(format!("`{dn}` has only its newer password"))
}

/// Sets a password in Active Directory, without enabling or unlocking the account.
pub async fn reset_password(session: &mut LdapSession, dn: &str, secret: &str) -> Result<(), Fault> {
    let change = replace_change("unicodePwd", password::encode_unicode_pwd(secret));
    let result = session.modify(dn, vec![change]).await?;
    check_result(session, &result, &[NO_SUCH_OBJECT])
}

/// Leaves an entry without any password that works.
pub async fn retire(session: &mut LdapSession, directory: DirectoryKind, dn: &str) -> Result<String, Fault> {
    let random = random_password();
    let result = match directory {
        DirectoryKind::OpenLdap => {
            replace_passwords(session, dn, password::unusable_hash(), random.expose()).await?
        }
        DirectoryKind::ActiveDirectory => {
            let mut changes =
                vec![replace_change("unicodePwd", password::encode_unicode_pwd(random.expose()))];
            changes.extend(enable_change(session, dn, false).await?);
            let result = session.modify(dn, changes).await?;
            unlock(session, dn).await.map_err(|fault| Fault { effect: Effect::Unknown, ..fault })?;
            result
        }
    };
    match result.rc {
        SUCCESS => Ok(format!("`{dn}` has no password any more")),
        NO_SUCH_OBJECT => Ok(format!("there is no entry `{dn}`")),
        _ => Err(session.result_fault(&result)),
    }
}

/// Whether an entry differs from what [`retire`] leaves. `None` if its passwords cannot be read.
pub async fn is_enabled(
    session: &mut LdapSession,
    directory: DirectoryKind,
    dn: &str,
) -> Result<Option<bool>, Fault> {
    if directory == DirectoryKind::ActiveDirectory {
        return Ok(read_account_flags(session, dn).await?.map(|flags| flags & DISABLED == 0));
    }
    let values = read_password_values(session, dn).await?;
    Ok((!values.is_empty())
        .then(|| values.iter().any(|value| *value.as_bytes() != password::unusable_hash())))
}

fn random_password() -> Password {
    Password::generate(&SecretPolicy::default())
}

/// Replaces all passwords of an entry with one. Takes both its hash and its plaintext, because some policies reject
/// hashes.
async fn replace_passwords(
    session: &mut LdapSession,
    dn: &str,
    hash: Vec<u8>,
    secret: &str,
) -> Result<LdapResult, Fault> {
    if session.wants_plaintext().await? {
        return modify_passwords(session, dn, vec![replace_change("userPassword", to_bytes(secret))]).await;
    }
    let result = modify_passwords(session, dn, vec![replace_change("userPassword", hash)]).await?;
    if result.rc != CONSTRAINT_VIOLATION || !session.is_private {
        return Ok(result);
    }
    apply_with_history_retry(session, dn, PasswordChange::ExtendedOperation(secret)).await
}

/// Changes passwords. If the current one is too young to change, sets `pwdReset`, which lifts that limit, and retries.
async fn modify_passwords(
    session: &mut LdapSession,
    dn: &str,
    changes: Vec<Mod<Vec<u8>>>,
) -> Result<LdapResult, Fault> {
    let result = apply_with_history_retry(session, dn, PasswordChange::Modify(&changes)).await?;
    // All violations of the password policy share one result code, so only the server's text tells them apart.
    if result.rc != CONSTRAINT_VIOLATION || !result.text.contains("too young") {
        return Ok(result);
    }
    let marked = session.modify(dn, vec![replace_change("pwdReset", to_bytes("TRUE"))]).await?;
    if marked.rc != SUCCESS {
        return Ok(result);
    }
    apply_with_history_retry(session, dn, PasswordChange::Modify(&changes)).await
}

enum PasswordChange<'a> {
    Modify(&'a [Mod<Vec<u8>>]),
    ExtendedOperation(&'a str),
}

/// OpenLDAP timestamps its password history to the second and rejects two changes within one, so this retries briefly.
async fn apply_with_history_retry(
    session: &mut LdapSession,
    dn: &str,
    change: PasswordChange<'_>,
) -> Result<LdapResult, Fault> {
    let mut attempts = 0;
    loop {
        let result = match change {
            PasswordChange::Modify(changes) => must_change::modify_password(session, dn, changes).await?,
            PasswordChange::ExtendedOperation(secret) => session.set_password(dn, secret).await?,
        };
        attempts += 1;
        if !is_history_conflict(&result) || attempts == MAX_HISTORY_ATTEMPTS {
            return Ok(result);
        }
        tokio::time::sleep(HISTORY_RETRY_INTERVAL).await;
    }
}

/// Clears the lockout that Active Directory sets after wrong passwords. Setting a new password does not clear it.
async fn unlock(session: &mut LdapSession, dn: &str) -> Result<(), Fault> {
    let locked = session.read_entry(dn, "(lockoutTime>=1)", &["lockoutTime"]).await?;
    if locked.is_none() {
        return Ok(());
    }
    let result = session.modify(dn, vec![replace_change("lockoutTime", to_bytes("0"))]).await?;
    check_result(session, &result, &[NO_SUCH_OBJECT])
}

/// Creates a temporary entry if it does not exist. Its password is set afterwards, as for any other entry.
pub async fn add_temporary(
    session: &mut LdapSession,
    directory: DirectoryKind,
    dn: &str,
    temporary: &TemporaryUser,
) -> Result<(), Fault> {
    let attributes = match directory {
        DirectoryKind::OpenLdap => person_attributes(&temporary.login),
        DirectoryKind::ActiveDirectory => ad_user_attributes(dn, &temporary.login, temporary.valid_until),
    };
    let result = session.add(dn, attributes).await?;
    check_result(session, &result, &[ENTRY_EXISTS])
}

/// Adds a temporary entry to the break-glass group.
pub async fn join_group(
    session: &mut LdapSession,
    directory: DirectoryKind,
    dn: &str,
    temporary: &TemporaryUser,
    group: &LdapGroup,
) -> Result<String, Fault> {
    let member = Mod::Add(to_bytes(group.member_attribute), single_value(to_bytes(dn)));
    let result = session.modify(&group.dn, vec![member]).await?;
    check_result(session, &result, &[VALUE_EXISTS, ENTRY_EXISTS])?;
    let expiry_note = match directory {
        DirectoryKind::OpenLdap => "until Revolve removes it".to_owned(),
        DirectoryKind::ActiveDirectory => format!("until {}", temporary.valid_until),
    };
    Ok(format!("`{dn}` is a member of `{}` {expiry_note}", group.dn))
}

/// Deletes a temporary entry. Removes its group membership first, unless the directory does that itself.
pub async fn remove_temporary(
    session: &mut LdapSession,
    dn: &str,
    group: Option<&LdapGroup>,
) -> Result<String, Fault> {
    if let Some(group) = group.filter(|group| !group.is_maintained_by_server) {
        let member = Mod::Delete(to_bytes(group.member_attribute), single_value(to_bytes(dn)));
        let result = session.modify(&group.dn, vec![member]).await?;
        check_result(session, &result, &[NO_SUCH_ATTRIBUTE, NO_SUCH_OBJECT])?;
    }
    let result = session.delete(dn).await?;
    check_result(session, &result, &[NO_SUCH_OBJECT])?;
    Ok(if result.rc == SUCCESS { format!("`{dn}` is removed") } else { format!("there is no entry `{dn}`") })
}

fn check_result(session: &LdapSession, result: &LdapResult, ignored_codes: &[u32]) -> Result<(), Fault> {
    match result.rc {
        SUCCESS => Ok(()),
        code if ignored_codes.contains(&code) => Ok(()),
        _ => Err(session.result_fault(result)),
    }
}

/// The change that enables or disables an Active Directory account, if one is needed.
async fn enable_change(
    session: &mut LdapSession,
    dn: &str,
    enable: bool,
) -> Result<Option<Mod<Vec<u8>>>, Fault> {
    let flags = read_account_flags(session, dn).await?;
    let Some(flags) = flags.filter(|flags| (flags & DISABLED == 0) != enable) else { return Ok(None) };
    Ok(Some(replace_change("userAccountControl", to_bytes(&(flags ^ DISABLED).to_string()))))
}

async fn read_account_flags(session: &mut LdapSession, dn: &str) -> Result<Option<u32>, Fault> {
    let entry = session.read_entry(dn, "(objectClass=*)", &["userAccountControl"]).await?;
    Ok(entry.and_then(|entry| entry.attrs.get("userAccountControl")?.first()?.parse::<u32>().ok()))
}

fn person_attributes(login: &Login) -> EntryAttributes {
    let name = &login.principal;
    vec![
        (to_bytes("objectClass"), single_value(to_bytes("inetOrgPerson"))),
        (to_bytes("uid"), single_value(to_bytes(name))),
        (to_bytes("cn"), single_value(to_bytes(name))),
        (to_bytes("sn"), single_value(to_bytes(name))),
    ]
}

/// The name is too long for `sAMAccountName`, so the user logs in as `name@domain`.
fn ad_user_attributes(dn: &str, login: &Login, valid_until: Time) -> EntryAttributes {
    let name = &login.principal;
    vec![
        (to_bytes("objectClass"), single_value(to_bytes("user"))),
        (to_bytes("cn"), single_value(to_bytes(name))),
        (to_bytes("userPrincipalName"), single_value(to_bytes(&format!("{name}@{}", names::dns_domain(dn))))),
        (to_bytes("unicodePwd"), single_value(password::encode_unicode_pwd(login.password()))),
        (to_bytes("userAccountControl"), single_value(to_bytes(&NORMAL_ACCOUNT.to_string()))),
        (to_bytes("accountExpires"), single_value(to_bytes(&password::to_windows_time(valid_until)))),
    ]
}

fn replace_change(attribute: &str, value: Vec<u8>) -> Mod<Vec<u8>> {
    Mod::Replace(to_bytes(attribute), single_value(value))
}

fn to_bytes(text: &str) -> Vec<u8> {
    text.as_bytes().to_vec()
}

fn single_value(value: Vec<u8>) -> HashSet<Vec<u8>> {
    HashSet::from([value])
}
