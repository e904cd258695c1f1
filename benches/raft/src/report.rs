//! The results, as tables on the terminal and as a JSON file.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;
use serde::Serialize;

use crate::machine::Machine;

/// One part of the run.
#[derive(Debug, Serialize)]
pub struct Section {
    /// What was measured.
    pub title: String,
    /// Notes on the method, and other observations.
    pub notes: Vec<String>,
    /// The names of the columns.
    pub header: Vec<String>,
    /// The formatted results.
    pub rows: Vec<Vec<String>>,
    /// The raw results.
    pub data: serde_json::Value,
}

/// The whole run.
#[derive(Debug, Serialize)]
pub struct Report {
    /// When it was started, UTC.
    pub date: String,
    /// The command line.
    pub command: String,
    /// Where it ran.
    pub machine: Machine,
    /// How both systems were set up.
    pub settings: String,
    /// The parts that were measured.
    pub sections: Vec<Section>,
    /// The parts that could not be measured, and why.
    pub failures: Vec<String>,
}

impl Section {
    /// Creates an empty section.
    pub fn new(title: &str, header: &[&str]) -> Self {
        Self {
            title: title.to_owned(),
            notes: Vec::new(),
            header: header.iter().map(ToString::to_string).collect(),
            rows: Vec::new(),
            data: serde_json::Value::Null,
        }
    }

    /// Formats the section as plain text that is also valid Markdown.
    pub fn text(&self) -> String {
        let mut table = Table::new();
        table.load_style(ASCII_MARKDOWN).set_header(&self.header).add_rows(&self.rows);
        let notes: String = self.notes.iter().map(|note| format!("\n{note}\n")).collect();
        format!("### {}\n\n{}\n{notes}", self.title, table.trim_fmt())
    }
}

impl Report {
    /// Writes everything to a JSON file.
    pub fn save(&self, path: &Path) -> Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        fs::write(path, text).with_context(|| format!("cannot write `{}`", path.display()))
    }
}
