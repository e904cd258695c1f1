//! No acknowledged write is lost and no read is stale, through power cuts, crashes and partitions.

mod linearizable;
mod power_loss;
