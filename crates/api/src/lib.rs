//! The messages and services generated from `proto/`, the documents that people and programs read and write, and
//! the conversions between both and the model. It refuses what does not fit the model's types, and knows nothing of sockets.
//!
//! A request comes in through `TryFrom<v1::…>` for the model's commands; a row goes out through `From<&…>`, or through a function
//! `to_wire` where more than the row is needed. Secrets are never converted: the server takes them out of a request first, and no
//! row holds one that is not sealed.

/// Package `revolve.v1`.
#[allow(clippy::all, clippy::pedantic, unused_qualifications)]
pub mod v1 {
    tonic::include_proto!("revolve.v1");

    macro_rules! resource_from {
        ($($kind:ident)*) => {$(
            impl From<$kind> for Resource {
                fn from(message: $kind) -> Self {
                    Self { kind: Some(resource::Kind::$kind(message)), ..Self::default() }
                }
            }
        )*};
    }
    include!(concat!(env!("OUT_DIR"), "/kinds.rs"));
}

#[cfg(feature = "documents")]
pub mod ask;
#[cfg(feature = "documents")]
pub mod document;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod records;
pub mod released;
#[cfg(feature = "documents")]
pub mod resource;

#[cfg(feature = "documents")]
mod field_error;
mod redacted;

#[cfg(feature = "documents")]
pub use field_error::{FieldError, check_no_token, parse};
#[cfg(feature = "documents")]
pub use model::{placeholder, token_text::contains_token};

#[cfg(feature = "documents")]
use model::time::Time;

/// The metadata of an acknowledgement that names which running copy of a consumer gives it.
pub const INSTANCE: &str = "revolve-instance";
/// The metadata of a watch that lists, separated by commas, the credentials that the instance follows.
pub const INSTANCE_CREDENTIALS: &str = "revolve-instance-credentials";
/// Largest request of an operator: a file of declarations.
pub const REQUEST_BYTES: usize = 4 << 20;
/// Largest message of a node that a client takes: what `apply` says of a whole file of declarations, or a snapshot of the
/// feed, of which each version takes some fifty bytes.
pub const MESSAGE_BYTES: usize = 64 << 20;

/// How many bytes a message takes on the wire.
#[must_use]
pub fn wire_size(message: &impl prost::Message) -> usize {
    message.encoded_len()
}

/// An instant that may be missing, as the wire has it: 0 for none.
#[cfg(feature = "documents")]
fn or_zero(at: Option<Time>) -> u64 {
    at.map_or(0, |at| at.0)
}
