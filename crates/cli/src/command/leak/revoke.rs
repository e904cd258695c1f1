//! `revolve leak revoke`: reports the leaked values, and follows the cluster's response to all of them together.

use api::v1::{ReportLeaksRequest, ReportedIncident, ReportedValue};
use document::Span;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use leak::Report;
use model::caps::LEAK_REPORT_BATCH;
use revolve_client::Client;
use serde::Serialize;

use super::{
    check::{BatchProgress, LeakLookup, print_result, wait_for_budget},
    check_leak_id, fetch_leak,
    input::InputArgs,
    note_surviving_sessions,
    unmanaged::{IssuerArgs, IssuerAudit, IssuerPlan},
};
use crate::{
    app::{self, App},
    command::{non_empty, revocation::remaining_access},
    confirm::confirm_on_terminal,
    exit::{CommandError, CommandResult},
    output::{Output, TextView as _},
    show::leak::{LeakView, MatchView},
    wait::{self, PollStatus},
};

const MAX_CONCURRENT_POLLS: usize = 16;

#[derive(Debug, clap::Args)]
pub struct RevokeLeaksArgs {
    #[command(flatten)]
    input: InputArgs,
    /// Revoke the secret of this incident, such as leak-3, instead of reading a value
    #[arg(long, value_name = "ID", conflicts_with_all = ["files", "allow_empty", "by_policy", "at_issuer"])]
    incident: Option<String>,
    /// Rotate first, and revoke when the consumers have switched or the credential's `leakDeadline` has passed
    #[arg(long)]
    replace_first: bool,
    /// Let each credential's `onLeak` policy decide; the role `scanner` may do only this
    #[arg(long, conflicts_with = "replace_first")]
    by_policy: bool,
    #[command(flatten)]
    issuers: IssuerArgs,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: Option<String>,
    /// When the values leaked, such as 2026-12-01T09:00:00Z; by default the time of the commit in the report
    #[arg(long, value_name = "TIME")]
    leaked_at: Option<chrono::DateTime<chrono::Utc>>,
    /// Return as soon as the cluster has accepted the report
    #[arg(long)]
    no_wait: bool,
    /// Stop watching after this time; the response continues
    #[arg(long, default_value = "10m", value_name = "SPAN")]
    timeout: Span,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize)]
struct LeakResponse<'a> {
    leaks: &'a [LeakView],
    #[serde(flatten)]
    lookup: &'a LeakLookup,
}

pub async fn run(app: &App, args: &RevokeLeaksArgs) -> CommandResult {
    let leaked_at_ms = args.leaked_at_ms()?;
    let (client, output) = (app.client()?, &app.output);
    if let Some(id) = &args.incident {
        let incident = ReportedIncident { id: id.clone(), leaked_at_ms: leaked_at_ms.unwrap_or(0) };
        return args.revoke_incident(output, &client, incident).await;
    }
    let (report, mut lookup) = LeakLookup::fetch(output, &client, &args.input).await?;
    let covers_whole_cluster = lookup.coverage.warnings().next().is_none();
    let issuers = args.issuers.plan(&lookup.unmanaged, covers_whole_cluster)?;
    args.confirm(output, &lookup, &issuers)?;

    let mut leaks = args.report_leaks(output, &client, &report, &lookup, leaked_at_ms).await?;
    let reason = report.scrubber(lookup.secret_indexes()).scrub(args.reason.as_deref().unwrap_or_default());
    issuers.run(&IssuerAudit { output, client: &client, reason }, &report, &mut lookup.unmanaged).await;
    let is_open = args.follow_and_print(output, &client, &mut leaks, &lookup).await?;

    // The caller has named something as leaked, so revoking nothing is not a success.
    let names_a_leak =
        report.finding_count() > 0 || (report.source() == "text" && !report.digests().is_empty());
    let is_unhandled = names_a_leak && leaks.is_empty() && lookup.unmanaged.is_empty();
    let needs_person = lookup.matches.iter().any(|found| !found.secret.next_step.is_empty());
    Ok(lookup.exit_kind(is_unhandled || is_open || needs_person))
}

impl RevokeLeaksArgs {
    fn leaked_at_ms(&self) -> Result<Option<u64>, CommandError> {
        let Some(time) = self.leaked_at else { return Ok(None) };
        let now = app::now();
        let problem = match u64::try_from(time.timestamp_millis()) {
            Ok(ms) if ms > now.0 => format!("is in the future (it is now {now})"),
            Ok(0) | Err(_) => "must be after 1970-01-01T00:00:00Z".to_owned(),
            Ok(ms) => return Ok(Some(ms)),
        };
        let next = "nothing was revoked; check the date and its time zone, or omit the flag";
        Err(CommandError::usage(format!("`--leaked-at` {problem}"), next))
    }

    async fn revoke_incident(
        &self,
        output: &Output,
        client: &Client,
        incident: ReportedIncident,
    ) -> CommandResult {
        check_leak_id(&incident.id)?;
        let leak = fetch_leak(client, incident.id.clone()).await?.0;
        let mut lookup = LeakLookup::default();
        lookup.complete = true;
        let locations = leak::Locations { listed: vec![leak.location], unlisted_count: 0 };
        lookup.matches.extend(leak.secret.map(|secret| MatchView { secret, locations }));
        if !output.is_machine_readable() {
            output.print_note(lookup.render_matches(output).trim_end());
        }
        if !self.yes && lookup.working_count() > 0 {
            output.print_note(self.action().1);
            confirm_on_terminal(output, "revoking the leaked value", "revoke")?;
        }
        let request = ReportLeaksRequest {
            incident: Some(incident),
            action: self.action().0.to_owned(),
            reason: self.reason.clone().unwrap_or_default(),
            ..Default::default()
        };
        let mut leaks =
            Vec::from_iter(client.report_leaks(request).await?.leaks.into_iter().map(LeakView::from));
        Ok(lookup.exit_kind(self.follow_and_print(output, client, &mut leaks, &lookup).await?))
    }

