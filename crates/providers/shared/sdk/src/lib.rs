//! The traits that a provider implements, and the helpers that providers share. A provider crate builds on this crate and
//! on `types`, and does not depend on `model`.
//!
//! There are four extension points. A [`target::TargetKind`] describes a system whose logins Revolve rotates, and
//! builds a [`Provider`] for it. A [`store::StoreKind`] describes a system from which applications read secrets. A
//! [`notify::NotifierKind`] sends notifications. A [`key_wrapper::KeyWrapperKind`] encrypts the root key. The
//! [`KindRegistry`] lists the kinds that a binary was built with, and a [`KindSource`] adds those that recipes describe.

pub mod access_report;
pub mod adoption;
pub mod certificate;
pub mod clients;
pub mod connection_string;
mod expiring_list;
pub mod fault;
pub mod findable;
pub mod key_ring;
mod keys;
mod kinds;
mod node;
pub mod params;
mod partial;
pub mod preflight;
pub mod provider;
pub mod rights;
pub mod secret;
pub mod secret_document;
mod transport;
mod url_error;
pub mod values;

pub use expiring_list::ExpiringList;
pub use fault::{Effect, Fault, FaultCause};
pub use keys::{IssueRequest, IssuedKey, KeyInfo, KeyRules, UsernameChange, parse_timestamp};
pub use kinds::{
    bundle,
    docs::{KindDocs, Tested, TestedAgainst},
    key_wrapper, notify,
    registry::{
        FULL_BUILD_ADVICE, KindRegistry, KindSource, OmittedKinds, RecipeLoadError, RuntimeKinds,
        is_builtin_kind, is_omitted_kind, is_slim_build, load_recipes,
    },
    store, target,
    target::{Capabilities, TargetAddress, ValueOrigin},
};
pub use node::NodeSettings;
pub use partial::PartialRead;
pub use preflight::{IssueSeverity, PreflightIssue, Requirements};
pub use provider::{
    ClosedSessions, InstallRequest, LoginActivity, PlaceKind, Probe, Provider, RetireRequest, RightsByName,
    TEMPORARY_PREFIX, TargetPlace, TemporaryUser, Verification,
    optional::{AccountControl, Inspector, KeyIssuer, TemporaryUsers, Topology},
};
pub use rights::{KeyRights, RightsComparison};
pub use secret::{Login, Material, Password};
pub use text::shell;
pub use transport::{http, network, outbound, tls};
pub use types::rds_host;
