//! Decides whether a new credential may take over its login and its value, once the target has been asked about them.

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD},
};
use model::{
    State,
    access::scope::{ChangeScope, TargetUse},
    command::{Command, PutCredential},
    features::leaks::fingerprint::EndedValue,
    refusal::Code,
    sealed::associated,
};
use provider_sdk::{Material, ValueOrigin, target};
use secrecy::{ExposeSecret as _, SecretString};
use sha2::{Digest as _, Sha256};

use super::{
    PlannedChange,
    notes::ChangeNotes,
    route_check::{Operator, can_test_values},
};
use crate::{error::CallError, service::call::ApiCall, task::certificates::leaf_certificate};

/// Refuses a revoked value before any target sees it. Returns for each change the name under which its value was
/// retired, if it was.
pub(super) fn check_not_revoked(
    call: &ApiCall,
    state: &State,
    planned: &[(PlannedChange, Command)],
) -> Result<Vec<Option<String>>, CallError> {
    let values = planned.iter().map(|(_, command)| {
        if let Command::PutCredential(put) = command { Some(&put.adopt.as_ref()?.sealed) } else { None }
    });
    let retired =
        planned.iter().zip(state.find_ended_values(values)).map(|((change, _), ended)| match ended {
            Some(EndedValue::Revoked(name)) => {
                Err(ended_value_error(call, change, &format!("`{name}`, which was revoked")))
            }
            Some(EndedValue::Held(name, hold)) => {
                call.record_object(change.kind.as_str(), &change.name);
                let message = format!(
                    "{}: the password or key to adopt is the value of `{name}`, which is on hold: if it is safe to \
                     use, first run `revolve revocation lift {hold} --reason REASON`; otherwise change it at the \
                     target and in the application",
                    change.position
                );
                Err(CallError::refused(Code::InvalidRequest, message))
            }
            Some(EndedValue::Retired(name)) => Ok(Some(name)),
            None => Ok(None),
        });
    retired.collect()
}

/// Checks what depends on the test logins, and adds a note about each weak value.
pub(super) fn check(
    call: &ApiCall,
    operator: Option<&Operator<'_>>,
    [before, after]: [&State; 2],
    planned: &[(PlannedChange, Command)],
    retired: Vec<Option<String>>,
    notes: &mut [ChangeNotes],
) -> Result<(), CallError> {
    for (((change, command), retired), notes) in planned.iter().zip(retired).zip(notes) {
        let Command::PutCredential(put) = command else { continue };
        let denied = |message: String| {
            call.record_object(change.kind.as_str(), &change.name);
            CallError::refused(Code::PermissionDenied, message)
        };
        if let Some(reason) = login_takeover_reason(call, [before, after], change, put) {
            return Err(denied(reason));
        }
        check_account_not_shared(call, [before, after], put)?;
        let Some((adopt, credential)) = put.adopt.as_ref().zip(after.credentials().get(&put.name)) else {
            continue;
        };
        let can_test = can_test_values(after, credential);
        let is_in_use = can_test && change.verified_username.is_some();
        // A retired value may be adopted where it still works: several logins may have shared it, and need a rotation too.
        if !is_in_use && let Some(name) = retired {
            return Err(ended_value_error(call, change, &format!("`{name}`, which has ended")));
        }
        if can_test
            && !is_in_use
            && operator.is_some_and(|caller| !caller.controls_credential(after, credential))
        {
            return Err(denied(format!(
                "target `{}` has not confirmed the `adoptPassword` of credential `{}`, and an aborted rotation would \
                 install that value there: try again when the target responds, or an admin has to declare it",
                put.target, put.name
            )));
        }
        let has_own_key_id =
            after.has_key_ring(credential) && !put.strategy.usernames().contains(&&*adopt.username);
        if has_own_key_id {
            if let Some(key) = before.revoked_keys().find(|key| key.principal == adopt.username) {
                return Err(ended_value_error(
                    call,
                    change,
                    &format!("`{}@{}`, which was revoked", key.credential, key.number),
                ));
            }
            let others = after.credentials_at(&put.target).into_iter().filter(|other| **other != put.name);
            let mut keys =
                others.flat_map(|other| after.versions_of(other)).filter(|key| key.state.is_live());
            notes.extend(keys.find(|key| key.principal == adopt.username).map(|key| {
                format!(
                    "`{}@{}` has the key id `{}` too: give each imported key a target of its own",
                    key.credential, key.number, key.principal
                )
            }));
        }
        let value =
            call.context.keys.open(before, &adopt.sealed, &associated::version(&put.name, adopt.version))?;
        check_key_not_shared(call, after, put, &adopt.username, &value)?;
        let material = Material::from_text(value);
        if let Some(origin) = find_ended_ssh_key(before, &material) {
            return Err(ended_value_error(call, change, &origin));
        }
        let kind = after.targets().get(&put.target).and_then(|target| target::kind_of(target).ok());
        let weakness = kind.and_then(|kind| kind.weakness(&material));
        notes.extend(
            weakness.map(|weakness| format!("the adopted value is weak, because {weakness}: rotate it soon")),
        );
    }
    Ok(())
}

