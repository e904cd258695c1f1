//! Plans the labels of a declared resource.

use api::v1;
use document::kind::Kind;
use model::{State, command::SetLabels, resource::provenance::OPERATOR_PATHS_LABEL};

use crate::service::call::ApiCall;

/// Returns the command that sets a resource's labels, or `None` if it has none before and after.
pub(super) fn set_labels_command(
    call: &ApiCall,
    state: &State,
    kind: Kind,
    name: &str,
    declared: &v1::Resource,
) -> Option<SetLabels> {
    let resource = format!("{kind}/{name}");
    let (stored, mut labels) = (state.labels_of(&resource), declared.labels.clone());
    // An operator could not put this label back, so their file need not repeat it.
    if let Some(paths) = stored.get(OPERATOR_PATHS_LABEL).filter(|_| kind == Kind::Store && !call.is_admin())
    {
        labels.entry(OPERATOR_PATHS_LABEL.to_owned()).or_insert_with(|| paths.clone());
    }
    (!labels.is_empty() || !stored.is_empty()).then_some(SetLabels { resource, labels })
}
