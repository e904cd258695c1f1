#![no_main]

use providers as _;

libfuzzer_sys::fuzz_target!(|input: &str| workers::fuzz::keys(input));
