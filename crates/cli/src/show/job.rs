//! Renders consumer jobs.

use document::ConsumerJob;
use model::time::Time;

use crate::output::{TableCell, TableRow, Tone, time_format};

impl TableRow for ConsumerJob {
    const HEADERS: &'static [&'static str] =
        &["name", "credential", "version", "consumer", "state", "started", "expires", "holds back"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            self.name.clone().into(),
            self.credential.clone().into(),
            format!("v{}", self.version).into(),
            self.consumer.clone().into(),
            TableCell::with_tone(
                self.state.clone(),
                if self.state == "running" { Tone::Good } else { Tone::Bad },
            ),
            time_format::format_with_relative(self.started.0, now).into(),
            time_format::format_with_relative(self.expires.0, now).into(),
            self.rotation.clone().unwrap_or_default().into(),
        ]
    }
}
