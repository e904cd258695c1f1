//! The ledger: an append-only hash chain of everything that a restore must not undo. Every replica derives the same
//! entries while applying commands. The state keeps only the head; the entries are stored separately, so that
//! restoring a backup cannot erase them.

mod derive;
mod feed_record;
mod restoration;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    access::{
        certificate::{Certificate, RevokedNode},
        renewal::RefreshedToken,
    },
    feed::event::{Event, ReasonCode, Revocation},
    hooks::{Departure, DirectoryUser, LeakSubject},
    level::Level,
    name::{ConsumerName, CredentialName, ScheduleName, TokenName},
    process::grant::Grant,
    resource::{ResourceKind, credential::Version},
    sealed::Fingerprint,
    stored,
    table::{Row, group::owned_tables},
    time::Time,
};

pub use feed_record::{FeedRecord, FeedRecordError, RecordedSnapshot, RecordedState};
pub use restoration::{LastBackup, LoginCheck, LostSecret, RestoreRecord};

owned_tables! {
    (ledger):
    /// A single row, under key 0.
    pub(crate) ledger: LedgerHead;
}

/// The last entry of the ledger, as stored in the state.
pub type LedgerHead = crate::history::ChainHead;

impl Row for LedgerHead {
    type Key = u8;
    const TAG: u8 = 24;
    const IN_AUDIT_DIGEST: bool = false;
}

/// A statement and its position in the chain. The statement stays encoded, so that the chain can be verified without
/// decoding it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    /// Starts at 1 and has no gaps.
    pub sequence: u64,
    /// The hash of the previous entry, or zeros for the first entry.
    pub previous: [u8; 32],
    /// The hash of `sequence`, `previous` and `body`.
    pub hash: [u8; 32],
    /// The statement in its stored encoding.
    pub body: Vec<u8>,
}

impl std::fmt::Debug for LedgerEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LedgerEntry({}, {} bytes)", self.sequence, self.body.len())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LedgerChainError {
    #[error("ledger entry {expected} is missing or out of order: found {found} in its place")]
    Gap { expected: u64, found: u64 },
    #[error("ledger entry {0} was changed: its content does not match its hash")]
    Changed(u64),
    #[error("ledger entry {0} does not follow the one before it: their hashes differ")]
    Unlinked(u64),
    /// A newer build wrote the statement, or it is corrupt although its hash matches.
    #[error("ledger entry {0} does not decode; a newer build may have written it")]
    Undecodable(u64),
}

impl LedgerEntry {
    /// The table number under which a full backup in the archive holds entries. Tables must not use it.
    pub const BACKUP_TAG: u8 = 254;

    #[must_use]
    pub fn new_after(head: LedgerHead, statement: &LedgerStatement) -> Self {
        let body = stored::encode(statement, Level::FIRST);
        let (sequence, previous) = (head.sequence + 1, head.hash);
        Self { sequence, previous, hash: Self::expected_hash(sequence, &previous, &body), body }
    }

    #[must_use]
    pub const fn head(&self) -> LedgerHead {
        LedgerHead { sequence: self.sequence, hash: self.hash }
    }

    /// Checks that this entry is intact and follows `head`.
    pub fn verify_after(&self, head: LedgerHead) -> Result<(), LedgerChainError> {
        if self.sequence != head.sequence + 1 {
            return Err(LedgerChainError::Gap { expected: head.sequence + 1, found: self.sequence });
        }
        self.verify_hash()?;
        if self.previous != head.hash {
            return Err(LedgerChainError::Unlinked(self.sequence));
        }
        Ok(())
    }

    pub fn verify_hash(&self) -> Result<(), LedgerChainError> {
        if self.hash == Self::expected_hash(self.sequence, &self.previous, &self.body) {
            Ok(())
        } else {
            Err(LedgerChainError::Changed(self.sequence))
        }
    }

    pub fn statement(&self) -> Result<LedgerStatement, LedgerChainError> {
        stored::decode(&self.body, Level::FIRST).ok_or(LedgerChainError::Undecodable(self.sequence))
    }

