//! Keys that a target issues, and the rules that services have for them.

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, Utc};
use serde::{Deserialize, Serialize};
use types::{
    observation::KeyTimes,
    time::{Span, Time},
};

use crate::{KeyRights, Login, ValueOrigin};

/// Unix times below this are read as seconds, and others as milliseconds. It is the year 5138 in seconds, and 1973 in ms.
const FIRST_UNIX_MS: i64 = 100_000_000_000;

/// The restrictions of a service. The steps of a rotation work around them, so a provider only declares them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyRules {
    /// How many keys an account can have.
    pub max_keys: Option<usize>,
    /// The service refuses to delete the last key of an account.
    pub keeps_last: bool,
    /// The longest time until a new value works.
    pub usable_after: Span,
    /// The longest time until a retired value is refused.
    pub refused_after: Span,
    /// The longest time until a use shows in [`KeyInfo::last_used`].
    pub last_use_delay: Span,
    /// Issuing a value ends the account's previous one.
    pub replaces_in_place: bool,
    /// A user has one password, so retiring its earlier one changes nothing at the target.
    pub has_one_password: bool,
    /// The provider implements [`crate::AccountControl::retire_many`] and [`crate::AccountControl::sever_many`].
    pub ends_many_at_once: bool,
    /// Issuing a value authenticates with the current one.
    pub rotates_itself: bool,
    /// Consumers get the id of each new key as their user name.
    pub has_id_as_username: bool,
    /// The places do not replicate. One that misses an install gets the value only when an older one is retired there.
    pub has_independent_places: bool,
    /// Restrictions belong to a key instead of its account, so the preflight check must see a key before it is adopted.
    pub has_restrictions_per_key: bool,
    /// The service creates each value for one key, so equal values are the same key under any account name.
    pub has_unique_values: bool,
    /// Names that differ only in case denote the same account.
    pub account_ignores_case: bool,
    /// The provider cannot tell Revolve's own test logins from the sessions of applications.
    pub lists_test_logins: bool,
    /// It is unknown whether some of the service's servers keep accepting a deleted key, so one refusal is no proof.
    pub may_cache_keys: bool,
}

