//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const TARGET: KindDocs = KindDocs {
    account: "the `account` that your programs receive",
    rights: &["whatever your programs need"],
    notes: &["Test your programs with `revolve target test`."],
    tested: Some(Tested::mock("the example program of the guide")),
};

pub(crate) const STORE: KindDocs = KindDocs {
    account: "the `path` that your programs receive",
    rights: &["whatever your programs need"],
    notes: &["The programs must be in every node's `exec_folder`."],
    tested: Some(Tested::mock("example programs")),
};
