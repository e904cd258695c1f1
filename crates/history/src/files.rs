//! File operations whose effect survives a power loss.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

use model::history::ChainKind;

/// Creates a directory and syncs its parents, so that it survives a power loss.
pub fn create_dir_durably(dir: &Path) -> io::Result<()> {
    let missing = dir.ancestors().take_while(|level| !level.as_os_str().is_empty() && !level.exists());
    let missing: Vec<_> = missing.collect();
    fs::create_dir_all(dir)?;
    missing.into_iter().chain([dir]).filter_map(Path::parent).try_for_each(sync_dir)
}

/// Makes the entries of a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    File::open(dir)?.sync_all()
}

/// Writes a file so that either the old or the new content survives a crash.
pub fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    if let Err(error) = file.write_all(bytes).and_then(|()| file.sync_all()) {
        // On a full disk, the incomplete file would keep the last free space.
        return remove_if_exists(&temporary).and(Err(error));
    }
    fs::rename(&temporary, path)?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Removes a file, unless it is already gone.
pub fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The first sequence numbers of the segments in a node's directory, in order.
pub(crate) fn list_segments(dir: &Path, chain: ChainKind) -> io::Result<Vec<u64>> {
    let stem = |name: &String| name.strip_suffix(chain.as_str())?.strip_suffix('.')?.parse().ok();
    let mut firsts: Vec<u64> = list_names(dir)?.iter().filter_map(stem).collect();
    firsts.sort_unstable();
    Ok(firsts)
}

/// The names of the entries of a directory, in no particular order.
pub fn list_names(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}
