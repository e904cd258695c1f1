//! A MinIO server for the archive.

use std::process::{Command, Output};

use harness::{Setup, eventually, port, process::Child, stage::WITHIN, surroundings};
use tempfile::TempDir;

pub const SECRET_KEY: &str = "the-secret-key-of-the-archive";

pub struct Minio {
    address: String,
    server: Option<Child>,
    storage: TempDir,
}

impl Minio {
    /// Chooses an address, at which nothing listens yet.
    pub fn new() -> Self {
        Self {
            address: port::loopback(port::free()).to_string(),
            server: None,
            storage: tempfile::tempdir().unwrap(),
        }
    }

    /// A cluster that archives to the bucket `logs`. `history` begins that section of the configuration.
    pub fn cluster_setup(&self, history: &str) -> Setup {
        let environment = [
            ("AWS_ACCESS_KEY_ID", "revolve"),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ];
        Setup {
            configuration: format!(
                "{history}archive = \"s3://logs/revolve\"\ns3_endpoint = \"http://{}\"\n",
                self.address
            ),
            environment: environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ..Setup::three_nodes()
        }
    }

    /// Starts the server and creates the bucket.
    pub async fn start(&mut self) {
        let (mut server, storage) = (Command::new(surroundings::minio()), self.storage.path());
        server.args(["server", "--address", &self.address]).arg(storage.join("data"));
        server.env("MINIO_ROOT_USER", "revolve").env("MINIO_ROOT_PASSWORD", SECRET_KEY);
        server.env("MINIO_BROWSER", "off").env("MINIO_UPDATE", "off").env("HOME", storage);
        self.server = Some(Child::spawn("minio", storage, server));
        eventually("a bucket", WITHIN, async || self.put("/logs", "")).await;
    }

    pub fn put(&self, path: &str, body: &str) -> Result<(), Output> {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3", "--data-binary", body]);
        curl.args([
            "-H",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            "--user",
            &format!("revolve:{SECRET_KEY}"),
        ]);
        let output = curl.arg(format!("http://{}{path}", self.address)).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(output) }
    }
}
