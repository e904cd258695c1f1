//! Rotations, revocations, grants and leases against a real PostgreSQL server.

mod abort;
mod adopt;
mod break_glass;
mod crash;
mod declared_tasks;
mod drain;
mod feed_protocols;
mod health;
mod jobs;
mod leases;
mod least_privilege;
mod legacy_keys;
mod lost_reply;
mod moved_target;
mod provider;
mod quickstart;
mod reach;
mod restore;
mod revocation;
mod split;
mod target_down;
mod task_receipts;
mod templates;
mod trial_delivery;
mod tutorials;
mod windows;
