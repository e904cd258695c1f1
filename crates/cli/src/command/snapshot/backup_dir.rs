//! Manages a directory of timestamped backups.

use std::{
    fs,
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use chrono::{DateTime, NaiveDateTime};
use model::time::Time;
use server::backup::BackupReader;

use crate::output::Output;

/// File name format. Sorting these names sorts the backups by time.
const FILE_NAME_FORMAT: &str = "revolve-%Y%m%dT%H%M%S%.3fZ.backup";

pub fn new_backup_path(dir: &Path, now: Time) -> PathBuf {
    let now = DateTime::from_timestamp_millis(now.0.cast_signed()).unwrap_or_default();
    dir.join(now.format(FILE_NAME_FORMAT).to_string())
}

pub fn newest_backup(dir: &Path) -> Result<PathBuf> {
    list_backups(dir)?
        .pop()
        .with_context(|| format!("`{}` contains no backup with a timestamped name", dir.display()))
}

/// Deletes the oldest backups from the same cluster as `saved`. Damaged files are neither counted nor deleted.
pub fn prune_backups(output: &Output, dir: &Path, saved: &Path, keep: NonZeroUsize) -> Result<()> {
    let cluster = BackupReader::open(saved)?.info().cluster.clone();
    let is_same_cluster = |path: &PathBuf| match BackupReader::open(path) {
        Ok(backup) => backup.info().cluster == cluster,
        Err(error) => {
            output.print_note(&format!("warning: `{}`: {error}", path.display()));
            false
        }
    };
    let others = list_backups(dir)?.into_iter().rev().filter(|path| path != saved);
    for path in others.filter(is_same_cluster).skip(keep.get() - 1) {
        fs::remove_file(&path).with_context(|| format!("failed to delete `{}`", path.display()))?;
        output.print_note(&format!("deleted `{}`", path.display()));
    }
    Ok(())
}

/// Returns the timestamped backups, oldest first.
fn list_backups(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("failed to read `{}`", dir.display()))? {
        let entry = entry?;
        if NaiveDateTime::parse_from_str(&entry.file_name().to_string_lossy(), FILE_NAME_FORMAT).is_ok() {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}

pub fn parse_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "must be at least 1; without `--keep` no backup is deleted")
}
