//! The `[history]` section of a node's configuration.

use std::{path::Path, time::Duration};

use model::time::Span;
use serde::Deserialize;
use url::Url;

const MIB: f64 = 1_048_576.0;
const SECONDS_PER_DAY: f64 = 86_400.0;

/// How long nodes keep the audit log and the ledger, and where older segments go. It should be the same on all nodes.
/// The numbers may be fractions.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HistoryConfig {
    /// A directory that all nodes share, or `s3://BUCKET/PREFIX`.
    pub archive: Option<String>,
    /// The URL of S3-compatible storage other than AWS.
    pub s3_endpoint: Option<String>,
    pub s3_region: Option<String>,
    /// A role to assume, as for a bucket in another account.
    pub s3_role_arn: Option<String>,
    pub s3_external_id: Option<String>,
    /// How far back the continuous backup reaches. 0 turns it off.
    pub backup_days: Option<f64>,
    /// Whether old segments are deleted without being archived.
    pub discard: bool,
    pub keep_days: f64,
    /// Applies to each of the two chains.
    pub keep_mib: f64,
    pub segment_mib: f64,
}

impl Default for HistoryConfig {
    fn default() -> Self {
        Self {
            archive: None,
            s3_endpoint: None,
            s3_region: None,
            s3_role_arn: None,
            s3_external_id: None,
            backup_days: None,
            discard: false,
            keep_days: 90.0,
            keep_mib: 2_048.0,
            segment_mib: 8.0,
        }
    }
}

/// A setting that cannot be used. It never quotes the value, because a URL may hold a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("`{setting}` is refused: {reason}")]
pub struct HistoryConfigError {
    pub setting: &'static str,
    pub reason: &'static str,
}

impl HistoryConfig {
    pub(crate) fn role(&self) -> Result<Option<aws_auth::AwsRole>, HistoryConfigError> {
        let region = self.s3_region.clone().or_else(|| std::env::var("AWS_REGION").ok());
        let region = region.as_deref().unwrap_or("us-east-1");
        aws_auth::AwsRole::new(self.s3_role_arn.as_deref(), self.s3_external_id.as_deref(), region, None)
            .map_err(|error| {
                let setting = if error.name == "external_id" {
                    "history.s3_external_id"
                } else {
                    "history.s3_role_arn"
                };
                HistoryConfigError { setting, reason: error.reason }
            })
    }

    /// Returns the first problem that parsing cannot find.
    pub fn check(&self) -> Result<(), HistoryConfigError> {
        let require = |is_valid: bool, setting, reason| {
            if is_valid { Ok(()) } else { Err(HistoryConfigError { setting, reason }) }
        };
        require((0.0..=36_500.0).contains(&self.keep_days), "history.keep_days", "write 0 to 36500")?;
        require((0.0..=1e9).contains(&self.keep_mib), "history.keep_mib", "write 0 to 1000000000")?;
        require((0.01..=64.0).contains(&self.segment_mib), "history.segment_mib", "write 0.01 to 64")?;
        let backup_days = self.backup_days.unwrap_or_default();
        require((0.0..=3_650.0).contains(&backup_days), "history.backup_days", "write 0 to 3650")?;
        require(
            backup_days == 0.0 || self.archive.is_some(),
            "history.backup_days",
            "it needs `history.archive`",
        )?;
        let is_location = |text: &str| match self.bucket_and_prefix() {
            Some((bucket, _)) => {
                !bucket.is_empty() && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
            }
            None => !text.trim().is_empty() && !text.contains("://"),
        };
        let reason = "write a directory or `s3://BUCKET/PREFIX`";
        require(self.archive.as_deref().is_none_or(is_location), "history.archive", reason)?;
        let reason =
            "old segments are either archived or discarded: remove this setting or `history.archive`";
        require(!(self.discard && self.archive.is_some()), "history.discard", reason)?;
        for (setting, value) in [
            ("history.s3_endpoint", &self.s3_endpoint),
            ("history.s3_region", &self.s3_region),
            ("history.s3_role_arn", &self.s3_role_arn),
        ] {
            let reason = "it needs a `history.archive` that starts with `s3://`";
            require(value.is_none() || self.bucket_and_prefix().is_some(), setting, reason)?;
        }
        self.role()?;
        let is_endpoint = |text: &str| {
            Url::parse(text).is_ok_and(|url| {
                matches!(url.scheme(), "http" | "https")
                    && url.username().is_empty()
                    && url.password().is_none()
            })
        };
        let reason = "write `https://HOST` or `http://HOST`, without a user or password";
        require(self.s3_endpoint.as_deref().is_none_or(is_endpoint), "history.s3_endpoint", reason)
    }

    /// Resolves a relative archive directory against `dir`.
    pub fn resolve_archive(&mut self, dir: &Path) {
        if let Some(path) =
            self.archive.as_mut().filter(|text| !text.trim().is_empty() && !text.contains("://"))
        {
            *path = dir.join(&path).display().to_string();
        }
    }

    pub(crate) fn bucket_and_prefix(&self) -> Option<(&str, &str)> {
        let location = self.archive.as_deref()?.strip_prefix("s3://")?;
        Some(location.split_once('/').unwrap_or((location, "")))
    }

    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        to_bytes(self.segment_mib)
    }

    pub(crate) fn keep_bytes(&self) -> u64 {
        to_bytes(self.keep_mib)
    }

    pub(crate) fn keep_for(&self) -> Span {
        to_span(self.keep_days)
    }

    /// `None` if the node has no such setting, and zero if it turns the continuous backup off.
    #[must_use]
    pub fn backup_window(&self) -> Option<Span> {
        self.backup_days.map(to_span)
    }
}

fn to_span(days: f64) -> Span {
    let duration = Duration::try_from_secs_f64(days * SECONDS_PER_DAY).unwrap_or(Duration::MAX);
    Span(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

fn to_bytes(mib: f64) -> u64 {
    (mib * MIB) as u64
}
