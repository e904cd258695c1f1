//! The fields that feature levels 2 and 3 appended to rows and commands of the positional format. This list is frozen.

use std::any::Any;

use serde::Serialize;

use crate::{
    access::token::{IssueToken, Token},
    cluster::node::Node,
    command::{BeginAttempt, IssueLease, RecordLoginChecks, RecordSecretRead, WaiveReceipt},
    feed::receipt::AcknowledgeEvents,
    finding::RecordedFinding,
    hooks::Task,
    ledger::{LedgerFact, LedgerStatement, LoginCheck},
    level::Level,
    process::{grant::Grant, rotation::Rotation},
    resource::{
        activity::IdentityActivity,
        consumer::{Consumer, PutConsumer},
        credential::{Credential, PutCredential, Version},
        identity::Identity,
        notification::{Notification, RecordNotificationDelivery},
        schedule::{PauseSchedule, PutSchedule, Schedule},
        sign_in::SignIn,
        target::Target,
        template::LeaseTemplate,
    },
    state::StateCounters,
};

fn encoded_len(field: &impl Serialize) -> usize {
    postcard::serialized_size(field).expect("the value that holds the field has been encoded")
}

/// The row at the end of a ledger statement. Only versions and grants matter, because they had fields appended.
fn row_of_statement(statement: &LedgerStatement) -> &dyn Any {
    if let LedgerFact::Version(version) = &statement.fact {
        version
    } else if let LedgerFact::Grant(grant) = &statement.fact {
        &**grant
    } else {
        &()
    }
}

macro_rules! appended {
    ($($type:ident { $($level:literal: $($($field:ident).+)+),+ })*) => {
        /// The level and the encoding of each appended field, in order.
        pub(crate) fn appended_fields(value: &dyn Any) -> Vec<(Level, Vec<u8>)> {
            let value = value.downcast_ref().map_or(value, row_of_statement);
            $(if let Some(value) = value.downcast_ref::<$type>() {
                return vec![$($((Level($level), crate::table::encode(&value.$($field).+))),+),+];
            })*
            Vec::new()
        }

        /// The length of those encodings. Every write of a row needs it, so it allocates nothing.
        pub(crate) fn appended_len(value: &dyn Any) -> usize {
            let value = value.downcast_ref().map_or(value, row_of_statement);
            $(if let Some(value) = value.downcast_ref::<$type>() {
                return 0 $($(+ encoded_len(&value.$($field).+))+)+;
            })*
            0
        }
    };
}

// Each entry reads `Type { level: fields, … }`.
appended! {
    AcknowledgeEvents { 2: instances }
    BeginAttempt { 3: measured }
    Consumer {
        2: instances instance_enforced channel needs_snapshot undelivered by_label silence waived_until received_after enforced_after,
        3: turns undelivered_since is_gone settings.environment settings.listen_only settings.gate
    }
    Credential { 2: unrotated, 3: owed settings.access_for settings.controls }
    Grant { 2: notes lease, 3: envelope may }
    Identity { 2: authentication autonomy, 3: hours keys_from declared_tasks }
    IdentityActivity { 3: read_by }
    IssueLease { 3: gate }
    IssueToken { 2: reason environments owners identity, 3: terms }
    LeaseTemplate { 3: may gates }
    LoginCheck { 3: stores }
    StateCounters { 2: leases findings }
    Node { 3: silent_since }
    Notification { 3: recurrences }
    PauseSchedule { 3: until }
    PutConsumer { 2: instances channel labels silence, 3: settings.environment settings.listen_only settings.gate }
    PutCredential { 2: unrotated, 3: settings.access_for settings.controls }
    PutSchedule { 2: settings.overlap_min, 3: settings.window settings.stagger settings.max_delay job_wait }
    RecordLoginChecks { 3: stores }
    RecordNotificationDelivery { 3: counted }
    RecordSecretRead { 2: reader, 3: address }
    RecordedFinding { 3: target identity }
    Rotation { 2: overlap_min held_until, 3: is_acknowledged used_by inherited job_wait_until }
    Schedule { 2: settings.overlap_min, 3: settings.window settings.stagger settings.max_delay paused_until deferral job_wait }
    SignIn { 3: client_secret flow }
    Target { 3: network }
    Task { 3: origin declaration }
    Token { 2: issued_by reason environments owners renewed identity, 3: terms }
    Version { 3: places }
    WaiveReceipt { 2: lasts }
}
