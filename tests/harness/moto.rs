//! A real moto server, which serves the AWS wire protocol on a loopback port, and boto3 as a client independent of ours.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::process::Child;
use crate::{eventually, port, surroundings};

const START_TIMEOUT: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
const REGION: &str = "us-east-1";
/// By default moto does not check signatures.
const ACCESS_KEY: &str = "testing";
const CLIENT_SCRIPT: &str = include_str!("ask_aws.py");
/// The permissions that the guides require for access keys and break-glass.
const PERMISSIONS: [&str; 8] = [
    "iam:*AccessKey*",
    "iam:GetGroup",
    "iam:*User",
    "iam:*LoginProfile",
    "iam:*UserPolic*",
    "iam:*UserToGroup",
    "iam:*UserFromGroup",
    "iam:*MFADevice*",
];
const SERVER_SCRIPT: &str = include_str!("serve_aws.py");

/// A moto server. Dropping it stops the process.
#[derive(Debug)]
pub struct Moto {
    server: Child,
    folder: TempDir,
    port: u16,
}

impl Moto {
    /// Starts a server and returns once it responds.
    ///
    /// # Panics
    ///
    /// If moto is missing or does not start.
    pub async fn start() -> Self {
        Self::run_script(&[SERVER_SCRIPT]).await
    }

    /// Starts a server with two accounts, the policies of the guides in `guides`, and the delays of AWS. `strict_aws.py`
    /// describes its files.
    pub async fn start_strict(guides: &str) -> Self {
        Self::run_script(&[include_str!("strict_aws.py"), guides]).await
    }

    async fn run_script(script: &[&str]) -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-moto-").tempdir().expect("a temporary directory");
        let port = port::free();
        let mut command = Command::new(surroundings::moto_python());
        command.arg("-c").args(script).args(["-H", "127.0.0.1", "-p", &port.to_string()]);
        command.current_dir(folder.path());
        let mut server = Child::spawn("moto", folder.path(), command);
        eventually("moto to respond", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("moto exited with {status}\n{}", server.tail());
            }
            // The port may be open before the server responds.
            control_request(port, "GET /moto-api/data.json", "").await
        })
        .await;
        Self { server, folder, port }
    }

    /// The URL to give to an AWS client as its endpoint.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The server's process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.server.pid()
    }

    /// The directory that holds the server's log, to be searched for leaked secrets.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Environment variables that make any AWS client connect only to this server.
    #[must_use]
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ENDPOINT_URL", self.endpoint()),
            ("AWS_REGION", REGION.to_string()),
            ("AWS_DEFAULT_REGION", REGION.to_string()),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_string()),
            ("AWS_SECRET_ACCESS_KEY", ACCESS_KEY.to_string()),
            ("AWS_EC2_METADATA_DISABLED", "true".to_string()),
            ("AWS_CONFIG_FILE", "/dev/null".to_string()),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null".to_string()),
        ]
    }

    /// Calls a Secrets Manager operation through boto3 and returns the response. The name and parameters are in boto3's form,
    /// such as `put_secret_value` and `{"SecretId": …}`.
    ///
    /// # Errors
    ///
    /// The AWS error code, such as `ResourceNotFoundException`.
    ///
    /// # Panics
    ///
    /// If the call cannot be made at all.
    pub async fn call(&self, operation: &str, parameters: Value) -> Result<Value, String> {
        self.run_client(json!({ "operation": operation, "parameters": parameters })).await
    }

    /// Like [`Self::call`], for an IAM operation.
    ///
    /// # Errors
    ///
    /// The AWS error code, such as `NoSuchEntity`.
    ///
    /// # Panics
    ///
    /// If the call cannot be made at all.
    pub async fn iam(&self, operation: &str, parameters: Value) -> Result<Value, String> {
        self.run_client(json!({ "service": "iam", "operation": operation, "parameters": parameters })).await
    }

    /// Like [`Self::call`], for a KMS operation.
    ///
    /// # Errors
    ///
    /// The AWS error code, such as `NotFoundException`.
    pub async fn kms(&self, operation: &str, parameters: Value) -> Result<Value, String> {
        self.run_client(json!({ "service": "kms", "operation": operation, "parameters": parameters })).await
    }

    /// Like [`Self::call`], for a Systems Manager operation.
    ///
    /// # Errors
    ///
    /// The AWS error code, such as `ParameterNotFound`.
    pub async fn ssm(&self, operation: &str, parameters: Value) -> Result<Value, String> {
        self.run_client(json!({ "service": "ssm", "operation": operation, "parameters": parameters })).await
    }

    /// Creates an IAM administrator and returns its access key id and secret. From then on the server checks the signatures and
    /// policies of all requests, including those of [`Self::call`].
    ///
    /// # Panics
    ///
    /// If any of these steps fails.
    pub async fn enable_auth(&self) -> (String, String) {
        let name = "administrator";
        self.iam("create_user", json!({ "UserName": name })).await.expect("a user");
        let statement = json!({ "Effect": "Allow", "Action": PERMISSIONS, "Resource": "*" });
        let document = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
        let policy = json!({ "UserName": name, "PolicyName": "keys", "PolicyDocument": document });
        self.iam("put_user_policy", policy).await.expect("a policy");
        let created = self.iam("create_access_key", json!({ "UserName": name })).await.expect("a key");
        // The body is the number of further actions after which the server starts checking.
        control_request(self.port, "POST /moto-api/reset-auth", "0")
            .await
            .expect("the server enables authentication");
        let text = |field: &str| created["AccessKey"][field].as_str().expect("a string").to_owned();
        (text("AccessKeyId"), text("SecretAccessKey"))
    }

    /// Returns the full state of a secret, or null if it does not exist:
    /// `{"versions": {ID: {"stages": [STAGE, …], "value": STRING or null}}, "stages": {STAGE: {"version": ID,
    /// "value": STRING or null}}}`. A version without a stage is deprecated and cannot be found by stage.
    ///
    /// # Panics
    ///
    /// If the server does not respond, or reports inconsistently which version has a stage.
    pub async fn secret(&self, name: &str) -> Value {
        match self.run_client(json!({ "describe": name })).await {
            Ok(described) => described,
            Err(code) if code == "ResourceNotFoundException" => Value::Null,
            Err(code) => panic!("cannot describe the secret `{name}`: {code}"),
        }
    }

    /// Runs the client. The request is passed on standard input, because it may contain a secret and arguments are public.
    async fn run_client(&self, request: Value) -> Result<Value, String> {
        let mut command = tokio::process::Command::new(surroundings::moto_python());
        command.args(["-c", CLIENT_SCRIPT]).envs(self.environment()).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut client = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let mut input = client.stdin.take().expect("stdin is piped");
        input.write_all(request.to_string().as_bytes()).await.expect("the client reads its request");
        drop(input);
        let result = tokio::time::timeout(CALL_TIMEOUT, client.wait_with_output()).await;
        let output = result.expect("the client exits in time").expect("the client can be waited for");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "the AWS client exited with {}\n{errors}", output.status);
        let response: Value = serde_json::from_slice(&output.stdout).expect("the client prints JSON");
        match response.get("error") {
            Some(code) => Err(code.as_str().unwrap_or("unnamed").to_string()),
            None => Ok(response["answer"].clone()),
        }
    }
}

/// Sends a request to moto's own API. Any status other than 200 is an error.
async fn control_request(port: u16, method_and_path: &str, body: &str) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(port::loopback(port)).await?;
    let request = format!(
        "{method_and_path} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    if response.starts_with("HTTP/1.") && response.contains(" 200 ") {
        return Ok(());
    }
    Err(std::io::Error::other(response))
}
