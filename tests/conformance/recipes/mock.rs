//! The mock of a store recipe as a process, and as a fixture for the conformance suite of stores.

use std::process::Command;

use async_trait::async_trait;
use harness::{Child, eventually, surroundings};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::stores::exam::{SecretContents, StoreConfig, StoreFixture, values_as_text};

/// Runs Python in the directory of the mocks.
pub fn python_command(arguments: &[&str]) -> Command {
    let mut command = Command::new(surroundings::recipes_python());
    command.args(arguments).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/recipes"));
    // The mock of Atlas needs these, and a child inherits none of Revolve's variables.
    command.envs(std::env::vars().filter(|(name, _)| name.starts_with("REVOLVE_TEST_MONGO")));
    command
}

pub struct MockProcess {
    /// The mock's `url`, `params`, `access` and more.
    pub settings: Value,
    pub process: Child,
    _logs: TempDir,
}

impl MockProcess {
    pub async fn start(arguments: &[&str]) -> Self {
        let logs = tempfile::tempdir().unwrap();
        let command = python_command(&[&["run.py", "serve"], arguments].concat());
        let mut process = Child::spawn("mock", logs.path(), command);
        let settings = eventually("the mock to print its settings", super::TIMEOUT, async || {
            assert!(process.exit_status().is_none(), "the mock exited\n{}", process.tail());
            serde_json::from_str::<Value>(&process.stdout())
        })
        .await;
        Self { settings, process, _logs: logs }
    }
}

impl Drop for MockProcess {
    /// Lets the mock stop the servers that it has started.
    fn drop(&mut self) {
        self.process.stop_blocking(Signal::SIGTERM, super::TIMEOUT);
    }
}

pub struct MockStore {
    recipe: &'static str,
    mock: MockProcess,
}

impl MockStore {
    pub async fn start(recipe: &'static str, variant: &str) -> Self {
        Self { recipe, mock: MockProcess::start(&[recipe, "--variant", variant]).await }
    }

    /// Reads an entry as a consumer would.
    pub async fn read_entry(&self, path: &str) -> Option<String> {
        self.control("read", json!({ "path": path })).await["value"].as_str().map(str::to_owned)
    }

    /// Replaces an entry as another client would.
    pub async fn write_entry(&self, path: &str, value: &str) {
        self.control("write", json!({ "path": path, "value": value })).await;
    }

    /// Calls the mock's route `/_mock/ACTION`.
    pub async fn control(&self, action: &str, body: Value) -> Value {
        let address = self.mock.settings["url"].as_str().unwrap().trim_start_matches("http://");
        let mut stream = TcpStream::connect(address).await.unwrap();
        let body = body.to_string();
        let request = format!(
            "POST /_mock/{action} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert_eq!(self.mock.process.stderr(), "", "the mock received an unexpected request");
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    /// The mock's store as a resource of a cluster.
    pub fn resource(&self, name: &str) -> revolve_client::v1::Store {
        revolve_client::v1::Store {
            name: name.into(),
            kind: self.recipe.into(),
            params: serde_json::from_value(self.mock.settings["params"].clone()).unwrap(),
            access: serde_json::from_value(self.mock.settings["access"].clone()).unwrap(),
            ..Default::default()
        }
    }

    /// The mock's store with one parameter changed.
    pub fn store_with(&self, param: &str, value: &str) -> StoreConfig {
        let mut config = self.store();
        config.declared.params.insert(param.to_owned(), value.to_owned());
        config
    }

    fn config_with(&self, access: &str) -> StoreConfig {
        let params = self.mock.settings["params"].as_object().unwrap();
        let params: Vec<_> =
            params.iter().map(|(name, value)| (name.as_str(), value.as_str().unwrap())).collect();
        StoreConfig {
            access: Some(self.mock.settings[access].to_string().into()),
            ..StoreConfig::new(self.recipe, &params)
        }
    }
}

#[async_trait]
impl StoreFixture for MockStore {
    fn store(&self) -> StoreConfig {
        self.config_with("access")
    }

    fn refused(&self) -> StoreConfig {
        self.config_with("refused_access")
    }

    fn has_conditional_writes(&self) -> bool {
        false
    }

    fn path(&self, name: &str) -> String {
        name.to_owned()
    }

    async fn read(&self, path: &str) -> SecretContents {
        let entry = self.read_entry(path).await;
        values_as_text(serde_json::from_str(entry.as_deref().unwrap_or("{}")).unwrap()).collect()
    }

    async fn write(&self, path: &str, key: &str, value: &str) {
        self.control("write", json!({ "path": path, "key": key, "value": value })).await;
    }
}
