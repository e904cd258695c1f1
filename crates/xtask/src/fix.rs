//! `cargo xtask fix`: the changes that a machine can make. Run it before `verify`.

use std::process::ExitCode;

use crate::cargo::{cargo, succeed};
use crate::deploy;
use crate::steps::{Coverage, Steps};

/// Applies the lint fixes, formats what they left, and writes the files that follow from others.
pub fn run() -> ExitCode {
    let mut steps = Steps::default();
    for (name, args) in [
        (
            "lints",
            &[
                "clippy",
                "--workspace",
                "--all-targets",
                "--test",
                "*",
                "--fix",
                "--allow-dirty",
                "--allow-staged",
            ][..],
        ),
        ("format", &["fmt", "--all"][..]),
    ] {
        steps.run(name, || succeed(cargo().args(args)).map(|()| Coverage::Whole));
    }
    steps.run("deploy", || deploy::write_prometheus_rule().map(|()| Coverage::Whole));
    steps.close("fix")
}
