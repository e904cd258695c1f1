//! The body of HTTP error responses.

use schemars::JsonSchema;
use serde::Serialize;

/// Why a call was refused or failed (RFC 9457)
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    #[serde(rename = "type")]
    pub about: &'static str,
    pub title: String,
    pub status: u16,
    pub detail: String,
    /// A stable error code, such as `unknown_credential`
    pub code: String,
    /// What to do next
    pub remedy: String,
    /// The call's id in the node's log
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// True if nothing was changed and the same call may succeed soon or on another node
    pub retryable: bool,
    /// The path at which a feed reader gets a new snapshot
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<&'static str>,
}
