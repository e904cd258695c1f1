#![no_main]

libfuzzer_sys::fuzz_target!(|input: &str| provider_postgres::fuzz::statement(input));
