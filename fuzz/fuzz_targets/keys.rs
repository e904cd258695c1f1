#![no_main]

libfuzzer_sys::fuzz_target!(|input: &str| {
    workers::fuzz::keys(input);
    provider_registry::fuzz::access(input);
});
