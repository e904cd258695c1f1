//! Keeps the stores of a credential in step with its key ring. A store holds the whole ring instead of one version.

use std::{cell::Cell, collections::BTreeMap, convert::Infallible};

use model::{
    name::CredentialName,
    process::attempt::{Liveness, ProbeResult, Step, StepOutcome, UnfinishedStep},
    resource::target::Target,
    time::Span,
};
use provider_sdk::{
    Fault, Login, Material,
    bundle::{Bundle, parse_json_object},
    key_ring::{CURRENT_KEY_FIELDS, KeyRing, RING, SIGNING_KEY},
    secret::PASSWORD,
    store::{Store, StoredSecret},
    target::{invalid_target_fault, kind_of},
};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::Value;

use super::{
    StepTools, done,
    publish::{call_store, is_replacement},
    rotation,
    stores::{RepairMode, StoreStatus, missing_issue},
};
use crate::{
    placement::StorePlacement,
    task::{InstallProgress, Publication, RingContext, RotationContext, StepTask},
};

/// After this many failed verifications at the check URLs, the replacement of a revoked key is published anyway.
const MAX_REPLACEMENT_TESTS: u32 = 3;
/// The fields in which a version keeps its private key or shared secret.
const SECRET_FIELDS: [&str; 2] = ["private_key", PASSWORD];
const RING_REPAIRED: &str = "it held other keys, and has the key ring in use again";

/// Performs a step of the rotation. If it is one that can change the ring, then writes the ring to every store.
pub(super) async fn step(
    task: &StepTask,
    rotation: &RotationContext,
    ring: &RingContext,
    tools: &dyn StepTools,
) -> Result<StepOutcome, Fault> {
    let outcome = match task.step {
        // An abort only changes the ring, so a verifier that is down cannot hold it up.
        Step::Rollback if rotation.is_reverting => done("signers return to the previous key"),
        Step::Rollback => done("the new key leaves the ring"),
        // A key takes effect only through the ring, so an interrupted install can simply be repeated.
        Step::Probe => return Ok(not_installed(rotation)),
        Step::Verify if is_replacement(rotation) && task.failures >= MAX_REPLACEMENT_TESTS => {
            let verified = rotation::step(task, rotation, tools).await;
            verified.unwrap_or_else(|fault| {
                done(format!("signers have no key, so they get this one, although {fault}"))
            })
        }
        // The fault is `Unreachable`, because the step must be retried until those certificates are replaced.
        Step::Retire if !rotation.proof.root_needed_by.is_empty() => {
            return Err(Fault::unreachable(format!(
                "the old root is kept, because it has issued `{}`: name this bundle in the `issuedBy` of each of these \
                 credentials, and rotate them",
                rotation.proof.root_needed_by.join("`, `")
            )));
        }
        Step::Install | Step::Verify | Step::Publish | Step::Retire => {
            rotation::step(task, rotation, tools).await?
        }
        Step::ProveRefused => {
            let proof = rotation::step(task, rotation, tools).await?;
            return Ok(with_root_identifiers(proof, &task.target, rotation));
        }
        Step::Prepare | Step::Watch | Step::Sever | Step::Remove => {
            return rotation::step(task, rotation, tools).await;
        }
    };
    if must_leave_stores_unchanged(rotation, &outcome) {
        return Ok(outcome);
    }
    // A store that is down must not keep a revoked key in the others.
    let mut result = Ok(outcome);
    for placement in &ring.stores {
        let written = async {
            write_store(
                placement,
                &ring_bundle(&rotation.credential, &task.target, &ring.keys, placement)?,
                tools,
            )
            .await
        };
        if let Err(fault) = call_store(task, rotation, placement, written).await {
            // The store may be the very reason why the install failed, and no signer has had the key.
            if task.step == Step::Rollback && rotation.install != InstallProgress::Installed {
                result = Ok(done(format!("the new key was never used. A copy of it may remain in {fault}")));
            } else if task.step == Step::Publish || !is_replacement(rotation) {
                result = Err(rotation::without_effect(fault));
            } else if let Ok(StepOutcome::Done { note } | StepOutcome::Observed { note, .. }) = &mut result {
                // During a replacement, only the publication is retried, and it writes the whole ring.
                *note = format!("{note}; the previous ring remains in {fault}");
            }
        }
    }
    result
}

