//! Compares the CLI's output with golden files. `TRYCMD=overwrite cargo test -p revolve --test golden` updates them.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

#[test]
fn cli_output_matches_the_golden_files() {
    // Git does not store these file modes, so they are set here.
    let inputs = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cmd/inputs");
    fs::set_permissions(inputs.join("open-secret"), fs::Permissions::from_mode(0o644)).unwrap();
    fs::set_permissions(inputs.join("closed-secret"), fs::Permissions::from_mode(0o600)).unwrap();

    let cases = trycmd::TestCases::new();
    let unset = ["REVOLVE_TOKEN", "REVOLVE_TOKEN_FILE", "REVOLVE_CACERT", "REVOLVE_OUTPUT", "REVOLVE_LOG"];
    for unset in unset.into_iter().chain(["REVOLVE_LOG_FORMAT"]) {
        cases.env(unset, "");
    }
    for unset in ["REVOLVE_CLIENT_CERT", "REVOLVE_CLIENT_KEY"] {
        cases.env(unset, "");
    }
    cases
        .env("HOME", "/nonexistent")
        .env("XDG_CONFIG_HOME", "/nonexistent")
        .env("REVOLVE_TIMEOUT", "5s")
        // A port on which nothing listens.
        .env("REVOLVE_ADDR", "http://127.0.0.1:1")
        .case("tests/cmd/*.trycmd");
}
