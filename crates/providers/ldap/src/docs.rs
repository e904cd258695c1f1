//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const DOCS: KindDocs = KindDocs {
    account: "the name of an entry",
    rights: &[
        "write access to `userPassword`, or *Reset password* in Active Directory",
        "for break-glass: creating entries and changing the group",
    ],
    notes: &["Connections that are already bound are not closed."],
    tested: Some(Tested::server("OpenLDAP 2.5, 389 Directory Server 2.3 and Samba 4.17")),
};
