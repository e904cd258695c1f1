//! The real `curl`, on loopback.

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

/// A URL of the gate, and the arguments that every call has.
#[derive(Clone)]
pub struct Curl {
    url: String,
    arguments: Vec<String>,
}

#[derive(Debug)]
pub struct Answer {
    /// 0 without an answer.
    pub status: u16,
    /// In small letters.
    pub head: String,
    pub body: String,
    pub is_whole: bool,
}

/// An answer that has begun and does not end.
pub struct Stream(Child);

impl Curl {
    pub fn new(url: String) -> Self {
        Self { url, arguments: Vec::new() }
    }

    pub fn with(&self, arguments: &[&str]) -> Self {
        let mut more = self.clone();
        more.arguments.extend(arguments.iter().map(|argument| (*argument).to_owned()));
        more
    }

    pub fn header(&self, header: &str) -> Self {
        self.with(&["-H", header])
    }

    pub async fn call(&self, path: &str) -> Answer {
        let output = self.command(path).arg("--include").output().await.unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let text = text.strip_prefix("HTTP/1.1 100 Continue\r\n\r\n").unwrap_or(&text);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).map_or(0, |status| status.parse().unwrap());
        Answer { status, head: head.to_lowercase(), body: body.to_owned(), is_whole: output.status.success() }
    }

    /// The body of an answer that must be a 200.
    pub async fn ok(&self, path: &str) -> String {
        let answer = self.call(path).await;
        assert!(answer.status == 200 && answer.is_whole, "{path}: {answer:?}");
        answer.body
    }

    /// An answer that must be a problem with this status, and with these words in its detail or remedy.
    pub async fn refused(&self, path: &str, status: u16, words: &str) -> Answer {
        let answer = self.call(path).await;
        assert!(
            answer.status == status && answer.head.contains("application/problem+json"),
            "{path}: {answer:?}"
        );
        let problem: Value = serde_json::from_str(&answer.body).unwrap();
        assert!(format!("{} {}", problem["detail"], problem["remedy"]).contains(words), "{path}: {problem}");
        answer
    }

    /// Waits until calls have this status.
    pub async fn until(&self, path: &str, status: u16) {
        eventually(format!("{path} to give {status}"), WITHIN, async || {
            let answer = self.call(path).await;
            if answer.status == status { Ok(()) } else { Err(format!("{answer:?}")) }
        })
        .await;
    }

    /// Returns when the first event has come through.
    pub async fn stream(&self, path: &str) -> Stream {
        let mut child = self.command(path).arg("--no-buffer").stdout(Stdio::piped()).spawn().unwrap();
        let mut first = [0; FIRST_EVENT.len()];
        let reading = child.stdout.as_mut().unwrap().read_exact(&mut first);
        timeout(WITHIN, reading).await.expect("the event is held back").unwrap();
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

    /// The caller can tell that it has not got everything.
    pub async fn cut(mut self) {
        let status = timeout(WITHIN, self.0.wait()).await.expect("the stream is not cut").unwrap();
        assert!(!status.success(), "a stream that was cut looks whole");
    }
}
