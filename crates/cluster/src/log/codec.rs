//! How votes and entries are written to the log files. raft-log frames and checksums each record.

use std::{io, io::Read as _};

use raft_log::{
    Types,
    codeq::{Decode, Encode},
};

use super::flusher::FlushCallback;
use crate::raft::{EncodedPayload, Vote};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LogTypes;

impl Types for LogTypes {
    /// Term and index.
    type LogId = (u64, u64);
    type LogPayload = EncodedPayload;
    type Vote = StoredVote;
    type Callback = FlushCallback;
    type UserData = ();

    fn log_index(log_id: &Self::LogId) -> u64 {
        log_id.1
    }

    fn payload_size(payload: &Self::LogPayload) -> u64 {
        payload.len() as u64
    }
}

/// The field order matters: within one term, a leader's vote must compare greater than any candidate's.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoredVote {
    term: u64,
    committed: bool,
    node: u64,
}

impl StoredVote {
    pub(super) const fn term(&self) -> u64 {
        self.term
    }
}

impl From<&Vote> for StoredVote {
    fn from(vote: &Vote) -> Self {
        Self { term: vote.leader_id.term, committed: vote.committed, node: vote.leader_id.voted_for }
    }
}

impl From<&StoredVote> for Vote {
    fn from(stored: &StoredVote) -> Self {
        if stored.committed {
            Self::new_committed(stored.term, stored.node)
        } else {
            Self::new(stored.term, stored.node)
        }
    }
}

impl Encode for StoredVote {
    fn encode<W: io::Write>(&self, mut writer: W) -> io::Result<usize> {
        let mut written = self.term.encode(&mut writer)?;
        written += u8::from(self.committed).encode(&mut writer)?;
        written += self.node.encode(&mut writer)?;
        Ok(written)
    }
}

impl Decode for StoredVote {
    fn decode<R: io::Read>(mut reader: R) -> io::Result<Self> {
        let term = u64::decode(&mut reader)?;
        let committed = match u8::decode(&mut reader)? {
            0 => false,
            1 => true,
            other => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("{other} is not a valid boolean"),
                ));
            }
        };
        Ok(Self { term, committed, node: u64::decode(&mut reader)? })
    }
}

impl Encode for EncodedPayload {
    fn encode<W: io::Write>(&self, mut writer: W) -> io::Result<usize> {
        let length = u32::try_from(self.len())
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "log entry is larger than 4 GiB"))?;
        let prefix = length.encode(&mut writer)?;
        self.write(&mut writer)?;
        Ok(prefix + self.len())
    }
}

impl Decode for EncodedPayload {
    fn decode<R: io::Read>(mut reader: R) -> io::Result<Self> {
        let length = u32::decode(&mut reader)?;
        // Do not preallocate: a damaged length must not cause a huge allocation before the checksum is verified.
        let mut bytes = Vec::new();
        reader.take(u64::from(length)).read_to_end(&mut bytes)?;
        if bytes.len() != length as usize {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Self::read(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_round_trips() {
        for vote in [Vote::new(3, 7), Vote::new_committed(u64::MAX, 1)] {
            let stored = StoredVote::from(&vote);
            let mut bytes = Vec::new();
            assert_eq!(stored.encode(&mut bytes).unwrap(), bytes.len());
            assert_eq!(Vote::from(&StoredVote::decode(&bytes[..]).unwrap()), vote);
        }
    }

    #[test]
    fn a_leaders_vote_overrides_a_candidates_in_its_term() {
        let stored = |vote: Vote| StoredVote::from(&vote);
        assert!(stored(Vote::new_committed(2, 1)) > stored(Vote::new(2, 9)));
        assert!(stored(Vote::new(3, 1)) > stored(Vote::new_committed(2, 9)));
    }
}
