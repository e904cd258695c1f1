//! A node that stops gives the calls in progress some time to finish.
#![expect(clippy::unwrap_used, reason = "in the functions that tests share, as in the tests themselves")]

mod common;

use std::time::{Duration, Instant};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_node_waits_for_a_call_in_progress() {
    let dir = tempfile::tempdir().unwrap();
    let (address, server) = common::start_node(dir.path()).await;
    // Without a leader, the node's own tasks could delay the stop.
    server.cluster().watch().wait_for(|progress| progress.is_leader).await.unwrap();
    let mut call = TcpStream::connect(address).await.unwrap();
    let head = format!(
        "POST /oauth/token HTTP/1.1\r\nhost: {address}\r\ncontent-length: 1\r\nexpect: 100-continue\r\n\r\n"
    );
    call.write_all(head.as_bytes()).await.unwrap();
    // This response shows that the handler is waiting for the body, which never comes.
    let mut status = [0; 12];
    call.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 100");

    let started = Instant::now();
    server.stop().await;
    assert!(started.elapsed() >= Duration::from_secs(2), "{:?}", started.elapsed());
}
