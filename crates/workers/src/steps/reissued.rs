//! Refuses an issued key that is not new. Publishing it would bring a revoked value back, or let the rotation delete the
//! only key.

use model::{resource::credential::Strategy, sealed::Ciphertext};
use provider_sdk::{Fault, Login, Probe, Provider, RetireRequest};
use secrecy::ExposeSecret as _;

use crate::task::{RotationContext, StepTask};

const ADVICE: &str = "`issue` must create a new secret for each version";

/// Fails if `issued` has the value of an earlier version, or the id of the key in use.
pub(super) async fn check_is_new(
    task: &StepTask,
    rotation: &RotationContext,
    (issued, sealed): (&Login, &Ciphertext),
    provider: &dyn Provider,
) -> Result<(), Fault> {
    // A new certificate may have its predecessor's private key, and a trust bundle has its own rules for roots.
    if task.target.profile().is_certificate || rotation.ring.is_some() {
        return Ok(());
    }
    let id = &issued.principal;
    let in_use = |version: u32| {
        Fault::permanent(format!(
            "the target returned `{id}`, which has the id or the value of version {version}, so Revolve did not use \
             or delete it; {ADVICE}"
        ))
    };
    let current = rotation.current.as_ref();
    if let Some(current) = current {
        if issued.material.to_text().expose_secret() == current.login.material.to_text().expose_secret() {
            return Err(in_use(current.number));
        }
        // If the old value is refused, the id has passed to the new key, as after a restore of the service.
        if shares_key_id(rotation, &current.login, issued)
            && !matches!(provider.probe(&current.login).await, Probe::Refused(_))
        {
            return Err(in_use(current.number));
        }
    }
    // All secrets have to match, because a value can have a field that never changes.
    let fingerprints = Vec::from_iter(sealed.fingerprints());
    let equal = rotation.proof.earlier_values.iter().filter(|earlier| {
        !fingerprints.is_empty() && fingerprints.iter().all(|it| earlier.fingerprints.contains(it))
    });
    let Some(earlier) = equal.max_by_key(|earlier| earlier.is_live) else { return Ok(()) };
    if earlier.is_live || current.is_some_and(|current| current.login.principal == *id) {
        return Err(in_use(earlier.version));
    }
    let problem =
        format!("the target issued the ended value of version {} again, as `{id}`", earlier.version);
    let request = RetireRequest { login: issued, survivor: current.map(|version| &version.login) };
    Err(match provider.retire(&request).await {
        Ok(_) => Fault::permanent(format!("{problem}, so Revolve revoked that key; {ADVICE}")),
        // The key stays unrecorded, as after a lost response.
        Err(fault) => Fault::response_lost(format!("{problem}, and revoking that key failed: {fault}")),
    })
}

/// Whether deleting one of two keys by its id would delete the other.
pub(super) fn shares_key_id(rotation: &RotationContext, old: &Login, new: &Login) -> bool {
    old.principal == new.principal
        && rotation.ring.is_none()
        && matches!(&rotation.strategy, Strategy::Overlapping { username } if *username != old.principal)
}
