//! Fuzz entry point for reports and text.

use crate::{Report, digest, token_digest};

/// Checks that any input is either refused, or gives candidates whose locations are safe to store.
///
/// # Panics
///
/// If one of these checks fails.
pub fn report(data: &[u8]) {
    let Ok(report) = Report::parse("input", data) else { return };
    let scrubber = report.scrubber(0..report.digests().len());
    for (index, expected) in report.digests().iter().enumerate() {
        let (value, location) = (report.value(index), scrubber.location(index));
        assert!(digest(value) == *expected || token_digest(value) == Some(*expected));
        assert!(report.findings_of(index).iter().all(|finding| *finding < report.finding_count()));
        assert!(location.len() <= 200 && !location.contains(char::is_control));
        let is_token = value.len() >= 8 && value.chars().all(char::is_alphanumeric);
        assert!(!(is_token && location.contains(value)));
    }
}
