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

use crate::{auth::authenticator::Caller, error::CallError, keys::Keyring, service::call::Call};

/// How long a reader may cache a list, in seconds.
pub const TTL: u64 = 60;
/// How long until a list expires, in seconds.
const GOOD_FOR: u64 = 10 * TTL;
/// How often a reader gets a new list even if nothing has changed, so that its copy does not expire.
const RENEWED_EVERY: u64 = GOOD_FOR / 2;
const MEDIA_TYPE: &str = "statuslist+jwt";
/// Bits per version.
const BITS: usize = 2;

#[derive(Clone, Copy)]
enum Status {
    Valid = 0,
    /// Permanently invalid.
    Invalid = 1,
    /// On hold, or not in use yet.
    Suspended = 2,
}

#[derive(Serialize)]
struct Claims<'a> {
    sub: &'a str,
    iat: u64,
    exp: u64,
    ttl: u64,
    status_list: List,
}

#[derive(Serialize)]
struct List {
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
pub async fn read(call: &Call, name: &str, uri: String) -> Result<StatusList, CallError> {
    call.note_object("credential", name);
    let name: CredentialName = api::parse("credential", name)?;
    let state = call.current_state().await?;
    let is_known = state.versions_of(&name).next().is_some() && may_read(&state, &call.caller, &name);
    if !is_known {
        let message = format!("there is no credential `{name}` with a version");
        return Err(CallError::refused(Code::UnknownCredential, message));
    }
    let at = call.now();
    let packed = pack(state.versions_of(&name).map(|version| (version.number, status(&state, version))));
    let mut hash = Sha256::new();
    hash.update(uri.as_bytes());
    hash.update((at.0 / 1_000 / RENEWED_EVERY).to_be_bytes());
    hash.update(&packed);
    let tag = hex::encode(&hash.finalize()[..8]);
    Ok(StatusList { tag, uri, packed, at })
}

/// The credentials whose lists the caller may read.
pub async fn names(call: &Call) -> Result<Vec<CredentialName>, CallError> {
    let state = call.current_state().await?;
    let names = state.credentials().iter().map(|(name, _)| name);
    Ok(names.filter(|name| may_read(&state, &call.caller, name)).cloned().collect())
}

impl StatusList {
    pub fn sign(&self, keys: &Keyring, state: &State) -> Result<String, CallError> {
        let iat = self.at.0 / 1_000;
        let lst = compress(&self.packed).map_err(|error| CallError::Internal(error.to_string()))?;
        let claims = Claims {
            sub: &self.uri,
            iat,
            exp: iat + GOOD_FOR,
            ttl: TTL,
            status_list: List { bits: BITS, lst },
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
    let covers = |target| consumer.is_some_and(|row| row.subscription.covers_credential(name, target));
    state.credentials().get(name).is_none_or(|row| covers(&row.target))
}

fn status(state: &State, version: &Version) -> Status {
    match version.state {
        VersionState::Prepared => Status::Suspended,
        VersionState::Active | VersionState::Tainted
            if state.is_held(&version.credential, version.number) =>
        {
            Status::Suspended
        }
        VersionState::Active | VersionState::Tainted => Status::Valid,
        VersionState::Revoked | VersionState::Destroyed => Status::Invalid,
    }
}

/// Packs statuses starting at the lowest bits of the first byte. Missing version numbers are marked invalid.
fn pack(statuses: impl Iterator<Item = (u32, Status)>) -> Vec<u8> {
    let per_byte = 8 / BITS;
    let mut packed: Vec<u8> = Vec::new();
    let mut next_index = 0;
    for (number, status) in statuses {
        let index = usize::try_from(number).unwrap_or(usize::MAX);
        for (index, status) in (next_index..index).map(|gap| (gap, Status::Invalid)).chain([(index, status)])
        {
            if index / per_byte == packed.len() {
                packed.push(0);
            }
            if let Some(byte) = packed.last_mut() {
                *byte |= (status as u8) << (index % per_byte * BITS);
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
        use Status::{Invalid, Suspended, Valid};
        // The draft's statuses are 1, 2, 0, 3, 0, 1, 0, 1, 1, 2, 3, 3. Revolve never uses status 3.
        let packed = pack((0..).zip([Invalid, Suspended, Valid, Valid, Valid, Invalid, Valid, Invalid]));
        assert_eq!(packed, [0b0000_1001, 0b0100_0100]);
        assert_eq!(
            pack([(1, Valid), (4, Suspended)].into_iter()),
            [0b0101_0001, 0b0000_0010],
            "the rest is invalid"
        );
        assert_eq!(compress(&[0xC9, 0x44, 0xF9]).unwrap(), "eNo76fITAAPfAgc");
    }
}
