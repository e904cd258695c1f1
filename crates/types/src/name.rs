//! Validated newtypes for names and ids.

use std::{cell::RefCell, fmt, marker::PhantomData, str::FromStr};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, Visitor},
};
use smol_str::SmolStr;

use crate::{caps, token_text::redact_token};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{given}` is not a valid {kind} name: use 1 to {max} of a-z, 0-9, `-`, `_`, `.`, starting with a letter or digit",
    max = caps::NAME_BYTES
)]
pub struct NameError {
    kind: &'static str,
    given: String,
}

macro_rules! names {
    ($($(#[$doc:meta])* $name:ident = $kind:literal;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(SmolStr);

        impl $name {
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                if is_valid_name(text) {
                    Ok(Self(intern(text)))
                } else {
                    Err(NameError { kind: $kind, given: redact_token(text).chars().take(caps::NAME_BYTES + 1).collect() })
                }
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(NameVisitor(PhantomData))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }
    )*};
}

/// Parses a name from borrowed text. That saves an allocation for each of the several names in a row of the state.
struct NameVisitor<T>(PhantomData<T>);

impl<T: FromStr<Err = NameError>> Visitor<'_> for NameVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }
}

names! {
    IdentityName = "identity";
    TargetName = "target";
    StoreName = "store";
    CredentialName = "credential";
    ScheduleName = "schedule";
    ConsumerName = "consumer";
    NotificationName = "notification";
    TemplateName = "template";
    PolicyName = "policy";
    SignInName = "sign-in";
    FreezeName = "freeze";
    TokenName = "token";
    JoinTokenName = "join token";
    CertificateName = "certificate";
    TaskName = "task";
    NetworkName = "network";
    JobName = "job";
}

/// Size of the interning cache.
const INTERN_CACHE_SIZE: usize = 64;

thread_local! {
    static INTERNED_NAMES: RefCell<[Option<SmolStr>; INTERN_CACHE_SIZE]> = const { RefCell::new([const { None }; INTERN_CACHE_SIZE]) };
}

/// Short names are stored inline, so that a tree can compare and copy its keys without following pointers. Recent long
/// ones share an allocation, because neighbouring rows repeat them.
fn intern(text: &str) -> SmolStr {
    if text.len() < size_of::<SmolStr>() {
        return text.into();
    }
    // FNV-1a. On a collision, the later name replaces the earlier one.
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    INTERNED_NAMES.with_borrow_mut(|names| {
        let name = &mut names[usize::from(hash.to_le_bytes()[4]) % INTERN_CACHE_SIZE];
        if name.as_deref() != Some(text) {
            *name = None;
        }
        name.get_or_insert_with(|| text.into()).clone()
    })
}

fn is_valid_name(text: &str) -> bool {
    let bytes = text.as_bytes();
    let is_alphanumeric = |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    (1..=caps::NAME_BYTES).contains(&bytes.len())
        && bytes.first().is_some_and(is_alphanumeric)
        && bytes.iter().all(|b| is_alphanumeric(b) || matches!(b, b'-' | b'_' | b'.'))
}

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident = $prefix:literal;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&format!(concat!($prefix, "{}"), self.0))
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            /// Parses the displayed form. The prefix is optional.
            fn from_str(text: &str) -> Result<Self, IdError> {
                text.strip_prefix($prefix)
                    .unwrap_or(text)
                    .parse()
                    .map(Self)
                    .map_err(|_| IdError::new(text, concat!($prefix, "42")))
            }
        }
    )*};
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{given}` is not an id such as `{example}`")]
pub struct IdError {
    given: String,
    example: &'static str,
}

impl IdError {
    /// Creates an error for the input `given`, with an `example` of the expected form.
    #[must_use]
    pub fn new(given: &str, example: &'static str) -> Self {
        Self { given: redact_token(given).chars().take(80).collect(), example }
    }
}

ids! {
    RotationId = "rot-";
    RevocationId = "rev-";
    FindingId = "find-";
    LeakId = "leak-";
    ApprovalId = "call-";
    NodeId = "node-";
}

/// The id of a break-glass grant or a lease. Lease ids have a high bit set, so they sort after all break-glass grants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GrantId(pub u64);

impl GrantId {
    const LEASE: u64 = 1 << 62;
    /// The lower bound of all lease ids.
    pub const FIRST_LEASE: Self = Self(Self::LEASE);

    #[must_use]
    pub const fn lease(number: u64) -> Self {
        Self(number | Self::LEASE)
    }

    #[must_use]
    pub const fn is_lease(self) -> bool {
        self.0 & Self::LEASE != 0
    }

    /// The number without the lease bit. Grants and leases are numbered separately.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.0 & !Self::LEASE
    }
}

impl fmt::Display for GrantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_lease() { "lease" } else { "bg" };
        f.pad(&format!("{kind}-{}", self.number()))
    }
}

impl FromStr for GrantId {
    type Err = IdError;

    /// Parses the displayed form. The prefix `bg-` is optional.
    fn from_str(text: &str) -> Result<Self, IdError> {
        let number = |text: &str| text.parse().ok().filter(|number| *number < Self::LEASE);
        let id = match text.strip_prefix("lease-") {
            Some(rest) => number(rest).map(Self::lease),
            None => number(text.strip_prefix("bg-").unwrap_or(text)).map(Self),
        };
        id.ok_or_else(|| IdError::new(text, "bg-42"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_are_inline_and_repeated_long_ones_share_one_allocation() {
        let parse = |text: &str| text.parse::<TargetName>().unwrap();
        assert!(!parse(&"a".repeat(23)).0.is_heap_allocated());
        let long = "a".repeat(24);
        let (first, second) = (parse(&long), parse(&long));
        assert!(std::ptr::eq(first.as_str(), second.as_str()));
        let many: Vec<_> = (0..1_000).map(|number| parse(&format!("{long}-{number}"))).collect();
        assert!(many.iter().enumerate().all(|(number, name)| name.as_str() == format!("{long}-{number}")));
        assert_eq!(parse(&long), first);
    }

    #[test]
    fn names_outside_the_alphabet_are_refused() {
        for bad in ["", "-a", "A", "a b", "a/b", "ä", &"a".repeat(64)] {
            assert!(bad.parse::<TargetName>().is_err(), "{bad}");
        }
        assert_eq!("orders-db.v2_x".parse::<TargetName>().unwrap().to_string(), "orders-db.v2_x");
    }

    #[test]
    fn names_serialize_as_strings_and_are_validated_on_deserialization() {
        let name: TargetName = "orders-db".parse().unwrap();
        let written = postcard::to_vec(&name).unwrap();
        assert_eq!(written, postcard::to_vec("orders-db").unwrap());
        assert_eq!(postcard::from_bytes(&written), Ok(name));
        let bad = postcard::to_vec("Orders DB").unwrap();
        assert!(postcard::from_bytes::<TargetName>(&bad).is_err());
    }

    #[test]
    fn ids_round_trip_through_display() {
        assert_eq!(GrantId(7).to_string(), "bg-7");
        assert_eq!("bg-7".parse(), Ok(GrantId(7)));
        assert_eq!("7".parse(), Ok(GrantId(7)));
        assert!("rot-7".parse::<GrantId>().is_err());
        let lease = GrantId::lease(7);
        assert_eq!((lease.to_string(), "lease-7".parse(), lease.number()), ("lease-7".into(), Ok(lease), 7));
        assert!(lease > GrantId(u64::MAX >> 3) && "bg-4611686018427387911".parse::<GrantId>().is_err());
    }
}
