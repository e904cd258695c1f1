//! The encoding of an entry's payload in the log and on the peer port.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{CommandBatch, Membership, Payload};
use crate::disk::invalid_data;

const TAG_BLANK: u8 = 0;
const TAG_COMMANDS: u8 = 1;
const TAG_MEMBERSHIP: u8 = 2;

/// A tag byte, then the body. Tags are persisted and never reused: 0 blank, 1 commands, 2 membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodedPayload {
    tag: u8,
    body: Bytes,
}

#[derive(Serialize, Deserialize)]
struct MembershipBody(Membership);

impl EncodedPayload {
    /// Commands are shared, not copied.
    pub(crate) fn new(payload: &Payload) -> Self {
        match payload {
            Payload::Blank => Self { tag: TAG_BLANK, body: Bytes::new() },
            Payload::Normal(batch) => Self { tag: TAG_COMMANDS, body: batch.bytes().clone() },
            Payload::Membership(membership) => Self {
                tag: TAG_MEMBERSHIP,
                body: postcard::to_vec(&MembershipBody(membership.clone()))
                    .expect("plain data always encodes into memory")
                    .into(),
            },
        }
    }

    /// Commands are shared, not copied.
    pub(crate) fn into_payload(self) -> io::Result<Payload> {
        match self.tag {
            TAG_BLANK => Ok(Payload::Blank),
            TAG_COMMANDS => Ok(Payload::Normal(CommandBatch::from_bytes(self.body))),
            TAG_MEMBERSHIP => {
                let body: MembershipBody = postcard::from_bytes(&self.body).map_err(invalid_data)?;
                Ok(Payload::Membership(body.0))
            }
            unknown => {
                Err(io::Error::new(io::ErrorKind::InvalidData, format!("unknown payload tag {unknown}")))
            }
        }
    }

    pub(crate) fn into_parts(self) -> (u8, Bytes) {
        (self.tag, self.body)
    }

    /// The parts are not validated until [`EncodedPayload::into_payload`] is called.
    pub(crate) const fn from_parts(tag: u8, body: Bytes) -> Self {
        Self { tag, body }
    }

    /// How many bytes [`EncodedPayload::write`] writes.
    pub(crate) fn len(&self) -> usize {
        1 + self.body.len()
    }

    pub(crate) fn write(&self, writer: &mut impl io::Write) -> io::Result<()> {
        writer.write_all(&[self.tag])?;
        writer.write_all(&self.body)
    }

    pub(crate) fn read(mut bytes: Bytes) -> io::Result<Self> {
        if bytes.is_empty() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "empty payload"));
        }
        let body = bytes.split_off(1);
        Ok(Self { tag: bytes[0], body })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use uuid::Uuid;

    use super::*;
    use crate::raft::RaftMember;

    #[test]
    fn payloads_round_trip() {
        let nodes = BTreeMap::from([
            (1, RaftMember::new("a:1", Uuid::from_u128(1))),
            (2, RaftMember::new("b:2", Uuid::from_u128(2))),
        ]);
        let membership = Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap();
        for payload in [
            Payload::Blank,
            Payload::Normal(CommandBatch::from_bytes(Bytes::from_static(b"body"))),
            Payload::Membership(membership),
        ] {
            let encoded = EncodedPayload::new(&payload);
            let mut bytes = Vec::new();
            encoded.write(&mut bytes).unwrap();
            assert_eq!(bytes.len(), encoded.len());
            assert_eq!(EncodedPayload::read(bytes.into()).unwrap().into_payload().unwrap(), payload);
        }
        assert!(EncodedPayload::read(Bytes::from_static(&[9])).unwrap().into_payload().is_err());
        assert!(EncodedPayload::read(Bytes::new()).is_err());
    }
}
