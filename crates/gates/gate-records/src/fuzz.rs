//! Fuzz entry point for the segment reader.

use crate::{segment, segment::VerifiedSegment, summary::summarize_segment};

/// Parses arbitrary bytes as a sealed segment and as an open one. The part that recovery keeps must always be
/// summarizable.
pub fn segment(data: &[u8]) {
    let Some((header, valid_len)) = segment::parse_unsealed(data) else {
        assert!(VerifiedSegment::verify(data, segment::NO_HASH, 1).is_err());
        return;
    };
    let body = memchr::memchr(b'\n', data).expect("it has a header") + 1;
    assert!(summarize_segment(&data[body..valid_len]).is_ok());
    if let Ok(sealed) = VerifiedSegment::verify(data, &header.chain, header.number) {
        assert!(data[body..].starts_with(sealed.body));
    }
}
