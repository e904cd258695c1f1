//! Runs the real `curl` against loopback addresses.

use std::process::Stdio;

use harness::eventually;
use serde_json::Value;
use tokio::{
    io::AsyncReadExt as _,
    process::{Child, Command},
    time::timeout,
};

use super::upstream::FIRST_EVENT;
use harness::stage::WITHIN;

/// A gate's URL, and the arguments that are passed on every call.
#[derive(Clone)]
pub struct Curl {
    url: String,
    arguments: Vec<String>,
}

#[derive(Debug)]
pub struct CurlResponse {
    /// 0 if there was no response.
    pub status: u16,
    /// The status line and headers, in lowercase.
    pub head: String,
    pub body: String,
    pub is_complete: bool,
}

/// A streaming response that has started and does not end.
pub struct Stream(Child);

impl Curl {
    pub fn new(url: String) -> Self {
        Self { url, arguments: Vec::new() }
    }

    pub fn with(&self, arguments: &[&str]) -> Self {
        let mut curl = self.clone();
        curl.arguments.extend(arguments.iter().map(|argument| (*argument).to_owned()));
        curl
    }

    pub fn header(&self, header: &str) -> Self {
        self.with(&["-H", header])
    }

    pub async fn call(&self, path: &str) -> CurlResponse {
        let output = self.command(path).arg("--include").output().await.unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let text = text.strip_prefix("HTTP/1.1 100 Continue\r\n\r\n").unwrap_or(&text);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).map_or(0, |status| status.parse().unwrap());
        CurlResponse {
            status,
            head: head.to_lowercase(),
            body: body.to_owned(),
            is_complete: output.status.success(),
        }
    }

    /// Asserts that the status is 200, and returns the body.
    pub async fn ok(&self, path: &str) -> String {
        let response = self.call(path).await;
        assert!(response.status == 200 && response.is_complete, "{path}: {response:?}");
        response.body
    }

    /// Asserts that the response is a problem document with this status, and with `words` in its detail or remedy.
    pub async fn refused(&self, path: &str, status: u16, words: &str) -> CurlResponse {
        let response = self.call(path).await;
        assert!(
            response.status == status && response.head.contains("application/problem+json"),
            "{path}: {response:?}"
        );
        let problem: Value = serde_json::from_str(&response.body).unwrap();
        assert!(format!("{} {}", problem["detail"], problem["remedy"]).contains(words), "{path}: {problem}");
        response
    }

    /// Waits until calls return this status.
    pub async fn wait_for_status(&self, path: &str, status: u16) {
        eventually(format!("{path} to return {status}"), WITHIN, async || {
            let response = self.call(path).await;
            if response.status == status { Ok(()) } else { Err(format!("{response:?}")) }
        })
        .await;
    }

    /// Opens a stream, and returns once the first event has arrived.
    pub async fn stream(&self, path: &str) -> Stream {
        let mut child = self.command(path).arg("--no-buffer").stdout(Stdio::piped()).spawn().unwrap();
        let mut first = [0; FIRST_EVENT.len()];
        let reading = child.stdout.as_mut().unwrap().read_exact(&mut first);
        timeout(WITHIN, reading).await.expect("the first event did not arrive").unwrap();
        assert_eq!(first, FIRST_EVENT.as_bytes());
        Stream(child)
    }

    fn command(&self, path: &str) -> Command {
        let mut command = Command::new("curl");
        command.args([
            "--disable",
            "--silent",
            "--path-as-is",
            "--globoff",
            "--noproxy",
            "*",
            "--max-time",
            "200",
        ]);
        command.args(&self.arguments).arg(format!("{}{path}", self.url)).kill_on_drop(true);
        command
    }
}

impl Stream {
    pub fn is_open(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }

    /// Waits until the stream is aborted, and asserts that the caller can tell that it is incomplete.
    pub async fn assert_aborted(mut self) {
        let status = timeout(WITHIN, self.0.wait()).await.expect("the stream was not aborted").unwrap();
        assert!(!status.success(), "an aborted stream looks complete");
    }
}
