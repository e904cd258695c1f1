//! Decides whether a key at a target is Revolve's. Revolve deletes no other key: it leaves it alone and names it.
//!
//! - A key that no version records is Revolve's if it has the mark of Revolve's request, and has never been used.
//! - A recorded id is enough, unless it is a number. A restore of the service sets its counter back, so the next key
//!   that anyone creates can get that number. The key must then have the mark, or the version's value must still work
//!   or lead to it.
//! - While such a key is kept, a refusal of the version's value is no proof, because it may be temporary.

use std::{collections::BTreeSet, time::Duration};

use model::{
    evidence::EndedLogin,
    time::{Span, Time},
};
use provider_sdk::{Fault, KeyInfo, KeyRules, Login, LoginActivity, Material, Probe, Provider};

use super::keys::{list_key_ids, list_keys};
use crate::{
    deadline::at_most,
    remote::none_if_unknown,
    task::{OpenedVersion, RotationContext},
};

/// How long the test of a value may delay its deletion.
const TEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The idempotency key of each request for a version's key.
pub(super) fn request_name(rotation: &RotationContext, version: u32) -> String {
    format!("{}-{version}", rotation.credential)
}

/// Returns those of the listed keys that a request has created, although its response never arrived.
pub(super) async fn find_lost(
    rotation: &RotationContext,
    account: &str,
    idempotency_key: &str,
    listed: &[KeyInfo],
    provider: &dyn Provider,
) -> Result<Vec<String>, Fault> {
    let unrecorded: Vec<_> =
        listed.iter().filter(|key| !rotation.recorded_principals.contains(&key.id)).collect();
    let mut lost = Vec::new();
    if unrecorded.is_empty() {
        return Ok(lost);
    }
    let marked = none_if_unknown(provider.issuer().find_marked_keys(account, idempotency_key).await)?;
    for key in unrecorded {
        let is_own = marked.as_ref().is_some_and(|ids| ids.contains(&key.id));
        // Nobody has the secret of a lost key.
        if is_own && !has_been_used(key, provider).await? {
            lost.push(key.id.clone());
        }
    }
    Ok(lost)
}

/// Like [`find_lost`], for the requests of the rotation's candidate.
pub(super) async fn find_lost_candidates(
    rotation: &RotationContext,
    account: &str,
    listed: &[KeyInfo],
    provider: &dyn Provider,
) -> Result<Vec<String>, Fault> {
    match &rotation.candidate {
        Some(candidate) if rotation.proof.may_have_lost_key => {
            find_lost(rotation, account, &request_name(rotation, candidate.number), listed, provider).await
        }
        Some(_) | None => Ok(Vec::new()),
    }
}

async fn has_been_used(key: &KeyInfo, provider: &dyn Provider) -> Result<bool, Fault> {
    if key.last_used.is_some() {
        return Ok(true);
    }
    let login = Login::new(&key.id, Material::default());
    Ok(matches!(provider.inspector().logins_since(&login, Time(0)).await?, LoginActivity::Active(_)))
}

/// Returns why the key with the id of an issued version must stay, if it must. A value that works never has a reason.
pub(super) async fn reason_to_keep(
    rotation: &RotationContext,
    version: &OpenedVersion,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<Option<String>, Fault> {
    let login = &version.login;
    if !may_be_kept(login, rules) {
        return Ok(None);
    }
    if !login.material.is_empty()
        && !matches!(at_most(TEST_TIMEOUT, provider.probe(login)).await, Some(Probe::Refused(_)))
    {
        return Ok(None);
    }
    let reason = describe_unmarked(rotation, &login.principal, version.number, rules, provider).await?;
    if reason.is_some() && is_found_by_value(rotation, login, provider).await {
        return Ok(None);
    }
    Ok(reason)
}

/// Returns why the refusal of an issued version is no proof, if [`reason_to_keep`] may have kept its key.
pub(super) async fn reason_to_doubt_refusal(
    rotation: &RotationContext,
    version: &OpenedVersion,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<Option<String>, Fault> {
    let id = &version.login.principal;
    let mut others = rotation.survivor.iter().chain(&rotation.candidate);
    let is_successors_id = others.any(|other| other.number > version.number && other.login.principal == *id);
    if is_successors_id || !may_be_kept(&version.login, rules) {
        return Ok(None);
    }
    let kept = describe_unmarked(rotation, id, version.number, rules, provider).await?;
    Ok(kept.map(|_| {
        format!(
            "the target still lists key `{id}`, so the refusal may be temporary: delete that key unless it is \
             someone else's"
        )
    }))
}

fn may_be_kept(login: &Login, rules: KeyRules) -> bool {
    // A refusal proves nothing about a value that may not have started to work.
    let is_testable = rules.usable_after == Span(0) && !rules.replaces_in_place && !rules.rotates_itself;
    is_testable && may_be_reused(&login.principal)
}

/// Whether a search for the value finds its id. A key can be refused only for now, as while its account is locked.
async fn is_found_by_value(rotation: &RotationContext, login: &Login, provider: &dyn Provider) -> bool {
    if login.material.is_empty() {
        return false;
    }
    for account in rotation.strategy.usernames() {
        // With the account as its principal, the login is looked up by its value alone.
        let value = Login::new(account, login.material.clone());
        let found = provider.issuer().identify_key(account, &value).await;
        if matches!(found, Ok(Some(key)) if key.id == login.principal) {
            return true;
        }
    }
    false
}

/// Like [`reason_to_keep`], for a version whose value is erased.
pub(super) async fn reason_to_keep_revived(
    rotation: &RotationContext,
    login: &EndedLogin,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<Option<String>, Fault> {
    if !may_be_reused(&login.principal) {
        return Ok(None);
    }
    describe_unmarked(rotation, &login.principal, login.version, rules, provider).await
}

fn may_be_reused(principal: &str) -> bool {
    let id = principal.rsplit_once('/').map_or(principal, |(_, id)| id);
    id.parse::<u64>().is_ok()
}

/// Describes the key with this id, unless it is gone, has expired, or has the mark of the version's request.
async fn describe_unmarked(
    rotation: &RotationContext,
    id: &str,
    version: u32,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<Option<String>, Fault> {
    for account in rotation.strategy.usernames() {
        let listed = list_keys(account, rules, provider).await?;
        let exists = match listed.iter().find(|key| key.id == id) {
            Some(key) => key.expires.is_none_or(|expires| expires > rotation.proof.now),
            None => none_if_unknown(provider.issuer().list_active_keys(account).await)?
                .is_some_and(|active| active.contains(id)),
        };
        if !exists {
            continue;
        }
        let request = request_name(rotation, version);
        let marked = none_if_unknown(provider.issuer().find_marked_keys(account, &request).await)?;
        return Ok(marked.is_none_or(|marked| !marked.contains(id)).then(|| {
            format!(
                "kept `{id}`, because Revolve cannot show that it is version {version}, and a restored service can \
                 give an id to another key: look at that key, and delete it unless it is someone else's"
            )
        }));
    }
    Ok(None)
}

/// Lists the ids of an account's keys. Adopted keys are among them if the target can list those.
pub(super) async fn list_all_ids(
    account: &str,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<BTreeSet<String>, Fault> {
    match none_if_unknown(provider.issuer().list_active_keys(account).await)? {
        Some(active) => Ok(active),
        None => Ok(list_key_ids(account, rules, provider).await?.into_iter().collect()),
    }
}
