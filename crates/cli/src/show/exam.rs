//! Renders the results of `revolve target test`.

use model::time::Time;
use provider_conformance::{Finding, Verdict};
use serde::{Serialize, Serializer, ser::SerializeStruct as _};

use crate::output::{Cell, Show};

#[derive(Debug)]
pub struct Row<'a>(pub &'a Finding);

impl Row<'_> {
    fn verdict(&self) -> (&'static str, &str) {
        match &self.0.verdict {
            Verdict::Passed(detail) => ("passed", detail),
            Verdict::Failed(detail) => ("FAILED", detail),
            Verdict::Skipped(detail) => ("skipped", detail),
        }
    }
}

impl Serialize for Row<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (verdict, detail) = self.verdict();
        let mut row = serializer.serialize_struct("Finding", 3)?;
        row.serialize_field("check", self.0.check)?;
        row.serialize_field("verdict", &verdict.to_lowercase())?;
        row.serialize_field("said", detail)?;
        row.end()
    }
}

impl Show for Row<'_> {
    const HEADS: &'static [&'static str] = &["verdict", "check", "said"];

    fn name(&self) -> String {
        self.0.check.to_owned()
    }

    fn cells(&self, _: Time) -> Vec<Cell> {
        let (verdict, detail) = self.verdict();
        vec![verdict.into(), self.0.check.into(), detail.into()]
    }
}
