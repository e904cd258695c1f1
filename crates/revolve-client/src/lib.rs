//! The Rust client of Revolve. A [`Client`] makes calls, a [`Subscriber`] follows the revocation feed and resumes where
//! it stopped, and a [`RevocationSet`] checks locally which versions are revoked. The client refuses to send a token in
//! plain text over a network, and never skips a gap in the feed.
//!
//! ```no_run
//! # async fn follow() -> Result<(), revolve_client::Error> {
//! use revolve_client::{Client, Options, ReceiptStage, RevocationSet, SubscribeOptions, Update};
//!
//! let options = Options::new(["http://127.0.0.1:7800"]).token("rvlt_…".into());
//! let client = Client::connect(options)?;
//! // Each replica needs its own name, or it would acknowledge for the others.
//! let mut feed = client.subscribe_as("orders-0", SubscribeOptions::default());
//! let mut revoked = RevocationSet::new();
//! loop {
//!     let update = feed.next().await?;
//!     revoked.observe(&update);
//!     if let Update::Event(event) = &update {
//!         // Enforce it, then acknowledge.
//!         feed.acknowledge(ReceiptStage::Enforced, [event.revision..=event.revision]).await?;
//!     }
//! }
//! # }
//! ```

#![warn(missing_docs)]

mod admin;
mod approval;
mod certificate;
mod connection;
mod delivery;
mod error;
mod gate;
mod health;
mod key_ring;
mod list;
mod login;
mod options;
mod records;
mod released;
mod revocation_set;
mod rpc;
mod subscriber;
mod transport;
mod worker;

pub use api::v1::ReceiptStage;
pub use connection::Client;
pub use delivery::DeliveryChecks;
pub use error::{CertificateProblem, Error, Refused};
pub use health::Probe;
pub use key_ring::KeyRing;
pub use login::WorkloadLogin;
pub use options::{ClientCertificate, Options, OptionsError};
pub use revocation_set::{RevocationSet, Standing};
pub use subscriber::{Progress, SubscribeOptions, Subscriber, Update};

/// The messages of the protocol, with every kind of resource. They may gain fields, so construct them with
/// `..Default::default()`.
pub mod proto {
    pub use api::v1::*;
}

/// Messages with a frozen set of fields, kept for compatibility.
#[doc(hidden)]
pub mod v1 {
    // Only the messages from `released` are frozen. They shadow the current ones of the same name in `v1::*`.
    pub use api::{
        released::{
            ApplyRequest, ApplyResponse, ConfirmRestoreRequest, GetResourceResponse, IssueTokenRequest,
            ListCertificatesRequest, ListFindingsRequest, ListGrantsRequest, ListResourcesResponse,
            ListRevocationsRequest, ListRotationsRequest, ListTokensRequest, PauseScheduleRequest,
            PreviewScheduleRequest, RequestGrantRequest, Resource, ResourceChange, WaiveReceiptRequest,
            resource,
        },
        v1::*,
    };
}