/// Refuses a new account that another credential has under another spelling. The state compares only exact names.
fn check_account_not_shared(
    call: &ApiCall,
    [before, after]: [&State; 2],
    put: &PutCredential,
) -> Result<(), CallError> {
    let Some(target) = after.targets().get(&put.target) else { return Ok(()) };
    let is_stored = before
        .credentials()
        .get(&put.name)
        .is_some_and(|it| it.target == put.target && it.strategy == put.strategy);
    if is_stored || !call.context.tools.key_rules(target).account_ignores_case {
        return Ok(());
    }
    let (server, accounts) = (target.server_key(), put.strategy.usernames());
    for other in after.credentials().values().filter(|other| other.name != put.name) {
        let mut names = other.strategy.usernames().into_iter();
        if let Some(name) = names.find(|name| accounts.iter().any(|it| it.eq_ignore_ascii_case(name)))
            && after.targets().get(&other.target).is_some_and(|it| it.server_key() == server)
        {
            call.record_object("credential", put.name.as_str());
            let message = format!(
                "credential `{}`: the server ignores the case of names, and `{name}` belongs to credential `{}`",
                put.name, other.name
            );
            return Err(CallError::refused(Code::TakenByAnother, message));
        }
    }
    Ok(())
}

/// Refuses a key that another credential holds, because a rotation of either one would delete it for both. It
/// searches all targets, because different targets may lead to the same service.
fn check_key_not_shared(
    call: &ApiCall,
    state: &State,
    put: &PutCredential,
    principal: &str,
    value: &SecretString,
) -> Result<(), CallError> {
    let has_unique_values = state
        .targets()
        .get(&put.target)
        .is_some_and(|target| call.context.tools.key_rules(target).has_unique_values);
    let is_certificate = state.targets().get(&put.target).is_some_and(|it| it.profile().is_certificate);
    if !has_unique_values && !is_certificate {
        return Ok(());
    }
    // The key's id may follow an account name. Comparing it first avoids decrypting every version.
    let id = principal.rsplit('/').next();
    let others =
        state.versions().values().filter(|other| other.credential != put.name && other.state.is_live());
    let leaf = leaf_certificate(&Material::from_text(value.clone())).filter(|_| is_certificate);
    for other in others.filter(|other| other.principal.rsplit('/').next() == id) {
        let Some(sealed) = &other.sealed else { continue };
        let held =
            call.context.keys.open(state, sealed, &associated::version(&other.credential, other.number))?;
        if held.expose_secret() == value.expose_secret()
            || (leaf.is_some() && leaf == leaf_certificate(&Material::from_text(held.clone())))
        {
            call.record_object("credential", put.name.as_str());
            let (noun, verb) = if is_certificate { ("certificate", "revoke") } else { ("key", "delete") };
            let message = format!(
                "credential `{}`: credential `{}` holds the same {noun}, and would {verb} it in a rotation: let both \
                 applications use one credential, or create a second {noun} at the service",
                put.name, other.credential
            );
            return Err(CallError::refused(Code::TakenByAnother, message));
        }
    }
    Ok(())
}

/// Recognizes an ended SSH key in a signing key by its public half. An SSH key that an earlier release stored has a
/// fingerprint only of its text, which a conversion changes.
fn find_ended_ssh_key(state: &State, material: &Material) -> Option<String> {
    let fingerprint = ssh_fingerprint(material.get("jwk"))?;
    let mut ended = state.versions().values().filter(|version| version.revoked_revision.is_some());
    let key = ended.find(|version| version.listed_as().is_some_and(|name| name.ends_with(&fingerprint)))?;
    Some(format!("`{}@{}`, which has ended", key.credential, key.number))
}

