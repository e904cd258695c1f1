//! Warns of temporary logins that only Revolve ends, because their target cannot expire them.

use model::{State, name::TargetName, note::Note, process::grant::Grant};
use provider_sdk::target::find_target_kind;

/// What the holder of a grant or lease should know before using its login.
#[must_use]
pub fn grant_warnings(state: &State, grant: &Grant) -> Vec<String> {
    let mut warnings =
        grant.history.as_ref().map(|history| Note::describe_all(&history.warnings)).unwrap_or_default();
    if grant.ended.is_none() && !grant.stage.is_terminal() {
        let noun = if grant.lease.is_some() { "lease" } else { "grant" };
        warnings.extend(no_expiry_warning(state, &grant.target, noun));
    }
    warnings
}

/// `noun` is the kind of temporary login.
pub(crate) fn no_expiry_warning(state: &State, name: &TargetName, noun: &str) -> Option<String> {
    let target = state.targets().get(name)?;
    let can_expire_logins = find_target_kind(&target.provider).ok()?.capabilities(target).expires_users;
    (!can_expire_logins).then(|| {
        format!(
            "`{name}` cannot expire logins: a {noun} works until Revolve ends it, even past its expiry while no \
             node is running"
        )
    })
}
