//! Forwards connections to a server request by request, and fails the call that [`SweptCalls`] chooses.

use std::{collections::BTreeMap, io, sync::Arc};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};

use super::{
    calls::{CallFault, SweptCalls},
    protocol::{CallDenial, RequestReader, WireProtocol},
};
use crate::port;

/// A request that one connection repeats more often within an operation is polling.
const MAX_REPETITIONS: u32 = 2;

impl SweptCalls {
    /// Returns a port that leads to the loopback port `server`, until the test ends.
    #[must_use]
    pub fn relay(&self, protocol: WireProtocol, server: u16) -> u16 {
        let port = port::free();
        self.relay_from(port, protocol, server);
        port
    }

    /// Returns a plain HTTP URL that leads to `url`.
    #[must_use]
    pub fn relay_url(&self, url: &str) -> String {
        let (_, rest) = url.rsplit_once(':').unwrap();
        let (server, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let protocol = if url.starts_with("https:") { WireProtocol::HttpOverTls } else { WireProtocol::Http };
        format!("http://127.0.0.1:{}{path}", self.relay(protocol, server.parse().unwrap()))
    }

    /// For a server that has to announce the relay's port.
    pub fn relay_from(&self, port: u16, protocol: WireProtocol, server: u16) {
        self.serve(port, move |calls, client| async move {
            let upstream = TcpStream::connect(port::loopback(server)).await?;
            upstream.set_nodelay(true)?;
            if protocol != WireProtocol::HttpOverTls {
                return calls.forward(port, protocol, client, upstream).await;
            }
            let config = Arc::new(provider_sdk::tls::inspection_config(None).unwrap());
            let upstream = tokio_rustls::TlsConnector::from(config)
                .connect("localhost".try_into().unwrap(), upstream)
                .await?;
            calls.forward(port, protocol, client, upstream).await
        });
    }

    /// Returns a Bash command for calls that no relay can see. It counts as the call `$call`, and sets `$fault` to
    /// `Cut`, `Deny` or nothing.
    #[must_use]
    pub fn shell_hook(&self) -> String {
        let port = port::free();
        self.serve(port, move |calls, mut client| async move {
            let mut text = String::new();
            BufReader::new(&mut client).read_line(&mut text).await?;
            let fault = calls.decide(port, text.trim(), true).map(|fault| format!("{fault:?}"));
            client.write_all(format!("{}\n", fault.unwrap_or_default()).as_bytes()).await
        });
        format!("{{ echo \"$call\" >&9; read -r fault <&9; }} 9<>/dev/tcp/127.0.0.1/{port}")
    }

    fn serve<F>(&self, port: u16, handle: impl Fn(Self, TcpStream) -> F + Send + 'static)
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let listener = std::net::TcpListener::bind(port::loopback(port)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let (listener, calls) = (TcpListener::from_std(listener).unwrap(), self.clone());
        tokio::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                client.set_nodelay(true).unwrap();
                // An error closes the connection, which is how the client learns of it.
                tokio::spawn(handle(calls.clone(), client));
            }
        });
    }

    async fn forward(
        &self,
        port: u16,
        protocol: WireProtocol,
        mut client: TcpStream,
        mut server: impl AsyncRead + AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (mut reader, mut response) = (RequestReader::new(protocol), Vec::with_capacity(1 << 16));
        let (mut repetitions, mut is_cut) = (BTreeMap::<(u64, String), u32>::new(), false);
        loop {
            tokio::select! {
                read = server.read_buf(&mut response) => {
                    if read? == 0 || is_cut {
                        return Ok(());
                    }
                    reader.adjust_response(&mut response);
                    client.write_all(&response).await?;
                    response.clear();
                }
                read = client.read_buf(&mut reader.buffer) => if read? == 0 {
                    return Ok(());
                },
            }
            let mut forwarded = Vec::new();
            while let Some((request, call)) = reader.next_request() {
                let fault = call.as_ref().and_then(|call| {
                    let count = repetitions.entry((self.generation(), call.text.clone())).or_default();
                    *count += 1;
                    (*count <= MAX_REPETITIONS)
                        .then(|| self.decide(port, &call.text, call.denial.is_some()))?
                });
                is_cut |= fault == Some(CallFault::Cut);
                let is_denied = fault == Some(CallFault::Deny);
                let denial = if is_denied { call.and_then(|call| call.denial) } else { None };
                match denial {
                    Some(CallDenial::Respond(bytes)) => client.write_all(&bytes).await?,
                    Some(CallDenial::Replace(bytes)) => forwarded.extend(bytes),
                    None if is_cut && self.drops_requests() => return Ok(()),
                    None => forwarded.extend(request),
                }
            }
            server.write_all(&forwarded).await?;
            server.flush().await?;
        }
    }
}
