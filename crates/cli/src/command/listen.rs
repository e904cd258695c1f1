//! `revolve listen`: forwards a consumer's feed to a webhook receiver during development.

use std::{ops::RangeInclusive, path::PathBuf};

use anyhow::Context as _;
use document::WebhookBody;
use model::feed::receipt::Receipt;
use provider_sdk::http::{OutboundHttpClient, guard::AddressGuard};
use revolve_client::{ReceiptStage, SubscribeOptions, Update};
use secrecy::ExposeSecret as _;
use workers::channel::{
    webhook,
    webhook::{DeliveryError, SigningKey, WebhookMessage},
};

use super::{feed::FeedFollower, non_empty};
use crate::{
    app::{self, App},
    exit::{CommandError, CommandResult, ExitKind},
    settings::read_secret,
    show,
};

#[derive(Debug, clap::Args)]
pub struct ForwardFeedArgs {
    /// URL of the webhook receiver, such as http://localhost:3000/hook
    #[arg(long, value_name = "URL", value_parser = non_empty())]
    forward: String,
    /// File with the signing secret [default: generate and print one]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Start after this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    after: u64,
    /// Stop after this many events
    #[arg(short = 'n', long, value_name = "COUNT")]
    count: Option<u64>,
}

struct WebhookForwarder<'a> {
    app: &'a App,
    http: OutboundHttpClient,
    url: String,
    keys: [SigningKey; 1],
}

pub async fn run(app: &App, args: ForwardFeedArgs) -> CommandResult {
    let ForwardFeedArgs { forward: url, secret_file, after, count } = args;
    let guard = AddressGuard::allow_all();
    let invalid_url = |error| {
        CommandError::usage(format!("--forward: {error}"), "use a URL such as http://localhost:3000/hook")
    };
    guard.check_url(&url).map_err(invalid_url)?;
    let secret = match &secret_file {
        Some(path) => read_secret(path)?,
        None => {
            let generated = webhook::generate_secret();
            app.output.print_note(&format!("signed with {}", generated.expose_secret()));
            generated
        }
    };
    let key = SigningKey::read(secret.expose_secret()).map_err(|error| {
        CommandError::usage(format!("--secret-file: {error}"), "use a file with a valid signing secret")
    })?;
    let http = OutboundHttpClient::guarded(guard, webhook::REQUEST_TIMEOUT)
        .context("failed to create the HTTP client")?;
    let forwarder = WebhookForwarder { app, http, url, keys: [key] };

    let mut feed = FeedFollower::new(app, SubscribeOptions { after, ..SubscribeOptions::default() })?;
    let mut remaining = count.unwrap_or(u64::MAX);
    while remaining > 0 {
        let update = feed.next_update().await?;
        let Some((payload, range)) = webhook_payload(&update) else { continue };
        let (stage, detail) = match forwarder.post(&payload).await? {
            Receipt::Received | Receipt::Undelivered { .. } | Receipt::Gone { .. } => {
                (ReceiptStage::Received, String::new())
            }
            Receipt::Enforced => (ReceiptStage::Enforced, String::new()),
            Receipt::Failed { detail } => (ReceiptStage::Failed, detail),
        };
        let last = *range.end();
        if last > 0 {
            app.client()?.acknowledge(stage, [range], &detail).await?;
        }
        if stage == ReceiptStage::Failed {
            app.output.print_note(&format!("the receiver reported a failure for {}: {detail}", payload.id()));
        }
        let resume = format!("resume with `revolve listen --forward {} --after {last}`", forwarder.url);
        app::set_resume_hint(Some(resume));
        app.output.print_stream_item(&show::event::to_feed_message(&update))?;
        remaining -= u64::from(matches!(update, Update::Event(_)));
    }
    Ok(ExitKind::Done)
}

/// Returns the webhook body for an update, and the revisions that the receiver's response acknowledges.
fn webhook_payload(update: &Update) -> Option<(WebhookBody, RangeInclusive<u64>)> {
    match update {
        Update::Event(event) => Some((WebhookBody::event(event), event.revision..=event.revision)),
        Update::Snapshot(snapshot) => {
            Some((WebhookBody::snapshot(snapshot, app::now().0), 1..=snapshot.revision))
        }
        Update::CaughtUp { .. } => None,
    }
}

impl WebhookForwarder<'_> {
    /// Retries until the receiver accepts, because it restarts often during development.
    async fn post(&self, payload: &WebhookBody) -> Result<Receipt, CommandError> {
        let body = serde_json::to_string(payload).context("failed to serialize the message")?;
        let id = webhook::message_id(&payload.id(), &[self.url.as_bytes(), body.as_bytes()]);
        let message = WebhookMessage { id, body, checkpoint: None };
        let mut failures = 0;
        loop {
            let result = webhook::post(&self.http, &self.url, &message, &self.keys, app::now()).await;
            let DeliveryError { reason, retry_after, .. } = match result {
                Ok(receipt) => return Ok(receipt),
                Err(error) => error,
            };
            let wait = webhook::delay(failures, retry_after, 0.0);
            if failures > 0 {
                self.app.output.print_note(&format!(
                    "{} was not accepted: {reason}; retrying in {wait:?}",
                    payload.id()
                ));
            }
            failures += 1;
            tokio::time::sleep(wait).await;
        }
    }
}
