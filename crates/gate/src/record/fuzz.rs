//! What the fuzz target of segments runs.

use super::{
    segment::{self, Segment},
    summary::summaries,
};

/// Reads any bytes as a sealed segment and as an open one. What recovery keeps can always be summed up.
pub fn segment(data: &[u8]) {
    let Some((header, good)) = segment::unsealed(data) else {
        assert!(Segment::verify(data, segment::NO_HASH, 1).is_err());
        return;
    };
    let body = memchr::memchr(b'\n', data).expect("it has a header") + 1;
    assert!(summaries(&data[body..good]).is_ok());
    if let Ok(sealed) = Segment::verify(data, &header.chain, header.number) {
        assert!(data[body..].starts_with(sealed.body));
    }
}
