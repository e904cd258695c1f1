//! Changing where a secret is sent requires that secret or the admin role. Every parameter counts unless its kind marks
//! it as harmless. This check runs before the new address is contacted.

use api::FieldError;
use model::{
    State,
    command::{Command, PutNotification, PutStore, PutTarget},
    resource::credential::{ConsumerAddress, ManagedSystem},
};
use provider_sdk::{notify, store, target};

use super::{PlannedChange, SuppliedSecret};
use crate::{auth::permission::Action, error::CallError, service::call::ApiCall};

struct SecretRedirect {
    /// The field in which the caller can prove that it knows the secrets.
    proof_field: &'static str,
    /// The change that causes the redirect.
    cause: String,
}

pub fn check(call: &ApiCall, before: &State, planned: &[(PlannedChange, Command)]) -> Result<(), CallError> {
    if Action::ReadSecret.roles().contains(&call.caller.role) {
        return Ok(());
    }
    for (change, command) in planned {
        let knows_secret = change.secret == SuppliedSecret::Unchanged;
        if let Some(error) = admin_only_redirect(before, command) {
            call.record_object(change.kind.as_str(), &change.name);
            return Err(error.within(&change.position).into());
        }
        let redirect = if let Command::PutTarget(put) = command {
            target_redirect(before, put, knows_secret)
        } else if let Command::PutStore(put) = command {
            store_redirect(before, put, knows_secret)
        } else if let Command::PutNotification(put) = command {
            notification_redirect(before, put, knows_secret)
        } else {
            None
        };
        if let Some(SecretRedirect { proof_field, cause }) = redirect {
            call.record_object(change.kind.as_str(), &change.name);
            let problem =
                format!("{cause}: provide the current secrets unchanged, or let an admin declare it");
            return Err(FieldError::new(proof_field, problem).within(&change.position).into());
        }
    }
    Ok(())
}

/// Detects a redirect of secrets that Revolve generated. The caller cannot prove access to them with a declared secret.
fn admin_only_redirect(before: &State, command: &Command) -> Option<FieldError> {
    if let Command::PutCredential(put) = command {
        let server = |address: Option<&ConsumerAddress>| {
            address.map(|address| (address.host.clone(), address.port)).unwrap_or_default()
        };
        let old =
            before.credentials().get(&put.name).and_then(|credential| credential.settings.address.as_deref());
        let problem = "decides where the credential's secret is sent: let an admin declare it";
        return (server(old) != server(put.settings.address.as_deref()))
            .then(|| FieldError::new("consumerHost", problem));
    }
    let Command::PutTarget(put) = command else { return None };
    let has_own_login = |candidate: &&PutTarget| {
        before.access_credential(&ManagedSystem::Target(candidate.name.clone())).is_some()
    };
    let owner = before.targets_with_same_admin(put).find(has_own_login)?;
    let kind = target::find_target_kind(&put.provider).ok()?.description();
    let is_unchanged = before.targets().get(&put.name).is_some_and(|old| {
        put.admin.is_none()
            && old.network == put.network
            && kind.redirecting_change(&old.params, &put.params).is_none()
    });
    let problem =
        format!("is the login that Revolve rotates for target `{}`: let an admin declare it", owner.name);
    (!is_unchanged).then(|| FieldError::new("params.admin_user", problem))
}

fn target_redirect(before: &State, put: &PutTarget, knows_secret: bool) -> Option<SecretRedirect> {
    let kind = target::find_target_kind(&put.provider).ok()?.description();
    let proof_field = if kind.needs_access() { "adminPassword" } else { "access" };
    let old = before.targets().get(&put.name);
    let changed = old.map(|old| {
        let moved = (old.network != put.network).then_some("network");
        describe_redirecting_change(
            old.provider == put.provider,
            moved.or_else(|| kind.redirecting_change(&old.params, &put.params)),
        )
    });
    let has_access = put.admin.is_some() || old.is_some_and(|old| old.admin.is_some());
    if kind.uses_ambient_credentials(has_access) && changed.as_ref().is_none_or(Option::is_some) {
        return Some(ambient_credentials_redirect(proof_field));
    }
    let cause = changed??;
    // Knowing the declared secret proves nothing once Revolve has replaced it.
    if before.access_credential(&ManagedSystem::Target(put.name.clone())).is_some() {
        return Some(SecretRedirect { proof_field, cause });
    }
    // Applications receive this address, and their logins are tested there.
    let has_logins = before.credentials().values().any(|credential| credential.target == put.name);
    let reuses_access = old?.admin.is_some() && put.admin.is_none();
    ((has_logins || reuses_access) && !knows_secret).then_some(SecretRedirect { proof_field, cause })
}