    /// Returns whether an incident needs a person.
    async fn follow_and_print(
        &self,
        output: &Output,
        client: &Client,
        leaks: &mut [LeakView],
        lookup: &LeakLookup,
    ) -> Result<bool, CommandError> {
        let followed = if self.no_wait { Ok(()) } else { follow(output, client, leaks, self.timeout).await };
        remaining_access::add_to_leaks(output, client, leaks).await;
        let timelines: String = leaks.iter().map(|leak| leak.render_text(output)).collect();
        print_result(output, &LeakResponse { leaks, lookup }, &(lookup.render_unmanaged() + &timelines))?;
        followed?;
        note_surviving_sessions(output, client, leaks).await;
        Ok(leaks.iter().any(|leak| !leak.is_closed() && !leak.is_responding()))
    }

    /// The action in the API, and what it means for applications.
    const fn action(&self) -> (&'static str, &'static str) {
        match (self.by_policy, self.replace_first) {
            (true, _) => ("", "Each credential's `onLeak` policy decides whether and when it is revoked."),
            (_, true) => (
                "replace-first",
                "A leaked value keeps working until its consumers have switched, or until its deadline. If an earlier \
                 version is still in its overlap, that version may end first, even while it is in use.",
            ),
            _ => (
                "revoke",
                "Applications lose their access until they have a replacement. `--replace-first` avoids that.",
            ),
        }
    }

    fn confirm(
        &self,
        output: &Output,
        lookup: &LeakLookup,
        issuers: &IssuerPlan,
    ) -> Result<(), CommandError> {
        if !lookup.matches.is_empty() && !output.is_machine_readable() {
            output.print_note(lookup.render_matches(output).trim_end());
        }
        lookup.print_summary(output);
        let mut consequences = issuers.describe();
        if lookup.has_revocable_match() {
            consequences.push(self.action().1.to_owned());
        }
        if self.yes || consequences.is_empty() {
            return Ok(());
        }
        output.print_note(&consequences.join("\n"));
        confirm_on_terminal(output, "revoking the leaked values", "revoke")
    }

    async fn report_leaks(
        &self,
        output: &Output,
        client: &Client,
        report: &Report,
        lookup: &LeakLookup,
        leaked_at_ms: Option<u64>,
    ) -> Result<Vec<LeakView>, CommandError> {
        let scrubber = report.scrubber(lookup.secret_indexes());
        let values = Vec::from_iter(lookup.matched_indexes.iter().map(|&index| ReportedValue {
            digest: report.digests()[index].to_vec(),
            location: scrubber.location(index),
            leaked_at_ms: leaked_at_ms.or_else(|| report.leaked_at_ms(index)).unwrap_or(0),
        }));
        app::set_resume_hint(Some("some values may not have been reported; run the command again".into()));
        let (mut leaks, mut progress) =
            (Vec::new(), BatchProgress::new(output, "values reported", values.len()));
        for batch in values.chunks(LEAK_REPORT_BATCH) {
            let request = ReportLeaksRequest {
                values: batch.to_vec(),
                action: self.action().0.to_owned(),
                source: report.source().to_owned(),
                reason: scrubber.scrub(self.reason.as_deref().unwrap_or_default()),
                ..Default::default()
            };
            let response = wait_for_budget(output, async || client.report_leaks(request.clone()).await).await;
            if response.is_err() && !leaks.is_empty() {
                output.print_note(&format!(
                    "Only {} leaks were reported. It is safe to repeat the command.",
                    leaks.len()
                ));
            }
            leaks.extend(response?.leaks);
            progress.advance(batch.len());
        }
        // Several values can belong to one leak. Sorting by length first puts `leak-9` before `leak-10`.
        leaks.sort_by_cached_key(|leak| (leak.id.len(), leak.id.clone()));
        leaks.dedup_by(|a, b| a.id == b.id);
        Ok(leaks.into_iter().map(LeakView::from).collect())
    }
}

/// Updates the leaks until each is closed, needs a person, or waits only for the delay of its target.
async fn follow(
    output: &Output,
    client: &Client,
    leaks: &mut [LeakView],
    timeout: Span,
) -> Result<(), CommandError> {
    let polling = wait::poll_until(output, timeout, "revolve leak list", async || {
        let updates = leaks.iter_mut().filter(|leak| leak.is_responding()).map(|leak| async move {
            fetch_leak(client, leak.0.id.clone()).await.map(|current| *leak = current)
        });
        stream::iter(updates).buffer_unordered(MAX_CONCURRENT_POLLS).try_collect::<()>().await?;
        let Some(pending) = leaks.iter().find(|leak| leak.is_responding() && !leak.0.refused_so_far) else {
            return Ok(PollStatus::Done(()));
        };
        let refused = leaks.iter().filter(|leak| leak.0.refused_at_ms > 0).count();
        let (total, name, detail) = (leaks.len(), pending.secret_name(), &pending.0.detail);
        Ok(PollStatus::Pending(format!("  {refused} of {total} refused; {name}: {detail}")))
    });
    match polling.await {
        Err(CommandError::Client(revolve_client::Error::PermissionDenied(_))) => {
            output.print_note("The cluster is responding. Your token may report leaks, but not follow them.");
            Ok(())
        }
        outcome => outcome,
    }
}
