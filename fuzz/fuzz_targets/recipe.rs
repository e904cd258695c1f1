#![no_main]

libfuzzer_sys::fuzz_target!(|input: &str| drop(provider_recipe::check_recipe("fuzz.yaml", input)));