impl KeyRules {
    /// Returns why each rotation changes the user name that applications need, if it does. `accounts` is the number of
    /// accounts that the credential has.
    #[must_use]
    pub fn username_change(&self, origin: ValueOrigin, accounts: usize) -> Option<UsernameChange> {
        // For issued values, the two accounts can be slots, such as Azure's `key1` and `key2`, which applications
        // ignore.
        if accounts > 1 && origin == ValueOrigin::Generated {
            return Some(UsernameChange::AlternatingUsers);
        }
        self.has_id_as_username.then_some(UsernameChange::KeyId)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsernameChange {
    AlternatingUsers,
    /// Applications can do without it if the key contains its own id.
    KeyId,
}

/// A request to create a key.
#[derive(Clone, Copy, Debug)]
pub struct IssueRequest<'a> {
    pub account: &'a str,
    /// The same for every repetition of one request.
    pub idempotency_key: &'a str,
    /// The value in use.
    pub current: Option<&'a Login>,
    /// A lifetime with which the key needs no early rotation. `None` if the credential has no schedule.
    pub lifetime: Option<Span>,
    /// An expiry that also allows for a long delay of the next rotation. Zero if it is unknown.
    pub needed_until: Time,
    /// The rights of the previous value. The new one gets them, except where the target declares others.
    pub inherited: Option<&'a KeyRights>,
    /// For a certificate without `issuedBy`: the roots that have left a trust bundle, and are in no other. Each is listed by
    /// its key id and, if that is known, by the identifier that certificates use for it.
    pub dropped_roots: &'a [String],
}

impl<'a> IssueRequest<'a> {
    /// A request for an account without a current value or a schedule.
    #[must_use]
    pub const fn initial(account: &'a str, idempotency_key: &'a str) -> Self {
        Self {
            account,
            idempotency_key,
            current: None,
            lifetime: None,
            needed_until: Time(0),
            inherited: None,
            dropped_roots: &[],
        }
    }
}

#[derive(Clone, Debug)]
pub struct IssuedKey {
    pub login: Login,
    pub expires: Option<Time>,
}

impl From<Login> for IssuedKey {
    fn from(login: Login) -> Self {
        Self { login, expires: None }
    }
}

/// What a target reports about an existing key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SentKeyInfo", into = "SentKeyInfo")]
pub struct KeyInfo {
    /// The principal of the key's [`Login`].
    pub id: String,
    pub expires: Option<Time>,
    pub last_used: Option<Time>,
    /// When a certificate should be renewed.
    pub renew_at: Option<Time>,
}

impl KeyInfo {
    #[must_use]
    pub const fn times(&self) -> KeyTimes {
        KeyTimes { expires: self.expires, last_used: self.last_used, renew_at: self.renew_at }
    }
}

impl From<String> for KeyInfo {
    fn from(id: String) -> Self {
        Self { id, ..Self::default() }
    }
}

/// Parses RFC 3339, a date or date and time in UTC, or Unix seconds or milliseconds. Times up to 1970 yield `None`,
/// because services use them for "never".
#[must_use]
pub fn parse_timestamp(text: &str) -> Option<Time> {
    let text = text.trim();
    let unix_ms = match text.split('.').next()?.parse::<i64>() {
        Ok(seconds) if seconds < FIRST_UNIX_MS => seconds.saturating_mul(1_000),
        Ok(unix_ms) => unix_ms,
        Err(_) => text
            .parse::<DateTime<Utc>>()
            .or_else(|_| text.replace(' ', "T").parse::<NaiveDateTime>().map(|time| time.and_utc()))
            .or_else(|_| text.parse::<NaiveDate>().map(|date| date.and_time(NaiveTime::MIN).and_utc()))
            .ok()?
            .timestamp_millis(),
    };
    u64::try_from(unix_ms).ok().filter(|unix_ms| *unix_ms > 0).map(Time)
}

/// Released nodes and workers know a key only as its id.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum SentKeyInfo {
    Id(String),
    WithTimes {
        id: String,
        expires: Option<Time>,
        last_used: Option<Time>,
        #[serde(skip_serializing_if = "Option::is_none")]
        renew_at: Option<Time>,
    },
}

impl From<KeyInfo> for SentKeyInfo {
    fn from(KeyInfo { id, expires, last_used, renew_at }: KeyInfo) -> Self {
        if expires.or(last_used).or(renew_at).is_none() {
            Self::Id(id)
        } else {
            Self::WithTimes { id, expires, last_used, renew_at }
        }
    }
}

impl From<SentKeyInfo> for KeyInfo {
    fn from(sent: SentKeyInfo) -> Self {
        match sent {
            SentKeyInfo::Id(id) => id.into(),
            SentKeyInfo::WithTimes { id, expires, last_used, renew_at } => {
                Self { id, expires, last_used, renew_at }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_parsed_in_the_forms_that_services_use() {
        for text in [
            "2024-10-04",
            "2024-10-04T02:00:00+02:00",
            "2024-10-04T00:00:00.0000000Z",
            "2024-10-04 00:00:00",
            "1728000000",
            "1728000000.0",
            "1728000000000",
        ] {
            assert_eq!(parse_timestamp(text), Some(Time(1_728_000_000_000)), "{text}");
        }
        for text in ["", "never", "0", "-1", "0001-01-01T00:00:00Z"] {
            assert_eq!(parse_timestamp(text), None, "{text}");
        }
    }

    #[test]
    fn a_key_without_times_is_sent_as_its_id() {
        let sent = r#"["a",{"id":"b","expires":7,"last_used":null}]"#;
        let keys: Vec<KeyInfo> = serde_json::from_str(sent).unwrap();
        assert_eq!(serde_json::to_string(&keys).unwrap(), sent);
    }
}
