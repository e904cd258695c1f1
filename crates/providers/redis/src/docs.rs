//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const DOCS: KindDocs = KindDocs {
    account: "the name of an ACL user",
    rights: &[
        "`ACL DRYRUN`, `LIST`, `SETUSER`, `DELUSER` and `SAVE`",
        "`CLIENT KILL` and `LIST`, `CONFIG GET` and `REWRITE`, `INFO` and `CLUSTER NODES`",
    ],
    notes: &["ElastiCache and MemoryDB do not allow ACL changes."],
    tested: Some(Tested::server("Redis 7.0, also with a replica, Cluster and Sentinel")),
};