fn store_redirect(before: &State, put: &PutStore, knows_secret: bool) -> Option<SecretRedirect> {
    let kind = store::find_store_kind(&put.kind).ok()?;
    let old = before.stores().get(&put.name);
    let describe_change = |old: &model::resource::store::Store| {
        describe_redirecting_change(
            old.kind == put.kind,
            kind.description().redirecting_change(&old.params, &put.params),
        )
    };
    let changed = old.map(describe_change);
    let has_access = put.access.is_some() || old.is_some_and(|old| old.access.is_some());
    if kind.uses_ambient_credentials(put, has_access) && changed.as_ref().is_none_or(Option::is_some) {
        return Some(ambient_credentials_redirect("access"));
    }
    let is_used = before
        .credentials()
        .values()
        .any(|credential| credential.stores.iter().any(|placement| placement.store == put.name));
    // Different access secrets may log in to a different account at the same address.
    if is_used && put.access.is_some() {
        return Some(SecretRedirect {
            proof_field: "access",
            cause: "it holds secrets, and its access would change".to_owned(),
        });
    }
    let cause = changed??;
    if before.access_credential(&ManagedSystem::Store(put.name.clone())).is_some() {
        return Some(SecretRedirect { proof_field: "access", cause });
    }
    let reuses_access = old?.access.is_some() && put.access.is_none();
    ((is_used || reuses_access) && !knows_secret).then_some(SecretRedirect { proof_field: "access", cause })
}

fn notification_redirect(
    before: &State,
    put: &PutNotification,
    knows_secret: bool,
) -> Option<SecretRedirect> {
    let kind = notify::find_notifier_kind(&put.kind).ok()?.description();
    let old = before.notifications().get(&put.name)?;
    let cause =
        describe_redirecting_change(old.kind == put.kind, kind.redirecting_change(&old.params, &put.params))?;
    let reuses_access = old.access.is_some() && put.access.is_none();
    (reuses_access && !knows_secret).then_some(SecretRedirect { proof_field: "access", cause })
}

fn describe_redirecting_change(is_same_kind: bool, param: Option<&str>) -> Option<String> {
    let subject = if is_same_kind { format!("`{}`", param?) } else { "its kind".to_owned() };
    Some(format!("{subject} has changed, which decides where secrets go"))
}

fn ambient_credentials_redirect(proof_field: &'static str) -> SecretRedirect {
    SecretRedirect { proof_field, cause: "it would log in with the node's own credentials".to_owned() }
}

#[cfg(test)]
mod tests {
    use model::resource::notification::NotificationSettings;
    use std::collections::BTreeMap;

    use model::{
        command::{RaiseLevel, StampedCommand},
        level::Level,
        sealed::Ciphertext,
        time::Time,
    };
    use provider_sdk::params::{KindDescription, ParamType};

    use super::*;

    fn sealed() -> Ciphertext {
        vec![1; 8].try_into().unwrap()
    }

    /// Changes each parameter of a declared resource without supplying its secret. Only harmless ones may pass.
    fn assert_redirects_are_refused(
        kind: &KindDescription,
        declared: Command,
        is_refused: impl Fn(&State, BTreeMap<String, String>, bool) -> bool,
    ) {
        let mut state = State::default();
        for command in [RaiseLevel { to: Level::NEWEST }.into(), declared] {
            state.apply(&StampedCommand { at: Time(1), actor: "admin".into(), command }).unwrap();
        }
        let changed = |name: &str| BTreeMap::from([(name.to_owned(), "elsewhere".to_owned())]);
        for param in kind.params {
            let may_pass =
                param.is_harmless || matches!(param.param_type, ParamType::Count(_) | ParamType::Duration);
            assert_eq!(
                is_refused(&state, changed(param.name), false),
                !may_pass,
                "{} {}",
                kind.name,
                param.name
            );
        }
        assert!(is_refused(&state, changed("undescribed"), false), "{}", kind.name);
        assert!(!is_refused(&state, BTreeMap::new(), true), "{}", kind.name);
    }

    #[test]
    fn no_setting_of_any_kind_lets_an_operator_send_a_secret_elsewhere() {
        for kind in target::target_kinds().into_iter().map(target::TargetKind::description) {
            let put = |params, admin| PutTarget {
                name: "it".parse().unwrap(),
                provider: kind.name.into(),
                params,
                admin,
                secrets: Default::default(),
                break_glass_roles: vec![],
                network: None,
                profile: None,
                without_approver: None,
            };
            assert_redirects_are_refused(
                kind,
                put([].into(), Some(sealed())).into(),
                |state, params, knows_secret| {
                    target_redirect(state, &put(params, None), knows_secret).is_some()
                },
            );
        }
        for kind in store::store_kinds().into_iter().map(store::StoreKind::description) {
            let put = |params, access| PutStore {
                name: "it".parse().unwrap(),
                kind: kind.name.into(),
                params,
                access,
            };
            assert_redirects_are_refused(
                kind,
                put([].into(), Some(sealed())).into(),
                |state, params, knows_secret| {
                    store_redirect(state, &put(params, None), knows_secret).is_some()
                },
            );
        }
        for kind in notify::notifier_kinds().into_iter().map(notify::NotifierKind::description) {
            let put = |params, access| PutNotification {
                name: "it".parse().unwrap(),
                owner: "ann".into(),
                settings: NotificationSettings::default(),
                kind: kind.name.into(),
                params,
                access,
                repeat_every: None,
            };
            assert_redirects_are_refused(
                kind,
                put([].into(), Some(sealed())).into(),
                |state, params, knows_secret| {
                    notification_redirect(state, &put(params, None), knows_secret).is_some()
                },
            );
        }
    }
}
