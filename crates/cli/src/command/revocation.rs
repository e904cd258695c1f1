//! `revolve revocation`: revokes access and tracks enforcement.

pub mod dependents;
pub mod holds;
pub mod remaining_access;
pub mod restore;
pub mod schedules;

use std::collections::BTreeSet;

use clap::{Subcommand, ValueEnum, builder::PossibleValuesParser};
use document::{Revocation, RevocationResult, RevocationStatus, Span};
use model::{caps, feed::event::ReasonCode};
use revolve_client::{
    Client,
    v1::{
        CreateRevocationRequest, CreateRevocationResponse, GetRevocationRequest, LiftRevocationRequest,
        RevocationSubject, RevokeCredentialsRequest, VersionRef, revocation_subject::Subject,
    },
};

use super::{
    list::{self, ListFilter},
    non_empty, note_if_truncated,
    rotate::{describe_partial_publication, is_served_despite_failure},
};
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    output::escape_line,
    show::revocation::{summarize_acknowledgements, summarize_unproven},
    wait::{self, PollStatus},
};

#[derive(Debug, Subcommand)]
pub enum RevocationCommand {
    /// Revoke a credential, version, identity or grant
    Create(CreateRevocationArgs),
    /// Show which consumers have acknowledged and which test logins were refused; exit 2 until all have
    Status {
        /// Revocation id, such as rev-3
        #[arg(value_parser = non_empty())]
        id: String,
    },
    /// List revocations, newest first
    List {
        /// Maximum number to show
        #[arg(short = 'n', long, default_value_t = 100)]
        limit: u32,
    },
    /// Undo a revocation that has the reason code `hold`
    Lift {
        /// Revocation id, such as rev-3
        #[arg(value_parser = non_empty())]
        id: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct CreateRevocationArgs {
    /// What to revoke
    #[arg(value_enum, required_unless_present = "selector", requires = "name")]
    kind: Option<SubjectKindArg>,
    /// Its name; for a version NAME@NUMBER, such as orders-db@3
    #[arg(value_parser = non_empty())]
    name: Option<String>,
    /// Revoke all credentials that match, such as environment=production,tier=1; also owner, target, user
    #[arg(short = 'l', long, value_name = "LABELS", value_parser = list::parse_selector, conflicts_with = "kind")]
    selector: Option<list::SelectorArg>,
    /// RFC 5280 reason code
    #[arg(long, value_name = "CODE", value_parser = PossibleValuesParser::new(allowed_reason_codes()))]
    reason_code: String,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
    /// Time that consumers have to enforce it, such as 15m
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    ack_within: Option<Span>,
    /// Wait until every required consumer has enforced it, or until logins with it are refused
    #[arg(long, value_enum, num_args = 0..=1, require_equals = true, default_missing_value = "acked")]
    wait: Option<WaitCondition>,
    /// Maximum time to wait
    #[arg(long, default_value = wait::DEFAULT_TIMEOUT, value_name = "SPAN")]
    timeout: Span,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum SubjectKindArg {
    /// Every version
    Credential,
    /// One version
    Version,
    /// All versions of all its credentials
    Identity,
    /// A break-glass grant
    Grant,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum WaitCondition {
    /// Every required consumer has enforced it
    Acked,
    /// A login with each revoked version was refused at every server of its target
    Refused,
}

pub async fn run(app: &App, verb: RevocationCommand) -> CommandResult {
    match verb {
        RevocationCommand::Create(args) => create_revocation(app, args).await,
        RevocationCommand::Status { id } => {
            let client = app.client()?;
            let response = client.get_revocation(GetRevocationRequest { id }).await?;
            print_status(app, &client, &mut (&response).into()).await
        }
        RevocationCommand::List { limit } => {
            let response = app
                .client()?
                .revocations(api::v1::ListRevocationsRequest { limit, ..Default::default() })
                .await?;
            app.output.print_list(&response.revocations.iter().map(Revocation::from).collect::<Vec<_>>())?;
            note_if_truncated(app, &response.next_page_token);
            super::note_if_pruned(app, "revocations", response.pruned);
            if app.output.is_table() && !response.revocations.is_empty() {
                app.output
                    .print_note("`revolve revocation status ID` shows whether the target refuses the value");
            }
            Ok(ExitKind::Done)
        }
        RevocationCommand::Lift { id, reason } => {
            let request = LiftRevocationRequest { id: id.clone(), reason };
            let client = app.client()?;
            let revisions = client.lift_revocation(request).await?.revisions;
            app.output.print_summary(&RevocationResult { id: id.clone(), revisions })?;
            app.output.print_note(&format!("the hold {id} is lifted"));
            holds::note_after_lift(app, &client, &id).await;
            Ok(ExitKind::Done)
        }
    }
}

async fn create_revocation(app: &App, args: CreateRevocationArgs) -> CommandResult {
    let CreateRevocationArgs { kind, name, selector, reason_code, reason, ack_within, wait, timeout, yes } =
        args;
    let client = app.client()?;
    let is_hold = reason_code == ReasonCode::Hold.as_str();
    let ack_within_ms = ack_within.unwrap_or_default().0;
    let ends_without_replacement = !is_hold && !reason_code.parse().is_ok_and(ReasonCode::needs_replacement);
    let (responses, subjects) = if let (Some(kind), Some(name)) = (kind, name) {
        let subject = parse_subject(kind, &name)?;
        dependents::print_dependents(app, &client, yes, |credential| is_revoked_by(&subject, credential))
            .await;
        let subjects = vec![subject.clone()];
        let subject = Some(RevocationSubject { subject: Some(subject) });
        let noun = kind.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
        confirm(&app.output, yes, &format!("revoking {noun} `{name}`"), &name)?;
        let request = CreateRevocationRequest { subject, reason_code, reason, ack_within_ms };
        (vec![client.create_revocation(request).await?], subjects)
    } else {
        let credentials = confirm_selected_credentials(
            app,
            &client,
            &ListFilter::from_selector(selector.unwrap_or_default()),
            yes,
        )
        .await?;
        let subjects: Vec<_> = credentials.iter().cloned().map(Subject::Credential).collect();
        let request = RevokeCredentialsRequest { credentials, reason_code, reason, ack_within_ms };
        (revoke_in_parts(app, &client, request).await?, subjects)
    };
    if ends_without_replacement && !matches!(subjects.as_slice(), [Subject::Grant(_)]) {
        schedules::note_schedules(app, &client, |it| {
            subjects.iter().any(|subject| is_revoked_by(subject, it))
        })
        .await;
    }
    if !is_hold {
        restore::note_unconfirmed_restore(app, &client).await;
    }
    let mut exit = ExitKind::Done;
    for CreateRevocationResponse { id, revisions } in responses {
        if is_hold {
            let advice = holds::explain_hold(&id);
            app.output.print_note(&format!("A hold does not disable the secret at its target. {advice}"));
        }
        let Some(condition) = wait else {
            app.output.print_summary(&RevocationResult { id: id.clone(), revisions })?;
            app.output.print_note(&format!(
                "committed; see who has acted on it with `revolve revocation status {id}`"
            ));
            continue;
        };
        app.output.print_note(&format!("{id} is committed"));
        if wait_and_print_status(app, &client, &id, condition, timeout).await? != ExitKind::Done {
            exit = ExitKind::Attention;
        }
    }
    Ok(exit)
}

/// Splits the credentials into as many revocations as the size limit requires. A failed part does not stop the others.
async fn revoke_in_parts(
    app: &App,
    client: &Client,
    mut request: RevokeCredentialsRequest,
) -> Result<Vec<CreateRevocationResponse>, CommandError> {
    let (mut responses, mut failure) = (Vec::new(), None);
    for names in std::mem::take(&mut request.credentials).chunks(caps::MAX_LIST_ENTRIES) {
        let part = RevokeCredentialsRequest { credentials: names.to_vec(), ..request.clone() };
        match client.revoke_credentials(part).await {
            Ok(response) => responses.push(response),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    let Some(error) = failure else { return Ok(responses) };
    for response in responses {
        app.output
            .print_note(&format!("{} is committed, but covers only some of the credentials", response.id));
    }
    Err(error.into())
}

async fn confirm_selected_credentials(
    app: &App,
    client: &Client,
    filter: &ListFilter,
    yes: bool,
) -> Result<Vec<String>, CommandError> {
    let mut names = Vec::new();
    for credential in list::matching_credentials(client, filter).await? {
        // `access_for` has the form `target/NAME` or `store/NAME`, optionally followed by `#FIELD`.
        let is_own_login_at_target =
            credential.access_for.split('#').next() == Some(&format!("target/{}", credential.target));
        if is_own_login_at_target {
            app.output
                .print_note(&format!("`{}` is Revolve's own login and stays: rotate it", credential.name));
        } else {
            if credential.key_ring.is_some_and(|ring| ring.encrypts_data) {
                app.output.print_note(&format!(
                    "`{}` encrypts stored data, so it can only be put on hold or replaced for new data",
                    credential.name
                ));
            }
            names.push(credential.name);
        }
    }
    if names.is_empty() {
        return Err(CommandError::refused(
            "no credential matches the selector",
            "see `revolve credential list`",
        ));
    }
    app.output.print_note(&format!("these fit: {}", names.join(", ")));
    dependents::print_dependents(app, client, yes, |credential| names.contains(&credential.name)).await;
    let count = names.len().to_string();
    let subject = if names.len() == 1 { "1 credential".to_owned() } else { format!("{count} credentials") };
    confirm(&app.output, yes, &format!("revoking {subject}"), &count)?;
    Ok(names)
}

async fn wait_and_print_status(
    app: &App,
    client: &Client,
    id: &str,
    condition: WaitCondition,
    timeout: Span,
) -> CommandResult {
    let mut status = wait_for_condition(app, client, id, condition, timeout).await?;
    print_status(app, client, &mut status).await?;
    if matches!(condition, WaitCondition::Refused) && !status.is_refused() {
        app.output.print_note(
            "the revocation has ended without proof that every endpoint refuses the login; see above",
        );
        return Ok(ExitKind::Attention);
    }
    Ok(ExitKind::Done)
}

/// Waits until no further evidence will arrive for any revoked login. That does not mean that all were refused.
pub async fn wait_for_final_evidence(
    app: &App,
    client: &Client,
    id: &str,
    timeout: Span,
) -> Result<RevocationStatus, CommandError> {
    wait_for_condition(app, client, id, WaitCondition::Refused, timeout).await
}

/// Waits until the revoked logins have been disabled at the target and tested. A test may still be repeated later.
pub async fn wait_until_tested(
    app: &App,
    client: &Client,
    id: &str,
    timeout: Span,
) -> Result<(), CommandError> {
    let resume = format!("revolve revocation status {id}");
    let polling = wait::poll_until(&app.output, timeout, &resume, async || {
        let status =
            RevocationStatus::from(&client.get_revocation(GetRevocationRequest { id: id.to_owned() }).await?);
        Ok(if status.is_tested() {
            PollStatus::Done(())
        } else {
            PollStatus::Pending(explain_missing_proof(client, &status).await)
        })
    });
    polling.await
}

async fn wait_for_condition(
    app: &App,
    client: &Client,
    id: &str,
    condition: WaitCondition,
    timeout: Span,
) -> Result<RevocationStatus, CommandError> {
    let resume = format!("revolve revocation status {id}");
    let polling = wait::poll_until(&app.output, timeout, &resume, async || {
        let response = client.get_revocation(GetRevocationRequest { id: id.to_owned() }).await?;
        let status = RevocationStatus::from(&response);
        Ok(match condition {
            WaitCondition::Acked if status.revocation.acked => PollStatus::Done(status),
            WaitCondition::Acked => PollStatus::Pending(summarize_acknowledgements(&status)),
            WaitCondition::Refused if status.is_ended() => PollStatus::Done(status),
            WaitCondition::Refused => PollStatus::Pending(explain_missing_proof(client, &status).await),
        })
    });
    polling.await
}

/// Summarizes the logins that may still work, with the cause: an unconfirmed restore, or the last error of a rotation.
async fn explain_missing_proof(client: &Client, status: &RevocationStatus) -> String {
    let summary = summarize_unproven(status);
    // The cause is only a detail, so a failure to read it must not end the wait.
    match restore::is_restore_unconfirmed(client).await {
        Ok(false) => {}
        Ok(true) => return format!("{summary}; {}", restore::UNCONFIRMED_RESTORE),
        Err(error) => return format!("{summary}; the cause could not be read: {error}"),
    }
    let open = api::v1::ListRotationsRequest { open_only: true, ..Default::default() };
    let response = match client.rotations(open).await {
        Ok(response) => response,
        Err(error) => return format!("{summary}; the cause could not be read: {error}"),
    };
    let unproven = status.evidence.iter().filter(|evidence| evidence.refused.0 == 0);
    let versions = unproven.filter_map(|evidence| evidence.subject.split_once('@'));
    let credentials: BTreeSet<&str> = versions.map(|(credential, _)| credential).collect();
    let failing = response
        .rotations
        .iter()
        .find(|rotation| !rotation.failure.is_empty() && credentials.contains(rotation.credential.as_str()));
    let Some(rotation) = failing else { return summary };
    format!("{summary}; last error of {}: {}", rotation.id, escape_line(&rotation.failure))
}

/// Names each store or server that still lacks the replacement of a revoked version. Returns whether there is one.
pub async fn note_partial_publications(
    app: &App,
    client: &Client,
    status: &RevocationStatus,
) -> Result<bool, CommandError> {
    let versions = status.evidence.iter().filter_map(|evidence| evidence.subject.split_once('@'));
    let credentials: BTreeSet<&str> = versions.map(|(credential, _)| credential).collect();
    let mut has_any = false;
    let open = api::v1::ListRotationsRequest { open_only: true, ..Default::default() };
    for rotation in client.rotations(open).await?.rotations {
        if !credentials.contains(rotation.credential.as_str()) {
            continue;
        }
        if is_served_despite_failure(client, &rotation).await? {
            app.output.print_note(&describe_partial_publication(&rotation));
            has_any = true;
        } else if !rotation.failure.is_empty() {
            let failure = crate::output::escape_line(&rotation.failure);
            app.output.print_note(&format!("The last attempt of {} failed: {failure}", rotation.id));
        }
    }
    Ok(has_any)
}

async fn print_status(app: &App, client: &Client, status: &mut RevocationStatus) -> CommandResult {
    remaining_access::add_to_status(&app.output, client, status).await;
    app.output.print_view(&*status)?;
    remaining_access::note_at_all_targets(&app.output, client, status).await;
    note_partial_publications(app, client, status).await?;
    Ok(if status.revocation.acked && status.is_carried_out() { ExitKind::Done } else { ExitKind::Attention })
}

pub fn parse_subject(kind: SubjectKindArg, name: &str) -> Result<Subject, CommandError> {
    let name = name.to_owned();
    Ok(match kind {
        SubjectKindArg::Credential => Subject::Credential(name),
        SubjectKindArg::Identity => Subject::Identity(name),
        SubjectKindArg::Grant => Subject::Grant(name),
        SubjectKindArg::Version => {
            let parts = name.split_once('@').and_then(|(credential, version)| {
                let version = version.trim_start_matches('v').parse().ok()?;
                (!credential.is_empty()).then(|| VersionRef { credential: credential.to_owned(), version })
            });
            let invalid =
                || CommandError::usage(format!("`{name}` is not a version"), "write it as orders-db@3");
            Subject::Version(parts.ok_or_else(invalid)?)
        }
    })
}

fn is_revoked_by(subject: &Subject, credential: &api::v1::Credential) -> bool {
    match subject {
        Subject::Credential(name) | Subject::Version(VersionRef { credential: name, .. }) => {
            credential.name == *name
        }
        Subject::Identity(name) => credential.identity == *name,
        Subject::Grant(_) => false,
    }
}

/// Returns the reason codes that a user may give. Only the cluster uses the code for an ended grant.
pub fn allowed_reason_codes() -> Vec<&'static str> {
    let allowed = ReasonCode::ALL.into_iter().filter(|code| *code != ReasonCode::BreakGlassEnded);
    allowed.map(ReasonCode::as_str).collect()
}