/// Whether a check has stopped the retirement, so that the old key stays in the ring of every store.
fn must_leave_stores_unchanged(rotation: &RotationContext, outcome: &StepOutcome) -> bool {
    // Stores are checked only if the retirement may wait, so this never keeps a leaked key in them.
    let is_kept = rotation.proof.stores.is_some()
        && matches!(outcome, StepOutcome::Failed { .. } | StepOutcome::Unknown { .. });
    is_kept
        || matches!(
            outcome,
            StepOutcome::Unfinished(
                UnfinishedStep::StoreChanged { .. } | UnfinishedStep::StoreRepaired { .. }
            )
        )
}

/// The proof erases a trust bundle's old root, so it records how certificates under that root can be recognized.
fn with_root_identifiers(mut proof: StepOutcome, target: &Target, rotation: &RotationContext) -> StepOutcome {
    if let (StepOutcome::Observed { places, .. }, Ok(kind)) = (&mut proof, kind_of(target)) {
        for place in places {
            let root = rotation.retiring.iter().find(|it| it.number == place.version);
            place.observation.test.root_identifier = root.and_then(|it| kind.root_identifier(&it.login));
        }
    }
    proof
}

/// Renders the ring for a store. It includes a private key only if the placement's `keys` ask for it.
pub(crate) fn ring_bundle(
    credential: &CredentialName,
    target: &Target,
    ring: &KeyRing,
    placement: &StorePlacement,
) -> Result<Bundle, Fault> {
    let rendered = ring.render(target, placement.keys.values().any(|source| uses_signing_key(source)))?;
    let mut fields: BTreeMap<String, SecretString> = BTreeMap::new();
    if ring.current.is_none() {
        // Stores keep the fields that a bundle lacks, so those of a revoked key must be overwritten.
        fields.extend(CURRENT_KEY_FIELDS.map(|name| (name.to_owned(), SecretString::default())));
    }
    fields.extend(rendered.public.into_iter().map(|(name, value)| (name, value.into())));
    fields.extend(rendered.secrets.iter().map(|(name, value)| (name.to_owned(), value.clone())));
    // Stores distinguish bundles by version and principal, and a ring changes while its current version stays the same.
    let login = Login::new(format!("{credential}@{}", ring.version_list()), Material::new(fields));
    Bundle::new(credential, ring.current.unwrap_or(0), target, &login)
        .map_err(|error| invalid_target_fault(target, &error))?
        .with_keys(&placement.keys)
        .map_err(Fault::rejected)
}

/// Replaces an outdated ring in a store. A secret that no rotation has written yet is left alone.
pub(super) async fn repair_store(
    published: &Publication,
    store: &dyn Store,
    path: &str,
    stored: &StoredSecret,
    bundle: &Bundle,
    mode: RepairMode,
) -> Result<StoreStatus, Fault> {
    if holds_ring(stored, bundle) {
        return Ok(check_key_copies(published, stored, bundle).unwrap_or(StoreStatus::InSync));
    }
    if mode == RepairMode::Never || !parse_json_object(stored.data.as_ref()).contains_key(RING) {
        let outdated = missing_issue("it does not hold the key ring in use; the next rotation writes it");
        return Ok(check_key_copies(published, stored, bundle).unwrap_or(StoreStatus::Problem(outdated)));
    }
    store.replace(path, stored, bundle).await?;
    Ok(StoreStatus::Repaired(RING_REPAIRED.to_owned()))
}

