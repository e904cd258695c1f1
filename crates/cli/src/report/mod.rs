//! Compliance reports: maps measurements to the controls of frameworks.

pub mod evidence;
mod legacy;
pub mod measures;
pub mod task_calls;
mod task_receipt;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::output::{Output, TextView};
use measures::ComplianceMeasure;

/// Frameworks, their controls, and the measures for each control.
const CONTROLS: &str = include_str!("controls.toml");

#[derive(Debug, Deserialize)]
struct ControlCatalog {
    framework: Vec<Framework>,
}

#[derive(Debug, Deserialize)]
struct Framework {
    id: String,
    name: String,
    controls: Vec<Control>,
}

#[derive(Debug, Deserialize)]
struct Control {
    id: String,
    title: String,
    measures: Vec<String>,
}

/// Measures grouped by framework and control.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ControlsReport {
    pub frameworks: Vec<FrameworkResult>,
}

#[derive(Debug, Serialize)]
pub struct FrameworkResult {
    id: String,
    name: String,
    controls: Vec<MeasuredControl>,
}

#[derive(Debug, Serialize)]
struct MeasuredControl {
    id: String,
    title: String,
    /// Whether all of its measures pass.
    good: bool,
    measures: BTreeMap<String, ComplianceMeasure>,
}

pub const FRAMEWORKS: [&str; 4] = ["owasp-nhi-2025", "nist-csf-2.0", "nist-sp-800-207", "owasp-agentic-2026"];

fn load_catalog() -> ControlCatalog {
    toml::from_str(CONTROLS).expect("the embedded controls.toml is valid")
}

impl ControlsReport {
    /// Groups `measures` by control, for one framework or for all.
    pub fn new(framework_id: Option<&str>, measures: &BTreeMap<&'static str, ComplianceMeasure>) -> Self {
        let selected = load_catalog()
            .framework
            .into_iter()
            .filter(|framework| framework_id.is_none_or(|framework_id| framework_id == framework.id));
        let control = |control: Control| {
            let results = control
                .measures
                .iter()
                .filter_map(|name| Some((name.clone(), measures.get(name.as_str())?.clone())));
            let results: BTreeMap<String, ComplianceMeasure> = results.collect();
            let good = results.values().all(|measure| measure.good);
            MeasuredControl { id: control.id, title: control.title, good, measures: results }
        };
        let frameworks = selected.map(|framework| FrameworkResult {
            id: framework.id,
            name: framework.name,
            controls: framework.controls.into_iter().map(control).collect(),
        });
        Self { frameworks: frameworks.collect() }
    }
}

impl TextView for ControlsReport {
    fn render_text(&self, _output: &Output) -> String {
        let mut text = String::new();
        for framework in &self.frameworks {
            text.push_str(&format!("{}\n", framework.name));
            for control in &framework.controls {
                let mark = if control.good { "ok  " } else { "LOOK" };
                text.push_str(&format!("  {mark} {}  {}\n", control.id, control.title));
                for measure in control.measures.values() {
                    text.push_str(&format!("         {}  ({})\n", measure.found, measure.evidence));
                }
            }
            text.push('\n');
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_control_refers_to_known_measures() {
        let known = measures::NAMES;
        assert_eq!(
            load_catalog().framework.iter().map(|framework| framework.id.clone()).collect::<Vec<_>>(),
            FRAMEWORKS
        );
        for framework in load_catalog().framework {
            assert!(!framework.controls.is_empty());
            for control in framework.controls {
                assert!(!control.measures.is_empty(), "{}", control.id);
                assert!(control.measures.iter().all(|name| known.contains(&name.as_str())), "{}", control.id);
            }
        }
    }
}