    fn expected_hash(sequence: u64, previous: &[u8; 32], body: &[u8]) -> [u8; 32] {
        let mut hash = Sha256::new();
        hash.update(b"revolve ledger 1");
        hash.update(sequence.to_be_bytes());
        hash.update(previous);
        hash.update((body.len() as u64).to_be_bytes());
        hash.update(body);
        hash.finalize().into()
    }
}

/// A fact that survives any later restore. It carries no secret, sealed or not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerStatement {
    pub at: Time,
    pub actor: String,
    /// The command's action, such as `revocation.create`.
    pub action: String,
    #[serde(rename = "why")]
    pub reason: String,
    #[serde(rename = "what")]
    pub fact: LedgerFact,
}

/// The content of a statement. The variant indices are persisted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LedgerFact {
    /// The feed published this event.
    Event(Event),
    /// A version was created or changed its state.
    Version(Version),
    /// The credential's current version changed. `None` means that it has no current version.
    Current {
        credential: CredentialName,
        version: Option<u32>,
    },
    /// A revocation was created, or a hold was lifted.
    Revocation(Revocation),
    /// A grant was requested or changed its stage. From feature level 6 on, its reveal is recorded too.
    Grant(Box<Grant>),
    TokenRevoked(TokenName),
    Removed {
        kind: ResourceKind,
        name: String,
    },
    /// Consumers were sent events or acknowledged them.
    Cursors(Vec<ConsumerCursor>),
    Restored {
        /// The ledger's head in the backup.
        backup: LedgerHead,
        /// The first revision after the restore.
        next_revision: u64,
    },
    /// An owner with this name has left. This variant and the next two require feature level 4.
    Departure(Departure),
    /// The departure of this owner (in lower case) was lifted.
    Returned {
        owner: String,
    },
    /// A directory has created, changed or deleted this user.
    DirectoryUser(DirectoryUser),
    /// A secret of a token was replaced or extended. Requires feature level 4.
    TokenRefreshed(RefreshedToken),
    /// A client certificate was revoked, or issued as a renewal. This variant and the next require feature level 4.
    Certificate(Certificate),
    NodeRevoked(RevokedNode),
    /// A version or grant got a value with these fingerprints. Requires feature level 4.
    Fingerprints {
        subject: LeakSubject,
        fingerprints: Vec<Fingerprint>,
    },
    /// The declaration of this `kind/name` changed. A restore can report this fact and the next one, but cannot replay them.
    /// Both require feature level 5.
    Declared(String),
    /// An incident was opened for this value.
    Leaked(LeakSubject),
    /// A schedule was paused. This variant and the next two require feature level 6.
    Paused {
        schedule: ScheduleName,
        reason: String,
        until: Option<Time>,
    },
    /// A schedule's pause has ended, and its next regular run is at `next`.
    Resumed {
        schedule: ScheduleName,
        next: Option<Time>,
    },
    /// A person, named in lower case, has read or supplied a version's value.
    Seen {
        credential: CredentialName,
        version: u32,
        person: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerCursor {
    pub consumer: ConsumerName,
    /// The highest revision delivered to the consumer.
    pub delivered: u64,
    /// The consumer has received all revisions up to this one.
    pub received: u64,
    /// The consumer has enforced all revisions up to this one.
    pub enforced: u64,
}

impl LedgerFact {
    /// The subject of the fact, such as `version/orders-db@3`. Exported ledgers contain this text and that of
    /// [`Self::description`] and are verified against both, so the wording must not change.
    #[must_use]
    pub fn subject(&self) -> String {
        match self {
            Self::Event(event) => format!("event/{}", event.revision),
            Self::Version(version) => format!("version/{}@{}", version.credential, version.number),
            Self::Current { credential, .. } => format!("credential/{credential}"),
            Self::Revocation(revocation) => format!("revocation/{}", revocation.id),
            Self::Grant(grant) => format!("grant/{}", grant.id),
            Self::TokenRevoked(name) | Self::TokenRefreshed(RefreshedToken { name, .. }) => {
                format!("token/{name}")
            }
            Self::Removed { kind, name } => format!("{}/{name}", kind.as_str()),
            Self::Cursors(cursors) => format!("{} consumers", cursors.len()),
            Self::Restored { .. } => "cluster".to_owned(),
            Self::Departure(Departure { owner, .. }) | Self::Returned { owner } => format!("owner/{owner}"),
            Self::DirectoryUser(user) => format!("directory-user/{}", user.id),
            Self::Certificate(certificate) => format!("certificate/{}", certificate.serial),
            Self::NodeRevoked(revoked) => format!("node/{}", revoked.node),
            Self::Fingerprints { subject, .. } | Self::Leaked(subject) => subject.to_string(),
            Self::Declared(resource) => resource.clone(),
            Self::Paused { schedule, .. } | Self::Resumed { schedule, .. } => format!("schedule/{schedule}"),
            Self::Seen { credential, version, .. } => format!("version/{credential}@{version}"),
        }
    }

    /// A short description of what happened to the subject.
    #[must_use]
    pub fn description(&self) -> String {
        match self {
            Self::Event(event) => event.kind.as_str().to_owned(),
            Self::Version(version) => version.state.as_str().to_owned(),
            Self::Current { version: Some(version), .. } => format!("current {version}"),
            Self::Current { version: None, .. } => "no current version".to_owned(),
            Self::Revocation(revocation) if revocation.lifted.is_some() => "lifted".to_owned(),
            Self::Revocation(revocation) => format!("stated of {}", revocation.subject),
            Self::Grant(grant) => grant.stage.as_str().to_owned(),
            Self::Certificate(certificate) if certificate.revoked.is_none() => "renewed".to_owned(),
            Self::TokenRevoked(_) | Self::Certificate(_) | Self::NodeRevoked(_) => "revoked".to_owned(),
            Self::TokenRefreshed(_) => "refreshed".to_owned(),
            Self::Removed { .. } => "removed".to_owned(),
            Self::Cursors(_) => "moved".to_owned(),
            Self::Restored { next_revision, .. } => format!("restored, on from revision {next_revision}"),
            Self::Departure(_) => "left".to_owned(),
            Self::Returned { .. } => "returned".to_owned(),
            Self::DirectoryUser(user) if user.deleted.is_some() => "deleted".to_owned(),
            Self::DirectoryUser(user) => format!("named {}", user.name),
            Self::Fingerprints { .. } => "fingerprinted".to_owned(),
            Self::Declared(_) => "declared".to_owned(),
            Self::Leaked(_) => "leaked".to_owned(),
            Self::Paused { .. } => "paused".to_owned(),
            Self::Resumed { .. } => "resumed".to_owned(),
            Self::Seen { person, .. } => format!("seen by {person}"),
        }
    }

    /// The revision of the related event, if there is one.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        match self {
            Self::Event(event) => Some(event.revision),
            Self::Version(version) => version.revoked_revision,
            Self::Grant(grant) => grant.ended_revision,
            Self::Revocation(revocation) => revocation.revisions.first().copied(),
            Self::Current { .. }
            | Self::TokenRevoked(_)
            | Self::TokenRefreshed(_)
            | Self::Removed { .. }
            | Self::Cursors(_)
            | Self::Departure(_)
            | Self::Returned { .. }
            | Self::DirectoryUser(_)
            | Self::Certificate(_)
            | Self::NodeRevoked(_)
            | Self::Fingerprints { .. }
            | Self::Declared(_)
            | Self::Leaked(_)
            | Self::Paused { .. }
            | Self::Resumed { .. }
            | Self::Seen { .. }
            | Self::Restored { .. } => None,
        }
    }

    #[must_use]
    pub const fn reason_code(&self) -> Option<ReasonCode> {
        match self {
            Self::Event(event) => Some(event.reason),
            Self::Revocation(revocation) => Some(revocation.code),
            Self::Version(_)
            | Self::Grant(_)
            | Self::Current { .. }
            | Self::TokenRevoked(_)
            | Self::TokenRefreshed(_)
            | Self::Removed { .. }
            | Self::Cursors(_)
            | Self::Departure(_)
            | Self::Returned { .. }
            | Self::DirectoryUser(_)
            | Self::Certificate(_)
            | Self::NodeRevoked(_)
            | Self::Fingerprints { .. }
            | Self::Declared(_)
            | Self::Leaked(_)
            | Self::Paused { .. }
            | Self::Resumed { .. }
            | Self::Seen { .. }
            | Self::Restored { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests;
