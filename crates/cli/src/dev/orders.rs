//! The HTTP service behind the demo's gate. It tries each request's login at the demo target.

use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::target::DemoSession;

const MAX_REQUEST_BYTES: u64 = 1 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn serve(listener: TcpListener, target_port: u16) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            if !matches!(timeout(RESPONSE_TIMEOUT, handle_request(stream, target_port)).await, Ok(Ok(()))) {
                tracing::debug!("the demo service failed to respond to a request");
            }
        });
    }
}

async fn handle_request(mut stream: TcpStream, target_port: u16) -> std::io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut reader = BufReader::new(reader.take(MAX_REQUEST_BYTES));
    let (mut line, mut user, mut password) = (String::new(), String::new(), String::new());
    // An empty line ends the headers.
    while reader.read_line(&mut line).await? > "\r\n".len() {
        match line.trim_end().split_once(": ") {
            Some(("x-user", value)) => value.clone_into(&mut user),
            Some(("x-password", value)) => value.clone_into(&mut password),
            _ => {}
        }
        line.clear();
    }
    // The response leaks the password on purpose, to show that the gate redacts it.
    let (status, body) = match DemoSession::open(target_port, &user, &password.as_str().into()).await {
        Ok(_) => {
            let hash = hex::encode(&Sha256::digest(&password)[..4]);
            ("200 OK", format!("logged in as {user} with {password} (hash {hash})\n"))
        }
        Err(error) => ("401 Unauthorized", format!("{error}\n")),
    };
    let length = body.len();
    let response =
        format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
    writer.write_all(response.as_bytes()).await?;
    // Closing with an unread body would reset the connection before the client reads the response.
    tokio::io::copy(&mut reader, &mut tokio::io::sink()).await.map(drop)
}
