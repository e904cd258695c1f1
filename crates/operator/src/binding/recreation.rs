//! Secrets that are deleted and created again.
//!
//! A kubelet stops watching a Secret once it is immutable. For as long as any pod on its node uses that name, it gives
//! the old contents to new pods too, even after the Secret was recreated (kubernetes/kubernetes#105658).

use std::time::{Duration, Instant};

use kube::{Resource as _, runtime::events::EventType};

use super::{reconcile::BindingPass, secret::BoundSecret};
use crate::error::ReconcileError;

/// How long a tool such as `kubectl replace --force` has to create a Secret that it has deleted.
const RECREATION_GRACE: Duration = Duration::from_secs(5);

/// What a deletion of the Secret would lose.
#[derive(Default)]
pub struct ForeignKeys {
    /// The keys that no binding writes, as of the last time that the Secret existed.
    names: Vec<String>,
    missing_since: Option<Instant>,
}

impl ForeignKeys {
    /// Whether the Secret has just been deleted, and its other writer may be about to create it again.
    pub fn may_return(&self) -> bool {
        !self.names.is_empty() && self.missing_since.is_some_and(|since| since.elapsed() < RECREATION_GRACE)
    }
}

impl BindingPass<'_> {
    /// Remembers what cannot be read once the Secret has been deleted.
    pub(super) fn remember_secret(&mut self, secret: &BoundSecret<'_>) {
        if secret.exists() {
            self.memory.foreign_keys = ForeignKeys { names: secret.foreign_keys(), missing_since: None };
        } else {
            self.memory.foreign_keys.missing_since.get_or_insert_with(Instant::now);
        }
        // Pods that read other keys, or that are ignored, keep the kubelet's copy too.
        if self.status.immutable_secret_uid.is_some() && self.all_users().pods.is_empty() {
            self.status.immutable_secret_uid = None;
        }
        if secret.existing.immutable == Some(true) && self.status.immutable_secret_uid.is_none() {
            self.status.immutable_secret_uid.clone_from(&secret.existing.metadata.uid);
        }
    }

    /// Fails while the start time of a pod does not show which value it has.
    pub(super) fn check_kubelet_cache(&self, secret: &BoundSecret<'_>) -> Result<(), ReconcileError> {
        let immutable_uid = &self.status.immutable_secret_uid;
        if immutable_uid.is_none() || *immutable_uid == secret.existing.metadata.uid {
            return Ok(());
        }
        let message = format!(
            "Secret `{}` was immutable, so even new pods may get its old contents; move the workloads to a Secret \
             with a new name, or stop all of its pods at once",
            self.binding.secret_name()
        );
        Err(ReconcileError::blocked("SecretCached", message))
    }

    /// Must be called after the operator has created the Secret.
    pub(super) async fn report_lost_keys(&mut self) {
        let lost = std::mem::take(&mut self.memory.foreign_keys).names;
        if lost.is_empty() {
            return;
        }
        let message = format!(
            "Secret `{}` was deleted, and is created again without its other keys: `{}`; restore them before a pod starts",
            self.binding.secret_name(),
            lost.join("`, `")
        );
        let binding = self.binding.object_ref(&());
        self.context.publish_event(&binding, EventType::Warning, "SecretRecreated", &message).await;
    }
}
