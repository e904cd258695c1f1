#![no_main]

libfuzzer_sys::fuzz_target!(|input: &str| server::fuzz::scim_filter(input));
