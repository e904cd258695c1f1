//! Changes the passwords of LDAP entries and manages temporary break-glass entries.

use std::{collections::HashSet, time::Duration};

use ldap3::{LdapResult, Mod};
use model::{resource::target::SecretPolicy, time::Time};
use provider_sdk::{Fault, Login, Password, TemporaryUser, secret::contains_name_part};

use crate::{
    answer::{CONSTRAINT_VIOLATION, ENTRY_EXISTS, NO_SUCH_ATTRIBUTE, NO_SUCH_OBJECT, SUCCESS, VALUE_EXISTS},
    groups::Group,
    must_change, names, password,
    session::{Attributes, Session, values},
    settings::Directory,
};

/// Flags of `userAccountControl`.
const DISABLED: u32 = 0x2;
const NORMAL_ACCOUNT: u32 = 0x200;
const TRIES_WITHIN_A_SECOND: u32 = 6;

/// Sets an entry's password. If `is_added`, its other passwords are kept.
pub async fn install(
    session: &mut Session,
    directory: Directory,
    dn: &str,
    secret: &str,
    is_added: bool,
) -> Result<String, Fault> {
    let result = match directory {
        Directory::OpenLdap if is_added => {
            let value = if session.takes_clear().await? { text(secret) } else { password::hashed(secret) };
            change(session, dn, vec![Mod::Add(text("userPassword"), one(value))]).await?
        }
        Directory::OpenLdap => replace(session, dn, password::hashed(secret), secret).await?,
        Directory::ActiveDirectory => {
            let mut changes = vec![replaced("unicodePwd", password::quoted(secret))];
            changes.extend(enabled(session, dn, true).await?);
            let result = session.modify(dn, changes).await?;
            unlock(session, dn).await?;
            result
        }
    };
    match result.rc {
        SUCCESS | VALUE_EXISTS if is_added => Ok(format!("`{dn}` has one more password")),
        SUCCESS => Ok(format!("`{dn}` has a new password")),
        NO_SUCH_OBJECT => Err(Fault::rejected(format!("there is no entry `{dn}`: create it first"))),
        CONSTRAINT_VIOLATION if directory == Directory::ActiveDirectory => {
            let advice = complexity_advice(session, dn, secret).await?;
            Err(session.refused(&result).advised(advice))
        }
        CONSTRAINT_VIOLATION if !session.is_private => Err(session.refused(&result).advised(
            "if the server rejects hashes, passwords must be sent over TLS: declare `tls: verify-full`",
        )),
        CONSTRAINT_VIOLATION if is_added => Err(session.refused(&result).advised(
            "if the server rejects hashes, an entry can have only one password: use `alternating-users`",
        )),
        _ => Err(session.refused(&result)),
    }
}

/// Active Directory does not say which rule a password breaks.
async fn complexity_advice(session: &mut Session, dn: &str, secret: &str) -> Result<&'static str, Fault> {
    const NAMES: [&str; 2] = ["sAMAccountName", "displayName"];
    let entry = session.entry(dn, "(objectClass=*)", &NAMES).await?;
    let mut names = entry.iter().flat_map(|entry| NAMES.iter().flat_map(move |name| values(entry, name)));
    Ok(match names.any(|name| contains_name_part(secret, name)) {
        true => {
            "the new password happens to contain a part of the account's name: abort the rotation and start another"
        }
        false => "`secrets` of the target sets the length and the characters of passwords",
    })
}

/// Removes the old password from an entry that keeps a new one. Returns `None` if the entry does not have it in the
/// form that Revolve stores.
pub async fn retire_value(
    session: &mut Session,
    directory: Directory,
    dn: &str,
    [old, new]: [&str; 2],
) -> Result<Option<String>, Fault> {
    if directory == Directory::ActiveDirectory {
        return forget_previous(session, dn, new).await.map(Some);
    }
    let is_clear = session.takes_clear().await?;
    let old = if is_clear { text(old) } else { password::hashed(old) };
    let result = change(session, dn, vec![Mod::Delete(text("userPassword"), one(old))]).await?;
    match result.rc {
        SUCCESS => Ok(Some(format!("`{dn}` no longer has the old password"))),
        NO_SUCH_OBJECT => Ok(Some(format!("there is no entry `{dn}`"))),
        // A server that hashes passwords itself compares the password with every value, whoever stored it.
        NO_SUCH_ATTRIBUTE if is_clear => Ok(Some(format!("`{dn}` no longer has this password"))),
        NO_SUCH_ATTRIBUTE => Ok(None),
        _ => Err(session.refused(&result)),
    }
}

/// Whether the entry's passwords are readable and all match `new`.
pub async fn has_alone(session: &mut Session, dn: &str, new: &str) -> Result<bool, Fault> {
    let stored = stored(session, dn).await?;
    Ok(!stored.is_empty() && stored.iter().all(|value| password::is_value_of(value, new) == Some(true)))
}

