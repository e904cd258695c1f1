//! Programs as a store: the one that stands in the guide.

use std::{fs, io::ErrorKind, os::unix::fs::PermissionsExt as _, path::PathBuf};

use async_trait::async_trait;
use provider_sdk::NodeSettings;
use serde_json::{Map, Value};
use tempfile::TempDir;

use super::exam::{Held, Opened, Place, examine, texts};

const GUIDE: &str = include_str!("../../../docs/guides/programs.md");

struct Files {
    folder: TempDir,
}

impl Files {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let program = GUIDE.split("```python\n").find(|part| part.contains("\"promote\"")).unwrap();
        let program = program.split("```").next().unwrap();
        for name in ["files", "half"] {
            fs::create_dir(folder.path().join(name)).unwrap();
            fs::set_permissions(folder.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        for verb in ["files/stage", "files/promote", "files/restore", "files/read", "half/stage"] {
            let path = folder.path().join(verb);
            fs::write(&path, program).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        Self { folder }
    }

    fn opened(&self, programs: &str) -> Opened {
        let opened =
            Opened::new("exec", &[("programs", programs), ("region", "eu")]).with("token", "hunter2");
        Opened {
            node: NodeSettings {
                exec_folder: Some(self.folder.path().to_owned()),
                ..NodeSettings::default()
            },
            ..opened
        }
    }

    fn file(&self, path: &str) -> PathBuf {
        self.folder.path().join(format!("files/values/{path}.json"))
    }

    fn held(&self, path: &str) -> Map<String, Value> {
        match fs::read(self.file(path)) {
            Ok(text) => serde_json::from_slice(&text).unwrap(),
            Err(error) if error.kind() == ErrorKind::NotFound => Map::new(),
            Err(error) => panic!("{error}"),
        }
    }
}

#[async_trait]
impl Place for Files {
    fn store(&self) -> Opened {
        self.opened("files")
    }

    /// A folder without `promote`.
    fn refused(&self) -> Opened {
        self.opened("half")
    }

    fn path(&self, name: &str) -> String {
        name.to_owned()
    }

    async fn read(&self, path: &str) -> Held {
        texts(self.held(path)).collect()
    }

    async fn write(&self, path: &str, key: &str, value: &str) {
        let lock = fs::File::create(self.folder.path().join("files/values/lock")).unwrap();
        lock.lock().unwrap();
        let mut held = self.held(path);
        held.insert(key.to_owned(), value.into());
        fs::write(self.file(path), serde_json::to_vec(&held).unwrap()).unwrap();
    }
}

#[tokio::test]
async fn programs_keep_every_promise_of_a_store() {
    examine(&Files::new()).await;
}
