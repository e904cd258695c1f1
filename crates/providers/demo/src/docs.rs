//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const DOCS: KindDocs = KindDocs {
    account: "a user of the demo server",
    rights: &["the password of the demo server's administrator"],
    notes: &["It is only for trying Revolve out."],
    tested: Some(Tested::server("the built-in demo server")),
};
