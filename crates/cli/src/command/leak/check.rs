//! `revolve leak check`: looks up the digests of all candidates in the input. The values stay on this host.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::{Duration, Instant},
};

use api::v1::CheckLeaksRequest;
use client::Client;
use leak::Report;
use model::caps::LEAK_CHECK_BATCH;
use serde::Serialize;

use super::{
    input::InputArgs,
    unmanaged::{self, Unmanaged},
};
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
    output::{Output, TextView as _, escape_line},
    show::leak::{MatchView, secret_name},
};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// What the cluster knows about the values in the input.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LeakLookup {
    pub matches: Vec<MatchView>,
    pub unmanaged: Vec<Unmanaged>,
    /// Plain text has no findings to count.
    #[serde(flatten)]
    counts: Option<FindingCounts>,
    /// Why a value may have been missed.
    pub warnings: Vec<String>,
    /// Whether the token sees only a part of the cluster.
    pub scoped: bool,
    #[serde(skip)]
    pub lacks_fingerprints: bool,
    /// The positions in the report of the values that matched.
    #[serde(skip)]
    pub matched_indexes: BTreeSet<usize>,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
struct FindingCounts {
    findings: usize,
    /// The findings of a scanner that contain no value of this cluster.
    unmatched_findings: usize,
}

pub async fn run(app: &App, input: &InputArgs) -> CommandResult {
    let client = app.client()?;
    let lookup = LeakLookup::fetch(&app.output, &client, &input.read(&app.output)?).await?;
    let text = lookup.render_matches(&app.output) + &lookup.render_unmanaged();
    print_result(&app.output, &lookup, &text)?;
    lookup.print_summary(&app.output);
    if lookup.working_count() > 0 {
        app.output.print_note("To revoke and replace, pass the same input to `revolve leak revoke`.");
    }
    Ok(lookup.exit_kind(lookup.working_count() > 0))
}

/// A closed pipe, as with `| head`, must not turn the exit code into an all-clear.
pub fn print_result(output: &Output, value: &impl Serialize, text: &str) -> io::Result<()> {
    match output.print_text(value, text) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        outcome => outcome,
    }
}

impl LeakLookup {
    pub async fn fetch(output: &Output, client: &Client, report: &Report) -> Result<Self, CommandError> {
        let mut lookup = Self::default();
        let (mut secrets, total) = (Vec::new(), report.digests().len());
        let mut progress = BatchProgress::new(output, "strings looked up", total);
        for (number, batch) in report.digests().chunks(LEAK_CHECK_BATCH).enumerate() {
            let digests = batch.iter().map(|digest| digest.to_vec()).collect();
            let response = client.check_leaks(CheckLeaksRequest { digests }).await?;
            lookup.lacks_fingerprints |= response.is_incomplete;
            lookup.scoped |= response.is_scoped;
            for found in response.matches {
                let Some(secret) = found.secret.filter(|_| (found.index as usize) < batch.len()) else {
                    return Err(CommandError::failed(
                        "the response has an invalid match",
                        "check the server's log",
                    ));
                };
                secrets.push((number * LEAK_CHECK_BATCH + found.index as usize, secret));
            }
            progress.advance(batch.len());
        }
        lookup.matched_indexes = secrets.iter().map(|(index, _)| *index).collect();
        let matched_findings: BTreeSet<_> =
            secrets.iter().flat_map(|(index, _)| report.findings_of(*index)).collect();
        let findings = report.finding_count();
        let is_plain_text = report.source() == "text" && total > 0;
        lookup.counts = (!is_plain_text)
            .then_some(FindingCounts { findings, unmatched_findings: findings - matched_findings.len() });
        lookup.unmanaged = identify_unmanaged(report, &lookup.matched_indexes);

        let scrubber = report.scrubber(lookup.secret_indexes());
        let key = |secret: &api::v1::LeakedSecret| (secret_name(secret), secret.status.clone());
        let mut indexes_by_secret = BTreeMap::<_, Vec<_>>::new();
        for (index, secret) in &secrets {
            indexes_by_secret.entry(key(secret)).or_default().push(*index);
        }
        for (_, secret) in secrets {
            if let Some(indexes) = indexes_by_secret.remove(&key(&secret)) {
                lookup.matches.push(MatchView { secret, locations: scrubber.locations(&indexes) });
            }
        }
        for value in &mut lookup.unmanaged {
            value.location = escape_line(&scrubber.location(value.index)).into_owned();
        }
        lookup.warnings.extend(report.warning());
        if lookup.lacks_fingerprints {
            lookup
                .warnings
                .push("the cluster is still fingerprinting its values; try again in a minute".into());
        }
        Ok(lookup)
    }

