//! A real mail server on a loopback port that records the messages it receives.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;

use crate::process::Child;
use crate::{eventually, port, surroundings};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const SERVER_SCRIPT: &str = include_str!("serve_mail.py");

/// A mail server that accepts every mailbox except `gone`. Dropping it stops the process.
#[derive(Debug)]
pub struct MailServer {
    server: Child,
    _folder: TempDir,
}

impl MailServer {
    /// Starts a server on `port`, which must be free, and returns once it sends its greeting.
    ///
    /// # Panics
    ///
    /// If it does not start.
    pub async fn start(port: u16) -> Self {
        Self::start_with_auth(port, "", None).await
    }

    /// Starts a server that requires `secret` as password or token. Given a file with a certificate and key, it requires
    /// STARTTLS.
    ///
    /// # Panics
    ///
    /// If it does not start.
    pub async fn start_with_auth(port: u16, secret: &str, certificate: Option<&Path>) -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-mail-").tempdir().expect("a temporary directory");
        let mut command = Command::new(surroundings::mail_python());
        command.args(["-c", SERVER_SCRIPT, &port.to_string(), secret]).args(certificate);
        let mut server = Child::spawn("mail", folder.path(), command);
        eventually("the mail server's greeting", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("the mail server exited with {status}\n{}", server.tail());
            }
            let stream = TcpStream::connect(port::loopback(port)).await?;
            let mut greeting = String::new();
            BufReader::new(stream).read_line(&mut greeting).await?;
            if greeting.starts_with("220 ") { Ok(()) } else { Err(std::io::Error::other(greeting)) }
        })
        .await;
        Self { server, _folder: folder }
    }

    /// Every message so far, with `from`, `to`, `login`, `headers` and `text`.
    ///
    /// # Panics
    ///
    /// If the server prints anything other than messages.
    #[must_use]
    pub fn messages(&self) -> Vec<Value> {
        let output = self.server.stdout();
        let complete = output.rsplit_once('\n').map_or("", |(complete, _)| complete);
        complete.lines().map(|line| serde_json::from_str(line).expect("a line is a message")).collect()
    }
}
