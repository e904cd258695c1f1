//! Pagination of HTTP lists.

use model::retention::PrunedRows;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{FromRow, Timestamp, field::document};
use api::v1;

/// A page of a list
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "PageOf{T}")]
pub struct Page<T> {
    pub items: Vec<T>,
    /// Pass it as `after` to get the next page; null at the end
    pub next: Option<String>,
}

/// A page of a list from which old entries are pruned
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "PageOf{T}")]
pub struct HistoryPage<T> {
    pub items: Vec<T>,
    /// Pass it as `after` to get the next page; null at the end
    pub next: Option<String>,
    /// Absent if the list is complete
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pruned: Option<PrunedHistory>,
}

api::restate! {
    /// Old entries that a list no longer has
    PrunedHistory = PrunedHistory
}

impl FromRow<PrunedRows> for v1::PrunedHistory {
    fn from_row(pruned: PrunedRows) -> Self {
        Self { count: pruned.count, until_ms: pruned.until.0 }
    }
}
