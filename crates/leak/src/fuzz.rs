//! Fuzz entry point for reports, text and all decoders.

use crate::{KnownValues, Report, ValueShape, digest, key_digest, token_digest};

const PLANTED: &str = "k8Zq;T7m $w2\"é";

/// Checks that any input is either refused, or gives candidates whose locations are safe to store. A value on a line
/// after any text is found, or the result has a warning.
///
/// # Panics
///
/// If one of these checks fails.
pub fn report(data: &[u8]) {
    let shapes = [PLANTED, "hunter2", "0123456789abcdef"].map(ValueShape::of).into();
    let known = KnownValues { shapes, ..KnownValues::default() };
    let mut report = Report::new(&known);
    if report.add_input("input", data).is_ok() {
        let scrubber = report.scrubber(0..report.digests().len());
        for (index, expected) in report.digests().iter().enumerate().take(100) {
            let (value, location) = (report.value(index), scrubber.location(index));
            assert!(
                [Some(digest(value)), token_digest(value), Some(key_digest(value))]
                    .contains(&Some(*expected))
            );
            assert!(report.findings_of(index).iter().all(|finding| *finding < report.finding_count()));
            assert!(location.len() <= 200 && !location.contains(char::is_control));
            let is_token = value.len() >= 8 && value.chars().all(char::is_alphanumeric);
            assert!(!(is_token && location.contains(value)));
        }
    }
    // A fuzzer rarely finds the checksum of a tar header, so the input is also searched as a member.
    let (mut builder, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(data.len() as u64);
    builder.append_data(&mut header, "member", data).expect("writing to memory succeeds");
    assert_eq!(Report::new(&known).add_input("input", builder.get_ref()), Ok(()));
    let text = format!(
        "log: {}\nx={}\n",
        String::from_utf8_lossy(data).replace('\0', " "),
        PLANTED.escape_default()
    );
    let mut report = Report::new(&known);
    assert_eq!(report.add_input("input", text.as_bytes()), Ok(()));
    assert!(report.digests().contains(&digest(PLANTED)) || !report.scrubber([]).warnings().is_empty());
}
