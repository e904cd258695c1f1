//! `revolve leak check`: looks up the digests of all candidates in the input. The values stay on this host.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Once,
    time::{Duration, Instant},
};

use api::v1::{CheckLeaksRequest, CheckLeaksResponse, LeakedSecret};
use leak::{KnownValues, LookupCoverage, NEVER_SEARCHED, Report, ValueShape};
use model::caps::LEAK_CHECK_BATCH;
use revolve_client::Client;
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
const BUDGET_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long one call waits for the caller's rate limit on lookups, which other processes of the same principal share.
const MAX_BUDGET_WAIT: Duration = Duration::from_mins(20);

/// What the cluster knows about the values in the input.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LeakLookup {
    pub matches: Vec<MatchView>,
    pub unmanaged: Vec<Unmanaged>,
    /// `None` for plain text, because only a scanner's report has findings.
    #[serde(flatten)]
    counts: Option<FindingCounts>,
    /// Why a value may have been missed.
    pub warnings: Vec<String>,
    /// Whether the token sees only a part of the cluster.
    pub scoped: bool,
    /// Whether there is no warning.
    pub complete: bool,
    /// How much was searched.
    searched: String,
    /// Notes about the limits of the search that affected this input.
    limits: Vec<&'static str>,
    #[serde(skip)]
    pub coverage: LookupCoverage,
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
    let (_, lookup) = LeakLookup::fetch(&app.output, &client, input).await?;
    let text = lookup.render_matches(&app.output) + &lookup.render_unmanaged();
    print_result(&app.output, &lookup, &text)?;
    lookup.print_summary(&app.output);
    if lookup.has_revocable_match() {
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
    /// Reads and searches the input, and looks up its candidates.
    pub async fn fetch(
        output: &Output,
        client: &Client,
        input: &InputArgs,
    ) -> Result<(Report, Self), CommandError> {
        let (inputs, mut lookup) = (input.read(output)?, Self::default());
        let known = lookup.check_batch(output, client, &[]).await?;
        let known = KnownValues {
            shapes: known
                .shapes
                .iter()
                .map(|it| ValueShape { length: it.length, classes: it.classes })
                .collect(),
            has_unknown_shapes: known.has_unknown_shapes || !known.covers_all_kinds,
            is_foreign_key: Some(unmanaged::has_known_format),
        };
        let (report, unread) = input.search(output, inputs, &known)?;
        let secrets = lookup.find_secrets(output, client, &report).await?;
        lookup.record_matches(&report, secrets);
        lookup.warnings.extend(unread);
        let warns_of_scope = lookup.coverage.is_scoped && !input.allow_limited_token;
        lookup.warnings.extend(LookupCoverage { is_scoped: warns_of_scope, ..lookup.coverage }.warnings());
        (lookup.scoped, lookup.complete) = (lookup.coverage.is_scoped, lookup.warnings.is_empty());
        Ok((report, lookup))
    }

    /// Looks up `digests`. A request without digests returns the shapes of the values to search for.
    async fn check_batch(
        &mut self,
        output: &Output,
        client: &Client,
        digests: &[[u8; 32]],
    ) -> Result<CheckLeaksResponse, CommandError> {
        let request = CheckLeaksRequest { digests: digests.iter().map(Vec::from).collect() };
        let response = wait_for_budget(output, async || client.check_leaks(request.clone()).await).await?;
        self.coverage.add_response(response.is_incomplete, response.is_scoped, response.covers_all_kinds);
        Ok(response)
    }

    /// Returns each match with its position in the report.
    async fn find_secrets(
        &mut self,
        output: &Output,
        client: &Client,
        report: &Report,
    ) -> Result<Vec<(usize, LeakedSecret)>, CommandError> {
        let mut secrets = Vec::new();
        let mut progress = BatchProgress::new(output, "strings looked up", report.digests().len());
        for (number, batch) in report.digests().chunks(LEAK_CHECK_BATCH).enumerate() {
            let response = self.check_batch(output, client, batch).await?;
            for found in response.matches {
                let index = found.index as usize;
                if index < batch.len()
                    && let Some(secret) = found.secret
                {
                    secrets.push((number * LEAK_CHECK_BATCH + index, secret));
                } else {
                    return Err(CommandError::failed(
                        "the response has an invalid match",
                        "check the server's log",
                    ));
                }
            }
            progress.advance(batch.len());
        }
        Ok(secrets)
    }

    fn record_matches(&mut self, report: &Report, secrets: Vec<(usize, LeakedSecret)>) {
        self.matched_indexes = secrets.iter().map(|(index, _)| *index).collect();
        let matched_findings: BTreeSet<_> =
            secrets.iter().flat_map(|(index, _)| report.findings_of(*index)).collect();
        let findings = report.finding_count();
        let is_plain_text = report.source() == "text" && !report.digests().is_empty();
        self.counts = (!is_plain_text)
            .then_some(FindingCounts { findings, unmatched_findings: findings - matched_findings.len() });
        self.unmanaged = identify_unmanaged(report, &self.matched_indexes);

        let scrubber = report.scrubber(self.secret_indexes());
        let key = |secret: &LeakedSecret| (secret_name(secret), secret.status.clone());
        let mut indexes_by_secret = BTreeMap::<_, Vec<_>>::new();
        for (index, secret) in &secrets {
            indexes_by_secret.entry(key(secret)).or_default().push(*index);
        }
        for (_, secret) in secrets {
            if let Some(indexes) = indexes_by_secret.remove(&key(&secret)) {
                self.matches.push(MatchView { secret, locations: scrubber.locations(&indexes) });
            }
        }
        for value in &mut self.unmanaged {
            value.location = escape_line(&scrubber.location(value.index)).into_owned();
        }
        (self.warnings, self.searched) = (scrubber.warnings(), report.describe_search());
        self.limits = report.limits();
    }

    /// The positions in the report of all values that are known to be secrets.
    pub fn secret_indexes(&self) -> impl Iterator<Item = usize> {
        self.matched_indexes.iter().copied().chain(self.unmanaged.iter().map(|value| value.index))
    }

    pub fn working_count(&self) -> usize {
        self.matches.iter().filter(|found| found.may_work()).count()
    }

    pub fn has_revocable_match(&self) -> bool {
        self.matches.iter().any(|found| found.may_work() && found.secret.next_step.is_empty())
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
            (1, 0) => "Found 1 secret, which has already ended. It was not tested again.".to_owned(),
            (1, _) => "Found 1 secret, which may still work.".to_owned(),
            (found, 0) => {
                format!("Found {found} secrets, which have already ended. They were not tested again.")
            }
            (found, working) => format!("Found {found} secrets, of which {working} may still work."),
        });
        if self.matches.is_empty() {
            output.print_note(NEVER_SEARCHED);
        }
        if self.matches.iter().any(|found| !found.may_work() && !found.secret.target.is_empty()) {
            output.print_note(
                "A restore of the target can bring back an ended value. After one, test it yourself.",
            );
        }
        if let Some(counts) = self.counts.filter(|counts| counts.unmatched_findings > 0) {
            output.print_note(&format!(
                "Findings without a match: {} of {}. A scanner may report only a part of a value, so check those files too.",
                counts.unmatched_findings, counts.findings
            ));
        }
        if !self.searched.is_empty() {
            output.print_note(&format!("Searched {}.", self.searched));
        }
        for limit in &self.limits {
            output.print_note(&format!("note: {limit}"));
        }
        if self.scoped && self.complete {
            output.print_note("note: your token is limited, so secrets outside its scope do not match");
        }
        for warning in &self.warnings {
            output.print_note(&format!("warning: {}", escape_line(warning)));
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

/// Returns the unmatched values that have a known format. The candidates overlap, so this omits those that are only the
/// beginning of a managed value, or a managed value followed by punctuation.
fn identify_unmanaged(report: &Report, matched: &BTreeSet<usize>) -> Vec<Unmanaged> {
    let managed: BTreeSet<_> = matched.iter().map(|index| report.value(*index)).collect();
    let mut values = unmanaged::identify(report.whole_values().filter(|(index, _)| !matched.contains(index)));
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

/// Repeats a call while the caller's budget of lookups is used up. The budget refills by one full batch in five seconds.
pub async fn wait_for_budget<T>(
    output: &Output,
    call: impl AsyncFn() -> Result<T, revolve_client::Error>,
) -> Result<T, CommandError> {
    static NOTICE: Once = Once::new();
    let started = Instant::now();
    loop {
        match call().await {
            Err(revolve_client::Error::Refused(refused))
                if refused.code == "overloaded" && started.elapsed() < MAX_BUDGET_WAIT =>
            {
                NOTICE.call_once(|| output.print_note(&format!("Waiting, because {refused}")));
                tokio::time::sleep(BUDGET_RETRY_INTERVAL).await;
            }
            outcome => return Ok(outcome?),
        }
    }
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
        self.advance_to(self.done + count);
    }

    pub fn advance_to(&mut self, done: usize) {
        self.done = done;
        if self.done < self.total && self.last_shown.elapsed() >= PROGRESS_INTERVAL {
            self.output.print_note(&format!("  {} of {} {}", self.done, self.total, self.label));
            self.last_shown = Instant::now();
        }
    }
}
