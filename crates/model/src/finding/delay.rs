//! Findings about rotations that windows, freezes or staggers defer for longer than their schedules allow.

use super::{
    Finding, Kind,
    derive::{FindingSearch, format_to_second},
};
use crate::time::Time;

impl<'a> FindingSearch<'a> {
    pub(super) fn schedules_delayed(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.late_rotations(self.now).filter_map(move |planned| {
            let (schedule, deferred_by) = (planned.schedule, planned.deferred_by?);
            let (name, owner) = (&schedule.name, self.selected_owner_of(&schedule.credential)?);
            let end = if planned.at == Time::MAX {
                "indefinitely".to_owned()
            } else {
                format!("to {}", format_to_second(planned.at))
            };
            let text = format!(
                "schedule `{name}` is due at {}, and {deferred_by} defers it {end}: longer than its `maxDelay` of {}",
                format_to_second(planned.due),
                schedule.effective_max_delay()
            );
            let (object, next_step) =
                (format!("schedule/{name}"), format!("revolve schedule preview --schedule {name}"));
            Some(
                Finding::new(Kind::ScheduleDelayed, object, planned.due.min(self.now), text, next_step)
                    .with_owners([owner]),
            )
        })
    }
}
