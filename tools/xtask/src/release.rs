//! `cargo xtask release`: the build of `revolve` that goes into the packages.
//!
//! It is built twice. The first build counts which code the benchmarks run, and the second is optimised with those counts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::bench::{self, BenchCommand};
use crate::cargo::{cargo, run_checked, target_dir};
use crate::steps::exit_code;

const ARM64: &str = "aarch64-unknown-linux-gnu";
const PACKAGES_PROFILE: &str = "packages";

/// Builds the binary and prints its path.
pub fn run() -> ExitCode {
    exit_code(build().map(|program| println!("{}", program.display())))
}

pub fn build() -> Result<PathBuf> {
    let counts = target_dir().join("training.profdata");
    let raw_counts = target_dir().join("training");
    // `%c` keeps the counters in the file, because the benchmarks kill their nodes. It needs the second flag.
    let instrumented = build_for_host(&[
        &format!("-Cprofile-generate={}", raw_counts.join("%c").display()),
        "-Cllvm-args=-runtime-counter-relocation",
    ])?;
    // New counts would rebuild every crate, so they are kept until the program changes.
    if !counts.exists() || counts.metadata()?.modified()? < instrumented.metadata()?.modified()? {
        train(&instrumented, &raw_counts, &counts)?;
    }
    build_for_host(&[&format!("-Cprofile-use={}", counts.display())])
}

/// Cross-compiles the release for arm64, or else the slim build without optimization. Neither is trained.
pub fn build_arm64(is_release: bool) -> Result<PathBuf> {
    run_checked(Command::new("rustup").args(["target", "add", ARM64]))?;
    let mut build = cargo();
    build.args(["build", "--locked", "--package", "revolve", "--target", ARM64]);
    build.args(if is_release { &["--profile", PACKAGES_PROFILE][..] } else { &["--no-default-features"] });
    run_checked(build.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc"))?;
    Ok(target_dir().join(ARM64).join(if is_release { PACKAGES_PROFILE } else { "debug" }).join("revolve"))
}

fn build_for_host(flags: &[&str]) -> Result<PathBuf> {
    // Naming the target keeps the flags away from build scripts and macros.
    let host = ask_rustc("host-tuple")?;
    let mut build = cargo();
    build.args([
        "build",
        "--locked",
        "--package",
        "revolve",
        "--profile",
        PACKAGES_PROFILE,
        "--target",
        &host,
    ]);
    // Value profiling cannot be kept in a file while the program runs, and both builds must agree on it.
    let flags = [flags, &["-Cllvm-args=-disable-vp"]].concat();
    run_checked(build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f")))?;
    Ok(target_dir().join(host).join(PACKAGES_PROFILE).join("revolve"))
}

/// Runs the benchmarks briefly, and merges what the program has counted. Code that they never reach is optimised for size.
fn train(instrumented: &Path, raw_counts: &Path, counts: &Path) -> Result<()> {
    run_checked(Command::new("rustup").args(["component", "add", "llvm-tools"]))?;
    if raw_counts.exists() {
        fs::remove_dir_all(raw_counts)?;
    }
    let words = |text: &str| text.split(' ').map(str::to_owned).collect();
    let benchmarks = [
        BenchCommand::BreakIn { args: words("--only postgres,redis --rounds 1") },
        BenchCommand::Openbao { args: words("--rounds 1") },
        BenchCommand::Raft { args: words("--only write --clients 1,16,256 --seconds 2 --pairs 1") },
        BenchCommand::Gate { args: words("--seconds 1 --rounds 1") },
    ];
    for benchmark in &benchmarks {
        bench::measure(benchmark, Some(instrumented))?;
    }
    let merger = Path::new(&ask_rustc("target-libdir")?).with_file_name("bin").join("llvm-profdata");
    run_checked(Command::new(merger).args(["merge", "--output"]).arg(counts).arg(raw_counts))
}

fn ask_rustc(what: &str) -> Result<String> {
    let output = Command::new("rustc").args(["--print", what]).output().context("could not run `rustc`")?;
    ensure!(output.status.success(), "`rustc --print {what}`: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
