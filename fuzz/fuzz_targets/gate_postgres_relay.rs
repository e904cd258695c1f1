#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| gate::fuzz::postgres_relay(input));