/// Removes an old password that still works and was not stored by Revolve. Deletes the value that matches it, or else
/// all values with an unknown scheme. If the values are not readable, replaces them with the new password.
pub async fn retire_foreign(session: &mut Session, dn: &str, [old, new]: [&str; 2]) -> Result<String, Fault> {
    let stored = stored(session, dn).await?;
    let values_where = |secret: &str, is_match: Option<bool>| -> HashSet<Vec<u8>> {
        let found = stored.iter().filter(|value| password::is_value_of(value, secret) == is_match);
        found.map(|value| text(value)).collect()
    };
    let matching = values_where(old, Some(true));
    let to_delete = if matching.is_empty() { values_where(old, None) } else { matching };
    let is_safe = !values_where(new, Some(true)).is_subset(&to_delete);
    let (changes, note) = match to_delete.len() {
        1 if is_safe => {
            (Mod::Delete(text("userPassword"), to_delete), "no longer has the old password".to_owned())
        }
        many if many > 0 && is_safe => (
            Mod::Delete(text("userPassword"), to_delete),
            format!("had {many} passwords removed, because they could not be told apart"),
        ),
        _ => (replaced("userPassword", password::hashed(new)), "has only its newer password".to_owned()),
    };
    let result = change(session, dn, vec![changes]).await?;
    passed(session, &result, &[NO_SUCH_ATTRIBUTE, NO_SUCH_OBJECT])?;
    Ok(format!("`{dn}` {note}"))
}

/// Returns the values of `userPassword`. Empty if they may not be read.
pub async fn stored(session: &mut Session, dn: &str) -> Result<Vec<String>, Fault> {
    let entry = session.entry(dn, "(objectClass=*)", &["userPassword"]).await?;
    Ok(entry.map(|entry| values(&entry, "userPassword").to_vec()).unwrap_or_default())
}

/// Active Directory accepts the previous password for another hour (`OldPasswordAllowedPeriod`). Setting a random one
/// and then the new one again pushes it out.
async fn forget_previous(session: &mut Session, dn: &str, new: &str) -> Result<String, Fault> {
    for secret in [nobodys().expose(), new] {
        let result = session.modify(dn, vec![replaced("unicodePwd", password::quoted(secret))]).await?;
        passed(session, &result, &[NO_SUCH_OBJECT])?;
    }
    Ok(format!("`{dn}` has only its newer password"))
}

/// Leaves an entry without any password that works.
pub async fn retire(session: &mut Session, directory: Directory, dn: &str) -> Result<String, Fault> {
    let random = nobodys();
    let result = match directory {
        Directory::OpenLdap => replace(session, dn, password::unusable(), random.expose()).await?,
        Directory::ActiveDirectory => {
            let mut changes = vec![replaced("unicodePwd", password::quoted(random.expose()))];
            changes.extend(enabled(session, dn, false).await?);
            let result = session.modify(dn, changes).await?;
            unlock(session, dn).await?;
            result
        }
    };
    match result.rc {
        SUCCESS => Ok(format!("`{dn}` has no password any more")),
        NO_SUCH_OBJECT => Ok(format!("there is no entry `{dn}`")),
        _ => Err(session.refused(&result)),
    }
}

fn nobodys() -> Password {
    Password::generate(&SecretPolicy::default())
}

/// Replaces all passwords of an entry with one. Takes both its hash and its plaintext, because some policies reject
/// hashes.
async fn replace(session: &mut Session, dn: &str, hash: Vec<u8>, secret: &str) -> Result<LdapResult, Fault> {
    if session.takes_clear().await? {
        return change(session, dn, vec![replaced("userPassword", text(secret))]).await;
    }
    let result = change(session, dn, vec![replaced("userPassword", hash)]).await?;
    if result.rc != CONSTRAINT_VIOLATION || !session.is_private {
        return Ok(result);
    }
    until_noted(session, dn, Change::Password(secret)).await
}

/// Changes passwords. If the current one is too young to change, sets `pwdReset`, which lifts that limit, and retries.
async fn change(session: &mut Session, dn: &str, changes: Vec<Mod<Vec<u8>>>) -> Result<LdapResult, Fault> {
    let result = until_noted(session, dn, Change::Entry(&changes)).await?;
    if result.rc != CONSTRAINT_VIOLATION || !result.text.contains("too young") {
        return Ok(result);
    }
    let marked = session.modify(dn, vec![replaced("pwdReset", text("TRUE"))]).await?;
    if marked.rc != SUCCESS {
        return Ok(result);
    }
    until_noted(session, dn, Change::Entry(&changes)).await
}

