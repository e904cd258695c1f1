//! One end of a connection, with what was read from it and what is still to be written.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::wire::{self, HEADER_BYTES, SqlError, Violation};

/// Reads begin with this much room, and get up to [`BATCH_BYTES`] while they fill it.
const READ_BYTES: usize = 4 << 10;
/// Nothing more is read for a side that has this much waiting.
pub(super) const BATCH_BYTES: usize = 64 << 10;
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Buffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl Buffer {
    pub fn bytes(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    pub fn len(&self) -> usize {
        self.end - self.start
    }

    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    pub fn put(&mut self, bytes: &[u8]) {
        self.room(bytes.len())[..bytes.len()].copy_from_slice(bytes);
        self.end += bytes.len();
    }

    pub fn consume(&mut self, count: usize) {
        self.start += count;
        if self.is_empty() {
            (self.start, self.end) = (0, 0);
            if self.bytes.len() > 4 * BATCH_BYTES {
                self.bytes = Vec::new();
            }
        }
    }

    fn room(&mut self, least: usize) -> &mut [u8] {
        if self.bytes.len() - self.end < least {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.len());
            if self.bytes.len() - self.end < least {
                self.bytes.resize((self.end + least).next_power_of_two(), 0);
            }
        }
        &mut self.bytes[self.end..]
    }
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for S {}

pub(super) struct Peer {
    stream: Box<dyn Stream>,
    pub input: Buffer,
    pub output: Buffer,
    read_bytes: usize,
    is_flushed: bool,
}

impl Peer {
    pub fn new(stream: impl Stream + 'static) -> Self {
        let (input, output) = Default::default();
        Self { stream: Box::new(stream), input, output, read_bytes: READ_BYTES, is_flushed: true }
    }

    /// Reads once. The end of the stream is an error.
    pub fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut room = ReadBuf::new(self.input.room(self.read_bytes));
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut room))?;
        let count = room.filled().len();
        if count == 0 {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the connection was closed",
            )));
        }
        if room.remaining() == 0 {
            self.read_bytes = (2 * self.read_bytes).min(BATCH_BYTES);
        }
        self.input.end += count;
        Poll::Ready(Ok(()))
    }

    /// Ready once everything is written.
    pub fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, self.output.bytes()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.output.consume(count),
            }
            self.is_flushed = false;
        }
        if !self.is_flushed {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.is_flushed = true;
        }
        Poll::Ready(Ok(()))
    }

    pub async fn read(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_read(context)).await
    }

    pub async fn write(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_write(context)).await
    }

    /// Writes what is waiting and then `error`, to a peer that still reads.
    pub async fn farewell(&mut self, error: Option<&SqlError>) {
        if let Some(error) = error {
            self.output.error(error);
        }
        let close = async {
            self.write().await?;
            poll_fn(|context| Pin::new(&mut self.stream).poll_shutdown(context)).await?;
            // Closing with unread input would reset the connection, and the peer could lose the error.
            while error.is_some() && self.read().await.is_ok() {
                self.input.consume(self.input.len());
            }
            io::Result::Ok(())
        };
        if !matches!(tokio::time::timeout(FAREWELL_TIMEOUT, close).await, Ok(Ok(()))) {
            tracing::trace!("a peer has not waited for the end of its connection");
        }
    }

    /// Writes what is waiting, and reads the tag and body of one message of at most `limit` bytes.
    pub async fn receive(&mut self, limit: usize) -> io::Result<(u8, Vec<u8>)> {
        self.write().await?;
        loop {
            match wire::header(self.input.bytes())? {
                Some((_, length)) if length > limit => return Err(Violation("a message is too long").into()),
                Some((tag, length)) if length <= self.input.len() => {
                    let body = self.input.bytes()[HEADER_BYTES..length].to_vec();
                    self.input.consume(length);
                    return Ok((tag, body));
                }
                _ => self.read().await?,
            }
        }
    }
}

impl From<Violation> for io::Error {
    fn from(violation: Violation) -> Self {
        Self::new(io::ErrorKind::InvalidData, violation)
    }
}
