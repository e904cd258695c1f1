#![no_main]

libfuzzer_sys::fuzz_target!(|input: &str| provider_registry::fuzz::params(input));