    /// The positions in the report of all values that are known to be secrets.
    pub fn secret_indexes(&self) -> impl Iterator<Item = usize> {
        self.matched_indexes.iter().copied().chain(self.unmanaged.iter().map(|value| value.index))
    }

    pub fn working_count(&self) -> usize {
        self.matches.iter().filter(|found| found.may_work()).count()
    }

    pub fn render_matches(&self, output: &Output) -> String {
        self.matches.iter().map(|found| found.render_text(output)).collect()
    }

    pub fn render_unmanaged(&self) -> String {
        self.unmanaged.iter().map(|value| value.to_string() + "\n").collect()
    }

    pub fn print_summary(&self, output: &Output) {
        output.print_note(&match (self.matches.len(), self.working_count()) {
            (0, _) if !self.warnings.is_empty() => "No match, but the check is incomplete.".to_owned(),
            (0, _) => "No match. Only the complete value of a secret that this cluster manages can match."
                .to_owned(),
            (1, 0) => "Found 1 secret, which no longer works.".to_owned(),
            (1, _) => "Found 1 secret, which may still work.".to_owned(),
            (found, 0) => format!("Found {found} secrets, which no longer work."),
            (found, working) => format!("Found {found} secrets, of which {working} may still work."),
        });
        if let Some(counts) = self.counts.filter(|counts| counts.unmatched_findings > 0) {
            output.print_note(&format!(
                "Findings without a match: {} of {}. A scanner may report only a part of a value, so check those files too.",
                counts.unmatched_findings, counts.findings
            ));
        }
        if self.scoped {
            output.print_note("Your token is limited, so secrets outside its scope do not match.");
        }
        for warning in &self.warnings {
            output.print_note(&format!("warning: {warning}"));
        }
    }

    pub fn exit_kind(&self, needs_attention: bool) -> ExitKind {
        if needs_attention || !self.unmanaged.iter().all(Unmanaged::is_refused) {
            ExitKind::Attention
        } else if self.warnings.is_empty() {
            ExitKind::Done
        } else {
            ExitKind::Failed
        }
    }
}

/// The candidates overlap, so a piece of a managed value, or one with a full stop after it, may have a known format too.
fn identify_unmanaged(report: &Report, matched: &BTreeSet<usize>) -> Vec<Unmanaged> {
    let managed: BTreeSet<_> = matched.iter().map(|index| report.value(*index)).collect();
    let unmatched = (0..report.digests().len()).filter(|index| !matched.contains(index));
    let mut values = unmanaged::identify(unmatched.map(|index| (index, report.value(index))));
    let mut seen = BTreeSet::new();
    values.retain(|found| {
        let value = report.value(found.index);
        let is_piece = managed.range(value..).next().is_some_and(|next| next.starts_with(value));
        let is_extended = managed.range(..value).next_back().is_some_and(|previous| {
            value.strip_prefix(previous).is_some_and(|rest| !rest.contains(char::is_alphanumeric))
        });
        !is_piece && !is_extended && seen.insert(value)
    });
    values
}

/// Reports how far a series of requests has come, if it takes long.
pub struct BatchProgress<'a> {
    output: &'a Output,
    label: &'static str,
    done: usize,
    total: usize,
    last_shown: Instant,
}

impl<'a> BatchProgress<'a> {
    pub fn new(output: &'a Output, label: &'static str, total: usize) -> Self {
        Self { output, label, done: 0, total, last_shown: Instant::now() }
    }

    pub fn advance(&mut self, count: usize) {
        self.done += count;
        if self.done < self.total && self.last_shown.elapsed() >= PROGRESS_INTERVAL {
            self.output.print_note(&format!("  {} of {} {}", self.done, self.total, self.label));
            self.last_shown = Instant::now();
        }
    }
}
