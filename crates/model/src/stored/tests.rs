use serde::Deserialize;

use super::*;
use crate::{StateCounters, stored};

/// A type as it was released, and the same type after two more levels added a field inside it.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Outer<T> {
    inner: Vec<T>,
    size: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct AtLevel3 {
    name: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct AtLevel4 {
    name: String,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    owner: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct AtLevel5 {
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    expires: Option<u64>,
    name: String,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    owner: String,
}

fn newest(owner: &str, expires: Option<u64>) -> Outer<AtLevel5> {
    Outer { inner: vec![AtLevel5 { expires, name: "a".into(), owner: owner.into() }], size: 7 }
}

#[test]
fn a_nested_struct_gains_fields_and_reports_the_level_that_they_need() {
    for (value, level) in [(newest("", None), 1), (newest("team", None), 4), (newest("", Some(0)), 5)] {
        assert_eq!(required_level(&value), Level(level));
        assert_eq!(decode(&encode(&value, Level::FIRST), Level::FIRST), Some(value));
    }
}

#[test]
fn unused_fields_do_not_change_the_encoding() {
    let level_3 = Outer { inner: vec![AtLevel3 { name: "a".into() }], size: 7 };
    assert_eq!(encode(&newest("", None), Level::FIRST), postcard::to_vec(&level_3).unwrap());
    let level_4 = Outer { inner: vec![AtLevel4 { name: "a".into(), owner: "b".into() }], size: 7 };
    let bytes = encode(&level_4, Level::FIRST);
    assert_eq!(bytes, b"\x80\x00\x82\xa5inner\x91\x82\xa4name\xa1a\xa5owner\xa1b\xa4size\x07");
    assert_eq!(encode(&newest("b", None), Level::FIRST), bytes);
}

#[test]
fn an_earlier_build_refuses_fields_that_it_does_not_know() {
    let bytes = encode(&newest("team", Some(1)), Level::FIRST);
    assert_eq!(decode::<Outer<AtLevel4>>(&bytes, Level::FIRST), None);
    assert_eq!(decode::<Outer<AtLevel3>>(&bytes, Level::FIRST), None);
}

#[test]
fn types_of_level_4_are_always_tagged() {
    let bytes = encode(&newest("", None), Level::FOURTH);
    assert!(bytes.starts_with(&TAGGED));
    assert_eq!(decode(&bytes, Level::FOURTH), Some(newest("", None)));
}

#[test]
fn a_positional_value_may_start_like_a_tagged_one() {
    let hash = [0x80_u8, 0, 1, 2];
    assert_eq!(decode(&encode(&hash, Level::FIRST), Level::FIRST), Some(hash));
}

#[test]
fn truncated_values_are_refused() {
    for value in [newest("", None), newest("team", Some(1))] {
        let bytes = encode(&value, Level::FIRST);
        for length in 0..bytes.len() {
            assert_eq!(decode::<Outer<AtLevel5>>(&bytes[..length], Level::FIRST), None, "{length}");
        }
    }
}

#[test]
fn appended_positional_fields_are_omitted_until_they_are_used() {
    let mut counters = StateCounters::default();
    let original_len = encode(&counters, Level::FIRST).len();
    for (leases, findings, added_bytes, level) in [(0, 0, 0, 1), (1, 0, 1, 2), (0, 1, 2, 2)] {
        (counters.leases, counters.findings) = (leases, findings);
        let bytes = encode(&counters, Level::FIRST);
        assert_eq!((bytes.len() - original_len, required_level(&counters)), (added_bytes, Level(level)));
        assert_eq!(decode(&bytes, Level::FIRST), Some(counters.clone()));
        assert_eq!(decode::<StateCounters>(&bytes[..original_len - 1], Level::FIRST), None);
    }
}
