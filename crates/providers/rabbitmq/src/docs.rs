//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const DOCS: KindDocs = KindDocs {
    account: "the name of a user",
    rights: &["the tag `administrator`, with the management plugin enabled"],
    notes: &["`load_definitions` restores old passwords whenever the broker starts."],
    tested: Some(Tested::server("RabbitMQ 3.10")),
};
