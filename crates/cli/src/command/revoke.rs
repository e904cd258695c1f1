//! `revolve revoke`: revokes a credential or one version, and follows it until it is refused and replaced.

use std::collections::BTreeSet;

use api::v1::{self, CreateRevocationRequest, GetRevocationRequest, ListRotationsRequest, RevocationSubject};
use clap::builder::PossibleValuesParser;
use document::{RevocationStatus, Span};
use model::{feed::event::ReasonCode, process::attempt::PlaceStatus};
use revolve_client::Client;

use super::{
    non_empty,
    revocation::{
        SubjectKindArg, allowed_reason_codes, dependents, holds, note_partial_publications, parse_subject,
        remaining_access, restore, schedules, wait_until_tested,
    },
    rotate::follow_rotation,
};
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    query,
    show::revocation::{summarize_acknowledgements, summarize_unproven},
    wait::{self, PollStatus},
};

/// The limit for two waits that follow the test logins: for a replacement to start, and for acknowledgements.
const SHORT_WAIT_MS: u64 = 30_000;

#[derive(Debug, clap::Args)]
pub struct RevokeArgs {
    /// Credential name, or NAME@NUMBER for one version
    #[arg(value_parser = non_empty())]
    name: String,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty(), default_value = "no reason given")]
    reason: String,
    /// RFC 5280 reason code
    #[arg(long, value_name = "CODE", default_value = "key-compromise",
        value_parser = PossibleValuesParser::new(allowed_reason_codes().into_iter().filter(|code| *code != "hold")))]
    reason_code: String,
    /// Stop watching after this time; the revocation continues
    #[arg(long, default_value = wait::DEFAULT_TIMEOUT, value_name = "SPAN")]
    timeout: Span,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(app: &App, args: RevokeArgs) -> CommandResult {
    let RevokeArgs { name, reason, reason_code, timeout, yes } = args;
    let (credential, kind) = match name.split_once('@') {
        Some((credential, _)) => (credential, SubjectKindArg::Version),
        None => (name.as_str(), SubjectKindArg::Credential),
    };
    let subject = Some(RevocationSubject { subject: Some(parse_subject(kind, &name)?) });
    let client = app.client()?;
    let before = query::fetch_credential(&client, credential).await?;
    dependents::print_dependents(app, &client, yes, |other| other.name == credential).await;
    // Before the request, because the restore also explains the refusal of a version that it has lost.
    restore::note_unconfirmed_restore(app, &client).await;
    let expects_replacement = reason_code.parse().is_ok_and(ReasonCode::needs_replacement);
    if !yes {
        app.output.print_note(if expects_replacement {
            "Applications that use this login lose their access until they have a replacement. `revolve rotate` avoids that."
        } else {
            "Applications that use this login lose their access. Unless another version remains, they get no replacement."
        });
        if reason_code == "key-compromise" && !name.contains('@') {
            app.output.print_note(
                "A gate's fixed password for it ends too, and only you can replace that. Revoke \
                 NAME@NUMBER if only one version has leaked.",
            );
        }
    }
    confirm(&app.output, yes, &format!("revoking `{name}`"), &name)?;
    let request = CreateRevocationRequest { subject, reason_code, reason, ack_within_ms: 0 };
    let id = client.create_revocation(request).await?.id;
    app.output.print_note(&format!("Revoking `{name}` ({id})"));
    let status = fetch_status(&client, &id).await?;
    // A key of a key ring is tested only after it has been replaced, so there is no test to wait for yet.
    if !status.evidence.is_empty() && before.ring.is_empty() {
        wait_until_tested(app, &client, &id, timeout).await?;
    }
    let short_timeout = Span(timeout.0.min(SHORT_WAIT_MS));
    if let Some(rotation) = wait_for_replacement(app, &client, credential, &status, short_timeout).await? {
        follow_rotation(app, &client, &rotation, status.revocation.at.0, timeout).await?;
    }
    let mut status = wait_for_acknowledgements(app, &client, &id, short_timeout).await?;
    remaining_access::add_to_status(&app.output, &client, &mut status).await;
    let after = query::fetch_credential(&client, credential).await?;
    let (mut sentence, exit) = describe_outcome(&name, &status, &before, &after);
    if let Some(step) = status.evidence.iter().find_map(|evidence| evidence.next_step()) {
        let step = crate::output::escape_line(step);
        sentence = format!("{sentence} A gate now refuses its fixed password: {step}.");
    }
    app.output.print_text(&status, &format!("{sentence}\n"))?;
    // The sentence about a certificate already says where it is still accepted.
    let is_explained = status.is_refused() && status.tests().any(|test| test.is_of_certificate());
    if !status.evidence.is_empty() && !is_explained {
        remaining_access::note_at_target(&app.output, &client, &after.target).await;
    }
    if is_left_without_version(&status, &after) {
        schedules::note_schedules(app, &client, |other| other.name == credential).await;
    }
    holds::note_holds(app, &client, Some(&after)).await;
    Ok(if note_partial_publications(app, &client, &status).await? { ExitKind::Attention } else { exit })
}