enum Change<'a> {
    Entry(&'a [Mod<Vec<u8>>]),
    Password(&'a str),
}

/// OpenLDAP timestamps its password history to the second and rejects two changes within one, so this retries briefly.
async fn until_noted(session: &mut Session, dn: &str, change: Change<'_>) -> Result<LdapResult, Fault> {
    let mut tries = 0;
    loop {
        let result = match change {
            Change::Entry(changes) => must_change::modify_password(session, dn, changes).await?,
            Change::Password(secret) => session.set_password(dn, secret).await?,
        };
        tries += 1;
        let is_too_soon = result.rc == VALUE_EXISTS && result.text.contains("pwdHistory");
        if !is_too_soon || tries == TRIES_WITHIN_A_SECOND {
            return Ok(result);
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

/// Clears the lockout that Active Directory sets after wrong passwords. Setting a new password does not clear it.
async fn unlock(session: &mut Session, dn: &str) -> Result<(), Fault> {
    let locked = session.entry(dn, "(lockoutTime>=1)", &["lockoutTime"]).await?;
    if locked.is_none() {
        return Ok(());
    }
    let result = session.modify(dn, vec![replaced("lockoutTime", text("0"))]).await?;
    passed(session, &result, &[NO_SUCH_OBJECT])
}

/// Creates a temporary entry if it does not exist. Its password is set afterwards, as for any other entry.
pub async fn add_temporary(
    session: &mut Session,
    directory: Directory,
    dn: &str,
    temporary: &TemporaryUser,
) -> Result<(), Fault> {
    let attributes = match directory {
        Directory::OpenLdap => person(&temporary.login),
        Directory::ActiveDirectory => user(dn, &temporary.login, temporary.valid_until),
    };
    let result = session.add(dn, attributes).await?;
    passed(session, &result, &[ENTRY_EXISTS])
}

/// Adds a temporary entry to the break-glass group.
pub async fn join(
    session: &mut Session,
    directory: Directory,
    dn: &str,
    temporary: &TemporaryUser,
    group: &Group,
) -> Result<String, Fault> {
    let member = Mod::Add(text(group.attribute), one(text(dn)));
    let result = session.modify(&group.dn, vec![member]).await?;
    passed(session, &result, &[VALUE_EXISTS, ENTRY_EXISTS])?;
    let end = match directory {
        Directory::OpenLdap => "until Revolve removes it".to_owned(),
        Directory::ActiveDirectory => format!("until {}", temporary.valid_until),
    };
    Ok(format!("`{dn}` is a member of `{}` {end}", group.dn))
}

/// Deletes a temporary entry. Removes its group membership first, unless the directory does that itself.
pub async fn remove(session: &mut Session, dn: &str, group: Option<&Group>) -> Result<String, Fault> {
    if let Some(group) = group.filter(|group| !group.is_kept_by_server) {
        let member = Mod::Delete(text(group.attribute), one(text(dn)));
        let result = session.modify(&group.dn, vec![member]).await?;
        passed(session, &result, &[NO_SUCH_ATTRIBUTE, NO_SUCH_OBJECT])?;
    }
    let result = session.delete(dn).await?;
    passed(session, &result, &[NO_SUCH_OBJECT])?;
    Ok(format!("`{dn}` is removed"))
}

fn passed(session: &Session, result: &LdapResult, ignored_codes: &[u32]) -> Result<(), Fault> {
    match result.rc {
        SUCCESS => Ok(()),
        code if ignored_codes.contains(&code) => Ok(()),
        _ => Err(session.refused(result)),
    }
}

/// The change that enables or disables an Active Directory account, if one is needed.
async fn enabled(session: &mut Session, dn: &str, enable: bool) -> Result<Option<Mod<Vec<u8>>>, Fault> {
    let entry = session.entry(dn, "(objectClass=*)", &["userAccountControl"]).await?;
    let flags = entry.and_then(|it| it.attrs.get("userAccountControl")?.first()?.parse::<u32>().ok());
    let Some(flags) = flags.filter(|flags| (flags & DISABLED == 0) != enable) else { return Ok(None) };
    Ok(Some(replaced("userAccountControl", text(&(flags ^ DISABLED).to_string()))))
}

fn person(login: &Login) -> Attributes {
    let name = &login.principal;
    vec![
        (text("objectClass"), one(text("inetOrgPerson"))),
        (text("uid"), one(text(name))),
        (text("cn"), one(text(name))),
        (text("sn"), one(text(name))),
    ]
}

/// The name is too long for `sAMAccountName`, so the user logs in as `name@domain`.
fn user(dn: &str, login: &Login, valid_until: Time) -> Attributes {
    let name = &login.principal;
    vec![
        (text("objectClass"), one(text("user"))),
        (text("cn"), one(text(name))),
        (text("userPrincipalName"), one(text(&format!("{name}@{}", names::domain(dn))))),
        (text("unicodePwd"), one(password::quoted(login.password()))),
        (text("userAccountControl"), one(text(&NORMAL_ACCOUNT.to_string()))),
        (text("accountExpires"), one(text(&password::windows_time(valid_until)))),
    ]
}

fn replaced(attribute: &str, value: Vec<u8>) -> Mod<Vec<u8>> {
    Mod::Replace(text(attribute), one(value))
}

fn text(text: &str) -> Vec<u8> {
    text.as_bytes().to_vec()
}

fn one(value: Vec<u8>) -> HashSet<Vec<u8>> {
    HashSet::from([value])
}
