//! An HTTP server that records the JSON posted to it, like the incoming webhook of a chat service.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// The maximum size of a request body.
const MAX_BODY_BYTES: usize = 1 << 20;

/// Accepts every request. Dropping it stops the server.
#[derive(Debug)]
pub struct Hook {
    address: SocketAddr,
    bodies: Arc<Mutex<Vec<Value>>>,
    task: JoinHandle<()>,
}

impl Hook {
    /// Starts a service on a free port of the loopback address.
    ///
    /// # Panics
    ///
    /// If no port is free.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a listener has an address");
        let bodies: Arc<Mutex<Vec<Value>>> = Arc::default();
        let recorded = Arc::clone(&bodies);
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // An interrupted request is not recorded.
                if let Ok(body) = read_request(stream).await {
                    recorded.lock().unwrap_or_else(PoisonError::into_inner).push(body);
                }
            }
        });
        Self { address, bodies, task }
    }

    /// The URL to post to.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}/services/T0/B0/a-secret", self.address)
    }

    /// The bodies received so far.
    #[must_use]
    pub fn posted(&self) -> Vec<Value> {
        self.bodies.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Hook {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn read_request(stream: TcpStream) -> std::io::Result<Value> {
    let mut stream = BufReader::new(stream);
    let mut length = 0;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await? <= 2 {
            break;
        }
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().map_err(std::io::Error::other)?;
        }
    }
    let mut body = vec![0; usize::min(length, MAX_BODY_BYTES)];
    stream.read_exact(&mut body).await?;
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok").await?;
    Ok(serde_json::from_slice(&body)?)
}
