//! Permission checks beyond the role. The token's scope must cover the resources, and a caller who may not read secrets
//! must not expose them through a consumer, credential or store.

use model::{
    State,
    command::{Command, PutConsumer, PutCredential},
    name::CredentialName,
    outcome::CommandEffect,
    refusal::Code,
};

use super::{ApplySimulation, PlannedChange};
use crate::{auth::permission::Action, error::CallError, service::call::ApiCall};

pub fn check(
    call: &ApiCall,
    before: &State,
    planned: &[(PlannedChange, Command)],
    simulation: &ApplySimulation,
) -> Result<(), CallError> {
    let can_read_secrets = Action::ReadSecret.roles().contains(&call.caller.role);
    let changed = planned
        .iter()
        .zip(simulation.effects_with_labels())
        .filter(|(_, outcome)| *outcome != CommandEffect::Unchanged);
    for ((change, command), _) in changed {
        let record_object = || call.record_object(change.kind.as_str(), &change.name);
        // A resource may belong to another resource that the same request declares.
        for state in [before, &*simulation.after] {
            call.check_token_scope(state, command).inspect_err(|_| record_object())?;
        }
        if let Command::PutCredential(put) = command
            && let Some(reason) =
                login_takeover_reason(call, before, change.verified_username.as_deref(), put)
        {
            record_object();
            return Err(CallError::refused(Code::PermissionDenied, reason));
        }
        if !can_read_secrets && let Some(reason) = secret_exposure_reason(before, command) {
            record_object();
            let message = format!("{reason}: an admin has to declare it");
            return Err(CallError::refused(Code::PermissionDenied, message));
        }
    }
    if !can_read_secrets
        && let Some(reason) = label_exposure_reason(before, &simulation.after)
            .or_else(|| ring_exposure_reason(before, &simulation.after))
    {
        let message = format!("{reason}: an admin has to declare it");
        return Err(CallError::refused(Code::PermissionDenied, message));
    }
    Ok(())
}

/// Refuses to let a limited token take over a login that no credential owns yet, because it may belong to another team.
fn login_takeover_reason(
    call: &ApiCall,
    before: &State,
    verified_username: Option<&str>,
    put: &PutCredential,
) -> Option<String> {
    let token = before.tokens().get(&call.caller.token)?;
    let old = before.credentials().get(&put.name).filter(|old| old.target == put.target);
    let is_owned = |user: &str| {
        verified_username == Some(user) || old.is_some_and(|old| old.strategy.usernames().contains(&user))
    };
    let user = put.strategy.usernames().into_iter().find(|user| !is_owned(user))?;
    (!before.is_target_in_scope(token, &put.target)).then(|| {
        format!(
            "token `{}` is limited, and `{user}` at target `{}` may belong to someone else: provide its password as `adoptPassword`, \
             or let an unlimited operator declare it",
            token.name, put.target
        )
    })
}

/// Detects a consumer whose label selector would give it access to an additional credential.
fn label_exposure_reason(before: &State, after: &State) -> Option<String> {
    let by_label = after.consumers().values().filter(|consumer| !consumer.by_label.labels.is_empty());
    by_label.filter(|consumer| has_live_token(before, &consumer.name)).find_map(|consumer| {
        let old = &before.consumers().get(&consumer.name)?.subscription;
        let is_new = |name: &&CredentialName| {
            let existing = before.credentials().get(*name);
            existing.is_some_and(|existing| !old.covers_credential(name, &existing.target))
        };
        let credential = consumer.subscription.credentials.iter().find(is_new)?;
        Some(format!("consumer `{}` would read credential `{credential}` by its labels", consumer.name))
    })
}

/// Detects a subscriber to `all` that would gain a key ring, which such a subscription does not include.
fn ring_exposure_reason(before: &State, after: &State) -> Option<String> {
    before.consumers().values().filter(|old| old.subscription.all).find_map(|old| {
        let new = after
            .consumers()
            .get(&old.name)
            .filter(|new| *new != old && has_live_token(before, &old.name))?;
        let mut rings = before.credentials().values().filter(|credential| before.has_key_ring(credential));
        let ring = rings.find(|ring| new.holds_key_ring(ring) && !old.holds_key_ring(ring))?;
        Some(format!("consumer `{}` would read the key ring `{}`", old.name, ring.name))
    })
}

