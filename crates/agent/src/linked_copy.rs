//! Remembers the values that were behind the symbolic links which the agent has replaced.
//!
//! The agent never writes through a link, because the owner of the directory could redirect that write. An application
//! that reads the link's destination therefore keeps its value, which must not end while that file holds it. A link to
//! anything else is only a placeholder.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Read as _,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use nix::libc::O_NONBLOCK;
use serde::{Deserialize, Serialize};

use crate::{
    config::OutputFile,
    state::{CredentialState, sha256_hex},
    value::CredentialValue,
};

const MAX_READ_BYTES: u64 = 1 << 20;

/// A value in a file that the agent does not write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkedCopy {
    version: u32,
    /// Of the line with the secret, so that other edits do not hide it, or else of the whole file.
    digest: String,
}

/// Returns the copies to remember, by their paths. Must be called before `value` replaces `previous` in `files`.
pub fn find_linked_copies(
    saved: &CredentialState,
    files: &[OutputFile],
    value: &CredentialValue,
    previous: Option<&CredentialValue>,
) -> BTreeMap<String, LinkedCopy> {
    let mut copies = saved.linked_copies.clone();
    // A copy matters until the successor of its version is replaced too, or until another tool has updated it.
    copies.retain(|path, copy| {
        let is_outdated = || read_regular_file(path).is_none_or(|text| !value.has_secret_in(&text));
        saved.version == Some(value.version)
            || copy.version == value.version
            || saved.version == Some(copy.version) && is_outdated()
    });
    let (links, own_files): (Vec<&OutputFile>, Vec<&OutputFile>) =
        files.iter().partition(|file| file.path.is_symlink());
    copies.extend(links.into_iter().filter_map(|link| find_copy_behind(&link.path, saved, value, previous)));
    for path in own_files.into_iter().filter_map(|file| real_path(&file.path)) {
        copies.remove(&path);
    }
    copies
}

/// Describes a file that still holds one of the versions for which `is_needed` is true.
pub fn describe_linked_copy(
    copies: &BTreeMap<String, LinkedCopy>,
    is_needed: impl Fn(u32) -> bool,
) -> Option<String> {
    let (path, copy) = copies.iter().find(|(path, copy)| is_needed(copy.version) && copy.is_in(path))?;
    Some(format!(
        "an application may read version {} from `{path}`, the destination of a symbolic link that the agent has \
         replaced; add that path to the agent's `files`, or remove the value from it",
        copy.version
    ))
}

impl LinkedCopy {
    fn is_in(&self, path: &str) -> bool {
        let Some(text) = read_regular_file(path) else { return false };
        text.lines().chain([text.as_str()]).any(|piece| sha256_hex(piece.as_bytes()) == self.digest)
    }
}

fn find_copy_behind(
    link: &Path,
    saved: &CredentialState,
    value: &CredentialValue,
    previous: Option<&CredentialValue>,
) -> Option<(String, LinkedCopy)> {
    let path = real_path(link)?;
    let text = read_regular_file(&path)?;
    let find = |value: &CredentialValue| {
        let piece = text.lines().chain([text.as_str()]).find(|it| value.has_secret_in(it))?;
        Some((value.version, piece))
    };
    let (version, piece) = match find(value).or_else(|| find(previous?)) {
        Some(found) => found,
        // The agent's own file was moved, and a link has taken its place.
        None if saved.files.get(link)?.matches_text(&text) => (saved.version?, text.as_str()),
        None => return None,
    };
    Some((path, LinkedCopy { version, digest: sha256_hex(piece.as_bytes()) }))
}

fn real_path(path: &Path) -> Option<String> {
    fs::canonicalize(path).ok()?.into_os_string().into_string().ok()
}

fn read_regular_file(path: &str) -> Option<String> {
    if !Path::new(path).is_file() {
        return None;
    }
    // A pipe that has just taken the file's place must not block the agent.
    let file = File::options().read(true).custom_flags(O_NONBLOCK).open(path).ok()?;
    let mut bytes = Vec::new();
    file.take(MAX_READ_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