fn is_left_without_version(status: &RevocationStatus, credential: &v1::Credential) -> bool {
    !status.revocation.reason_code.parse().is_ok_and(ReasonCode::needs_replacement)
        && schedules::has_no_live_version(credential)
}

async fn fetch_status(client: &Client, id: &str) -> Result<RevocationStatus, CommandError> {
    Ok((&client.get_revocation(GetRevocationRequest { id: id.to_owned() }).await?).into())
}

/// Returns the id of the rotation that the revocation starts, if it starts one. A rotation in progress has to end first.
async fn wait_for_replacement(
    app: &App,
    client: &Client,
    credential: &str,
    status: &RevocationStatus,
    timeout: Span,
) -> Result<Option<String>, CommandError> {
    let revocation = &status.revocation;
    let expects_replacement = revocation.reason_code.parse().is_ok_and(ReasonCode::needs_replacement);
    let resume = format!("revolve rotation list --credential {credential}");
    let polling = wait::poll_until(&app.output, timeout, &resume, async || {
        let has_active_version =
            active_version(&query::fetch_credential(client, credential).await?).is_some();
        let request = ListRotationsRequest { credential: credential.to_owned(), ..Default::default() };
        // Search from the oldest rotation, because later ones only repeat its tests.
        let mut rotations = client.rotations(request).await?.rotations.into_iter().rev();
        // A key ring's rotation that is already distributing a new key becomes the replacement.
        let rotation = rotations.find(|rotation| {
            rotation.cause == "revoked" && rotation.started_ms >= revocation.at.0
                || !has_active_version && rotation.stage == "distribute"
        });
        Ok(if rotation.is_some() || has_active_version || !expects_replacement {
            PollStatus::Done(rotation.map(|rotation| rotation.id))
        } else {
            PollStatus::Pending("  waiting for the replacement to start".to_owned())
        })
    });
    match polling.await {
        Err(CommandError::Local { exit: ExitKind::TimedOut, .. }) => Ok(None),
        result => result,
    }
}

fn active_version(credential: &v1::Credential) -> Option<u32> {
    credential.versions.iter().find(|version| version.state == "active").map(|version| version.number)
}

/// A consumer that does not respond must not hide the result, so a timeout only ends the wait.
async fn wait_for_acknowledgements(
    app: &App,
    client: &Client,
    id: &str,
    timeout: Span,
) -> Result<RevocationStatus, CommandError> {
    let resume = format!("revolve revocation status {id}");
    let polling = wait::poll_until(&app.output, timeout, &resume, async || {
        let status = fetch_status(client, id).await?;
        // A repeated test may still prove the refusal: a slow target may catch up, and the replacement can show that the
        // target does not simply refuse every login.
        let may_improve =
            status.tests().any(|test| test.provisional && !test.has_status(PlaceStatus::RefusedSoFar));
        Ok(match (status.revocation.acked, may_improve) {
            (true, false) => PollStatus::Done(status),
            (true, true) => PollStatus::Pending(format!("  {}", summarize_unproven(&status))),
            (false, _) => PollStatus::Pending(format!("  {}", summarize_acknowledgements(&status))),
        })
    });
    match polling.await {
        Err(CommandError::Local { exit: ExitKind::TimedOut, .. }) => fetch_status(client, id).await,
        result => result,
    }
}

