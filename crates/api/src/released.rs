//! Messages with a frozen set of fields. Programs name each field of a request, so a new field would break them. The client
//! fills in the rest.

use tonic::{IntoRequest, Request};

use crate::v1;

macro_rules! released {
    ($($(#[$meta:meta])* $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$meta])*
        #[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
        pub struct $name {
            $($(#[$field_meta])* pub $field: $type,)*
        }

        impl From<$name> for v1::$name {
            #[allow(unused_variables, reason = "some have no field")]
            fn from(released: $name) -> Self {
                Self { $($field: released.$field,)* ..Self::default() }
            }
        }

        impl IntoRequest<v1::$name> for $name {
            fn into_request(self) -> Request<v1::$name> {
                Request::new(self.into())
            }
        }

        impl IntoRequest<v1::$name> for Request<$name> {
            fn into_request(self) -> Request<v1::$name> {
                self.map(Into::into)
            }
        }
    )*};
}

released! {
    /// Issues a token.
    IssueTokenRequest {
        /// Its name.
        #[prost(string, tag = "1")]
        name: String,
        /// Who acts with it; empty for the token's name.
        #[prost(string, tag = "2")]
        principal: String,
        /// `admin`, `operator`, `approver`, `auditor` or `consumer`.
        #[prost(string, tag = "3")]
        role: String,
        /// For role `consumer`: whom it speaks for.
        #[prost(string, tag = "4")]
        consumer: String,
        /// 0 for one that works while it is used, for 2 years at most.
        #[prost(uint64, tag = "5")]
        ttl_ms: u64,
    }

    /// Excuses a consumer from an event.
    WaiveReceiptRequest {
        /// Its name.
        #[prost(string, tag = "1")]
        consumer: String,
        /// The event.
        #[prost(uint64, tag = "2")]
        revision: u64,
        /// The reason for the waiver.
        #[prost(string, tag = "3")]
        reason: String,
    }

    /// Pauses a schedule.
    PauseScheduleRequest {
        /// Its name.
        #[prost(string, tag = "1")]
        name: String,
        /// The reason for the pause.
        #[prost(string, tag = "2")]
        reason: String,
    }

    /// Asks for fire times.
    PreviewScheduleRequest {
        /// Whose.
        #[prost(message, optional, tag = "1")]
        timing: Option<v1::Timing>,
        /// 1 to 100; 0 for 5.
        #[prost(uint32, tag = "2")]
        count: u32,
        /// 0 for now.
        #[prost(uint64, tag = "3")]
        after_ms: u64,
    }

    /// Asks for the tokens.
    #[derive(Copy)]
    ListTokensRequest {}

    /// Asks for the certificates.
    #[derive(Copy)]
    ListCertificatesRequest {}

    /// Asks for rotations.
    ListRotationsRequest {
        /// Whose; empty for those of every credential.
        #[prost(string, tag = "1")]
        credential: String,
        /// Only those that have not ended.
        #[prost(bool, tag = "2")]
        open_only: bool,
        /// Newest first; 0 for 100.
        #[prost(uint32, tag = "3")]
        limit: u32,
    }

    /// Asks for revocations.
    #[derive(Copy)]
    ListRevocationsRequest {
        /// Newest first; 0 for 100.
        #[prost(uint32, tag = "1")]
        limit: u32,
    }

    /// Asks for grants.
    #[derive(Copy)]
    ListGrantsRequest {
        /// Only those that have not been closed.
        #[prost(bool, tag = "1")]
        open_only: bool,
        /// Newest first; 0 for 100.
        #[prost(uint32, tag = "2")]
        limit: u32,
    }
}

/// Resources limited to six kinds. Programs match on them exhaustively, so any other kind appears as `None`.
mod first_kinds {
    use crate::v1;

    /// What a resource is.
    pub mod resource {
        use crate::v1;

        /// The kinds of the first release.
        #[derive(Clone, PartialEq, prost::Oneof)]
        #[allow(clippy::large_enum_variant, reason = "programs match on the released shape")]
        pub enum Kind {
            /// A named non-human principal.
            #[prost(message, tag = "1")]
            Identity(v1::Identity),
            /// A system that accepts credentials.
            #[prost(message, tag = "2")]
            Target(v1::Target),
            /// Where consumers read values.
            #[prost(message, tag = "3")]
            Store(v1::Store),
            /// What an identity authenticates with.
            #[prost(message, tag = "4")]
            Credential(v1::Credential),
            /// When a credential rotates.
            #[prost(message, tag = "5")]
            Schedule(v1::Schedule),
            /// A party that must act on events.
            #[prost(message, tag = "6")]
            Consumer(v1::Consumer),
        }
    }

    /// Something that can be declared.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Resource {
        /// What it is; none for a kind of a later release.
        #[prost(oneof = "resource::Kind", tags = "1, 2, 3, 4, 5, 6")]
        pub kind: Option<resource::Kind>,
    }

    /// Declares resources.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct ApplyRequest {
        /// In any order.
        #[prost(message, repeated, tag = "1")]
        pub resources: Vec<Resource>,
        /// Change nothing; say what would change.
        #[prost(bool, tag = "2")]
        pub dry_run: bool,
        /// Leave out of the answer what the resources were and are.
        #[prost(bool, tag = "3")]
        pub brief: bool,
    }

    /// What was declared.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct ApplyResponse {
        /// In the order they were applied.
        #[prost(message, repeated, tag = "1")]
        pub changes: Vec<ResourceChange>,
    }

    /// What became of one resource.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct ResourceChange {
        /// Its kind.
        #[prost(enumeration = "v1::ResourceKind", tag = "1")]
        pub kind: i32,
        /// Its name.
        #[prost(string, tag = "2")]
        pub name: String,
        /// What was done.
        #[prost(enumeration = "v1::ChangeAction", tag = "3")]
        pub action: i32,
        /// As it was, without secrets.
        #[prost(message, optional, tag = "4")]
        pub before: Option<Resource>,
        /// As it is, without secrets.
        #[prost(message, optional, tag = "5")]
        pub after: Option<Resource>,
        /// For schedules: the next five fire times.
        #[prost(message, repeated, tag = "6")]
        pub next: Vec<v1::FireTime>,
        /// Whether a write-only secret was part of the request.
        #[prost(bool, tag = "7")]
        pub secret_changed: bool,
        /// What was found at the target, and what follows, for people.
        #[prost(string, repeated, tag = "8")]
        pub notes: Vec<String>,
    }

    /// One resource.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct GetResourceResponse {
        /// The resource.
        #[prost(message, optional, tag = "1")]
        pub resource: Option<Resource>,
    }

    /// A page of resources.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct ListResourcesResponse {
        /// The resources.
        #[prost(message, repeated, tag = "1")]
        pub resources: Vec<Resource>,
        /// Empty on the last page.
        #[prost(string, tag = "2")]
        pub next_page_token: String,
    }

    macro_rules! from_message {
        ($($kind:ident)*) => {$(
            impl From<v1::$kind> for Resource {
                fn from(message: v1::$kind) -> Self {
                    Self { kind: Some(resource::Kind::$kind(message)) }
                }
            }
        )*};
    }

    from_message! { Identity Target Store Credential Schedule Consumer }
}

pub use first_kinds::{
    ApplyRequest, ApplyResponse, GetResourceResponse, ListResourcesResponse, Resource, ResourceChange,
    resource,
};

/// Reads a message as one of another version: fields that it does not have are left out.
#[must_use]
pub fn as_version<A: prost::Message, B: prost::Message + Default>(message: &A) -> B {
    B::decode(&*message.encode_to_vec())
        .expect("versions of a message differ in fields that they do not share")
}
