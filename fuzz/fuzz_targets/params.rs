#![no_main]

use provider_registry as _;

libfuzzer_sys::fuzz_target!(|input: &str| workers::fuzz::params(input));
