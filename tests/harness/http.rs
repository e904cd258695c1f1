//! Plain HTTP requests to a node's client port, as sent by clients that do not use gRPC.

use std::io;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;

use crate::Cluster;

/// Sends an HTTP/1.1 GET request to a node and returns the status code and the body.
///
/// # Panics
///
/// If the node does not send a valid HTTP response.
pub async fn get(cluster: &Cluster, id: u64, path: &str, token: Option<&str>) -> (u16, String) {
    let bearer = token.map_or_else(String::new, |token| format!("Authorization: Bearer {token}\r\n"));
    let (code, _, body) = get_with_headers(cluster, id, path, &bearer).await;
    (code, body)
}

/// Like [`get`], but sends the header `lines` and also returns the response headers.
///
/// # Panics
///
/// Same as [`get`].
pub async fn get_with_headers(cluster: &Cluster, id: u64, path: &str, lines: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(cluster.client_address(id)).await.expect("the node listens");
    let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n{lines}\r\n");
    stream.write_all(request.as_bytes()).await.expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("the response is UTF-8");
    let (head, body) = response.split_once("\r\n\r\n").expect("the response has headers");
    let code =
        head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("the response has a status code");
    (code, head.to_owned(), body.to_owned())
}

/// Sends a POST request with a JSON body, or a GET request if there is no body. Returns the status code and the JSON response.
///
/// # Errors
///
/// If the connection fails or closes without a response.
pub async fn json_request(
    cluster: &Cluster,
    id: u64,
    path: &str,
    token: &str,
    body: Option<&serde_json::Value>,
) -> io::Result<(u16, serde_json::Value)> {
    let mut stream = send(cluster, id, path, token, "application/json", body).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let truncated = || io::Error::from(io::ErrorKind::UnexpectedEof);
    let (head, body) = response.split_once("\r\n\r\n").ok_or_else(truncated)?;
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or_else(truncated)?;
    Ok((code, serde_json::from_str(body).unwrap_or_default()))
}

/// Opens an event stream and returns its lines, including the response headers.
///
/// # Errors
///
/// If the connection fails.
pub async fn lines(
    cluster: &Cluster,
    id: u64,
    path: &str,
    token: &str,
) -> io::Result<Lines<BufReader<TcpStream>>> {
    Ok(BufReader::new(send(cluster, id, path, token, "text/event-stream", None).await?).lines())
}

/// Uses HTTP/1.0, so that the response ends when the connection closes.
async fn send(
    cluster: &Cluster,
    id: u64,
    path: &str,
    token: &str,
    accept: &str,
    body: Option<&serde_json::Value>,
) -> io::Result<TcpStream> {
    let host = cluster.client_address(id);
    let mut stream = TcpStream::connect(&host).await?;
    let body = body.map(ToString::to_string);
    let method = if body.is_some() { "POST" } else { "GET" };
    let body = body.unwrap_or_default();
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: {host}\r\nAccept: {accept}\r\nAuthorization: Bearer {token}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await?;
    Ok(stream)
}