/// The fingerprint that OpenSSH gives the RSA key of a JWK (RFC 4253, section 6.6).
fn ssh_fingerprint(jwk: &str) -> Option<String> {
    let jwk: serde_json::Value = serde_json::from_str(jwk).ok()?;
    let mut hash = Sha256::new();
    hash.update(b"\0\0\0\x07ssh-rsa");
    for member in ["e", "n"] {
        let mut number = BASE64_URL_SAFE_NO_PAD.decode(jwk[member].as_str()?).ok()?;
        // SSH's integers are signed.
        if *number.first()? >= 0x80 {
            number.insert(0, 0);
        }
        hash.update(u32::try_from(number.len()).ok()?.to_be_bytes());
        hash.update(&number);
    }
    Some(format!("SHA256:{}", BASE64_STANDARD_NO_PAD.encode(hash.finalize())))
}

fn ended_value_error(call: &ApiCall, change: &PlannedChange, origin: &str) -> CallError {
    call.record_object(change.kind.as_str(), &change.name);
    let message = format!(
        "{}: the password or key to adopt is the value of {origin}: change it at the target and in the application \
         first, or declare the credential without `adoptPassword` and rotate it",
        change.position
    );
    CallError::refused(Code::InvalidRequest, message)
}

/// Returns why a limited token may not take over a login. It needs the login's password, unless an admin has given the
/// login to its team.
fn login_takeover_reason(
    call: &ApiCall,
    [before, after]: [&State; 2],
    change: &PlannedChange,
    put: &PutCredential,
) -> Option<String> {
    let token = before.tokens().get(&call.caller.token)?;
    let users = users_taken_over([before, after], change, put);
    // Without new users there is nothing to check, so a request may include another team's unchanged credential.
    if users.is_empty() {
        return None;
    }
    let identity = after.identities().get(&put.identity)?;
    let scopes =
        users.into_iter().map(|user| ChangeScope::Target(&put.target, TargetUse::User(Some(identity), user)));
    let scopes = Vec::from_iter([ChangeScope::Declared(identity)].into_iter().chain(scopes));
    let reason = before.find_violation(token, call.permitted_roles(), &scopes)?;
    Some(if change.may_accept_any_password {
        format!("the target has not refused a wrong password, so the given one proves nothing; {reason}")
    } else {
        reason
    })
}

/// The new users of a credential whose passwords the caller has not shown to know.
pub(super) fn users_taken_over<'a>(
    [before, after]: [&State; 2],
    change: &PlannedChange,
    put: &'a PutCredential,
) -> Vec<&'a str> {
    // Keys that Revolve generates replace nothing at another system.
    let is_generated = |target| {
        target::kind_of(target).is_ok_and(|kind| kind.capabilities(target).origin == ValueOrigin::Generated)
    };
    if after.targets().get(&put.target).is_some_and(|it| it.profile().has_key_ring && is_generated(it)) {
        return Vec::new();
    }
    let verified_username =
        if change.may_accept_any_password { None } else { change.verified_username.as_deref() };
    let old = before.credentials().get(&put.name).filter(|old| old.target == put.target);
    let is_owned = |user: &str| {
        verified_username == Some(user) || old.is_some_and(|old| old.strategy.usernames().contains(&user))
    };
    put.strategy.usernames().into_iter().filter(|user| !is_owned(user)).collect()
}

#[cfg(test)]
mod tests {
    use super::ssh_fingerprint;

    #[test]
    fn an_rsa_jwk_has_the_fingerprint_that_ssh_keygen_prints() {
        let modulus = "tPE4g934MQGJ8up5H7jgoQLK2tmpmPnKt2Jl76287rrZAG6UFhrpmXW65TU7\
                       Y33EFE2JsZxGztQgdoAbKG51fl47sO3uDMBFdTbRg3yF-wtnGzdo84Jui8Ik\
                       lqKHcTIiZ8hfa0R4josnG0xMFSoON_xSlQeB40ge7WOIE4hUHiM";
        let jwk = serde_json::json!({"kty": "RSA", "e": "AQAB", "n": modulus}).to_string();
        assert_eq!(ssh_fingerprint(&jwk).unwrap(), "SHA256:94O5/HQ4eazPEFd4WfQ6RaYUUuwjubLCfUroO2xndW0");
        assert_eq!(ssh_fingerprint(r#"{"kty": "EC"}"#), None);
    }
}