/// States the outcome in one sentence.
fn describe_outcome(
    name: &str,
    status: &RevocationStatus,
    before: &v1::Credential,
    after: &v1::Credential,
) -> (String, ExitKind) {
    let has_key_ring = !before.ring.is_empty();
    let was_erased = |subject: &str| {
        let mut erased = before.versions.iter().filter(|version| version.state == "destroyed");
        erased.any(|version| subject == format!("{}@{}", before.name, version.number))
    };
    let proof = match status.evidence.as_slice() {
        [] => "it had no working login",
        all if status.is_refused() && all.iter().all(|evidence| was_erased(&evidence.subject)) => {
            "it was refused earlier (its value is erased, so it was not tested again)"
        }
        _ if has_key_ring && status.is_refused() => "the check URLs refuse the revoked key",
        _ if has_key_ring => "no check URL has shown that the key is refused",
        _ if status.is_refused() && status.tests().any(|test| test.is_of_certificate()) => {
            "it is no longer valid at its issuer (clients refuse it only once a CRL or OCSP check shows that)"
        }
        _ if status.is_refused() => "the target refuses the revoked login",
        _ if status.is_refused_so_far() => {
            "it is refused so far (Revolve keeps testing it, because the target applies changes with a delay)"
        }
        _ if status.tests().any(|test| test.has_status(PlaceStatus::Works)) => {
            "it still worked at the last test"
        }
        _ if status.evidence.iter().any(|evidence| evidence.refused.0 > 0) => {
            "the target refuses some of its versions, no test could show that for the others yet"
        }
        _ => "no test could show that the target refuses it",
    };
    let proof = match status.exceptions() {
        Some(exceptions) => format!("it is {}", crate::output::escape_line(&exceptions.to_string())),
        None => proof.to_owned(),
    };
    let active = active_version(after);
    let replacement = match active {
        Some(number) if number == before.current_version => format!("version {number} stays current"),
        Some(number) => format!("version {number} replaces it"),
        None if is_left_without_version(status, after) => "there is no replacement".to_owned(),
        None => "there is no replacement yet".to_owned(),
    };
    let sentence = format!("`{name}` is revoked: {proof}, and {replacement}");
    let details = format!("see `revolve revocation status {}`", status.revocation.id);
    let verifiers: BTreeSet<_> =
        status.evidence.iter().flat_map(|evidence| evidence.trusted_by.clone()).collect();
    if !verifiers.is_empty() {
        let verifiers = Vec::from_iter(verifiers).join(", ");
        (format!("{sentence}, but it is still trusted by {verifiers}; {details}."), ExitKind::Attention)
    } else if !status.revocation.acked {
        (format!("{sentence}, but some consumers have not acknowledged; {details}."), ExitKind::Attention)
    } else if status.is_refused_so_far() && active.is_some() {
        (format!("{sentence}; {details}."), ExitKind::Done)
    } else if status.is_carried_out() && active.is_some() {
        (format!("{sentence}."), ExitKind::Done)
    } else {
        (format!("{sentence}; {details}."), ExitKind::Attention)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_certificate_is_not_called_refused() {
        let tests = vec![v1::TestResult { tried: "a TLS handshake".into(), ..Default::default() }];
        let evidence = vec![v1::Evidence { refused_ms: 1, tests, ..Default::default() }];
        let status = RevocationStatus::from(&v1::GetRevocationResponse { evidence, ..Default::default() });
        let (sentence, _) = describe_outcome("shop", &status, &Default::default(), &Default::default());
        assert!(sentence.contains("no longer valid at its issuer"), "{sentence}");
    }

    #[test]
    fn a_place_that_was_not_tested_is_named() {
        let tests = [("db", "refused"), ("pool:6432", "cannot be asked")].map(|(place, result)| {
            v1::TestResult { place: place.into(), result: result.into(), ..Default::default() }
        });
        let evidence =
            vec![v1::Evidence { subject: "bg-1".into(), tests: tests.to_vec(), ..Default::default() }];
        let status = RevocationStatus::from(&v1::GetRevocationResponse { evidence, ..Default::default() });
        let (sentence, _) = describe_outcome("shop", &status, &Default::default(), &Default::default());
        assert!(sentence.contains("it is refused except at pool:6432,"), "{sentence}");
        assert!(status.is_ended() && !status.is_carried_out());
    }

    #[test]
    fn a_repeated_revocation_does_not_claim_a_new_test() {
        let evidence = vec![v1::Evidence { subject: "shop@1".into(), refused_ms: 1, ..Default::default() }];
        let status = RevocationStatus::from(&v1::GetRevocationResponse { evidence, ..Default::default() });
        for (state, expected) in [("active", "the target refuses"), ("destroyed", "not tested again")] {
            let versions = vec![v1::Version { number: 1, state: state.into(), ..Default::default() }];
            let credential = v1::Credential { name: "shop".into(), versions, ..Default::default() };
            let (sentence, _) = describe_outcome("shop@1", &status, &credential, &credential);
            assert!(sentence.contains(expected), "{sentence}");
        }
    }
}
