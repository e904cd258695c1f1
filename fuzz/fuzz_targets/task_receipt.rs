#![no_main]

libfuzzer_sys::fuzz_target!(|input: &str| node::fuzz::task_receipt(input));
