//! Renders the results of `revolve target test`.

use model::time::Time;
use provider_conformance::{CheckReport, CheckVerdict};
use serde::{Serialize, Serializer, ser::SerializeStruct as _};

use crate::output::{TableCell, TableRow};

#[derive(Debug)]
pub struct ConformanceRow<'a>(pub &'a CheckReport);

impl ConformanceRow<'_> {
    fn verdict(&self) -> (&'static str, &str) {
        match &self.0.verdict {
            CheckVerdict::Passed(detail) => ("passed", detail),
            CheckVerdict::Failed(detail) => ("FAILED", detail),
            CheckVerdict::Skipped(detail) => ("skipped", detail),
        }
    }
}

impl Serialize for ConformanceRow<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (verdict, detail) = self.verdict();
        let mut row = serializer.serialize_struct("Finding", 3)?;
        row.serialize_field("check", self.0.check)?;
        row.serialize_field("verdict", &verdict.to_lowercase())?;
        row.serialize_field("said", detail)?;
        row.end()
    }
}

impl TableRow for ConformanceRow<'_> {
    const HEADERS: &'static [&'static str] = &["verdict", "check", "said"];

    fn name(&self) -> String {
        self.0.check.to_owned()
    }

    fn cells(&self, _: Time) -> Vec<TableCell> {
        let (verdict, detail) = self.verdict();
        vec![verdict.into(), self.0.check.into(), detail.into()]
    }
}
