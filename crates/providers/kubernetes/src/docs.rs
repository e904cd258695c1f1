//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const DOCS: KindDocs = KindDocs {
    account: "a Secret, as `namespace/name`",
    rights: &["`get`, `create` and `patch` on the Secret"],
    notes: &["A pod that reads the Secret into its environment needs a restart to see a new value."],
    tested: Some(Tested::mock("an imitation of the API server")),
};
