//! The ledger: an append-only hash chain of everything that a restore must not undo. Every replica derives the same
//! entries while applying commands. The state keeps only the head; the entries are stored separately, so that
//! restoring a backup cannot erase them.

mod derive;
mod feed_record;
mod restoration;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::resource::ResourceKind;
use crate::{
    access::{departure::Departure, directory::DirectoryUser},
    feed::event::{Event, ReasonCode, Revocation},
    growth::{self, AddedFields},
    name::{ConsumerName, CredentialName, TokenName},
    process::grant::Grant,
    resource::credential::Version,
    table::Row,
    time::Time,
};

pub use feed_record::{FeedRecord, RecordError, RecordedSnapshot, RecordedState};
pub use restoration::{LastBackup, LoginCheck, LostSecret, Restoration};

/// The end of the ledger, as the state keeps it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerHead {
    /// The number of the last entry; 0 before the first.
    pub sequence: u64,
    /// Its hash; zeros before the first.
    pub hash: [u8; 32],
}

impl Row for LedgerHead {
    type Key = u8;
    const TAG: u8 = 24;
}

/// One entry: a statement with its place in the chain. The statement stays encoded, so that a chain can be verified
/// without being understood.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    /// Its number: 1, 2, 3 … without gaps.
    pub sequence: u64,
    /// The hash of the entry before it; zeros for the first.
    pub previous: [u8; 32],
    /// The hash of all of the above and below.
    pub hash: [u8; 32],
    /// The statement, encoded with postcard.
    pub body: Vec<u8>,
}

impl std::fmt::Debug for LedgerEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LedgerEntry({}, {} bytes)", self.sequence, self.body.len())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BrokenLedger {
    #[error("ledger entry {expected} is missing or out of order: found {found} in its place")]
    Gap { expected: u64, found: u64 },
    #[error("ledger entry {0} was changed: its content does not match its hash")]
    Changed(u64),
    #[error("ledger entry {0} does not follow the one before it: their hashes differ")]
    Unlinked(u64),
    /// A statement of a newer build, or damage that the hash covers up.
    #[error("ledger entry {0} does not decode; a newer build may have written it")]
    Undecodable(u64),
}

impl LedgerEntry {
    #[must_use]
    pub fn behind(head: LedgerHead, statement: &Statement) -> Self {
        let mut body = postcard::to_stdvec(statement).expect("plain data always encodes into memory");
        statement.added_fields().shorten(&mut body);
        let (sequence, previous) = (head.sequence + 1, head.hash);
        Self { sequence, previous, hash: Self::expected_hash(sequence, &previous, &body), body }
    }

    #[must_use]
    pub const fn head(&self) -> LedgerHead {
        LedgerHead { sequence: self.sequence, hash: self.hash }
    }

    /// Checks that this entry is intact and follows `head`.
    pub fn check_behind(&self, head: LedgerHead) -> Result<(), BrokenLedger> {
        if self.sequence != head.sequence + 1 {
            return Err(BrokenLedger::Gap { expected: head.sequence + 1, found: self.sequence });
        }
        self.check()?;
        if self.previous != head.hash {
            return Err(BrokenLedger::Unlinked(self.sequence));
        }
        Ok(())
    }

    pub fn check(&self) -> Result<(), BrokenLedger> {
        if self.hash == Self::expected_hash(self.sequence, &self.previous, &self.body) {
            Ok(())
        } else {
            Err(BrokenLedger::Changed(self.sequence))
        }
    }

