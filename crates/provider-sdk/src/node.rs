//! The settings of a node or worker that restrict its providers.

use std::path::{Path, PathBuf};

use crate::Fault;

/// What a node's own configuration allows its targets and stores.
#[derive(Clone, Debug, Default)]
pub struct NodeSettings {
    /// The folder of the programs that kind `exec` may run; `None` if it is not set.
    pub exec_folder: Option<PathBuf>,
    /// The files, or folders of files, that stores may log in with; any where it is not set.
    pub store_files: Option<Vec<PathBuf>>,
}

impl NodeSettings {
    /// Whether a store may log in with the file.
    pub fn check_store_file(&self, file: &Path) -> Result<(), Fault> {
        let Some(allowed) = &self.store_files else { return Ok(()) };
        // A symlink or `..` may escape the folder. The reader reports a missing file.
        let Ok(place) = file.canonicalize() else { return Ok(()) };
        let is_allowed = |it: &PathBuf| it.canonicalize().is_ok_and(|it| place.starts_with(it));
        if allowed.iter().any(is_allowed) {
            return Ok(());
        }
        let file = file.display();
        Err(Fault::permanent(format!(
            "this node lets no store read `{file}`: `store_files` of its configuration says which"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_log_in_with_the_files_that_a_node_allows() {
        let folder = tempfile::tempdir().unwrap();
        let place = |name: &str| folder.path().join(name);
        std::fs::create_dir(place("tokens")).unwrap();
        for file in ["tokens/a", "root.key"] {
            std::fs::write(place(file), "x").unwrap();
        }
        std::os::unix::fs::symlink(place("root.key"), place("tokens/b")).unwrap();
        let allowed = |node: &NodeSettings, file: &str| node.check_store_file(&place(file)).is_ok();
        assert!(allowed(&NodeSettings::default(), "root.key"));
        let node = NodeSettings { store_files: Some(vec![place("tokens")]), ..NodeSettings::default() };
        assert!(allowed(&node, "tokens/a") && !allowed(&node, "root.key"));
        assert!(!allowed(&node, "tokens/../root.key") && !allowed(&node, "tokens/b"), "nor by a detour");
    }
}
