//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const DOCS: KindDocs = KindDocs {
    account: "the value of `{account}` in your requests",
    rights: &["whatever your requests need"],
    notes: &[
        "Each operation is one request. Write a recipe if that is not enough.",
        "Test your requests with `revolve target test`.",
    ],
    tested: Some(Tested::mock("a web API that throttles, fails and drops responses")),
};
