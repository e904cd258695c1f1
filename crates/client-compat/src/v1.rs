//! Resources with exactly the fields of 0.1.0, and the messages that contain them. Existing programs name every field,
//! so no field may be added.

use std::{collections::BTreeMap, fmt};

use revolve_client::proto;
pub use revolve_client::v1::*;

use crate::convert;

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Identity {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub owner: String,
    #[prost(string, tag = "3")]
    pub purpose: String,
    #[prost(string, tag = "4")]
    pub workload: String,
    #[prost(string, tag = "5")]
    pub environment: String,
    #[prost(uint64, tag = "6")]
    pub review_by_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub struct Target {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub provider: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub params: BTreeMap<String, String>,
    #[prost(string, tag = "4")]
    pub admin_password: String,
    #[prost(message, optional, tag = "5")]
    pub secrets: Option<SecretPolicy>,
    #[prost(string, repeated, tag = "6")]
    pub break_glass_roles: Vec<String>,
    #[prost(bool, tag = "7")]
    pub has_admin_password: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub struct Store {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub kind: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub params: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "4")]
    pub access: BTreeMap<String, String>,
    #[prost(bool, tag = "5")]
    pub has_access: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub struct Credential {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub identity: String,
    #[prost(string, tag = "3")]
    pub target: String,
    #[prost(string, tag = "4")]
    pub strategy: String,
    #[prost(string, repeated, tag = "5")]
    pub usernames: Vec<String>,
    #[prost(message, repeated, tag = "6")]
    pub stores: Vec<Placement>,
    #[prost(string, repeated, tag = "7")]
    pub workloads: Vec<String>,
    #[prost(message, optional, tag = "8")]
    pub shared: Option<SharedException>,
    #[prost(string, tag = "9")]
    pub adopt_password: String,
    #[prost(uint32, tag = "10")]
    pub current_version: u32,
    #[prost(message, repeated, tag = "11")]
    pub versions: Vec<Version>,
    #[prost(string, tag = "12")]
    pub rotation: String,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct SecretPolicy {
    #[prost(uint32, tag = "1")]
    pub length: u32,
    #[prost(string, tag = "2")]
    pub alphabet: String,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Placement {
    #[prost(string, tag = "1")]
    pub store: String,
    #[prost(string, tag = "2")]
    pub path: String,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Schedule {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub credential: String,
    #[prost(message, optional, tag = "3")]
    pub timing: Option<Timing>,
    #[prost(uint64, tag = "4")]
    pub jitter_ms: u64,
    #[prost(string, tag = "5")]
    pub misfire: String,
    #[prost(message, optional, tag = "6")]
    pub policy: Option<RotationPolicy>,
    #[prost(string, tag = "7")]
    pub paused_reason: String,
    #[prost(bool, tag = "8")]
    pub paused: bool,
    #[prost(uint64, tag = "9")]
    pub next_ms: u64,
    #[prost(uint64, tag = "10")]
    pub last_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct RotationPolicy {
    #[prost(uint64, tag = "1")]
    pub overlap_max_ms: u64,
    #[prost(string, tag = "2")]
    pub on_overlap_end: String,
    #[prost(uint64, tag = "3")]
    pub ack_within_ms: u64,
    #[prost(uint32, tag = "4")]
    pub max_attempts: u32,
    #[prost(uint64, tag = "5")]
    pub step_timeout_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Consumer {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub owner: String,
    #[prost(message, optional, tag = "3")]
    pub subscription: Option<Subscription>,
    #[prost(bool, tag = "4")]
    pub required: bool,
    #[prost(uint64, tag = "5")]
    pub since_revision: u64,
    #[prost(uint64, tag = "6")]
    pub delivered_up_to: u64,
    #[prost(uint64, tag = "7")]
    pub received_up_to: u64,
    #[prost(uint64, tag = "8")]
    pub enforced_up_to: u64,
    #[prost(uint64, tag = "9")]
    pub outstanding: u64,
    #[prost(uint64, tag = "10")]
    pub oldest_outstanding_ms: u64,
    #[prost(uint64, tag = "11")]
    pub last_answer_ms: u64,
    #[prost(uint64, tag = "20")]
    pub overdue: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Subscription {
    #[prost(bool, tag = "1")]
    pub all: bool,
    #[prost(string, repeated, tag = "2")]
    pub credentials: Vec<String>,
    #[prost(string, repeated, tag = "3")]
    pub targets: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Timing {
    #[prost(uint64, tag = "1")]
    pub every_ms: u64,
    #[prost(uint64, tag = "2")]
    pub phase_ms: u64,
    #[prost(string, tag = "3")]
    pub cron: String,
    #[prost(string, tag = "4")]
    pub time_zone: String,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct PreviewScheduleRequest {
    #[prost(message, optional, tag = "1")]
    pub timing: Option<Timing>,
    #[prost(uint32, tag = "2")]
    pub count: u32,
    #[prost(uint64, tag = "3")]
    pub after_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ApplyRequest {
    #[prost(message, repeated, tag = "1")]
    pub resources: Vec<Resource>,
    #[prost(bool, tag = "2")]
    pub dry_run: bool,
    #[prost(bool, tag = "3")]
    pub brief: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ApplyResponse {
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<ResourceChange>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ResourceChange {
    #[prost(enumeration = "ResourceKind", tag = "1")]
    pub kind: i32,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(enumeration = "ChangeAction", tag = "3")]
    pub action: i32,
    #[prost(message, optional, tag = "4")]
    pub before: Option<Resource>,
    #[prost(message, optional, tag = "5")]
    pub after: Option<Resource>,
    #[prost(message, repeated, tag = "6")]
    pub next: Vec<FireTime>,
    #[prost(bool, tag = "7")]
    pub secret_changed: bool,
    #[prost(string, repeated, tag = "8")]
    pub notes: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct GetResourceResponse {
    #[prost(message, optional, tag = "1")]
    pub resource: Option<Resource>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ListResourcesResponse {
    #[prost(message, repeated, tag = "1")]
    pub resources: Vec<Resource>,
    #[prost(string, tag = "2")]
    pub next_page_token: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct GetStatusResponse {
    #[prost(uint64, tag = "1")]
    pub leader: u64,
    #[prost(uint32, tag = "2")]
    pub voters: u32,
    #[prost(uint32, tag = "3")]
    pub reachable: u32,
    #[prost(uint64, tag = "4")]
    pub revision: u64,
    #[prost(string, repeated, tag = "5")]
    pub overdue_schedules: Vec<String>,
    #[prost(message, repeated, tag = "6")]
    pub failing: Vec<Rotation>,
    #[prost(message, repeated, tag = "7")]
    pub quarantined: Vec<Rotation>,
    #[prost(message, repeated, tag = "8")]
    pub unacknowledged: Vec<Consumer>,
    #[prost(message, repeated, tag = "9")]
    pub live_grants: Vec<Grant>,
    #[prost(message, repeated, tag = "10")]
    pub awaiting_review: Vec<Grant>,
    #[prost(string, repeated, tag = "11")]
    pub overdue_reviews: Vec<String>,
    #[prost(uint64, tag = "12")]
    pub now_ms: u64,
    #[prost(uint32, tag = "13")]
    pub identities: u32,
    #[prost(uint32, tag = "14")]
    pub credentials: u32,
    #[prost(uint32, tag = "15")]
    pub schedules: u32,
    #[prost(uint32, tag = "16")]
    pub open_rotations: u32,
    #[prost(message, optional, tag = "30")]
    pub observing: Option<Restoration>,
    #[prost(string, repeated, tag = "31")]
    pub lost_secrets: Vec<String>,
    #[prost(string, repeated, tag = "32")]
    pub refused_logins: Vec<String>,
    #[prost(message, repeated, tag = "33")]
    pub by_hand: Vec<Rotation>,
    #[prost(string, repeated, tag = "34")]
    pub failing_notifications: Vec<String>,
    #[prost(message, repeated, tag = "35")]
    pub waiting_grants: Vec<Grant>,
    #[prost(message, repeated, tag = "36")]
    pub findings: Vec<Finding>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Resource {
    #[prost(oneof = "resource::Kind", tags = "1, 2, 3, 4, 5, 6")]
    pub kind: Option<resource::Kind>,
}

macro_rules! kinds {
    ($($kind:ident = $tag:tt),*) => {
        pub mod resource {
            #[derive(Clone, PartialEq, prost::Oneof)]
            pub enum Kind { $(#[prost(message, tag = $tag)] $kind(super::$kind),)* }
        }

        $(impl From<$kind> for Resource {
            fn from(message: $kind) -> Self {
                Self { kind: Some(resource::Kind::$kind(message)) }
            }
        })*
    };
}

kinds!(Identity = "1", Target = "2", Store = "3", Credential = "4", Schedule = "5", Consumer = "6");

// Delegates to the current messages, whose `Debug` redacts secrets.
impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        convert::<proto::Target>(self).fmt(f)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        convert::<proto::Store>(self).fmt(f)
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        convert::<proto::Credential>(self).fmt(f)
    }
}
