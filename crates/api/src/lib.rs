//! The messages and services that are generated from `proto/`. This crate does no network IO, and does not depend on the
//! state machine. The crate `document` converts between the messages and the state machine's types.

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

    impl Resource {
        /// Whether this is a credential with `issued_by`. It must be applied after its issuer, and removed before it.
        #[must_use]
        pub const fn depends_on_own_kind(&self) -> bool {
            matches!(&self.kind, Some(resource::Kind::Credential(credential)) if !credential.issued_by.is_empty())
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

// The `for_each_…` macros, from which the server, the SDK and the documents build their side of each RPC.
include!(concat!(env!("OUT_DIR"), "/macros.rs"));

pub mod note;
pub mod position;
pub mod records;
pub mod released;

mod bytes_codec;
mod redacted;
mod rpc_method;

#[doc(hidden)]
pub use bytes_codec::BytesCodec;

/// The gRPC metadata key that names the consumer instance that sends an acknowledgement.
pub const INSTANCE: &str = "revolve-instance";
/// The gRPC metadata key of a watch or acknowledgement that lists the instance's credentials, separated by commas.
pub const INSTANCE_CREDENTIALS: &str = "revolve-instance-credentials";
/// The gRPC metadata key of a watch with which an instance that reports its state identifies its program.
pub const INSTANCE_PROGRAM: &str = "revolve-instance-program";
/// The gRPC metadata key with which an instance that has no value yet names itself when it reads a secret. It may then
/// get the replaced version.
pub const STARTING_INSTANCE: &str = "revolve-starting-instance";
/// The gRPC metadata key and HTTP header with which a client states that it supports key rings.
pub const KEY_RINGS: &str = "revolve-key-rings";
/// The header with which a poll or a gRPC stream of the feed also extends the reader's token.
pub const RENEW_TOKEN: &str = "revolve-renew-token";
/// The header that marks a poll of the feed whose reader never acknowledges without a name, and so is no unnamed replica.
pub const UNTRACKED: &str = "revolve-untracked";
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
