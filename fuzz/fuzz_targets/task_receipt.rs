#![no_main]

libfuzzer_sys::fuzz_target!(|input: &str| server::fuzz::task_receipt(input));
