#![no_main]

libfuzzer_sys::fuzz_target!(|input: &str| dashboard::fuzz::period(input));
