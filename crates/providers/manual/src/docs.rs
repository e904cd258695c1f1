//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const DOCS: KindDocs = KindDocs {
    account: "the account at which a person makes the change",
    rights: &[],
    notes: &["Revolve cannot test a login, so it does not prove that an old value is refused."],
    tested: Some(Tested::mock("scripted confirmations, since there is no server")),
};
