//! Feed events, numbered without gaps, and revocation records.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    name::{CredentialName, GrantId, IdentityName, RevocationId, TargetName},
    note::Note,
    stored,
    table::Row,
    time::{Span, Time},
};

/// One numbered entry of the feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The event number, counted from 1 without gaps.
    pub revision: u64,
    pub at: Time,
    pub kind: EventKind,
    pub about: EventSubject,
    pub target: TargetName,
    /// The RFC 5280 reason code.
    pub reason: ReasonCode,
    /// The revocation that caused the event, if any.
    pub revocation: Option<RevocationId>,
    /// When required consumers must have enforced it.
    pub deadline: Time,
    /// Whether the deadline has passed and any missing acknowledgements have been audited.
    pub escalated: bool,
}

impl Row for Event {
    type Key = u64;
    const TAG: u8 = 8;
    const IN_LEDGER: bool = true;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// A new version is active; holders must move to it.
    CredentialRotated,
    /// A version is no longer valid.
    CredentialRevoked,
    /// A rotation was rolled back: this version is active again.
    CredentialRestored,
    HoldLifted,
    GrantEnded,
    /// A key has joined a key ring; verifiers must accept it. Requires feature level 4.
    CredentialStaged,
}

impl EventKind {
    crate::enum_names! {
        CredentialRotated = "credential-rotated",
        CredentialRevoked = "credential-revoked",
        CredentialRestored = "credential-restored",
        HoldLifted = "hold-lifted",
        GrantEnded = "grant-ended",
        CredentialStaged = "credential-staged",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventSubject {
    Version { credential: CredentialName, version: u32 },
    Grant(GrantId),
}

/// Why something is no longer valid: the reason codes of RFC 5280, section 5.3.1, plus `BreakGlassEnded`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReasonCode {
    Unspecified,
    /// The secret is, or may be, known to someone else.
    KeyCompromise,
    /// The owner or workload has changed.
    AffiliationChanged,
    /// A newer version replaces it.
    Superseded,
    CessationOfOperation,
    /// Temporarily invalid. This is the only revocation that can be lifted.
    Hold,
    PrivilegeWithdrawn,
    BreakGlassEnded,
}

impl ReasonCode {
    crate::enum_names! {
        Unspecified = "unspecified",
        KeyCompromise = "key-compromise",
        AffiliationChanged = "affiliation-changed",
        Superseded = "superseded",
        CessationOfOperation = "cessation-of-operation",
        Hold = "hold",
        PrivilegeWithdrawn = "privilege-withdrawn",
        BreakGlassEnded = "break-glass-ended",
    }

    /// Whether a new version is created to replace the revoked one.
    #[must_use]
    pub const fn needs_replacement(self) -> bool {
        matches!(self, Self::Unspecified | Self::KeyCompromise | Self::Superseded)
    }
}

impl std::str::FromStr for ReasonCode {
    type Err = UnknownReasonCodeError;

    fn from_str(text: &str) -> Result<Self, UnknownReasonCodeError> {
        Self::ALL
            .into_iter()
            .find(|code| code.as_str() == text)
            .ok_or_else(|| UnknownReasonCodeError(text.to_owned()))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a reason code; use one of {all}", all = ReasonCode::ALL.map(ReasonCode::as_str).join(", "))]
pub struct UnknownReasonCodeError(String);

/// An immutable statement that something is no longer valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    pub id: RevocationId,
    pub subject: RevocationSubject,
    pub code: ReasonCode,
    pub reason: Note,
    pub by: String,
    pub at: Time,
    /// The revisions of the events that announce it.
    pub revisions: Vec<u64>,
    /// When required consumers must have enforced it.
    pub deadline: Time,
    /// When and by whom a hold was lifted.
    pub lifted: Option<(Time, String)>,
    /// For a hold on an identity, when that identity was locked. The hold itself may be older or newer than the lock.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub locked_at: Option<Time>,
}

impl Row for Revocation {
    type Key = RevocationId;
    const TAG: u8 = 9;
    const IN_LEDGER: bool = true;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevocationSubject {
    /// Every live version of a credential.
    Credential(CredentialName),
    Version(CredentialName, u32),
    /// Every live version of every credential of an identity.
    Identity(IdentityName),
    Grant(GrantId),
    /// Every live version of each of several credentials. From feature level 2 on.
    Credentials(BTreeSet<CredentialName>),
}

/// How many names of a set are displayed.
const MAX_DISPLAYED_NAMES: usize = 3;

impl std::fmt::Display for RevocationSubject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Credential(name) => write!(f, "credential/{name}"),
            Self::Version(name, version) => write!(f, "version/{name}@{version}"),
            Self::Identity(name) => write!(f, "identity/{name}"),
            Self::Grant(id) => write!(f, "grant/{id}"),
            Self::Credentials(names) => {
                let named: Vec<&str> =
                    names.iter().take(MAX_DISPLAYED_NAMES).map(CredentialName::as_str).collect();
                write!(f, "credentials/{}", named.join(","))?;
                match names.len().saturating_sub(MAX_DISPLAYED_NAMES) {
                    0 => Ok(()),
                    more => write!(f, " and {more} more"),
                }
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateRevocation {
    pub subject: RevocationSubject,
    pub code: ReasonCode,
    pub reason: Note,
    /// How long required consumers have to enforce it.
    pub ack_within: Span,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiftRevocation {
    pub id: RevocationId,
    pub reason: String,
}
