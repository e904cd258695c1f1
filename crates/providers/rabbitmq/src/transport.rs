//! The TCP or TLS stream under the AMQP login probe.

use std::{
    io::{self, Read as _, Write as _},
    sync::Arc,
};

use provider_sdk::{Fault, network::Endpoint, tls::with_certificate_advice};
use rustls::{ClientConfig, ClientConnection};
use rustls_pki_types::ServerName;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// Maximum number of bytes per read from the socket.
const READ_BUFFER_BYTES: usize = 4096;

pub struct AmqpTransport {
    stream: TcpStream,
    tls: Option<ClientConnection>,
}

impl AmqpTransport {
    pub async fn open(server: &Endpoint, tls: Option<Arc<ClientConfig>>) -> io::Result<Self> {
        let tls = tls.map(|config| {
            let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
            ClientConnection::new(config, name).map_err(io::Error::other)
        });
        let tls = tls.transpose()?;
        let stream = TcpStream::connect((server.host.as_str(), server.port)).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, tls })
    }

    /// Sends bytes. With TLS, they are buffered until [`Self::read_exact`] completes the handshake.
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.tls {
            None => self.stream.write_all(bytes).await,
            Some(tls) => {
                tls.writer().write_all(bytes)?;
                flush(tls, &mut self.stream).await
            }
        }
    }

    pub async fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            return self.stream.read_exact(buffer).await.map(drop);
        };
        let mut filled = 0;
        while filled < buffer.len() {
            match tls.reader().read(&mut buffer[filled..]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    flush(tls, &mut self.stream).await?;
                    receive(tls, &mut self.stream).await?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

async fn flush(tls: &mut ClientConnection, stream: &mut TcpStream) -> io::Result<()> {
    let mut encrypted = Vec::new();
    while tls.wants_write() {
        tls.write_tls(&mut encrypted)?;
    }
    stream.write_all(&encrypted).await
}

async fn receive(tls: &mut ClientConnection, stream: &mut TcpStream) -> io::Result<()> {
    let mut buffer = [0; READ_BUFFER_BYTES];
    let count = stream.read(&mut buffer).await?;
    if count == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut rest = &buffer[..count];
    while !rest.is_empty() {
        tls.read_tls(&mut rest)?;
        tls.process_new_packets().map_err(io::Error::other)?;
    }
    Ok(())
}

/// Classifies a connection failure. Only an untrusted certificate is not transient.
pub fn classify_io_error(error: &io::Error) -> Fault {
    match error.get_ref() {
        Some(inner) if inner.is::<rustls::Error>() => {
            with_certificate_advice(Fault::permanent(format!("TLS: {inner}")))
        }
        _ => Fault::unreachable(error.to_string()),
    }
}
