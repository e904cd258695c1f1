//! Publishes version validity as a Token Status List (draft-ietf-oauth-status-list). Each credential has one list,
//! indexed by version number. Numbers are never reused, even if a credential is removed and declared again.

use std::io::Write as _;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use flate2::{Compression, write::ZlibEncoder};
use model::{
    State,
    access::token::Role,
    name::CredentialName,
    refusal::Code,
    resource::credential::{Version, VersionState},
    time::Time,
};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use crate::{auth::authenticator::Caller, error::CallError, keys::Keyring, service::call::ApiCall};

/// How long a reader may cache a list, in seconds.
pub const CACHE_TTL_SECS: u64 = 60;
/// How long until a list expires, in seconds.
const LIFETIME_SECS: u64 = 10 * CACHE_TTL_SECS;
/// How often a reader gets a new list even if nothing has changed, so that its copy does not expire.
const REISSUE_INTERVAL_SECS: u64 = LIFETIME_SECS / 2;
const MEDIA_TYPE: &str = "statuslist+jwt";
const BITS_PER_STATUS: usize = 2;

#[derive(Clone, Copy)]
enum StatusListValue {
    Valid = 0,
    /// Permanently invalid.
    Invalid = 1,
    /// On hold, or not in use yet.
    Suspended = 2,
}

#[derive(Serialize)]
struct StatusListClaims<'a> {
    sub: &'a str,
    iat: u64,
    exp: u64,
    ttl: u64,
    status_list: EncodedStatusList,
}

#[derive(Serialize)]
struct EncodedStatusList {
    bits: usize,
    lst: String,
}

pub struct StatusList {
    /// The entity tag. It changes when a reader needs to fetch the list again.
    pub tag: String,
    uri: String,
    packed: Vec<u8>,
    at: Time,
}

/// Builds a credential's list. `uri` is the address at which it was requested.
pub async fn build_status_list(call: &ApiCall, name: &str, uri: String) -> Result<StatusList, CallError> {
    call.record_object("credential", name);
    let name: CredentialName = document::parse("credential", name)?;
    let state = call.current_state().await?;
    let is_known = state.versions_of(&name).next().is_some() && may_read(&state, &call.caller, &name);
    if !is_known {
        let message = format!("there is no credential `{name}` with a version");
        return Err(CallError::refused(Code::UnknownCredential, message));
    }
    super::snapshot::check_revocations_complete(&state)?;
    // A reader checks the list's expiry against its own clock.
    let lead = call.context.consensus.view().state_lead.unwrap_or_default();
    let at = Time(call.now().0.saturating_sub(lead.0));
    let packed = pack_statuses(
        state.versions_of(&name).map(|version| (version.number, version_status(&state, version))),
    );
    let mut hash = Sha256::new();
    hash.update(uri.as_bytes());
    let reissue_period = at.0 / 1_000 / REISSUE_INTERVAL_SECS;
    hash.update(reissue_period.to_be_bytes());
    hash.update(&packed);
    let tag = hex::encode(&hash.finalize()[..8]);
    Ok(StatusList { tag, uri, packed, at })
}

/// The credentials whose lists the caller may read.
pub async fn readable_credentials(call: &ApiCall) -> Result<Vec<CredentialName>, CallError> {
    let state = call.current_state().await?;
    let names = state.credentials().iter().map(|(name, _)| name);
    Ok(names.filter(|name| may_read(&state, &call.caller, name)).cloned().collect())
}

impl StatusList {
    pub fn sign(&self, keys: &Keyring, state: &State) -> Result<String, CallError> {
        let iat = self.at.0 / 1_000;
        let lst = compress(&self.packed).map_err(|error| CallError::Internal(error.to_string()))?;
        let claims = StatusListClaims {
            sub: &self.uri,
            iat,
            exp: iat + LIFETIME_SECS,
            ttl: CACHE_TTL_SECS,
            status_list: EncodedStatusList { bits: BITS_PER_STATUS, lst },
        };
        Ok(keys.sign(state, MEDIA_TYPE, &claims)?)
    }
}

/// A removed credential has no valid version, and any caller may learn that.
fn may_read(state: &State, caller: &Caller, name: &CredentialName) -> bool {
    if !matches!(caller.role, Role::Consumer) {
        return true;
    }
    let consumer = caller.consumer.as_ref().and_then(|consumer| state.consumers().get(consumer));
    let covers =
        |target| consumer.is_some_and(|consumer| consumer.subscription.covers_credential(name, target));
    state.credentials().get(name).is_none_or(|credential| covers(&credential.target))
}

fn version_status(state: &State, version: &Version) -> StatusListValue {
    match version.state {
        VersionState::Prepared if super::snapshot::is_in_key_ring(state, version) => StatusListValue::Valid,
        VersionState::Prepared => StatusListValue::Suspended,
        VersionState::Active | VersionState::Tainted
            if state.is_held(&version.credential, version.number) =>
        {
            StatusListValue::Suspended
        }
        VersionState::Active | VersionState::Tainted => StatusListValue::Valid,
        VersionState::Revoked | VersionState::Destroyed => StatusListValue::Invalid,
    }
}

/// Packs statuses starting at the lowest bits of the first byte. Missing version numbers are marked invalid.
fn pack_statuses(statuses: impl Iterator<Item = (u32, StatusListValue)>) -> Vec<u8> {
    let per_byte = 8 / BITS_PER_STATUS;
    let mut packed: Vec<u8> = Vec::new();
    let mut next_index = 0;
    for (number, status) in statuses {
        let index = usize::try_from(number).unwrap_or(usize::MAX);
        for (index, status) in
            (next_index..index).map(|gap| (gap, StatusListValue::Invalid)).chain([(index, status)])
        {
            if index / per_byte == packed.len() {
                packed.push(0);
            }
            if let Some(byte) = packed.last_mut() {
                *byte |= (status as u8) << (index % per_byte * BITS_PER_STATUS);
            }
        }
        next_index = index + 1;
    }
    packed
}

fn compress(packed: &[u8]) -> std::io::Result<String> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(packed)?;
    Ok(URL_SAFE_NO_PAD.encode(encoder.finish()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_packed_and_compressed_as_the_example_of_the_draft() {
        use StatusListValue::{Invalid, Suspended, Valid};
        // The draft's statuses are 1, 2, 0, 3, 0, 1, 0, 1, 1, 2, 3, 3. Revolve never uses status 3.
        let packed =
            pack_statuses((0..).zip([Invalid, Suspended, Valid, Valid, Valid, Invalid, Valid, Invalid]));
        assert_eq!(packed, [0b0000_1001, 0b0100_0100]);
        assert_eq!(
            pack_statuses([(1, Valid), (4, Suspended)].into_iter()),
            [0b0101_0001, 0b0000_0010],
            "the rest is invalid"
        );
        assert_eq!(compress(&[0xC9, 0x44, 0xF9]).unwrap(), "eNo76fITAAPfAgc");
    }
}
