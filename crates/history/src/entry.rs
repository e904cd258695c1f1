//! What the entries of the audit log and of the ledger have in common.

use model::{
    audit::AuditRecord,
    history::{ChainHead, ChainKind},
    ledger::LedgerEntry,
    time::Time,
};

/// An entry of a hash chain.
pub trait ChainEntry: Clone + Send + Sync + 'static {
    const KIND: ChainKind;
    /// The first bytes of a segment.
    const MAGIC: &'static [u8; 8];

    /// The entry's own sequence number and hash.
    fn link(&self) -> ChainHead;

    /// The hash of the entry before this one.
    fn previous_hash(&self) -> [u8; 32];

    /// Whether the content matches the hash.
    fn is_intact(&self) -> bool;

    /// The time and the object, such as `credential/orders-db`, under which the entry is indexed.
    fn time_and_object(&self) -> (Time, String);

    fn encode(&self) -> Vec<u8>;

    fn decode(bytes: &[u8]) -> Option<Self>;

    fn sequence(&self) -> u64 {
        self.link().sequence
    }

    /// The entry that this one claims to follow.
    fn predecessor(&self) -> ChainHead {
        ChainHead { sequence: self.sequence().saturating_sub(1), hash: self.previous_hash() }
    }
}

impl ChainEntry for AuditRecord {
    const KIND: ChainKind = ChainKind::Audit;
    const MAGIC: &'static [u8; 8] = b"RVAUDT\0\x01";

    fn link(&self) -> ChainHead {
        ChainHead { sequence: self.sequence, hash: self.hash }
    }

    fn previous_hash(&self) -> [u8; 32] {
        self.previous
    }

    fn is_intact(&self) -> bool {
        Self::is_intact(self)
    }

    fn time_and_object(&self) -> (Time, String) {
        (self.at, self.object.clone())
    }

    fn encode(&self) -> Vec<u8> {
        self.to_bytes()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Self::from_bytes(bytes)
    }
}

impl ChainEntry for LedgerEntry {
    const KIND: ChainKind = ChainKind::Ledger;
    const MAGIC: &'static [u8; 8] = b"RVLEDG\0\x01";

    fn link(&self) -> ChainHead {
        self.head()
    }

    fn previous_hash(&self) -> [u8; 32] {
        self.previous
    }

    fn is_intact(&self) -> bool {
        self.verify_hash().is_ok()
    }

    /// A statement from a newer build may not be decodable. Its entry is still stored, but without a time or an object.
    fn time_and_object(&self) -> (Time, String) {
        self.statement().map(|statement| (statement.at, statement.fact.subject())).unwrap_or_default()
    }

    fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("plain data always encodes into memory")
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::take_from_bytes(bytes).ok().and_then(|(entry, rest)| rest.is_empty().then_some(entry))
    }
}

/// Selects entries. The default value selects all.
#[derive(Clone, Debug, Default)]
pub struct EntryFilter {
    /// The earliest time.
    pub from: Time,
    /// An object, such as `version/orders-db`. It also selects its parts, such as `version/orders-db@3`.
    pub object: Option<String>,
}

impl EntryFilter {
    #[must_use]
    pub fn matches(&self, entry: &impl ChainEntry) -> bool {
        if self.from == Time(0) && self.object.is_none() {
            return true;
        }
        let (at, object) = entry.time_and_object();
        at >= self.from
            && self.object.as_ref().is_none_or(|name| *name == object || name == whole_object(&object))
    }
}

/// Shortens the name of a part, such as `version/orders-db@3`, to that of its object, `version/orders-db`.
pub(crate) fn whole_object(object: &str) -> &str {
    let name_start = object.find('/').map_or(0, |slash| slash + 1);
    object[name_start..].find(['@', '/']).map_or(object, |end| &object[..name_start + end])
}
