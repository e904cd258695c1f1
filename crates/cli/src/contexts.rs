//! Contexts: named settings, one per cluster. Each is a file in the configuration directory, and one may be current.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use secrecy::{ExposeSecret as _, SecretString};
use server::text;

use crate::{environment::variable, exit::CommandError};

/// Returns the user's configuration directory.
pub fn folder() -> Option<PathBuf> {
    let home = || variable("HOME").map(|home| Path::new(&home).join(".config"));
    Some(variable("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home)?.join("revolve"))
}

fn known_folder() -> Result<PathBuf, CommandError> {
    folder().ok_or_else(|| {
        CommandError::usage("failed to find the configuration directory", "set HOME or XDG_CONFIG_HOME")
    })
}

/// Fails if the name is not a valid file name.
pub fn file_of(name: &str) -> Result<PathBuf, CommandError> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if name.is_empty() || name.starts_with('.') || !name.chars().all(is_valid) {
        return Err(CommandError::usage(
            format!("`{name}` is not a valid context name"),
            "use letters, digits, `-`, `_` and `.`",
        ));
    }
    Ok(known_folder()?.join("contexts").join(format!("{name}.toml")))
}

/// Returns the context that was selected with `revolve context use`.
pub fn in_use() -> Option<String> {
    let name = text::read(&folder()?.join("context")).ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

/// Selects the context for later commands. An empty name selects none.
pub fn choose(name: &str) -> Result<(), CommandError> {
    let dir = known_folder()?;
    write(&dir.join("context"), &format!("{name}\n"))?;
    Ok(())
}

/// The names of all contexts.
pub fn all() -> Result<Vec<String>, CommandError> {
    let entries = match fs::read_dir(known_folder()?.join("contexts")) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error.into()),
    };
    let name = |entry: io::Result<fs::DirEntry>| {
        let path = entry.ok()?.path();
        (path.extension()? == "toml").then(|| path.file_stem()?.to_str().map(str::to_owned)).flatten()
    };
    let mut names: Vec<String> = entries.filter_map(name).collect();
    names.sort_unstable();
    Ok(names)
}

/// Saves the token from a sign-in, and returns the path of its file.
pub fn keep_token(context: &str, token: &SecretString) -> Result<PathBuf, CommandError> {
    // Validates the name.
    file_of(context)?;
    let path = known_folder()?.join("tokens").join(context);
    write(&path, &format!("{}\n", token.expose_secret()))?;
    Ok(path)
}

/// Writes a private file atomically.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    let temp_path = path.with_extension("new");
    let mut file =
        fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&temp_path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temp_path, path)
}
