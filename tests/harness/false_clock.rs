//! Fake wall clocks whose offset a test can change at any moment. Monotonic clocks are not affected.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::{Cluster, surroundings};

/// Sets the offset of a node's wall clock. The cluster must be set up with `false_clocks`. `offset` is in libfaketime's format,
/// such as `+10m`, `-1h` or `+0`.
///
/// # Panics
///
/// If the offset file cannot be written.
pub fn set(cluster: &Cluster, id: u64, offset: &str) {
    write(&offset_path(cluster.folder(), id), offset);
}

/// Makes a node's command use a fake clock, which runs `ahead` of the real one until [`set`] changes it.
pub(crate) fn command(command: &mut Command, cluster: &Path, id: u64, ahead: Duration) {
    let file = offset_path(cluster, id);
    write(&file, &format!("+{}", ahead.as_secs()));
    command
        .env("LD_PRELOAD", surroundings::faketime())
        .env("FAKETIME_TIMESTAMP_FILE", file)
        .env("FAKETIME_NO_CACHE", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
}

fn write(file: &Path, offset: &str) {
    let temporary = file.with_extension("draft");
    // Replace the file atomically, because the node may read it at any moment.
    fs::write(&temporary, format!("{offset}\n")).expect("the test directory is writable");
    fs::rename(temporary, file).expect("the test directory is writable");
}

fn offset_path(cluster: &Path, id: u64) -> PathBuf {
    cluster.join(format!("node-{id}.clock"))
}
