//! Looks up an issued value at its target, outside of a rotation.

use std::{sync::Arc, time::Duration};

use model::resource::credential::{KeyTimes, Strategy};
use provider_sdk::{Fault, KeyInfo, Login, Probe, Provider, ValueOrigin, is_builtin_kind};

use super::StepTools;
use crate::{deadline::timeout, task::LoginProbeRequest, thread_pool};

/// Why an adopted value cannot be matched to its id.
#[derive(Debug, thiserror::Error)]
pub enum KeyMatchError {
    #[error(transparent)]
    Target(#[from] Fault),
    #[error("the target lists no value for `{accounts}`; put the value's account into `usernames`")]
    NoValue { accounts: String },
    #[error("`{accounts}` has the values `{}`; remove all but this one", .ids.join("`, `"))]
    SeveralValues { accounts: String, ids: Vec<String> },
    #[error(
        "the target does not show whether it belongs to `{accounts}`; adopt it with one user, and then add the second"
    )]
    UnknownAccount { accounts: String },
}

/// The key that has an adopted value.
#[derive(Debug)]
pub struct AdoptedKey {
    pub key: KeyInfo,
    /// The target did not identify the value. The key was chosen because the account has no other.
    pub is_assumed: bool,
}

/// Finds the key that has an adopted value. If the target cannot identify a value, it must be the accounts' only key.
pub async fn find_adopted_key(
    request: LoginProbeRequest,
    strategy: Strategy,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<AdoptedKey, KeyMatchError> {
    let secrets = request.secrets();
    let find = async move {
        timeout(within, match_key(&request, &strategy, &*tools)).await.map_err(|_| timed_out(within))?
    };
    thread_pool::run(secrets, find).await?
}

/// Reads the expiry and the last use of a version, as far as its target reports them.
pub async fn read_key_times(
    request: LoginProbeRequest,
    strategy: Strategy,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<KeyTimes, Fault> {
    if tools.capabilities(&request.target)?.origin != ValueOrigin::Issued {
        return Ok(KeyTimes::default());
    }
    let secrets = request.secrets();
    let read = async move {
        let provider = tools.provider(&request.target, request.access.as_ref())?;
        let listed = list_keys(&strategy, &*provider).await?;
        let key = match listed.into_iter().find(|key| key.id == request.login.principal) {
            Some(key) => Some(key),
            None => identify_key(&request, &strategy, &*provider).await?,
        };
        Ok(key.map(|key| key.times()).unwrap_or_default())
    };
    thread_pool::run(secrets, async move { timeout(within, read).await.map_err(|_| timed_out(within))? })
        .await?
}

async fn match_key(
    request: &LoginProbeRequest,
    strategy: &Strategy,
    tools: &dyn StepTools,
) -> Result<AdoptedKey, KeyMatchError> {
    let provider = tools.provider(&request.target, request.access.as_ref())?;
    let (rules, accounts) = (tools.key_rules(&request.target), strategy.usernames().join("` or `"));
    let listed = list_keys(strategy, &*provider).await?;
    let cannot_list = listed.is_empty() && (rules.replaces_in_place || rules.rotates_itself);
    let identified = identify_key(request, strategy, &*provider).await?;
    let is_assumed = identified.is_none() && !listed.is_empty() && !rules.replaces_in_place;
    let key = match (identified, &listed[..]) {
        // The key may be missing from the list, because some kinds list only the keys that Revolve has issued.
        (Some(found), _) => Ok(match listed.iter().find(|key| key.id == found.id) {
            Some(key) => KeyInfo { expires: key.expires.or(found.expires), ..key.clone() },
            None => found,
        }),
        (None, _) if rules.replaces_in_place && strategy.usernames().len() > 1 => {
            let mut accepting = Vec::new();
            for account in strategy.usernames() {
                match provider.probe(&Login::new(account, request.login.material.clone())).await {
                    Probe::Live | Probe::Admitted(_) => accepting.push(account.to_owned()),
                    Probe::Unknown(fault) => return Err(fault.into()),
                    Probe::Refused(_) | Probe::Untestable(_) => {}
                }
            }
            let [account] =
                <[String; 1]>::try_from(accepting).map_err(|_| KeyMatchError::UnknownAccount { accounts })?;
            Ok(account.into())
        }
        (None, [only]) => Ok(only.clone()),
        (None, []) if cannot_list => Ok(accounts.into()),
        (None, []) => Err(KeyMatchError::NoValue { accounts }),
        (None, several) => Err(KeyMatchError::SeveralValues {
            accounts,
            ids: several.iter().map(|key| key.id.clone()).collect(),
        }),
    }?;
    Ok(AdoptedKey { key, is_assumed })
}

async fn list_keys(strategy: &Strategy, provider: &dyn Provider) -> Result<Vec<KeyInfo>, Fault> {
    let mut keys = Vec::new();
    for account in strategy.usernames() {
        keys.extend(provider.issuer().list_keys(account).await?);
    }
    Ok(keys)
}

async fn identify_key(
    request: &LoginProbeRequest,
    strategy: &Strategy,
    provider: &dyn Provider,
) -> Result<Option<KeyInfo>, Fault> {
    // Older remote workers do not understand this call, so it is skipped for the built-in kinds that they support.
    // None of those kinds can identify a key.
    let target = &request.target;
    let is_newer_kind = target.profile().is_certificate || target.profile().has_key_ring;
    if target.network.is_some() && is_builtin_kind(&target.provider) && !is_newer_kind {
        return Ok(None);
    }
    let (accounts, Login { principal, material }) = (strategy.usernames(), &request.login);
    for &account in &accounts {
        let principal = if accounts.contains(&principal.as_str()) { account } else { principal };
        if let Some(key) =
            provider.issuer().identify_key(account, &Login::new(principal, material.clone())).await?
        {
            // The lookup may itself count as a use of the key, so the reported time is dropped.
            return Ok(Some(KeyInfo { last_used: None, ..key }));
        }
    }
    Ok(None)
}

fn timed_out(within: Duration) -> Fault {
    Fault::unreachable(format!("no response within {} ms", within.as_millis()))
}
