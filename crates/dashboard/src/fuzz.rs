//! Entry points for the fuzz targets in `fuzz/`. Each must return for any input.

/// Panics if a period parsed for the audit page does not end after it starts.
pub fn period(text: &str) {
    let (now, zone) = (model::time::Time(1_800_000_000_000), jiff::tz::TimeZone::UTC);
    if let Ok(period) = crate::audit::period::TimePeriod::parse(text, now, &zone) {
        assert!(period.from < period.until);
    }
}
