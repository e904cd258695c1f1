//! `revolve revocation`: revokes access and tracks enforcement.

mod dependents;

use api::document::{Revocation, RevocationResult, RevocationStatus, Span};
use clap::{Subcommand, ValueEnum, builder::PossibleValuesParser};
use client::{
    Client,
    v1::{
        CreateRevocationRequest, GetRevocationRequest, LiftRevocationRequest, RevocationSubject,
        RevokeCredentialsRequest, VersionRef, revocation_subject::Subject,
    },
};
use model::feed::event::ReasonCode;

use super::{
    list::{self, Filter},
    note_older, text,
};
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, Exit, Outcome},
    show::revocation::{standing, unproven},
    wait::{self, Poll},
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Revoke a credential, version, identity or grant
    Create(Create),
    /// Show acknowledgements and probes; exit 2 while any are outstanding
    Status {
        /// Revocation id, such as rev-3
        #[arg(value_parser = text())]
        id: String,
    },
    /// List revocations, newest first
    List {
        /// Maximum number to show
        #[arg(short = 'n', long, default_value_t = 100)]
        limit: u32,
    },
    /// Lift a hold
    Lift {
        /// Revocation id, such as rev-3
        #[arg(value_parser = text())]
        id: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = text())]
        reason: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct Create {
    /// What to revoke
    #[arg(value_enum, required_unless_present = "selector", requires = "name")]
    kind: Option<Kind>,
    /// Its name; for a version NAME@NUMBER, such as orders-db@3
    #[arg(value_parser = text())]
    name: Option<String>,
    /// Revoke all credentials that match, such as environment=production,tier=1; also owner, target, user
    #[arg(short = 'l', long, value_name = "LABELS", value_parser = list::selector, conflicts_with = "kind")]
    selector: Option<list::Selector>,
    /// RFC 5280 reason code
    #[arg(long, value_name = "CODE", value_parser = PossibleValuesParser::new(stated_codes()))]
    reason_code: String,
    /// Reason, for the audit log
    #[arg(long, value_parser = text())]
    reason: String,
    /// Time that consumers have to enforce it, such as 15m
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    ack_within: Option<Span>,
    /// Wait until every required consumer has enforced it, or until logins with it are refused
    #[arg(long, value_enum, num_args = 0..=1, require_equals = true, default_missing_value = "acked")]
    wait: Option<Until>,
    /// Maximum time to wait
    #[arg(long, default_value = wait::DEFAULT_LIMIT, value_name = "SPAN")]
    timeout: Span,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Kind {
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
enum Until {
    /// Every required consumer has enforced it
    Acked,
    /// A login with each revoked version was refused at every place of its target
    Refused,
}

pub async fn run(app: &App, verb: Verb) -> Outcome {
    match verb {
        Verb::Create(create) => state(app, create).await,
        Verb::Status { id } => {
            let found = app.client()?.get_revocation(GetRevocationRequest { id }).await?;
            show(app, &(&found).into())
        }
        Verb::List { limit } => {
            let found = app
                .client()?
                .revocations(api::v1::ListRevocationsRequest { limit, ..Default::default() })
                .await?;
            app.output.list(&found.revocations.iter().map(Revocation::from).collect::<Vec<_>>())?;
            note_older(app, &found.next_page_token);
            Ok(Exit::Done)
        }
        Verb::Lift { id, reason } => {
            let request = LiftRevocationRequest { id: id.clone(), reason };
            let revisions = app.client()?.lift_revocation(request).await?.revisions;
            app.output.brief(&RevocationResult { id, revisions })?;
            Ok(Exit::Done)
        }
    }
}

async fn state(app: &App, create: Create) -> Outcome {
    let Create { kind, name, selector, reason_code, reason, ack_within, wait, timeout, yes } = create;
    let client = app.client()?;
    let ack_within_ms = ack_within.unwrap_or_default().0;
    let response = if let (Some(kind), Some(name)) = (kind, name) {
        let subject = subject(kind, &name)?;
        dependents::show(app, &client, yes, |credential| is_ended_by(&subject, credential)).await;
        let subject = Some(RevocationSubject { subject: Some(subject) });
        let noun = kind.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
        confirm(&app.output, yes, &format!("revoking {noun} `{name}`"), &name)?;
        client
            .create_revocation(CreateRevocationRequest { subject, reason_code, reason, ack_within_ms })
            .await?
    } else {
        let credentials =
            selected(app, &client, &Filter::selecting(selector.unwrap_or_default()), yes).await?;
        client
            .revoke_credentials(RevokeCredentialsRequest { credentials, reason_code, reason, ack_within_ms })
            .await?
    };
    let result = RevocationResult { id: response.id, revisions: response.revisions };
    match wait {
        None => {
            app.output.brief(&result)?;
            app.output.note(&format!(
                "committed; see who has acted on it with `revolve revocation status {}`",
                result.id
            ));
            Ok(Exit::Done)
        }
        Some(until) => {
            app.output.note(&format!("{} is committed", result.id));
            follow(app, &client, &result.id, until, timeout).await
        }
    }
}

async fn selected(
    app: &App,
    client: &Client,
    filter: &Filter,
    yes: bool,
) -> Result<Vec<String>, CommandError> {
    let mut names = Vec::new();
    for credential in list::credentials(client, filter).await? {
        if credential.access_for.split('#').next() == Some(&format!("target/{}", credential.target)) {
            app.output.note(&format!("`{}` is Revolve's own login and stays: rotate it", credential.name));
        } else {
            names.push(credential.name);
        }
    }
    if names.is_empty() {
        return Err(CommandError::refused(
            "no credential matches the selector",
            "see `revolve credential list`",
        ));
    }
    app.output.note(&format!("these fit: {}", names.join(", ")));
    dependents::show(app, client, yes, |credential| names.contains(&credential.name)).await;
    let count = names.len().to_string();
    let subject = if names.len() == 1 { "1 credential".to_owned() } else { format!("{count} credentials") };
    confirm(&app.output, yes, &format!("revoking {subject}"), &count)?;
    Ok(names)
}

async fn follow(app: &App, client: &Client, id: &str, until: Until, timeout: Span) -> Outcome {
    let status = reached(app, client, id, until, timeout).await?;
    show(app, &status)?;
    if matches!(until, Until::Refused) && !status.is_refused() {
        app.output.note("it has ended, and no login was seen to be refused at some places: see above");
        return Ok(Exit::Attention);
    }
    Ok(Exit::Done)
}

/// Waits until a revocation has been enforced at the target.
pub async fn ended(
    app: &App,
    client: &Client,
    id: &str,
    timeout: Span,
) -> Result<RevocationStatus, CommandError> {
    reached(app, client, id, Until::Refused, timeout).await
}

async fn reached(
    app: &App,
    client: &Client,
    id: &str,
    until: Until,
    timeout: Span,
) -> Result<RevocationStatus, CommandError> {
    let resume = format!("revolve revocation status {id}");
    let polling = wait::until(&app.output, timeout, &resume, async || {
        let found = client.get_revocation(GetRevocationRequest { id: id.to_owned() }).await?;
        let status = RevocationStatus::from(&found);
        Ok(match until {
            Until::Acked if status.revocation.acked => Poll::Done(status),
            Until::Acked => Poll::Pending(standing(&status)),
            Until::Refused if status.is_ended() => Poll::Done(status),
            Until::Refused => Poll::Pending(unproven(&status)),
        })
    });
    polling.await
}

fn show(app: &App, status: &RevocationStatus) -> Outcome {
    app.output.screen(status)?;
    Ok(if status.revocation.acked && status.is_carried_out() { Exit::Done } else { Exit::Attention })
}

fn subject(kind: Kind, name: &str) -> Result<Subject, CommandError> {
    let name = name.to_owned();
    Ok(match kind {
        Kind::Credential => Subject::Credential(name),
        Kind::Identity => Subject::Identity(name),
        Kind::Grant => Subject::Grant(name),
        Kind::Version => {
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

fn is_ended_by(subject: &Subject, credential: &api::v1::Credential) -> bool {
    match subject {
        Subject::Credential(name) | Subject::Version(VersionRef { credential: name, .. }) => {
            credential.name == *name
        }
        Subject::Identity(name) => credential.identity == *name,
        Subject::Grant(_) => false,
    }
}

/// Returns the reason codes that a user may give. Only the cluster uses the code for an ended grant.
fn stated_codes() -> Vec<&'static str> {
    let allowed = ReasonCode::ALL.into_iter().filter(|code| *code != ReasonCode::BreakGlassEnded);
    allowed.map(ReasonCode::as_str).collect()
}
