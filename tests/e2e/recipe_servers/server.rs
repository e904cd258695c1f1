//! Server processes, and curl as a client that is independent of ours.

use std::process::Command;
use std::time::Duration;

use harness::{Child, eventually, surroundings};
use nix::unistd::{User, geteuid};
use serde_json::Value;

/// Keycloak rebuilds itself and creates its database when it first starts.
const START_TIMEOUT: Duration = Duration::from_secs(600);
const START_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A client of one server, with one login.
pub struct Curl {
    pub url: String,
    options: Vec<String>,
}

impl Curl {
    pub fn new(scheme: &str, port: u16) -> Self {
        Self { url: format!("{scheme}://127.0.0.1:{port}"), options: Vec::new() }
    }

    pub fn with(&self, option: &str, value: &str) -> Self {
        Self { url: self.url.clone(), options: [&self.options[..], &[option.into(), value.into()]].concat() }
    }

    pub fn with_token(&self, token: &str) -> Self {
        self.with("--oauth2-bearer", token)
    }

    /// Returns the status and the body. If there was no response, the status is 0 and the text is curl's error.
    pub fn request(&self, method: &str, path: &str) -> (u16, String) {
        let mut curl = Command::new(surroundings::server("curl"));
        curl.args(["--disable", "--no-progress-meter", "--noproxy", "*", "--max-time", "120"]);
        curl.args(["--write-out", "\n%{http_code}", "--request", method]).args(&self.options);
        let output = curl.arg(format!("{}{path}", self.url)).output().unwrap();
        let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
        let (body, status) = text.rsplit_once('\n').unwrap();
        (status.parse().unwrap(), body.to_owned())
    }

    /// Sends a request that must succeed, and returns its JSON response.
    pub fn call(&self, method: &str, path: &str) -> Value {
        let (status, body) = self.request(method, path);
        assert!((200..300).contains(&status), "{method} {path}: {status} {body}");
        if body.is_empty() { Value::Null } else { serde_json::from_str(&body).unwrap() }
    }

    pub fn send(&self, method: &str, path: &str, body: Value) -> Value {
        self.with("--json", &body.to_string()).call(method, path)
    }

    /// Whether the server accepts this client's login. Any status but 200 and `refusal` fails the test.
    pub fn is_accepted(&self, method: &str, path: &str, refusal: u16) -> bool {
        let (status, body) = self.request(method, path);
        assert!(status == 200 || status == refusal, "{method} {path}: {status} {body}");
        status == 200
    }

    pub async fn wait_until_ready(&self, server: &mut Child, path: &str) {
        eventually(format!("{path} to respond"), START_TIMEOUT, async || {
            tokio::time::sleep(START_POLL_INTERVAL).await;
            assert_eq!(server.exit_status(), None, "the server has exited");
            let response = self.request("GET", path);
            if matches!(response.0, 200 | 204) { Ok(()) } else { Err(response) }
        })
        .await;
    }
}

/// A user for servers that refuse to run as root.
pub fn unprivileged_user() -> User {
    let user = if geteuid().is_root() { User::from_name("nobody") } else { User::from_uid(geteuid()) };
    user.unwrap().unwrap()
}

pub fn run_checked(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// Runs a service's own client. Returns its output, or `None` if it fails with `refusal`. Any other error fails the test.
pub fn run_client(command: &mut Command, refusal: &str) -> Option<String> {
    let output = command.output().unwrap();
    let is_refused = String::from_utf8_lossy(&output.stderr).contains(refusal);
    assert!(output.status.success() || is_refused, "{output:?}");
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("not a string: {value}")).to_owned()
}
