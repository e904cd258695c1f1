//! The log store of a simulated node: a [`MemoryLog`] whose appends are flushed after some time.

use std::{collections::BTreeSet, fmt::Debug, io, ops::RangeBounds, sync::Arc};

use model::name::NodeId;
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;

use super::{
    AppendedEntry, CommittedEntry, NodeObserver, SimDisk, SimMembership, time::sleep, types::SimTypeConfig,
};
use crate::{
    log::MemoryLog,
    raft::{EncodedPayload, Entry, LogId, Payload, Vote, term_and_index, without_lease},
};

/// Maximum entries in one append to a follower. It is small so that faults can hit a follower while it catches up.
const MAX_APPEND_ENTRIES: u64 = 8;

#[derive(Clone)]
pub(super) struct SimLog {
    pub(super) node: NodeId,
    pub(super) log: MemoryLog<SimTypeConfig>,
    pub(super) disk: SimDisk,
    /// Notified when there is something to flush.
    pub(super) written: Arc<Notify>,
    pub(super) observer: Arc<dyn NodeObserver>,
}

impl RaftLogReader<SimTypeConfig> for SimLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.log.try_get_log_entries(range).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log.read_vote().await?.map(without_lease))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.log.limited_get_log_entries(start, end.min(start.saturating_add(MAX_APPEND_ENTRIES))).await
    }
}

impl RaftLogStorage<SimTypeConfig> for SimLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<SimTypeConfig>> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        sleep(self.disk.latency()).await;
        self.log.save_vote(vote).await?;
        self.observer.on_voted(self.node, vote.leader_id.term, NodeId(vote.leader_id.voted_for));
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.log.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<SimTypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let appended: Vec<AppendedEntry> = entries
            .iter()
            .map(|entry| {
                let (term, index) = term_and_index(entry.log_id);
                let checksum = checksum(&entry.payload);
                AppendedEntry {
                    index,
                    term,
                    previous_term: None,
                    checksum,
                    voters: voters_of(&entry.payload),
                }
            })
            .collect();
        self.log.append(entries, callback).await?;
        for mut entry in appended {
            entry.previous_term = entry.index.checked_sub(1).and_then(|before| self.log.term_of(before));
            self.observer.on_appended(self.node, entry);
        }
        self.written.notify_one();
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.log.purge(upto).await
    }
}

/// Returns the unpurged entries in `from..=to`.
pub(super) fn committed_entries(log: &MemoryLog<SimTypeConfig>, from: u64, to: u64) -> Vec<CommittedEntry> {
    let entries = log.entries(from, to).unwrap_or_default();
    let read = |entry: Entry| {
        let (term, index) = term_and_index(entry.log_id);
        let (commands, membership): (Vec<_>, _) = match entry.payload {
            Payload::Normal(batch) => (batch.commands().filter_map(Result::ok).collect(), None),
            Payload::Membership(membership) => (Vec::new(), Some(membership)),
            Payload::Blank => (Vec::new(), None),
        };
        CommittedEntry { index, term, commands, membership: membership.as_ref().map(SimMembership::from) }
    };
    entries.into_iter().map(read).collect()
}

impl From<&crate::raft::Membership> for SimMembership {
    fn from(membership: &crate::raft::Membership) -> Self {
        let ids = |voters: &BTreeSet<u64>| voters.iter().copied().map(NodeId).collect();
        Self {
            voters: membership.get_joint_config().iter().map(ids).collect(),
            members: membership.nodes().map(|(id, _)| NodeId(*id)).collect(),
            storages: membership.nodes().map(|(id, member)| (NodeId(*id), member.storage)).collect(),
        }
    }
}

fn voters_of(payload: &Payload) -> Option<Vec<BTreeSet<NodeId>>> {
    let Payload::Membership(membership) = payload else { return None };
    Some(SimMembership::from(membership).voters)
}

fn checksum(payload: &Payload) -> u64 {
    let mut bytes = Vec::new();
    // Writing to memory does not fail.
    drop(EncodedPayload::new(payload).write(&mut bytes));
    let digest: [u8; 32] = Sha256::digest(&bytes).into();
    let mut short = [0; 8];
    short.copy_from_slice(&digest[..8]);
    u64::from_le_bytes(short)
}
