//! The messages and services generated from `proto/`, the JSON and YAML documents of the API, and the conversions
//! between both and the model. This crate rejects input that does not fit the model's types, and does no network IO.
//!
//! Requests become the model's commands through `TryFrom<v1::…>`. Rows become messages through `From<&…>`, or through a
//! `to_wire` function if more than the row is needed. Secrets are never converted: the server removes them from a
//! request first, and rows contain only sealed secrets.

/// Package `revolve.v1`.
#[allow(clippy::all, clippy::pedantic, unused_qualifications)]
pub mod v1 {
    tonic::include_proto!("revolve.v1");

    impl Event {
        /// The value of `kind` for `credential-staged`. [`EventKind`] has no variant for it, so that exhaustive matches
        /// keep compiling, and `kind()` returns `Unspecified`.
        pub const STAGED_KIND: i32 = 6;

        /// Whether a new key has joined a key ring. Verifiers must accept it, and signers do not use it yet.
        #[must_use]
        pub const fn is_staged(&self) -> bool {
            self.kind == Self::STAGED_KIND
        }
    }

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

// The `for_each_…` macros, from which the server and the SDK build their side of each RPC.
include!(concat!(env!("OUT_DIR"), "/macros.rs"));

#[cfg(feature = "documents")]
pub mod ask;
#[cfg(feature = "documents")]
pub mod document;
#[cfg(feature = "documents")]
pub mod endpoint;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod note;
pub mod records;
pub mod released;
#[cfg(feature = "documents")]
pub mod response;

mod bytes_codec;
#[cfg(feature = "documents")]
mod field_error;
mod redacted;
mod rpc_method;

#[doc(hidden)]
pub use bytes_codec::BytesCodec;

#[cfg(feature = "documents")]
pub use document::kind as resource;
#[cfg(feature = "documents")]
pub use field_error::{FieldError, check_no_token, parse};
#[cfg(feature = "documents")]
pub use model::token_text::contains_token;
#[cfg(feature = "documents")]
pub use text::placeholder;

#[cfg(feature = "documents")]
use model::time::Time;

/// The gRPC metadata key that names the consumer instance that sends an acknowledgement.
pub const INSTANCE: &str = "revolve-instance";
/// The gRPC metadata key of a watch or acknowledgement that lists the instance's credentials, separated by commas.
pub const INSTANCE_CREDENTIALS: &str = "revolve-instance-credentials";
/// The gRPC metadata key and HTTP header with which a client states that it supports key rings.
pub const KEY_RINGS: &str = "revolve-key-rings";
/// The header with which a poll or a gRPC stream of the feed also extends the reader's token.
pub const RENEW_TOKEN: &str = "revolve-renew-token";
/// The maximum size of an operator's request, chosen to fit a file of declarations.
pub const REQUEST_BYTES: usize = 4 << 20;
/// The maximum size of a message that a client accepts from a node. It must fit the response of `apply` for a whole
/// file of declarations, and a feed snapshot, which takes about fifty bytes per version.
pub const MESSAGE_BYTES: usize = 64 << 20;

/// Returns the encoded size of a message in bytes.
#[must_use]
pub fn wire_size(message: &impl prost::Message) -> usize {
    message.encoded_len()
}

/// Converts an optional instant to its wire form, in which 0 means none.
#[cfg(feature = "documents")]
fn or_zero(time: Option<Time>) -> u64 {
    time.map_or(0, |time| time.0)
}
