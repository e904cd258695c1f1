//! The steps that differ for certificates. The issuer revokes a certificate, but the target's places are the addresses
//! that serve it, and only their consumers can change what they serve.

use futures::future::{join, join_all};
use model::{
    caps,
    evidence::RefusalControl,
    process::attempt::{FailureClass, KeepReason, PlaceStatus, StepOutcome, VersionObservation},
};
use provider_sdk::{Fault, KeyRules, Probe, Provider};

use super::{
    StepTools, done, join_notes,
    places::{outcome_with_places, to_observation},
    proof::{self, RefusalJudge},
    readers::describe_unconfirmed_stores,
    rotation::retire_request,
    survivor::keep_old_value,
};
use crate::task::{OpenedVersion, RotationContext, StepTask};

const ISSUER_PLACE: &str = "the issuer";

/// Keeps the overlap going until every address serves the current certificate.
pub(super) async fn watch(rotation: &RotationContext, provider: &dyn Provider) -> Result<StepOutcome, Fault> {
    let current =
        rotation.survivor.as_ref().ok_or_else(|| Fault::retryable("there is no current certificate"))?;
    let (mut serving, mut behind) = (Vec::new(), Vec::new());
    for (address, probe) in provider.probe_everywhere(&current.login).await {
        match probe {
            Probe::Live | Probe::Admitted(_) => serving.push(address),
            Probe::Refused(reason)
            | Probe::Untestable(reason)
            | Probe::Unknown(Fault { message: reason, .. }) => {
                behind.push(format!("{address}: {reason}"));
            }
        }
    }
    if !behind.is_empty() {
        let by = behind.join("; ");
        for version in &rotation.retiring {
            if !has_expired(version, provider).await? {
                return Ok(StepOutcome::InUse { by, retry_after: caps::WATCH_INTERVAL, new_use: None });
            }
        }
        // Waiting longer protects nothing, and would hold up the next renewal for the other addresses.
        return Ok(done(format!("the old certificate has expired, so the rotation continues without {by}")));
    }
    Ok(if serving.is_empty() {
        done("no handshake was made, because the target has no `addresses`")
    } else {
        done(format!("handshakes show certificate {} at {}", current.login.principal, serving.join(", ")))
    })
}

pub(super) async fn retire(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    if let Err((fault, reason)) = confirm_successor(rotation, provider).await {
        return Ok(keep_old_value(task, tools, fault, reason));
    }
    let (mut notes, served) = (Vec::new(), proof::last_acceptances(task, rotation, tools, provider).await);
    for version in &rotation.retiring {
        let result = revoke(rotation, version, provider).await?;
        notes.push(
            to_observation(version.number, ISSUER_PLACE.to_owned(), result).observation.note.describe(),
        );
    }
    notes.extend(describe_unconfirmed_stores(rotation));
    Ok(outcome_with_places(join_notes(notes), served))
}

/// Fails if the old certificate may be the only valid one. A handshake does not show a revocation, so this asks the issuer.
async fn confirm_successor(
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<(), (Fault, KeepReason)> {
    if !rotation.proof.may_keep_for_clients && !rotation.proof.must_match_old_version {
        return Ok(());
    }
    let (Some(new), Some(old)) = (&rotation.survivor, rotation.retiring.last()) else { return Ok(()) };
    match provider.probe(&new.login).await {
        Probe::Live | Probe::Admitted(_) | Probe::Untestable(_) => Ok(()),
        Probe::Unknown(fault) => Err((fault, KeepReason::Unconfirmed)),
        Probe::Refused(reason) => {
            if matches!(provider.probe(&old.login).await, Probe::Refused(_)) {
                return Ok(());
            }
            let fault = Fault::rejected(format!(
                "the old certificate is kept, because the new one is not valid: to replace it, run \
                 `revolve revoke {}@{}` ({reason})",
                rotation.credential, new.number
            ));
            Err((fault, KeepReason::NewValueRefused))
        }
    }
}

/// Revokes the certificate again, because ACME has no other way to confirm a revocation. An address that still serves
/// the certificate stays pending and does not fail the step, since it may be waiting for the replacement.
pub(super) async fn prove_refused(
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let test_addresses =
        join_all(rotation.retiring.iter().map(|version| provider.probe_everywhere(&version.login)));
    let (tested, judge) =
        join(test_addresses, RefusalJudge::new(rotation, KeyRules::default(), provider)).await;
    let mut places = Vec::new();
    for (version, mut probes) in rotation.retiring.iter().zip(tested) {
        let mut at_issuer = to_observation(
            version.number,
            ISSUER_PLACE.to_owned(),
            revoke(rotation, version, provider).await?,
        );
        if at_issuer.observation.found == PlaceStatus::Refused {
            at_issuer.observation.test.control = Some(RefusalControl::IssuerStatement);
        }
        places.push(at_issuer);
        // An expired certificate stops waiting for unreachable addresses, or every renewal would leave another one pending.
        // The newest retiring certificate still reports those addresses.
        let has_later = rotation.retiring.iter().any(|other| other.number > version.number);
        if has_later && has_expired(version, provider).await? {
            probes.retain(|(_, probe)| !matches!(probe, Probe::Unknown(_)));
        }
        for (_, probe) in probes.iter_mut().filter(|(_, probe)| probe.is_accepted()) {
            *probe = Probe::Unknown(Fault::retryable("it still serves the old certificate"));
        }
        let at_addresses = judge.judge(version.number, &version.login.principal, probes).into_iter();
        places.extend(
            at_addresses.map(|observation| VersionObservation { version: version.number, observation }),
        );
    }
    let notes = places
        .iter()
        .map(|place| format!("{}: {}", place.observation.place, place.observation.note.describe()));
    Ok(StepOutcome::observed(join_notes(notes.collect()), places))
}

/// A certificate provider's `verify` fails permanently once the certificate is no longer valid.
async fn has_expired(version: &OpenedVersion, provider: &dyn Provider) -> Result<bool, Fault> {
    match provider.verify(&version.login).await {
        Ok(_) => Ok(false),
        Err(fault) if fault.class == FailureClass::Permanent => Ok(true),
        Err(fault) => Err(fault),
    }
}

/// A refusal of the issuer is recorded instead of failing the step, which would hold up the next certificate.
async fn revoke(
    rotation: &RotationContext,
    version: &OpenedVersion,
    provider: &dyn Provider,
) -> Result<Probe, Fault> {
    let holder = rotation.proof.other_holders.get(&version.number);
    if let Some(holder) = holder
        && rotation.proof.is_spared(version.number)
    {
        return Ok(Probe::Untestable(format!(
            "it was not revoked, because credential `{holder}` holds it too: rotate `{holder}` to revoke it"
        )));
    }
    let advice = holder.map(|it| format!("; credential `{it}` holds it too, so run `revolve revoke {it}`"));
    match provider.retire(&retire_request(rotation, version)).await {
        Ok(confirmation) => Ok(Probe::Refused(format!("{confirmation}{}", advice.unwrap_or_default()))),
        Err(fault) if fault.class == FailureClass::Permanent => Ok(Probe::Untestable(fault.message)),
        Err(fault) if fault.class == FailureClass::RejectedByTarget => Ok(Probe::Unknown(fault)),
        Err(fault) => Err(fault),
    }
}

#[cfg(test)]
mod tests;
