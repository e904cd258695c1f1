//! Controls and previews schedules.

mod deferrals;

use api::v1;
use document::{FieldError, FromRow, kind::Kind};
use model::{
    State,
    command::{PauseSchedule, ResumeSchedule, TriggerSchedule},
    outcome::CommandEffect,
    refusal::Code,
    resource::schedule::ForecastHorizon,
    time::Time,
    timing::{CronRules, Timing},
};

pub(super) use self::deferrals::annotate_deferrals;
use super::resource::unknown_resource;
use crate::{error::CallError, service::call::ApiCall, time_zones::ClusterTimeZones};

/// Default number of fire times.
const DEFAULT_PREVIEW_COUNT: u32 = 5;
const MAX_PREVIEW_COUNT: u32 = 100;

pub(super) async fn pause_schedule(
    call: &ApiCall,
    request: v1::PauseScheduleRequest,
) -> Result<v1::PauseScheduleResponse, CallError> {
    call.record_object("schedule", &request.name);
    let name = document::parse("name", &request.name)?;
    let until = (request.until_ms > 0).then_some(Time(request.until_ms));
    call.propose(PauseSchedule { name, reason: request.reason, until }).await?;
    Ok(v1::PauseScheduleResponse {})
}

pub(super) async fn resume_schedule(
    call: &ApiCall,
    request: v1::ResumeScheduleRequest,
) -> Result<v1::ResumeScheduleResponse, CallError> {
    call.record_object("schedule", &request.name);
    call.propose(ResumeSchedule { name: document::parse("name", &request.name)? }).await?;
    Ok(v1::ResumeScheduleResponse {})
}

pub(super) async fn trigger_schedule(
    call: &ApiCall,
    request: v1::TriggerScheduleRequest,
) -> Result<v1::TriggerScheduleResponse, CallError> {
    call.record_object("schedule", &request.name);
    let effect = call.propose_once(TriggerSchedule { name: document::parse("name", &request.name)? }).await?;
    let CommandEffect::Started(id) = effect else { return Err(CallError::unexpected_effect(&effect)) };
    Ok(v1::TriggerScheduleResponse { rotation: id.to_string() })
}

pub(super) async fn preview_schedule(
    call: &ApiCall,
    request: v1::PreviewScheduleRequest,
) -> Result<v1::PreviewScheduleResponse, CallError> {
    if request.count > MAX_PREVIEW_COUNT {
        let error = FieldError::new("count", format!("must be at most {MAX_PREVIEW_COUNT}"))
            .with_code(Code::OutOfRange);
        return Err(error.into());
    }
    let count = if request.count == 0 { DEFAULT_PREVIEW_COUNT } else { request.count };
    let after = if request.after_ms == 0 { call.now() } else { Time(request.after_ms) };
    if !request.schedule.is_empty() {
        if request.timing.is_some_and(|timing| timing != v1::Timing::default()) {
            return Err(FieldError::new("schedule", "cannot be combined with a timing").into());
        }
        call.record_object("schedule", &request.schedule);
        let (name, state) = (document::parse("schedule", &request.schedule)?, call.current_state().await?);
        let schedule = state
            .schedules()
            .get(&name)
            .ok_or_else(|| unknown_resource(Kind::Schedule, &request.schedule))?;
        let horizon = ForecastHorizon { from: after, until: Time::MAX, max_per_schedule: count as usize };
        let next = deferrals::fire_times(&state, schedule, call.now(), horizon);
        return Ok(v1::PreviewScheduleResponse { next });
    }
    let wire = request.timing.ok_or_else(|| FieldError::missing("timing"))?;
    let timing = document::schedule::timing(&wire, call.context.limits.period_floor, call.now())
        .map_err(|error| error.within("timing"))?;
    Ok(v1::PreviewScheduleResponse { next: fire_times(&call.local_state(), &timing, after, count) })
}

fn fire_times(state: &State, timing: &Timing, after: Time, count: u32) -> Vec<v1::FireTime> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    timing
        .preview_with_rules(
            CronRules { zones: &ClusterTimeZones(state), ..CronRules::default() },
            after,
            count,
        )
        .iter()
        .map(v1::FireTime::from_row)
        .collect()
}

/// The fire times shown with a declared schedule.
pub(super) fn next_fire_times(state: &State, timing: &Timing, now: Time) -> Vec<v1::FireTime> {
    fire_times(state, timing, now, DEFAULT_PREVIEW_COUNT)
}
