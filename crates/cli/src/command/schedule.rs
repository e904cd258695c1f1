//! `revolve schedule`: pauses, resumes, triggers and previews schedules.

use api::v1::{
    self, GetRotationRequest, PauseScheduleRequest, ResumeScheduleRequest, TriggerScheduleRequest,
};
use clap::Subcommand;
use document::{Date, Fire, FromRow, Rotation, RotationReference, kind::Kind};
use model::{
    time::{Span, Time},
    timing::{self, CronRules, PERIOD_FLOOR, Timing},
};
use revolve_client::Client;
use server::time_zones::BundledTimeZones;

use super::{non_empty, resource};
use crate::{
    app::{self, App},
    exit::{CommandError, CommandResult, ExitKind},
    output::{escape_line, time_format},
    query::unexpected_response,
    show,
    wait::{self, PollStatus},
};

#[derive(Debug, Subcommand)]
pub enum ScheduleCommand {
    #[command(flatten)]
    Resource(resource::ResourceCommand),
    /// Pause a schedule, so that it starts no rotations until resumed
    Pause {
        /// Schedule name
        #[arg(value_parser = non_empty())]
        name: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
        /// Resume automatically at this date (UTC) or timestamp
        #[arg(long, value_name = "INSTANT")]
        until: Option<Date>,
    },
    /// Resume a paused schedule
    Resume {
        /// Schedule name
        #[arg(value_parser = non_empty())]
        name: String,
    },
    /// Start a rotation now
    Trigger {
        /// Schedule name
        #[arg(value_parser = non_empty())]
        name: String,
        /// Wait until the rotation ends, or only the overlap remains
        #[arg(long)]
        wait: bool,
        /// Maximum time to wait
        #[arg(long, default_value = wait::DEFAULT_TIMEOUT, value_name = "SPAN")]
        timeout: document::Span,
    },
    /// Show the next fire times of a declared schedule, or of a cron expression or interval offline
    Preview(PreviewArgs),
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("timing").required(true))]
pub struct PreviewArgs {
    /// Five cron fields or a macro, such as '0 9 * * 1'
    #[arg(group = "timing", value_parser = non_empty())]
    expression: Option<String>,
    /// A fixed interval, such as 30d
    #[arg(long, group = "timing", value_name = "SPAN")]
    every: Option<document::Span>,
    /// A declared schedule, taking its window, stagger and freezes into account
    #[arg(long, group = "timing", value_name = "NAME", value_parser = non_empty(), conflicts_with = "tz")]
    schedule: Option<String>,
    /// Offset of the interval
    #[arg(long, requires = "every", value_name = "SPAN", conflicts_with = "name")]
    phase: Option<document::Span>,
    /// Schedule name, which sets the offset when there is no phase
    #[arg(long, requires = "every", value_name = "NAME", value_parser = non_empty())]
    name: Option<String>,
    /// IANA time zone of the expression
    #[arg(long, value_name = "ZONE", default_value = "UTC", conflicts_with = "every")]
    tz: String,
    /// Number of fire times
    #[arg(short = 'n', long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=100))]
    count: u16,
    /// Start after this time instead of now
    #[arg(long, value_name = "INSTANT")]
    after: Option<Date>,
}

pub async fn run(app: &App, verb: ScheduleCommand) -> CommandResult {
    match verb {
        ScheduleCommand::Resource(verb) => return resource::run(app, Kind::Schedule, verb).await,
        ScheduleCommand::Preview(PreviewArgs { schedule: Some(schedule), count, after, .. }) => {
            // In the API, 0 means that no time is given, so the epoch is sent as 1.
            let (count, after_ms) = (count.into(), after.map_or(0, |after| after.0.max(1)));
            let request = v1::PreviewScheduleRequest { timing: None, count, after_ms, schedule };
            let next = app.client()?.preview(request).await?.next;
            app.output.print_list(&next.iter().map(Fire::from).collect::<Vec<_>>())?;
            if next.is_empty() {
                app.output.print_note("it is paused, or never due again");
            }
        }
        ScheduleCommand::Preview(preview) => return preview_offline(app, &preview),
        ScheduleCommand::Pause { name, reason, until } => {
            // In the API, 0 means no end. Send the epoch as 1, so that it still counts as a time in the past.
            let until_ms = until.map_or(0, |until| until.0.max(1));
            let request = PauseScheduleRequest { name: name.clone(), reason, until_ms };
            app.client()?.pause(request).await?;
            let end = until.map(|until| format!(" until {}", time_format::format_utc(Time(until.0))));
            app.output.print_note(&format!("schedule `{name}` is paused{}", end.unwrap_or_default()));
            if until.is_some() {
                app.output.print_note(
                    "rotations that fall due until then are skipped; a Freeze would only delay them",
                );
            }
        }
        ScheduleCommand::Resume { name } => {
            app.client()?.resume_schedule(ResumeScheduleRequest { name: name.clone() }).await?;
            app.output.print_note(&format!("schedule `{name}` is resumed"));
        }
        ScheduleCommand::Trigger { name, wait, timeout } => {
            let client = app.client()?;
            let id = client.trigger_schedule(TriggerScheduleRequest { name }).await?.rotation;
            if wait {
                return wait_for_rotation(app, &client, &id, timeout).await;
            }
            app.output.print_text(&RotationReference { rotation: id.clone() }, &format!("{id}\n"))?;
        }
    }
    Ok(ExitKind::Done)
}

