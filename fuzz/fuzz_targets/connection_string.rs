#![no_main]

use provider_registry as _;

libfuzzer_sys::fuzz_target!(|input: &[u8]| adopt::fuzz::connection_string(input));
