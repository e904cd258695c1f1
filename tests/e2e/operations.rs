//! Tests what the operator's manual describes: its console blocks, `deploy/`, keys, envelopes and remote workers.

mod deploy;
mod envelopes;
mod keys;
mod manual;
mod remote_workers;
mod restore_observes;
