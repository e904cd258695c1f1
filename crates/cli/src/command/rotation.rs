//! `revolve rotation`: inspects, confirms, retries and aborts rotations.

use std::{collections::BTreeSet, path::PathBuf};

use clap::Subcommand;
use document::{Rotation, Span, kind::Kind};
use model::name::RotationId;
use revolve_client::{
    Client,
    v1::{self, AbortRotationRequest, ConfirmRotationRequest, GetRotationRequest, RetryRotationRequest},
};
use secrecy::ExposeSecret as _;

use super::{non_empty, note_if_truncated, schedule};
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    output::escape_line,
    query::{self, unexpected_response},
    settings,
    show::rotation::{explain_unreachable_consumer, print_with_evidence, summarize_progress},
    wait::{self, PollStatus},
};

const ROLLBACK_WAIT: Span = Span(3_000);

#[derive(Debug, Subcommand)]
pub enum RotationCommand {
    /// List rotations, newest first
    List {
        /// Only rotations of this credential
        #[arg(long, value_parser = non_empty())]
        credential: Option<String>,
        /// Only rotations that have not ended
        #[arg(long)]
        open: bool,
        /// Maximum number to show
        #[arg(short = 'n', long, default_value_t = 100)]
        limit: u32,
    },
    /// Show a rotation, its history and its evidence
    Get {
        /// Rotation id, such as rot-42, or the name of its credential
        #[arg(value_name = "ID|CREDENTIAL", value_parser = non_empty())]
        id: String,
        /// Wait until all consumers have switched to the new version, or the rotation has failed
        #[arg(long)]
        wait: bool,
        /// Maximum time to wait
        #[arg(long, default_value = wait::DEFAULT_TIMEOUT, value_name = "SPAN")]
        timeout: Span,
    },
    /// Abort a rotation and roll back to the old version
    Abort {
        /// Rotation id, such as rot-42, or the name of its credential
        #[arg(value_name = "ID|CREDENTIAL", value_parser = non_empty())]
        id: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Confirm that a manual step is done
    Confirm {
        /// Rotation id, such as rot-42, or the name of its credential
        #[arg(value_name = "ID|CREDENTIAL", value_parser = non_empty())]
        id: String,
        /// Evidence, such as a ticket
        #[arg(long, value_parser = non_empty())]
        evidence: String,
        /// File with the new value, if the manual step created one
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// Identifier of the new value, such as a key id [default: the user]
        #[arg(long, requires = "secret_file", value_parser = non_empty())]
        principal: Option<String>,
    },
    /// Retry a stopped (quarantined) rotation, or skip a check that delays it
    Retry {
        /// Rotation id, such as rot-42, or the name of its credential
        #[arg(value_name = "ID|CREDENTIAL", value_parser = non_empty())]
        id: String,
    },
}

pub async fn run(app: &App, verb: RotationCommand) -> CommandResult {
    let client = app.client()?;
    match verb {
        RotationCommand::List { credential, open, limit } => {
            let credential = credential.unwrap_or_default();
            let request =
                api::v1::ListRotationsRequest { credential, open_only: open, limit, ..Default::default() };
            let page = client.rotations(request).await?;
            let mut rotations: Vec<_> = page.rotations.iter().map(Rotation::from).collect();
            if !app.output.is_machine_readable() {
                explain_waits(app, &client, &mut rotations).await;
            }
            app.output.print_list(&rotations)?;
            if app.output.is_table() {
                note_halted_rollouts(app, &client, &rotations).await;
            }
            note_if_truncated(app, &page.next_page_token);
        }
        RotationCommand::Get { id, wait: true, timeout } => {
            let id = find_rotation(&client, id, false).await?;
            return schedule::wait_for_rotation(app, &client, &id, timeout).await;
        }
        RotationCommand::Get { id, .. } => {
            let id = find_rotation(&client, id, false).await?;
            let rotation = client.get_rotation(GetRotationRequest { id }).await?.rotation;
            print_with_evidence(&app.output, Rotation::from(&rotation.ok_or_else(unexpected_response)?))?;
        }
        RotationCommand::Abort { id, reason, yes } => {
            let (typed, id) = (id.clone(), find_rotation(&client, id, true).await?);
            confirm(&app.output, yes, &format!("aborting rotation `{id}`"), &typed)?;
            let before = client.get_rotation(GetRotationRequest { id: id.clone() }).await?.rotation;
            let before = before.ok_or_else(unexpected_response)?;
            client.abort_rotation(AbortRotationRequest { id: id.clone(), reason }).await?;
            return report_abort(app, &client, &id, before).await;
        }
        RotationCommand::Confirm { id, evidence, secret_file, principal } => {
            let id = find_rotation(&client, id, true).await?;
            let secret = secret_file.map(|file| settings::read_secret(&file)).transpose()?;
            let secret = secret.map(|secret| secret.expose_secret().to_owned()).unwrap_or_default();
            let principal = principal.unwrap_or_default();
            let request = ConfirmRotationRequest { id: id.clone(), evidence, principal, secret };
            client.confirm_rotation(request).await?;
            app.output.print_note(&format!("rotation `{id}` continues"));
        }
        RotationCommand::Retry { id } => {
            let id = find_rotation(&client, id, true).await?;
            client.retry_rotation(RetryRotationRequest { id: id.clone() }).await?;
            app.output.print_note(&format!("rotation `{id}` continues"));
        }
    }
    Ok(ExitKind::Done)
}

/// Adds what is known about the awaited consumers. The list is still shown if the caller cannot read them.
async fn explain_waits(app: &App, client: &Client, rotations: &mut [Rotation]) {
    if rotations.iter().all(|rotation| rotation.waiting_for.is_empty()) {
        return;
    }
    let consumers = match query::fetch_all_resources(client, Kind::Consumer).await {
        Ok(consumers) => consumers,
        Err(error) => return app.output.print_note(&format!("consumers could not be listed: {error}")),
    };
    for resource in consumers {
        let Some(api::v1::resource::Kind::Consumer(consumer)) = resource.kind else { continue };
        for rotation in &mut *rotations {
            explain_unreachable_consumer(rotation, &consumer);
        }
    }
}

/// Prints the error of each instance that keeps one of these rotations waiting.
async fn note_halted_rollouts(app: &App, client: &Client, rotations: &[Rotation]) {
    let waiting = rotations.iter().filter(|rotation| !rotation.waiting_for.is_empty());
    let ids: BTreeSet<&str> = waiting.map(|rotation| rotation.id.as_str()).collect();
    if ids.is_empty() {
        return;
    }
    let kind = model::finding::Kind::RolloutHalted.as_str().to_owned();
    let findings = match client.findings(api::v1::ListFindingsRequest { kind, ..Default::default() }).await {
        Ok(response) => response.findings,
        Err(error) => return app.output.print_note(&format!("findings could not be listed: {error}")),
    };
    for finding in findings {
        let id = finding.object.strip_prefix("rotation/").and_then(|rest| rest.split('/').next());
        if let Some(id) = id.filter(|id| ids.contains(id)) {
            app.output.print_note(&format!("{id}: {}", escape_line(&finding.text)));
        }
    }
}

/// Prints what is known about the consumers that a rotation is still waiting for.
pub(super) async fn note_wait(app: &App, client: &Client, rotation: Rotation) {
    let mut rotations = [rotation];
    explain_waits(app, client, &mut rotations).await;
    app.output.print_note(&escape_line(&summarize_progress(&rotations[0])));
    note_halted_rollouts(app, client, &rotations).await;
}

/// Returns a rotation id unchanged. For a credential name, returns the open rotation or, unless `must_be_open`, the last one.
async fn find_rotation(
    client: &Client,
    id_or_name: String,
    must_be_open: bool,
) -> Result<String, CommandError> {
    if id_or_name.parse::<RotationId>().is_ok() {
        return Ok(id_or_name);
    }
    let open = query::fetch_credential(client, &id_or_name).await?.rotation;
    if !open.is_empty() {
        return Ok(open);
    }
    let request = api::v1::ListRotationsRequest {
        credential: id_or_name.clone(),
        open_only: must_be_open,
        limit: 1,
        ..Default::default()
    };
    client.rotations(request).await?.rotations.pop().map(|rotation| rotation.id).ok_or_else(|| {
        let which = if must_be_open { "open rotation" } else { "rotation" };
        CommandError::refused(
            format!("credential `{id_or_name}` has no {which}"),
            format!("see `revolve rotation list --credential {id_or_name}`"),
        )
    })
}

/// Waits briefly for the rollback and reports its result. It may turn out that the previous version no longer works.
async fn report_abort(app: &App, client: &Client, id: &str, before: v1::Rotation) -> CommandResult {
    let resume = format!("revolve rotation get {id}");
    let polling = wait::poll_until(&app.output, ROLLBACK_WAIT, &resume, async || {
        let rotation = client.get_rotation(GetRotationRequest { id: id.to_owned() }).await?.rotation;
        let rotation = rotation.ok_or_else(unexpected_response)?;
        Ok(match rotation.stage == "rollback" && rotation.failure.is_empty() {
            true => PollStatus::Pending(String::new()),
            false => PollStatus::Done(rotation),
        })
    });
    let rotation = match polling.await {
        Err(CommandError::Local { exit: ExitKind::TimedOut, .. }) => {
            app.output.print_note(&format!("rotation `{id}` is trying to roll back; see `{resume}`"));
            return Ok(ExitKind::Done);
        }
        result => result?,
    };
    // While consumers switch back, the rotation leads from the newer version to the older one.
    let is_rolled_back = rotation.stage == "aborted" || rotation.to_version < rotation.from_version;
    if is_rolled_back {
        app.output.print_note(&format!("rotation `{id}` rolls back to the previous version"));
        // A phase above 0 means a key ring, which has no overlap, so this advice does not apply to it.
        if rotation.stage == "drain" && rotation.phase == 0 {
            let aborted = format!("{}@{}", rotation.credential, rotation.from_version);
            app.output.print_note(&format!(
                "Revolve keeps `{aborted}` while applications switch back, which can take the full overlap; to revoke \
                 it now, run `revolve revoke {aborted} --reason-code superseded`"
            ));
        }
    } else if ["rollback", "quarantined"].contains(&rotation.stage.as_str()) {
        let failure = escape_line(&rotation.failure);
        app.output.print_note(&format!("rotation `{id}` has not rolled back yet: {failure}; see `{resume}`"));
    } else {
        let causes =
            rotation.history.iter().filter(|it| it.stage == "rollback" && !before.history.contains(it));
        let causes = Vec::from_iter(causes.map(|passage| escape_line(&passage.note))).join(": ");
        return Err(CommandError::refused(format!("rotation `{id}` cannot go back: {causes}"), resume));
    }
    Ok(ExitKind::Done)
}