    pub fn statement(&self) -> Result<Statement, BrokenLedger> {
        growth::read(&self.body, Statement::added_fields).ok_or(BrokenLedger::Undecodable(self.sequence))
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
pub struct Statement {
    pub at: Time,
    pub actor: String,
    /// What was asked, such as `revocation.create`.
    pub action: String,
    pub why: String,
    pub what: LedgerFact,
}

impl Statement {
    /// The row that it ends with may have grown.
    fn added_fields(&self) -> AddedFields {
        match &self.what {
            LedgerFact::Event(row) => row.added_fields(),
            LedgerFact::Version(row) => row.added_fields(),
            LedgerFact::Revocation(row) => row.added_fields(),
            LedgerFact::Grant(row) => row.added_fields(),
            LedgerFact::Departure(row) => row.added_fields(),
            LedgerFact::DirectoryUser(row) => row.added_fields(),
            LedgerFact::Current { .. }
            | LedgerFact::Returned { .. }
            | LedgerFact::TokenRevoked(_)
            | LedgerFact::Removed { .. }
            | LedgerFact::Cursors(_)
            | LedgerFact::Restored { .. } => AddedFields::default(),
        }
    }
}

/// What a statement says. The numbers of the variants are persisted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LedgerFact {
    /// The feed published this event.
    Event(Event),
    /// A version has been made, or has moved on in its life.
    Version(Version),
    /// This version is what holders should use; `None`: none is.
    Current {
        credential: CredentialName,
        version: Option<u32>,
    },
    /// A revocation was stated, or a hold lifted.
    Revocation(Revocation),
    /// A grant was asked for, or has moved on.
    Grant(Box<Grant>),
    TokenRevoked(TokenName),
    Removed {
        kind: ResourceKind,
        name: String,
    },
    /// Consumers were handed events or have answered for them.
    Cursors(Vec<Cursor>),
    Restored {
        /// The ledger's head in the backup.
        backup: LedgerHead,
        /// The first revision after the restore.
        next_revision: u64,
    },
    /// An owner has left under this name. From level 4 on, like the next two.
    Departure(Departure),
    /// The departure under this name, in lower case, was lifted.
    Returned {
        owner: String,
    },
    /// A directory has created, changed or deleted this user.
    DirectoryUser(DirectoryUser),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub consumer: ConsumerName,
    /// The highest revision delivered to it.
    pub delivered: u64,
    /// Everything up to here is received.
    pub received: u64,
    /// Everything up to here is enforced.
    pub enforced: u64,
}

impl LedgerFact {
    /// What it is about, such as `version/orders-db@3`. Exported ledgers hold it, and what [`Self::verb`] says, and are checked against
    /// both: the words stay as they are.
    #[must_use]
    pub fn subject(&self) -> String {
        match self {
            Self::Event(event) => format!("event/{}", event.revision),
            Self::Version(version) => format!("version/{}@{}", version.credential, version.number),
            Self::Current { credential, .. } => format!("credential/{credential}"),
            Self::Revocation(revocation) => format!("revocation/{}", revocation.id),
            Self::Grant(grant) => format!("grant/{}", grant.id),
            Self::TokenRevoked(name) => format!("token/{name}"),
            Self::Removed { kind, name } => format!("{}/{name}", kind.as_str()),
            Self::Cursors(cursors) => format!("{} consumers", cursors.len()),
            Self::Restored { .. } => "cluster".to_owned(),
            Self::Departure(Departure { owner, .. }) | Self::Returned { owner } => format!("owner/{owner}"),
            Self::DirectoryUser(user) => format!("directory-user/{}", user.id),
        }
    }

    /// What is said of it, in one word or a few.
    #[must_use]
    pub fn verb(&self) -> String {
        match self {
            Self::Event(event) => event.kind.as_str().to_owned(),
            Self::Version(version) => version.state.as_str().to_owned(),
            Self::Current { version: Some(version), .. } => format!("current {version}"),
            Self::Current { version: None, .. } => "no current version".to_owned(),
            Self::Revocation(revocation) if revocation.lifted.is_some() => "lifted".to_owned(),
            Self::Revocation(revocation) => format!("stated of {}", revocation.subject),
            Self::Grant(grant) => grant.stage.as_str().to_owned(),
            Self::TokenRevoked(_) => "revoked".to_owned(),
            Self::Removed { .. } => "removed".to_owned(),
            Self::Cursors(_) => "moved".to_owned(),
            Self::Restored { next_revision, .. } => format!("restored, on from revision {next_revision}"),
            Self::Departure(_) => "left".to_owned(),
            Self::Returned { .. } => "returned".to_owned(),
            Self::DirectoryUser(user) if user.deleted.is_some() => "deleted".to_owned(),
            Self::DirectoryUser(user) => format!("named {}", user.name),
        }
    }

    /// The revision of the event it belongs to, when there is one.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        match self {
            Self::Event(event) => Some(event.revision),
            Self::Version(version) => version.revoked_revision,
            Self::Grant(grant) => grant.ended_revision,
            Self::Revocation(revocation) => revocation.revisions.first().copied(),
            Self::Current { .. }
            | Self::TokenRevoked(_)
            | Self::Removed { .. }
            | Self::Cursors(_)
            | Self::Departure(_)
            | Self::Returned { .. }
            | Self::DirectoryUser(_)
            | Self::Restored { .. } => None,
        }
    }

    #[must_use]
    pub const fn code(&self) -> Option<ReasonCode> {
        match self {
            Self::Event(event) => Some(event.reason),
            Self::Revocation(revocation) => Some(revocation.code),
            Self::Version(_)
            | Self::Grant(_)
            | Self::Current { .. }
            | Self::TokenRevoked(_)
            | Self::Removed { .. }
            | Self::Cursors(_)
            | Self::Departure(_)
            | Self::Returned { .. }
            | Self::DirectoryUser(_)
            | Self::Restored { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests;
