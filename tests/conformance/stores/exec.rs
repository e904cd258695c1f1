//! The `exec` store, tested with the example program from the guide.

use std::{fs, io::ErrorKind, os::unix::fs::PermissionsExt as _, path::PathBuf};

use async_trait::async_trait;
use provider_sdk::NodeSettings;
use serde_json::{Map, Value};
use tempfile::TempDir;

use super::exam::{SecretContents, StoreConfig, StoreFixture, run_store_suite, values_as_text};

const GUIDE: &str = include_str!("../../../docs/guides/programs.md");

struct Files {
    directory: TempDir,
}

impl Files {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let program = GUIDE.split("```python\n").find(|part| part.contains("\"promote\"")).unwrap();
        let program = program.split("```").next().unwrap();
        for name in ["files", "half"] {
            fs::create_dir(directory.path().join(name)).unwrap();
            fs::set_permissions(directory.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        for verb in ["files/stage", "files/promote", "files/restore", "files/read", "half/stage"] {
            let path = directory.path().join(verb);
            fs::write(&path, program).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        Self { directory }
    }

    fn config(&self, programs: &str) -> StoreConfig {
        let config = StoreConfig::new("exec", &[("programs", programs), ("region", "eu")])
            .with_secret("token", "hunter2");
        StoreConfig {
            node: NodeSettings {
                exec_folder: Some(self.directory.path().to_owned()),
                ..NodeSettings::default()
            },
            ..config
        }
    }

    fn file(&self, path: &str) -> PathBuf {
        self.directory.path().join(format!("files/values/{path}.json"))
    }

    fn read_json(&self, path: &str) -> Map<String, Value> {
        match fs::read(self.file(path)) {
            Ok(text) => serde_json::from_slice(&text).unwrap(),
            Err(error) if error.kind() == ErrorKind::NotFound => Map::new(),
            Err(error) => panic!("{error}"),
        }
    }
}

#[async_trait]
impl StoreFixture for Files {
    fn store(&self) -> StoreConfig {
        self.config("files")
    }

    /// Uses a directory that has no `promote` program.
    fn refused(&self) -> StoreConfig {
        self.config("half")
    }

    fn path(&self, name: &str) -> String {
        name.to_owned()
    }

    async fn read(&self, path: &str) -> SecretContents {
        values_as_text(self.read_json(path)).collect()
    }

    async fn write(&self, path: &str, key: &str, value: &str) {
        let lock = fs::File::create(self.directory.path().join("files/values/lock")).unwrap();
        lock.lock().unwrap();
        let mut contents = self.read_json(path);
        contents.insert(key.to_owned(), value.into());
        fs::write(self.file(path), serde_json::to_vec(&contents).unwrap()).unwrap();
    }
}

#[tokio::test]
async fn exec_store_passes_the_conformance_suite() {
    run_store_suite(&Files::new()).await;
}
