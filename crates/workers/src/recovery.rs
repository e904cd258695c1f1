//! How an operator restores Revolve's access to a target.

use model::resource::target::Target;
use provider_sdk::target::{TargetKind, kind_of};

/// The steps for a target that refuses Revolve's own login. They contain no secret.
#[must_use]
pub fn access_recovery_steps(target: &Target) -> String {
    let is_database = kind_of(target).is_ok_and(TargetKind::can_list_sessions);
    match target.params.get("admin_user") {
        Some(admin) if is_database => format!(
            "If the server was restored or lost its users, retired passwords may work again. Recreate `{}` and any other \
             missing user there, and apply the target with the new `adminPassword`: see `revolve help troubleshooting`",
            admin.trim()
        ),
        Some(_) | None => format!(
            "If it was restored, retired values may work again. Give Revolve new access there, and apply the target with \
             that secret: see `revolve target explain {}`",
            target.provider
        ),
    }
}
