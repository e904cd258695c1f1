//! Replication: proposals, linearizable reads, and the tasks that maintain log, ledger, state and leadership.

mod commit;
pub(crate) mod history_upkeep;
pub(crate) mod leadership_transfer;
mod propose;
mod read;
pub(crate) mod replica_check;
pub(crate) mod trim;

pub(crate) use propose::{ProposalQueue, Proposer};
pub(crate) use read::LinearizableReader;
