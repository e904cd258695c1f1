//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const DOCS: KindDocs = KindDocs {
    account: "the path of a secret below the mount",
    rights: &["`create`, `read` and `update` on `MOUNT/data/PATH`"],
    notes: &["It needs version 2 of the KV engine."],
    tested: Some(Tested::server("OpenBao")),
};
