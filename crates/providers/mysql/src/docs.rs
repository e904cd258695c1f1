//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const DOCS: KindDocs = KindDocs {
    account: "the name of a user",
    rights: &[
        "`CREATE USER`, `PROCESS` and `CONNECTION_ADMIN` on `*.*`",
        "`SELECT` on `mysql.*`",
        "each break-glass role `WITH ADMIN OPTION`",
    ],
    notes: &["With `overlapping`, removing the old password closes all sessions of the user."],
    tested: Some(Tested::server("MariaDB 10.11, also with Galera, and MySQL 9.6")),
};
