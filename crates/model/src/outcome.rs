//! The results that commands return.

use serde::{Deserialize, Serialize};

use crate::{
    name::{GrantId, LeakId, NodeId, RevocationId, RotationId},
    refusal::Refusal,
};

pub type CommandOutcome = Result<CommandEffect, Refusal>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandEffect {
    Changed,
    Unchanged,
    Started(RotationId),
    Begun {
        /// The fencing number, which the caller must pass to `FinishAttempt`.
        fence: u64,
    },
    /// A revocation was recorded, or the same one already existed.
    Revoked {
        id: RevocationId,
        /// The revisions of the events that announce it.
        revisions: Vec<u64>,
    },
    Requested(GrantId),
    /// A batch of acknowledgements was processed.
    #[serde(rename = "Answered")]
    Acknowledged {
        /// The index and refusal of each rejected acknowledgement. All others were accepted.
        refused: Vec<(u32, Refusal)>,
    },
    /// The node is admitted, possibly by an earlier command.
    Admitted(NodeId),
    /// The incident of a leaked secret, which may have existed already.
    Reported(LeakId),
    /// For each part of a batch, the fencing number of the attempt that it has begun, if any.
    BegunEach {
        fences: Vec<Option<u64>>,
    },
}
