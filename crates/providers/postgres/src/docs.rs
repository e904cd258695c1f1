//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const DOCS: KindDocs = KindDocs {
    account: "the name of a role that can log in",
    rights: &[
        "`CREATEROLE`, and each managed role `WITH ADMIN OPTION`",
        "`pg_signal_backend`, to close sessions",
        "`pg_read_all_stats`, to see when sessions began",
    ],
    notes: &["A role has one password, so an overlap needs `alternating-users`."],
    tested: Some(Tested::server("PostgreSQL 13, 15, 17 and 18, and PgBouncer 1.18")),
};
