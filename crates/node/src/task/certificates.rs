//! Finds how a certificate or a root depends on other credentials: which certificates need a root, which roots have been
//! dropped, and who else holds a certificate.

use model::{
    State,
    name::CredentialName,
    process::{attempt::Step, rotation::Rotation},
    resource::{credential::Credential, target::Target},
};
use provider_sdk::{Login, Material, PreflightIssue, key_ring::CA_CERTIFICATE, target::kind_of};
use workers::task::RotationContext;

use super::{SecretCipher, TaskError, key_ring::is_trust_bundle, open_version};

/// Adds what `step` has to know about other credentials, if it concerns a certificate or a trust bundle.
pub(super) fn add_context(
    state: &State,
    secrets: &dyn SecretCipher,
    (credential, rotation): (&Credential, &Rotation),
    (target, step): (&Target, Step),
    context: &mut RotationContext,
) -> Result<(), TaskError> {
    if target.profile().is_certificate {
        if matches!(step, Step::Install | Step::Verify) && credential.settings.issued_by.is_none() {
            context.proof.dropped_roots = dropped_roots(state, secrets)?;
        }
        if matches!(step, Step::Retire | Step::ProveRefused) {
            for version in &context.retiring {
                let holder = find_other_holder(state, secrets, &credential.name, &version.login)?;
                context.proof.other_holders.extend(holder.map(|holder| (version.number, holder)));
            }
        }
    } else if step == Step::Retire && is_trust_bundle(target) && state.may_keep_for_clients(rotation) {
        // The verifiers of another bundle keep their own copy of the root. The rotation has already waited for this
        // bundle's versions below `reissue_below`.
        let first_version = |certificate: &Credential| match &certificate.settings.issued_by {
            Some(bundle) => (*bundle == credential.name).then_some(certificate.reissue_below),
            None => Some(0),
        };
        for (name, login) in open_certificates(state, secrets, first_version)? {
            let is_needed = context.retiring.iter().any(|root| has_issued(target, &root.login, &login))
                && !context.survivor.as_ref().is_some_and(|root| has_issued(target, &root.login, &login));
            context.proof.root_needed_by.extend(is_needed.then_some(name));
        }
    }
    Ok(())
}

/// Names the certificates that would hold up the next rotation of a trust bundle, because it does not replace them.
pub(crate) fn root_notice(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
) -> Option<PreflightIssue> {
    let target = state.targets().get(&credential.target).filter(|it| is_trust_bundle(it))?;
    // The check itself fails if this node cannot open secrets.
    let root = open_version(state, secrets, &credential.name, credential.current?).ok()??;
    let certificates =
        open_certificates(state, secrets, |it| it.settings.issued_by.is_none().then_some(0)).ok()?;
    let issued = certificates.into_iter().filter(|(_, login)| has_issued(target, &root.login, login));
    let names = Vec::from_iter(issued.map(|(name, _)| name));
    (!names.is_empty()).then(|| {
        PreflightIssue::notice(format!(
            "the current root has issued `{}`, and a rotation keeps it until they are replaced: name this bundle in \
             the `issuedBy` of each of these credentials",
            names.join("`, `")
        ))
    })
}

/// The first certificate of a value. Copies of one certificate may come with different chains.
pub(crate) fn leaf_certificate(material: &Material) -> Option<String> {
    material.get(CA_CERTIFICATE).split_once("-----END").map(|(leaf, _)| leaf.to_owned())
}

fn has_issued(bundle: &Target, root: &Login, certificate: &Login) -> bool {
    kind_of(bundle).is_ok_and(|kind| kind.has_issued(root, certificate))
}

fn credentials_where(state: &State, is_wanted: fn(&Target) -> bool) -> impl Iterator<Item = &Credential> {
    state.credentials().values().filter(move |it| state.targets().get(&it.target).is_some_and(is_wanted))
}

/// Opens the live certificates, each with its name `CREDENTIAL@VERSION`. `first_version` returns the lowest version of a
/// credential that counts, or `None` to skip the credential.
fn open_certificates(
    state: &State,
    secrets: &dyn SecretCipher,
    first_version: impl Fn(&Credential) -> Option<u32>,
) -> Result<Vec<(String, Login)>, TaskError> {
    let mut all = Vec::new();
    for certificate in credentials_where(state, |it| it.profile().is_certificate) {
        let Some(first) = first_version(certificate) else { continue };
        let name = &certificate.name;
        for version in state.versions_of(name).filter(|it| it.state.is_live() && it.number >= first) {
            let opened = open_version(state, secrets, name, version.number)?;
            all.extend(opened.map(|opened| (format!("{name}@{}", version.number), opened.login)));
        }
    }
    Ok(all)
}

/// See [`provider_sdk::IssueRequest::dropped_roots`].
fn dropped_roots(state: &State, secrets: &dyn SecretCipher) -> Result<Vec<String>, TaskError> {
    let roots = credentials_where(state, is_trust_bundle)
        .flat_map(|bundle| state.versions_of(&bundle.name).map(move |root| (bundle, root)));
    let (trusted, ended): (Vec<_>, Vec<_>) = roots.partition(|(_, root)| root.state.is_live());
    let mut dropped = Vec::new();
    for (bundle, root) in ended {
        if trusted.iter().any(|(_, other)| other.principal == root.principal) {
            continue;
        }
        dropped.push(root.principal.clone());
        // The proof records the identifier. Until then, the root itself is still stored.
        if let Some(identifier) = root.places.iter().find_map(|place| place.test.root_identifier.clone()) {
            dropped.push(identifier);
        } else if let Some(opened) = open_version(state, secrets, &bundle.name, root.number)? {
            let kind = state.targets().get(&bundle.target).and_then(|target| kind_of(target).ok());
            dropped.extend(kind.and_then(|kind| kind.root_identifier(&opened.login)));
        }
    }
    Ok(dropped)
}

/// Finds another credential that has a certificate in use. Different CAs can assign the same serial number.
fn find_other_holder(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &CredentialName,
    certificate: &Login,
) -> Result<Option<CredentialName>, TaskError> {
    for other in credentials_where(state, |it| it.profile().is_certificate) {
        let versions = state.versions_of(&other.name).filter(|version| {
            other.name != *credential && version.state.is_live() && version.principal == certificate.principal
        });
        for version in versions {
            let held = open_version(state, secrets, &other.name, version.number)?;
            if held.is_some_and(|it| {
                leaf_certificate(&it.login.material) == leaf_certificate(&certificate.material)
            }) {
                return Ok(Some(other.name.clone()));
            }
        }
    }
    Ok(None)
}