/// Waits until a rotation has ended or only its overlap remains, then prints it.
pub async fn wait_for_rotation(
    app: &App,
    client: &Client,
    id: &str,
    timeout: document::Span,
) -> CommandResult {
    let resume = format!("revolve rotation get {id}");
    let ended = wait::poll_until(&app.output, timeout, &resume, async || {
        let rotation = client.get_rotation(GetRotationRequest { id: id.to_owned() }).await?.rotation;
        let rotation = rotation.ok_or_else(unexpected_response)?;
        Ok(match rotation.stage.as_str() {
            "settled" | "aborted" | "quarantined" => PollStatus::Done(rotation),
            _ if !rotation.waiting_for_jobs.is_empty() || !rotation.by_hand.is_empty() => {
                PollStatus::Pending(show::rotation::summarize_progress(&(&rotation).into()))
            }
            // The new version is in use, and no consumer is outstanding.
            "drain" if rotation.waiting_for.is_empty() => PollStatus::Done(rotation),
            _ if !rotation.waiting_for.is_empty() => PollStatus::Pending(format!(
                "{}; `revolve consumer waive` excuses one that has left",
                show::rotation::summarize_progress(&(&rotation).into())
            )),
            _ => PollStatus::Pending(show::rotation::summarize_progress(&(&rotation).into())),
        })
    });
    let ended = ended.await?;
    // Relative times are measured from the end of the wait.
    app.output.clone().with_now(app::now()).print_item(&Rotation::from(&ended))?;
    let (is_key_rotation, has_deadline) = (ended.phase > 0, ended.drain_until_ms > 0);
    if ended.stage == "drain" && (is_key_rotation || !has_deadline) {
        let version = ended.to_version;
        app.output.print_note(&format!(
            "version {version} is current, and the old one is still valid; see `{resume}`"
        ));
    } else if ended.stage == "drain" {
        let (version, end) = (ended.to_version, time_format::format_utc(Time(ended.drain_until_ms)));
        app.output.print_note(&match ended.used_by.as_str() {
            "" => format!(
                "version {version} is current; the old one works during the overlap, whose deadline is {end}"
            ),
            used_by => format!(
                "version {version} is current, and the old one is still used ({}); `onOverlapEnd` decides whether it works beyond {end}",
                escape_line(used_by)
            ),
        });
    }
    Ok(match ended.stage.as_str() {
        "settled" | "drain" => ExitKind::Done,
        "quarantined" => ExitKind::Attention,
        _ => ExitKind::Failed,
    })
}

fn preview_offline(app: &App, preview: &PreviewArgs) -> CommandResult {
    let after = preview.after.map_or_else(|| app.output.now(), |instant| Time(instant.0));
    let timing = match (&preview.expression, preview.every) {
        (Some(expression), _) => Timing::cron(expression, &preview.tz, after),
        (None, every) => {
            let every = Span(every.unwrap_or_default().0);
            let derived_phase = preview.name.as_ref().map(|name| timing::default_phase(name, every));
            let explicit_phase = preview.phase.map(|phase| Span(phase.0));
            Timing::every(every, derived_phase.or(explicit_phase).unwrap_or_default(), PERIOD_FLOOR)
        }
    };
    let timing =
        timing.map_err(|error| CommandError::usage(error.to_string(), "see `revolve help resources`"))?;
    let rules = CronRules { zones: &BundledTimeZones, ..CronRules::default() };
    let fires = timing.preview_with_rules(rules, after, preview.count.into());
    let fires: Vec<Fire> = fires.iter().map(|fire| (&v1::FireTime::from_row(fire)).into()).collect();
    // Relative times are measured from `--after`, if it is given.
    app.output.clone().with_now(after).print_list(&fires)?;
    if preview.every.is_some() && preview.phase.is_none() && preview.name.is_none() {
        app.output.print_note("without a phase, the schedule's name sets the offset: give it as --name");
    }
    Ok(ExitKind::Done)
}
