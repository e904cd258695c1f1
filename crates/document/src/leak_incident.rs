//! Documents of leaked secrets and their incidents.

use model::{State, features::leaks::incident};

use crate::{
    FromRow, Timestamp,
    field::{document, set_by_caller},
    or_zero,
};
use api::v1;

document! {
    /// What a leaked value belongs to
    struct LeakedSecret shows v1::LeakedSecret {
        #[schemars(extend("enum" = ["version", "lease", "grant", "token", "gate-password", "access", "cluster-key"]))]
        kind: String,
        /// The credential, the id of the lease or grant, the token, the resource that has the access secret, or the key
        name: String,
        /// 0 unless the kind is `version`
        version: u32,
        owner: String,
        target: String,
        /// `ending` means that it is revoked, but not refused yet
        #[schemars(extend("enum" = ["works", "ending", "refused", "unknown"]))]
        status: String,
        /// How the status is known
        status_detail: String,
        /// Its consumers, workloads and stores, such as `consumer/shop`
        dependents: Vec<String>,
        /// What a report by policy causes: `revoke`, `replace-first` or `alert`
        on_leak: String,
        /// What a person must do, if Revolve cannot revoke it
        next_step: String,
    }
}

document! {
    /// The incident of one leaked secret. A time is null if it is unknown or has not come yet
    struct Leak shows v1::Leak {
        id: String,
        secret: LeakedSecret,
        /// `revoke`, `replace-first` or `alert`
        action: String,
        /// Who found the value, such as `gitleaks`
        source: String,
        /// Where the value was found
        location: String,
        reason: String,
        reported_by: String,
        /// `open` means that a person must act
        #[schemars(extend("enum" = ["open", "responding", "closed"]))]
        state: String,
        /// What it is waiting for, or why Revolve did not act as requested
        detail: String,
        /// The revocation; empty if there is none
        revocation: String,
        /// The version that replaces it; 0 if there is none
        replacement: u32,
        /// The required consumers that have not switched yet
        awaited_consumers: Vec<String>,
        leaked_at: Option<Timestamp> = leaked_at_ms,
        reported_at: Option<Timestamp> = reported_at_ms,
        /// For `replace-first`: when it is revoked at the latest
        revoke_by: Option<Timestamp> = revoke_by_ms,
        refused_at: Option<Timestamp> = refused_at_ms,
        replaced_at: Option<Timestamp> = replaced_at_ms,
        /// When the last required consumer switched
        switched_at: Option<Timestamp> = switched_at_ms,
        /// Whether nothing is left but the delay that the target needs before its refusal is final
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        refused_so_far: bool,
        /// The access that the value may still give although the target refuses it, such as a ticket or a cached login
        #[serde(skip_serializing_if = "Option::is_none")]
        remaining_access: Option<&'static str> = (set_by_caller),
        /// Oldest first
        escalations: Vec<LeakEscalation>,
    }
}

document! {
    /// A later report that chose a stronger action, or retried a refused revocation
    struct LeakEscalation shows v1::LeakEscalation {
        /// `revoke` or `replace-first`
        action: String,
        actor: String,
        reason: String,
        at: Option<Timestamp> = at_ms,
    }
}

impl Leak {
    /// Returns the name of the target, if the secret has one that refuses it.
    #[must_use]
    pub fn refusing_target(&self) -> Option<&str> {
        (self.refused_at.is_some() && !self.secret.target.is_empty()).then_some(self.secret.target.as_str())
    }
}

impl FromRow<incident::LeakedSecret> for v1::LeakedSecret {
    fn from_row(secret: incident::LeakedSecret) -> Self {
        Self {
            kind: secret.kind.to_owned(),
            name: secret.name,
            version: secret.version,
            owner: secret.owner,
            target: secret.target.map(|target| target.to_string()).unwrap_or_default(),
            status: secret.status.as_str().to_owned(),
            status_detail: secret.status_detail,
            dependents: secret.dependents,
            on_leak: secret.on_leak.as_str().to_owned(),
            next_step: secret.next_step,
        }
    }
}

#[must_use]
pub fn to_wire(state: &State, leak: &incident::Leak) -> v1::Leak {
    let progress = state.leak_progress(leak);
    let escalations = leak.escalations.iter().map(|step| v1::LeakEscalation {
        action: step.action.as_str().to_owned(),
        actor: step.actor.clone(),
        reason: step.reason.clone(),
        at_ms: step.at.0,
    });
    v1::Leak {
        id: leak.id.to_string(),
        secret: Some(v1::LeakedSecret::from_row(progress.secret)),
        action: leak.action.as_str().to_owned(),
        source: leak.source.clone(),
        location: leak.location.clone(),
        reason: leak.reason.clone(),
        reported_by: leak.reported_by.clone(),
        state: progress.state.as_str().to_owned(),
        detail: progress.detail,
        revocation: leak.revocation.map(|id| id.to_string()).unwrap_or_default(),
        replacement: leak.replacement.unwrap_or_default(),
        awaited_consumers: progress.awaited_consumers.iter().map(ToString::to_string).collect(),
        leaked_at_ms: or_zero(leak.leaked_at),
        reported_at_ms: leak.reported_at.0,
        revoke_by_ms: or_zero(leak.revoke_by),
        refused_at_ms: or_zero(leak.refused_at),
        replaced_at_ms: or_zero(leak.replaced_at),
        switched_at_ms: or_zero(leak.switched_at),
        refused_so_far: progress.is_refused_so_far,
        escalations: escalations.collect(),
    }
}
