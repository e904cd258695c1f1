//! Resource kinds. Each kind has a file with its row type, commands and validation, and a line in `kinds!` below.

pub mod access_expiry;
pub mod activity;
mod changes;
pub mod consumer;
pub mod credential;
mod exception;
pub mod former_server;
pub mod freeze;
pub mod generation;
pub mod health;
pub mod identity;

pub mod key_loss;
pub mod key_ring;
pub mod labels;
pub mod notification;
mod own_login;
pub mod permissions;
pub mod policy;
pub mod provenance;
pub(crate) mod replay;
pub mod schedule;
pub mod sign_in;
pub mod signals;
pub mod store;
pub mod target;
pub mod teams;
pub mod template;
mod version;

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::scope::ChangeScope,
    apply::Apply,
    table::{Row, group::owned_tables},
};

/// Defines `ResourceKind` and the macros that add each kind to the lists of tables and commands.
/// `$d` is a literal dollar sign, which the inner macros need.
macro_rules! kinds {
    ($d:tt $($kind:ident $noun:literal, $table:ident: $module:ident::$row:ident,
        $put_tag:literal $put:ident, $remove_tag:literal $remove:ident;)*) => {
        /// Variants are stored by position, so their order must not change.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum ResourceKind { $($kind,)* }

        impl ResourceKind {
            pub const ALL: [Self; [$($noun),*].len()] = [$(Self::$kind),*];

            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$kind => $noun,)* }
            }

            pub(crate) fn named(noun: &str) -> Option<Self> {
                Self::ALL.into_iter().find(|kind| kind.as_str() == noun)
            }
        }

        $(const _: () = assert!($module::$row::IN_LEDGER, "a restore would bring removed resources back");)*

        impl State {
            /// Returns the names of the resources of this kind that the last command removed.
            pub(crate) fn take_removals(&mut self, kind: ResourceKind) -> Vec<String> {
                match kind {$(ResourceKind::$kind => {
                    let written = self.resource.$table.take_previous_rows().into_iter();
                    let removed = written.filter(|(name, old)| old.is_some() && !self.$table().contains(name));
                    removed.map(|(name, _)| name.to_string()).collect()
                })*}
            }

            /// Every resource, as `kind/name`.
            pub(crate) fn resource_ids(&self) -> Vec<String> {
                std::iter::empty()$(.chain(self.$table().keys().map(|name| format!("{}/{name}", $noun))))*.collect()
            }

            pub(crate) fn remove_row(&mut self, kind: ResourceKind, name: &str) {
                match kind {
                    $(ResourceKind::$kind => if let Ok(name) = name.parse() { self.resource.$table.remove(&name); },)*
                }
            }
        }

        macro_rules! tables_with_resources {
            ($d($d others:tt)*) => { owned_tables! { (resource): $(pub $table: $module::$row;)* $d($d others)* } };
        }
        macro_rules! commands_with_resources {
            ($d($d others:tt)*) => { commands! { $d($d others)* $(
                $put_tag (concat!($noun, ".put")) $put in resource::$module;
                $remove_tag (concat!($noun, ".remove")) $remove in resource::$module;
            )* } };
        }
        pub(crate) use commands_with_resources;
    };
}

// Columns: kind and noun, table and row type, then the persisted tags and types of the put and remove
// commands.
kinds! { $
    Identity "identity", identities: identity::Identity, 2 PutIdentity, 3 RemoveIdentity;
    Target "target", targets: target::Target, 4 PutTarget, 5 RemoveTarget;
    Store "store", stores: store::Store, 6 PutStore, 7 RemoveStore;
    Credential "credential", credentials: credential::Credential, 8 PutCredential, 9 RemoveCredential;
    Schedule "schedule", schedules: schedule::Schedule, 10 PutSchedule, 11 RemoveSchedule;
    Consumer "consumer", consumers: consumer::Consumer, 40 PutConsumer, 41 RemoveConsumer;
    Notification "notification", notifications: notification::Notification, 160 PutNotification, 161 RemoveNotification;
    Template "template", templates: template::LeaseTemplate, 180 PutLeaseTemplate, 181 RemoveLeaseTemplate;
    Policy "policy", policies: policy::Policy, 190 PutPolicy, 191 RemovePolicy;
    SignIn "sign-in", sign_ins: sign_in::SignIn, 192 PutSignIn, 193 RemoveSignIn;
    Freeze "freeze", freezes: freeze::Freeze, 208 PutFreeze, 209 RemoveFreeze;
}

tables_with_resources! {
    /// Keyed by credential and version number.
    pub versions: credential::Version;
    pub(crate) labels: labels::ResourceLabels;
    /// By `kind/name`.
    pub teams: teams::ResourceTeams;
    /// The activity of each identity: last use, risk level, last review and readers.
    pub identity_activities: activity::IdentityActivity;
    /// Keyed by notification and the key of the finding.
    pub(crate) sent_findings: notification::SentFinding;
    pub(crate) audit_stream_positions: notification::AuditStreamProgress;
    pub(crate) readers: consumer::CredentialReaders;
    /// By `kind/name`.
    pub(crate) generations: generation::Generation;
    pub(crate) former_servers: former_server::FormerServers;
    pub(crate) access_expiries: access_expiry::AccessExpiry;
    pub health_records: health::SystemHealth;
    /// By `kind/name`.
    pub provenances: provenance::Provenance;
    /// By `kind/name`.
    pub reservations: provenance::Reservation;
}

impl State {
    /// Returns the access scopes of a resource such as `credential/orders-db`, or `None` if it does not exist.
    pub(crate) fn resource_scopes(&self, resource: &str) -> Option<Vec<ChangeScope<'_>>> {
        let (kind, name) = resource.split_once('/')?;
        match ResourceKind::named(kind)? {
            ResourceKind::Identity => self
                .identities()
                .get(&name.parse().ok()?)
                .map(|identity| vec![ChangeScope::Identity(&identity.name)]),
            ResourceKind::Target => {
                self.targets().get(&name.parse().ok()?).map(|_| vec![ChangeScope::Shared("a target")])
            }
            ResourceKind::Store => {
                self.stores().get(&name.parse().ok()?).map(|_| vec![ChangeScope::Shared("a store")])
            }
            ResourceKind::Credential => self
                .credentials()
                .get(&name.parse().ok()?)
                .map(|credential| vec![ChangeScope::Credential(&credential.name)]),
            ResourceKind::Schedule => self
                .schedules()
                .get(&name.parse().ok()?)
                .map(|schedule| vec![ChangeScope::Credential(&schedule.credential)]),
            ResourceKind::Consumer => {
                let consumer = self.consumers().get(&name.parse().ok()?)?;
                Some(self.scopes_of_consumer(&consumer.name))
            }
            ResourceKind::Notification => self
                .notifications()
                .get(&name.parse().ok()?)
                .map(|_| vec![ChangeScope::Shared("a notification")]),
            ResourceKind::Policy => {
                self.policies().get(&name.parse().ok()?).map(|_| vec![ChangeScope::Shared("a policy")])
            }
            ResourceKind::SignIn => self
                .sign_ins()
                .get(&name.parse().ok()?)
                .map(|_| vec![ChangeScope::Shared("a way to sign in")]),
            ResourceKind::Freeze => {
                self.freezes().get(&name.parse().ok()?).map(|freeze| self.scopes_of_freeze(&freeze.name))
            }
            ResourceKind::Template => {
                self.templates().get(&name.parse().ok()?).map(|template| Apply::scopes(template, self))
            }
        }
    }
}
