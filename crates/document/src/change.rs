//! The changes that result from applying resources.

use crate::{
    Fire, Resource,
    field::document,
    kind::Kind,
    names::{names, string_enum},
};
use api::v1;

document! {
    /// The change to one resource
    struct Change shows v1::ResourceChange {
        /// Such as `target`
        #[schemars(extend("enum" = names!(Kind)))]
        kind: &'static str = (kind),
        name: String,
        #[schemars(extend("enum" = names!(ChangeAction)))]
        action: &'static str = (action_name),
        /// Whether a secret was declared too
        secret_changed: bool,
        before: Option<Resource> = (|wire: &v1::ResourceChange| without_status(wire.before.as_ref())),
        after: Option<Resource> = (|wire: &v1::ResourceChange| without_status(wire.after.as_ref())),
        /// When a schedule fires next
        next: Vec<Fire>,
        /// Results of checking the target, and their consequences
        notes: Vec<String>,
        /// The code of each note, such as `fix-needed`
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        note_codes: Vec<String>,
    }
}

/// The changes that were applied, or that would be applied in a dry run
#[derive(Clone, Debug, serde::Serialize, schemars::JsonSchema)]
pub struct Changes {
    pub changes: Vec<Change>,
}

fn kind(wire: &v1::ResourceChange) -> &'static str {
    Kind::named(wire.kind).map_or("resource", Kind::as_str)
}

string_enum! {
    /// What `apply` does to a resource.
    enum ChangeAction {
        Created = "created",
        Changed = "changed",
        Unchanged = "unchanged",
    }
}

fn action_name(wire: &v1::ResourceChange) -> &'static str {
    match wire.action() {
        v1::ChangeAction::Created => ChangeAction::Created.as_str(),
        v1::ChangeAction::Changed => ChangeAction::Changed.as_str(),
        v1::ChangeAction::Unchanged => ChangeAction::Unchanged.as_str(),
        v1::ChangeAction::Unspecified => "unknown",
    }
}

fn without_status(wire: Option<&v1::Resource>) -> Option<Resource> {
    wire.and_then(Resource::of).map(|resource| Resource { status: None, ..resource })
}

impl Change {
    #[must_use]
    pub fn is_change(&self) -> bool {
        self.action != "unchanged"
    }
}
