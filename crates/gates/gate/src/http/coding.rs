//! The content codings that the gate can decompress.

use std::io::{self, Write as _};

use bytes::Bytes;
use flate2::{
    Compression,
    write::{GzEncoder, MultiGzDecoder, ZlibDecoder, ZlibEncoder},
};
use http::{HeaderMap, HeaderValue, header};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ContentCoding {
    Identity,
    Gzip,
    Deflate,
}

/// Compresses or decompresses a stream, and flushes after every chunk.
pub(super) enum BodyCodec {
    Identity,
    GzipDecoder(Box<MultiGzDecoder<Vec<u8>>>),
    GzipEncoder(Box<GzEncoder<Vec<u8>>>),
    DeflateDecoder(Box<ZlibDecoder<Vec<u8>>>),
    DeflateEncoder(Box<ZlibEncoder<Vec<u8>>>),
}

impl ContentCoding {
    /// Returns `None` for a response that the gate cannot decompress.
    pub(super) fn from_response_headers(headers: &HeaderMap) -> Option<Self> {
        let mut values = headers.get_all(header::CONTENT_ENCODING).iter();
        match (values.next(), values.next()) {
            (None, _) => Some(Self::Identity),
            (Some(name), None) => Self::from_name(name.to_str().ok()?),
            (Some(_), Some(_)) => None,
        }
    }

    pub(super) fn decoder(self) -> BodyCodec {
        match self {
            Self::Identity => BodyCodec::Identity,
            Self::Gzip => BodyCodec::GzipDecoder(MultiGzDecoder::new(Vec::new()).into()),
            Self::Deflate => BodyCodec::DeflateDecoder(ZlibDecoder::new(Vec::new()).into()),
        }
    }

    pub(super) fn encoder(self) -> BodyCodec {
        match self {
            Self::Identity => BodyCodec::Identity,
            Self::Gzip => BodyCodec::GzipEncoder(GzEncoder::new(Vec::new(), Compression::fast()).into()),
            Self::Deflate => {
                BodyCodec::DeflateEncoder(ZlibEncoder::new(Vec::new(), Compression::fast()).into())
            }
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        match name.trim().to_ascii_lowercase().as_str() {
            "" | "identity" => Some(Self::Identity),
            "gzip" | "x-gzip" => Some(Self::Gzip),
            "deflate" => Some(Self::Deflate),
            _ => None,
        }
    }
}

impl BodyCodec {
    pub(super) fn push(&mut self, chunk: Bytes, is_last: bool) -> io::Result<Bytes> {
        // The four types have the same methods, but no common trait for them.
        macro_rules! run {
            ($codec:ident) => {{
                $codec.write_all(&chunk)?;
                if is_last {
                    $codec.try_finish()?;
                } else if !chunk.is_empty() {
                    $codec.flush()?;
                }
                std::mem::take($codec.get_mut()).into()
            }};
        }
        Ok(match self {
            Self::Identity => chunk,
            Self::GzipDecoder(codec) => run!(codec),
            Self::GzipEncoder(codec) => run!(codec),
            Self::DeflateDecoder(codec) => run!(codec),
            Self::DeflateEncoder(codec) => run!(codec),
        })
    }
}

/// Reduces `Accept-Encoding` to the codings that the gate can decompress. If none would remain, the header is left
/// unchanged, unless the response `must_be_masked`.
pub(super) fn restrict_accept_encoding(headers: &mut HeaderMap, must_be_masked: bool) {
    let values = headers.get_all(header::ACCEPT_ENCODING).iter();
    let accepted = values.flat_map(|value| value.to_str().unwrap_or("unknown").split(',')).map(str::trim);
    let (known, unknown): (Vec<&str>, Vec<&str>) =
        accepted.partition(|item| item.split(';').next().and_then(ContentCoding::from_name).is_some());
    if unknown.is_empty() || known.is_empty() && !must_be_masked {
        return;
    }
    let known = if known.is_empty() { "identity".to_owned() } else { known.join(", ") };
    headers
        .insert(header::ACCEPT_ENCODING, HeaderValue::try_from(known).expect("these were a header's value"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upstream_is_offered_the_codings_that_the_gate_can_decompress() {
        for (accepted, must_be_masked, expected) in [
            ("gzip,deflate", true, "gzip,deflate"),
            ("br, GZIP;q=0.5, zstd, *", false, "GZIP;q=0.5"),
            ("br", false, "br"),
            ("br", true, "identity"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT_ENCODING, accepted.parse().unwrap());
            restrict_accept_encoding(&mut headers, must_be_masked);
            assert_eq!(headers[header::ACCEPT_ENCODING], expected);
        }
    }
}