/// Returns the reason if the command would expose existing secrets or logins to more readers.
fn secret_exposure_reason(before: &State, command: &Command) -> Option<String> {
    if let Command::PutLeaseTemplate(put) = command {
        return Some(format!("template `{}` issues logins at target `{}`", put.name, put.target));
    }
    if let Command::PutTarget(put) = command {
        let policy = put.widened_without_approver(before.targets().get(&put.name))?;
        return Some(format!("target `{}` would allow {policy}", put.name));
    }
    if let Command::PutPolicy(put) = command {
        return Some(format!("policy `{}` controls what other users may do", put.name));
    }
    if let Command::PutNotification(put) = command {
        return put
            .settings
            .streams_audit
            .then(|| format!("notification `{}` exports the audit log", put.name));
    }
    if let Command::PutSignIn(put) = command {
        return Some(format!("sign-in `{}` assigns roles to users", put.name));
    }
    if let Command::PutIdentity(put) = command {
        let old_access = before.identities().get(&put.name).and_then(|old| old.api_access.as_ref());
        if put.api_access.is_some() && put.api_access.as_ref() != old_access {
            return Some(format!("`apiAccess` lets identity `{}` manage the cluster", put.name));
        }
        if before.identities().get(&put.name).is_some_and(|old| put.has_more_task_authors_than(old)) {
            return Some(format!("more authors could declare the tasks of identity `{}`", put.name));
        }
        let old = before
            .identities()
            .get(&put.name)
            .map(|identity| (&identity.authentication, &identity.keys_from));
        let changes_authentication =
            put.authentication.is_some() && old != Some((&put.authentication, &put.keys_from));
        return changes_authentication
            .then(|| format!("other tokens could obtain leases for identity `{}`", put.name));
    }
    if let Command::PutConsumer(put) = command {
        if put.settings.gate && !before.consumers().get(&put.name).is_some_and(|old| old.settings.gate) {
            return Some(format!("as a gate, consumer `{}` would act on behalf of workloads", put.name));
        }
        let old_identity = before.consumers().get(&put.name).and_then(|old| old.settings.identity.as_ref());
        if let Some(identity) = put.settings.identity.as_ref().filter(|new| Some(*new) != old_identity) {
            return Some(format!("identity `{identity}` would act as consumer `{}`", put.name));
        }
        return key_exposure_reason(before, put).or_else(|| consumer_exposure_reason(before, put));
    }
    if let Command::PutCredential(put) = command {
        return credential_exposure_reason(before, put);
    }
    None
}

/// Detects a new check URL, which receives signed tokens, and a consumer with a valid token that would become a signer.
fn key_exposure_reason(before: &State, put: &PutConsumer) -> Option<String> {
    let (old, new) = (before.consumers().get(&put.name), &put.settings);
    for (credential, key) in &new.keys {
        if !key.check_url.is_empty() && old.and_then(|old| old.check_url(credential)) != Some(&key.check_url)
        {
            return Some(format!("`checkUrl` would receive tokens that are signed with `{credential}`"));
        }
    }
    let old = old?;
    let starts_signing = |credential| {
        let role = new.keys.get(credential).and_then(|key| key.role).unwrap_or(new.key_role);
        role.signs() && !old.key_role(credential).signs()
    };
    let signs_more = (new.key_role.signs() && !old.settings.key_role.signs())
        || new.keys.keys().chain(old.settings.keys.keys()).any(starts_signing);
    (signs_more && has_live_token(before, &put.name))
        .then(|| format!("as a signer, consumer `{}` would read private keys", put.name))
}

/// Detects a consumer that has a valid token and would be able to read more secrets.
fn consumer_exposure_reason(before: &State, put: &PutConsumer) -> Option<String> {
    let existing = before.consumers().get(&put.name)?;
    let (old, new) = (&existing.subscription, &put.subscription);
    let loses_restriction = (existing.settings.listen_only && !put.settings.listen_only)
        || (!existing.settings.environment.is_empty()
            && existing.settings.environment != put.settings.environment);
    let target_of = |name| before.credentials().get(name).map(|credential| &credential.target);
    let is_new = |name| !target_of(name).is_some_and(|target| old.covers_credential(name, target));
    let covers_more = !old.all
        && (new.all
            || new.credentials.iter().any(is_new)
            || new.targets.iter().any(|target| !old.targets.contains(target)));
    ((covers_more || loses_restriction) && has_live_token(before, &put.name))
        .then(|| format!("consumer `{}` would read more secrets", put.name))
}

/// Detects a credential that would reach additional consumers or stores.
fn credential_exposure_reason(before: &State, put: &PutCredential) -> Option<String> {
    let old = before.credentials().get(&put.name);
    if put.settings.access_for.as_ref() != old.and_then(|old| old.settings.access_for.as_ref()) {
        return Some(format!("`accessFor` of credential `{}` decides how Revolve logs in", put.name));
    }
    let old = old?;
    if put.stores.iter().any(|placement| !old.stores.contains(placement)) {
        return Some(format!("credential `{}` would be written to another store location", put.name));
    }
    let reader = before.consumers().values().find(|consumer| {
        let covers = |target| consumer.subscription.covers_credential(&put.name, target);
        covers(&put.target) && !covers(&old.target) && has_live_token(before, &consumer.name)
    })?;
    Some(format!("consumer `{}` would read credential `{}`", reader.name, put.name))
}

/// A consumer with an `identity` counts, because its workloads can obtain a token at any time.
fn has_live_token(state: &State, consumer: &model::name::ConsumerName) -> bool {
    let is_for_consumer = |token: &model::access::token::Token| token.consumer.as_ref() == Some(consumer);
    state.consumers().get(consumer).is_some_and(|consumer| consumer.settings.identity.is_some())
        || state.tokens().values().any(|token| is_for_consumer(token) && token.is_live(state.now()))
}
