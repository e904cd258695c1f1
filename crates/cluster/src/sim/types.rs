//! The type configuration of a simulation.

use openraft::{RaftTypeConfig, impls::leader_id_std};

use super::{runtime::SimRuntime, storage::MemoryStorage};
use crate::{
    machine::StateMachine,
    raft::{BatchOutcomes, CommandBatch, SharedTypeConfig, TypeConfig},
};

openraft::declare_raft_types!(
    /// [`TypeConfig`] with the simulated runtime.
    pub(crate) SimTypeConfig:
        D = CommandBatch,
        R = BatchOutcomes,
        NodeId = u64,
        Node = Member,
        LeaderId = leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = SimRuntime,
);

impl SharedTypeConfig for SimTypeConfig {}

pub(crate) type Member = <TypeConfig as RaftTypeConfig>::Node;
pub(crate) type Raft = openraft::Raft<SimTypeConfig, StateMachine<MemoryStorage>>;
