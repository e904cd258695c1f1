//! Adds the access that a revoked value may still give to responses. It follows from the target's kind, which the
//! messages do not name.

use std::any::Any;

use document::{Leak, Page, RevocationStatus};
use model::{
    State,
    name::{CredentialName, TargetName},
};
use node::service::context::ServiceContext;
use provider_sdk::target::{UNKNOWN_REMAINING_ACCESS, find_target_kind};

/// Completes a revocation's status, a leak or a page of leaks. Any other document stays as it is.
pub(crate) fn add_to_document(context: &ServiceContext, document: &mut dyn Any) {
    if let Some(status) = document.downcast_mut::<RevocationStatus>() {
        let state = context.consensus.local();
        for evidence in &mut status.evidence {
            let Some(name) = evidence.ended_credential() else { continue };
            let credential =
                name.parse::<CredentialName>().ok().and_then(|name| state.credentials().get(&name));
            evidence.remaining_access = find_access(&state, credential.map(|it| &it.target));
        }
    } else if let Some(leak) = document.downcast_mut::<Leak>() {
        add_to_leaks(context, std::slice::from_mut(leak));
    } else if let Some(page) = document.downcast_mut::<Page<Leak>>() {
        add_to_leaks(context, &mut page.items);
    }
}

pub(crate) fn add_to_leaks(context: &ServiceContext, leaks: &mut [Leak]) {
    let state = context.consensus.local();
    for leak in leaks {
        let Some(name) = leak.refusing_target() else { continue };
        leak.remaining_access = find_access(&state, name.parse::<TargetName>().ok().as_ref());
    }
}

fn find_access(state: &State, target: Option<&TargetName>) -> Option<&'static str> {
    let target = target.and_then(|name| state.targets().get(name));
    match target.and_then(|target| find_target_kind(&target.provider).ok()) {
        Some(kind) => kind.remaining_access(),
        None => Some(UNKNOWN_REMAINING_ACCESS),
    }
}
