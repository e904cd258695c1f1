//! Filters findings, and orders them for lists that are read in pages.

use std::{
    cmp::Reverse,
    fmt::{self, Write as _},
    str::FromStr,
};

use super::{Finding, Kind, Severity};
use crate::time::Time;

/// Most findings of one cause in an overview.
const MAX_PER_CAUSE: usize = 50;
/// Once an overview has this many findings, it gets only one of each further cause.
const MAX_IN_OVERVIEW: usize = 1_000;

/// Selects the findings that match every field that is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FindingFilter {
    pub kind: Option<Kind>,
    pub severity: Option<Severity>,
    /// One of the finding's owners, in any case.
    pub owner: String,
    /// The object, or its leading parts: `target/pg` matches `target/pg/alice`. A final `*` matches any rest.
    pub object: String,
    /// Only findings that were raised at this time or earlier.
    pub raised_by: Option<Time>,
}

impl FindingFilter {
    /// The kinds that can match.
    pub fn kinds(&self) -> impl Iterator<Item = Kind> + use<> {
        let only = self.kind;
        Kind::ALL.into_iter().filter(move |kind| only.is_none_or(|only| only == *kind))
    }

    /// Keeps the findings that match, in the order of [`FindingPosition`].
    #[must_use]
    pub fn select(&self, mut findings: Vec<Finding>) -> Vec<Finding> {
        findings.retain(|finding| self.matches(finding));
        findings.sort_by_cached_key(FindingPosition::of);
        findings
    }

    /// Whether closing by this filter covers the finding. A critical finding must be named by its kind or severity.
    #[must_use]
    pub fn may_close(&self, finding: &Finding) -> bool {
        let is_named = self.kind.is_some() || self.severity.is_some();
        finding.id.is_some() && self.matches(finding) && (is_named || finding.severity != Severity::Critical)
    }

    fn matches(&self, finding: &Finding) -> bool {
        let has_object = match self.object.strip_suffix('*') {
            Some(prefix) => finding.object.starts_with(prefix),
            None => {
                let rest = finding.object.strip_prefix(&self.object);
                self.object.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
        };
        let is_owner = |owner: &String| owner.to_lowercase() == self.owner.to_lowercase();
        has_object
            && self.kind.is_none_or(|kind| kind == finding.kind)
            && self.severity.is_none_or(|severity| severity == finding.severity)
            && (self.owner.is_empty() || finding.owners.iter().any(is_owner))
            && self.raised_by.is_none_or(|time| finding.since <= time)
    }
}

/// The place of a finding in a list: the most severe first, by kind and cause, and then the newest first. Its text is a
/// page token, which stays valid when findings come and go.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FindingPosition {
    severity: Severity,
    kind: Kind,
    cause: String,
    since: Reverse<Time>,
    /// The number of the finding's id, or 0.
    id: Reverse<u64>,
    object: String,
}

impl FindingPosition {
    /// The position of `finding`.
    #[must_use]
    pub fn of(finding: &Finding) -> Self {
        Self {
            severity: finding.severity,
            kind: finding.kind,
            cause: finding.cause.clone(),
            since: Reverse(finding.since),
            id: Reverse(finding.id.map_or(0, |id| id.0)),
            object: finding.object.clone(),
        }
    }
}

impl fmt::Display for FindingPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}.{}", self.severity.as_str(), self.kind, self.since.0.0, self.id.0)?;
        // In hexadecimal, so that the token needs no escaping in a URL.
        for text in [&self.cause, &self.object] {
            f.write_char('.')?;
            text.bytes().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        }
        Ok(())
    }
}

/// The text is not a [`FindingPosition`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("is not a page token of this list")]
pub struct FindingPositionError;

impl FromStr for FindingPosition {
    type Err = FindingPositionError;

    fn from_str(text: &str) -> Result<Self, FindingPositionError> {
        let decode = |hex: &str| {
            let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
            String::from_utf8(bytes.collect::<Option<_>>()?).ok()
        };
        let parse = || {
            let [severity, kind, since, id, cause, object] = text.split('.').collect::<Vec<_>>()[..] else {
                return None;
            };
            Some(Self {
                severity: severity.parse().ok()?,
                kind: kind.parse().ok()?,
                cause: decode(cause)?,
                since: Reverse(Time(since.parse().ok()?)),
                id: Reverse(id.parse().ok()?),
                object: decode(object)?,
            })
        };
        parse().ok_or(FindingPositionError)
    }
}

/// Shortens a list from [`FindingFilter::select`] to the newest findings of every cause. Each comes with the number of
/// all findings of its cause.
#[must_use]
pub fn abridge_findings(findings: &[Finding]) -> Vec<(&Finding, usize)> {
    let mut kept = Vec::new();
    for same_cause in
        findings.chunk_by(|one, other| (one.severity, &one.cause) == (other.severity, &other.cause))
    {
        let room = if kept.len() < MAX_IN_OVERVIEW { MAX_PER_CAUSE } else { 1 };
        kept.extend(same_cause.iter().take(room).map(|finding| (finding, same_cause.len())));
    }
    kept
}
