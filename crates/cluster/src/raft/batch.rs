//! The commands in one log entry: encoded once, then shared.

use std::{fmt, io};

use bytes::{BufMut, Bytes, BytesMut};
use model::{
    command::{DecodeError, StampedCommand},
    outcome::CommandOutcome,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tracing::Span;

/// Maximum size of an encoded command.
pub const MAX_COMMAND_BYTES: usize = 1024 * 1024;

/// Commands in the order they are applied. Each is a 32-bit little-endian length followed by the encoded command.
#[derive(Clone)]
pub(crate) struct CommandBatch {
    bytes: Bytes,
    /// The span of the entry on the node that proposes it; not sent, stored or compared.
    span: Span,
}

impl Default for CommandBatch {
    fn default() -> Self {
        Self::from_bytes(Bytes::new())
    }
}

impl PartialEq for CommandBatch {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for CommandBatch {}

/// The outcomes of the commands of a batch, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BatchOutcomes(pub(crate) Vec<CommandOutcome>);

#[derive(Debug, thiserror::Error)]
pub(crate) enum BatchError {
    #[error("command batch is truncated")]
    Truncated,
    #[error(transparent)]
    Command(#[from] DecodeError),
}

impl From<BatchError> for io::Error {
    fn from(error: BatchError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

impl CommandBatch {
    pub(crate) fn join(commands: &[Bytes]) -> Self {
        let mut bytes = BytesMut::with_capacity(commands.iter().map(|command| 4 + command.len()).sum());
        for command in commands {
            bytes.put_u32_le(u32::try_from(command.len()).expect("a command is far smaller than 4 GiB"));
            bytes.put_slice(command);
        }
        Self::from_bytes(bytes.freeze())
    }

    /// Wraps bytes from the log or a peer. They are not validated until [`CommandBatch::commands`] is called.
    pub(crate) const fn from_bytes(bytes: Bytes) -> Self {
        Self { bytes, span: Span::none() }
    }

    pub(crate) fn with_span(self, span: Span) -> Self {
        Self { span, ..self }
    }

    pub(crate) const fn span(&self) -> &Span {
        &self.span
    }

    pub(crate) const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The commands as they are encoded.
    pub(crate) fn split(&self) -> Result<Vec<Bytes>, BatchError> {
        let (mut commands, mut rest) = (Vec::new(), &self.bytes[..]);
        while !rest.is_empty() {
            let (command, after) = split_first_command(rest).ok_or(BatchError::Truncated)?;
            commands.push(self.bytes.slice_ref(command));
            rest = after;
        }
        Ok(commands)
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = Result<StampedCommand, BatchError>> + '_ {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let split = split_first_command(rest);
            rest = split.map_or(&[], |(_, rest)| rest);
            Some(
                split
                    .ok_or(BatchError::Truncated)
                    .and_then(|(command, _)| Ok(StampedCommand::decode(command)?)),
            )
        })
    }
}

fn split_first_command(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)
}

impl fmt::Debug for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for CommandBatch {
    /// Shows only the size, because commands may contain personal data and sealed secrets are long.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "commands of {} bytes", self.bytes.len())
    }
}

impl Serialize for CommandBatch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.bytes)
    }
}

impl<'de> Deserialize<'de> for CommandBatch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<u8>::deserialize(deserializer).map(|bytes| Self::from_bytes(bytes.into()))
    }
}

#[cfg(test)]
mod tests {
    use model::{command::Tick, time::Time};

    use super::*;

    fn tick(at: u64) -> StampedCommand {
        StampedCommand { at: Time(at), actor: "system".into(), command: Tick {}.into() }
    }

    fn join(commands: &[StampedCommand]) -> CommandBatch {
        CommandBatch::join(&commands.iter().map(|command| command.encode().into()).collect::<Vec<_>>())
    }

    #[test]
    fn commands_are_decoded_in_order() {
        let commands: Vec<_> = (0..5).map(tick).collect();
        let batch = join(&commands);
        let read: Vec<_> = batch.commands().collect::<Result<_, _>>().unwrap();
        assert_eq!(read, commands);
        assert_eq!(CommandBatch::default().commands().count(), 0);
    }

    #[test]
    fn a_truncated_batch_is_an_error_and_not_a_shorter_batch() {
        let whole = join(&[tick(1), tick(2)]);
        let boundary = whole.bytes().len() / 2;
        for length in (1..whole.bytes().len()).filter(|length| *length != boundary) {
            let truncated = CommandBatch::from_bytes(whole.bytes().slice(..length));
            assert!(truncated.commands().any(|command| command.is_err()), "{length}");
        }
    }
}
