//! The first admin token of a new cluster, which `revolve server init` writes to a file.

use std::{
    io,
    path::{Path, PathBuf},
};

use model::name::TokenName;
use zeroize::Zeroizing;

use super::bearer_token::BearerToken;
use crate::files::text;

/// The token without its secret, which is not kept in memory.
pub struct BootstrapToken {
    pub name: TokenName,
    pub hash: [u8; 32],
}

/// Never includes the file's content.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the bootstrap token file `{path}`: {problem}")]
pub struct BootstrapTokenError {
    path: PathBuf,
    problem: String,
}

impl BootstrapToken {
    /// Returns `None` if the file is missing or empty: it should be removed once the cluster has a token.
    pub fn read(path: &Path) -> Result<Option<Self>, BootstrapTokenError> {
        let unusable = |problem: String| BootstrapTokenError { path: path.to_owned(), problem };
        let text = Zeroizing::new(match text::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.map_err(|error| unusable(error.to_string()))?,
        });
        if text.trim().is_empty() {
            tracing::info!(path = %path.display(), "no bootstrap token found; one is needed only until the cluster has a token");
            return Ok(None);
        }
        let bearer = BearerToken::parse(text.trim()).map_err(|error| unusable(error.to_string()))?;
        Ok(Some(Self { name: bearer.name().clone(), hash: bearer.hash() }))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_missing_bootstrap_token_is_none_and_a_malformed_one_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.token");
        assert!(BootstrapToken::read(&path).unwrap().is_none());
        fs::write(&path, "\n").unwrap();
        assert!(BootstrapToken::read(&path).unwrap().is_none());
        fs::write(&path, "no token").unwrap();
        assert!(BootstrapToken::read(&path).is_err());
    }
}