/// Makes sure that the readers of a store get the published ring, before a key leaves it. An earlier attempt may
/// already have written `next`, the ring without that key.
pub(super) async fn confirm_store(
    published: &Publication,
    next: &KeyRing,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    mode: RepairMode,
) -> Result<StoreStatus, Fault> {
    let (bundle, store) = (published.bundle(placement)?, tools.store(placement).await?);
    let next = ring_bundle(&published.credential, &published.target, next, placement)?;
    let is_changed = |it: &StoredSecret| !holds_ring(it, &bundle) && !holds_ring(it, &next);
    let Some(stored) = store.read(&placement.path).await? else { return Ok(StoreStatus::InSync) };
    if !is_changed(&stored) {
        // Signers that read such a field would keep using a key that verifiers no longer trust.
        let problem = find_unwritten_key(&published.target, &stored, &bundle, |_, key| {
            published.former_logins.iter().any(|leaving| has_key(leaving, key))
        });
        return Ok(problem.unwrap_or(StoreStatus::InSync));
    }
    if mode != RepairMode::WhereSafe {
        return Ok(StoreStatus::Problem(missing_issue("it does not hold the key ring in use")));
    }
    store.replace(&placement.path, &stored, &bundle).await?;
    Ok(StoreStatus::Repaired(RING_REPAIRED.to_owned()))
}

/// Reports a copy of a signing key that no rotation replaces. A key that has been erased cannot be compared, and is
/// recognized only in the field that Revolve uses for it.
fn check_key_copies(published: &Publication, stored: &StoredSecret, bundle: &Bundle) -> Option<StoreStatus> {
    find_unwritten_key(&published.target, stored, bundle, |field, key| {
        let mut known = published.ring.iter().flat_map(KeyRing::logins).chain(&published.former_logins);
        field == SIGNING_KEY || known.any(|login| has_key(login, key))
    })
}

fn find_unwritten_key(
    target: &Target,
    stored: &StoredSecret,
    bundle: &Bundle,
    is_ours: impl Fn(&str, &str) -> bool,
) -> Option<StoreStatus> {
    let (kind, fields) = (kind_of(target).ok()?, parse_json_object(stored.data.as_ref()));
    let (field, _) = fields.iter().filter(|(field, _)| !bundle.owns_key(field)).find(|(field, value)| {
        // Importing brings a key into the one encoding that versions have.
        let imported = value.as_str().and_then(|text| kind.import_value(target, &text.into()).ok());
        imported.is_some_and(|material| {
            SECRET_FIELDS
                .iter()
                .map(|name| material.get(name))
                .any(|key| !key.is_empty() && is_ours(field, key))
        })
    })?;
    Some(StoreStatus::Problem(missing_issue(format!(
        "`{}` holds a signing key, and no rotation writes it: remove it, or make the store's `keys` use the \
         field `{SIGNING_KEY}`",
        field.escape_debug()
    ))))
}

fn has_key(login: &Login, key: &str) -> bool {
    SECRET_FIELDS.iter().any(|name| login.material.get(name) == key)
}

fn holds_ring(stored: &StoredSecret, bundle: &Bundle) -> bool {
    let fields = parse_json_object(stored.data.as_ref());
    let mut expected = bundle.login.material.iter().chain(bundle.extra_keys.iter());
    expected
        .all(|(name, value)| fields.get(name).and_then(Value::as_str).unwrap_or("") == value.expose_secret())
}

async fn write_store(
    placement: &StorePlacement,
    bundle: &Bundle,
    tools: &dyn StepTools,
) -> Result<(), Fault> {
    let (store, path) = (tools.store(placement).await?, &placement.path);
    if store.read(path).await?.is_some_and(|stored| holds_ring(&stored, bundle)) {
        return Ok(());
    }
    store.stage(path, bundle).await?;
    store.promote(path, bundle).await
}

/// `source` is the name of a field, or a template.
fn uses_signing_key(source: &str) -> bool {
    let is_used = Cell::new(source == SIGNING_KEY);
    let filled = text::placeholder::fill(source, |field| {
        is_used.set(is_used.get() || field == SIGNING_KEY);
        Ok::<_, Infallible>(String::new())
    });
    filled.is_ok() && is_used.get()
}

fn not_installed(rotation: &RotationContext) -> StepOutcome {
    let current = if rotation.current.is_some() { Liveness::Live } else { Liveness::Absent };
    StepOutcome::Probed(ProbeResult { candidate: Liveness::Refused, current, retry_after: Span::seconds(1) })
}
