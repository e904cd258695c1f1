#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| document::fuzz::requests(input));
