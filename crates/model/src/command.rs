//! The commands that change the state, with the numbers under which they are persisted.

pub use crate::actor::{actor_with_token, split_actor};
use crate::{
    Actor, State, access::scope::ChangeScope, access::token::Role, access::token::Token, apply::Apply, hooks,
    level::Level, outcome::CommandOutcome, stored, time::Time,
};

/// The version of the encoding that [`StampedCommand::encode`] writes.
const ENCODING_VERSION: u8 = 1;

/// A command with its timestamp and actor. The leader sets the timestamp, so that `apply` needs no clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StampedCommand {
    /// The leader's clock when it accepted the command.
    pub at: Time,
    pub actor: Actor,
    pub command: Command,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A newer build wrote it; skipping it would make replicas differ.
    #[error(
        "the log holds a command in encoding {0}, which is not known to this build: a newer one wrote it; upgrade this \
         node and start it again"
    )]
    UnknownVersion(u8),
    /// A newer build wrote it; skipping it would make replicas differ.
    #[error(
        "the log holds command {0}, which is not known to this build: a newer one wrote it; upgrade this node and start \
         it again"
    )]
    UnknownCommand(u16),
    /// Later log entries may use features that this build does not support.
    #[error(
        "the cluster has risen to feature level {0}, which is not known to this build: upgrade this node and start it again"
    )]
    UnknownLevel(Level),
    #[error("command bytes do not decode")]
    Damaged,
}

impl StampedCommand {
    /// The persisted form: version, number, time and actor, then the fields as the `stored` module encodes them.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let header = (ENCODING_VERSION, self.command.tag().to_le_bytes(), self.at, self.actor.encode());
        [crate::table::encode(&header), self.command.encode_body()].concat()
    }

    /// Decodes the output of [`StampedCommand::encode`].
    ///
    /// # Errors
    /// Fails on damaged bytes and on an unknown version or command number. The node must then stop, never skip it.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let [version, low, high, rest @ ..] = bytes else { return Err(DecodeError::Damaged) };
        if *version != ENCODING_VERSION {
            return Err(DecodeError::UnknownVersion(*version));
        }
        let ((at, actor), body): ((_, &str), _) =
            postcard::take_from_bytes(rest).map_err(|_| DecodeError::Damaged)?;
        let command = Command::decode_body(u16::from_le_bytes([*low, *high]), body)?;
        if let Command::RaiseLevel(RaiseLevel { to }) = command
            && to > Level::NEWEST
        {
            return Err(DecodeError::UnknownLevel(to));
        }
        Ok(Self { at, actor: actor.into(), command })
    }
}

macro_rules! commands {
    ($($tag:literal $action:tt $name:ident in $($module:ident)::+;)*) => {
        $(pub use crate::$($module)::+::$name;)*

        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Command { $($name($name),)* }

        impl Command {
            /// The number, the name and the first feature level of every command.
            #[cfg(test)]
            pub(crate) const TYPES: &[(u16, &str, Level)] = &[$(($tag, stringify!($name), <$name as Apply>::SINCE),)*];

            /// The persisted command number. Numbers are never reused.
            #[must_use]
            pub const fn tag(&self) -> u16 {
                match self { $(Self::$name(_) => $tag,)* }
            }

            /// The action as it is written in the audit log.
            #[must_use]
            #[allow(unused_parens, reason = "the actions of resources are expressions")]
            pub const fn action(&self) -> &'static str {
                match self { $(Self::$name(_) => $action,)* }
            }

            /// The lowest feature level at which this command, with its contents, may be proposed.
            #[must_use]
            pub fn level(&self) -> Level {
                match self { $(Self::$name(body) => Apply::level(body).max(stored::required_level(body)),)* }
            }

            pub(crate) fn object(&self) -> String {
                match self { $(Self::$name(body) => body.object(),)* }
            }

            pub(crate) fn detail(&self) -> String {
                match self { $(Self::$name(body) => body.detail(),)* }
            }

            pub(crate) fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
                match self { $(Self::$name(body) => body.scopes(state),)* }
            }

            pub(crate) fn context(&self, state: &State) -> String {
                match self { $(Self::$name(body) => body.context(state),)* }
            }

            pub(crate) fn is_audited(&self) -> bool {
                match self { $(Self::$name(body) => body.is_audited(),)* }
            }

            pub(crate) fn removes(&self) -> bool {
                fn of<C: Apply>(_: &C) -> bool {
                    C::REMOVES
                }
                match self { $(Self::$name(body) => of(body),)* }
            }

            pub(crate) fn changes_declaration(&self) -> bool {
                self.action().ends_with(".put")
                    || match self { $(Self::$name(_) => <$name as Apply>::CHANGES_DECLARATION,)* }
            }

            pub(crate) fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
                match self { $(Self::$name(body) => body.apply(state, actor),)* }
            }

            pub(crate) fn record_more(&self, state: &mut State, actor: &str, outcome: &CommandOutcome) {
                match self { $(Self::$name(body) => body.record_more(state, actor, outcome),)* }
            }

            pub(crate) fn encode_body(&self) -> Vec<u8> {
                match self { $(Self::$name(body) => stored::encode(body, <$name as Apply>::SINCE),)* }
            }

            #[deny(unreachable_patterns)]
            pub(crate) fn decode_body(tag: u16, body: &[u8]) -> Result<Self, DecodeError> {
                match tag {
                    $($tag => stored::decode(body, <$name as Apply>::SINCE).map(Self::$name),)*
                    unknown => return Err(DecodeError::UnknownCommand(unknown)),
                }
                .ok_or(DecodeError::Damaged)
            }
        }

        $(impl From<$name> for Command {
            fn from(body: $name) -> Self {
                Self::$name(body)
            }
        })*
    };
}

// Persisted number, audit action and type of each command of the core. The resources and the features add theirs.
// Never reuse a number; 80 is reserved.
crate::hooks::commands_with_features! {
    1 "clock.tick" Tick in engine;
    937 "clock.lead" RecordClockLead in engine;
    12 "schedule.pause" PauseSchedule in resource::schedule;
    13 "schedule.resume" ResumeSchedule in resource::schedule;
    14 "schedule.trigger" TriggerSchedule in process::rotation;
    20 "attempt.begin" BeginAttempt in process::attempt;
    21 "attempt.finish" FinishAttempt in process::attempt;
    750 "attempt.prepare" RecordPrepared in process::attempt;
    751 "attempt.finish" FinishSteps in engine;
    850 "attempt.batch" RecordAttempts in engine;
    800 "consumer.instance" ConnectInstance in feed::rollout::commands;
    801 "consumer.instance" ConfirmConnections in feed::rollout::commands;
    802 "consumer.turn" ReportInstanceState in feed::rollout::commands;
    803 "consumer.forget" ForgetInstances in feed::rollout::commands;
    809 "consumer.instance" ReportBlocker in feed::blocker;
    840 "consumer.lost-key" ReportLostKey in restore;
    22 "rotation.abort" AbortRotation in process::rotation;
    23 "rotation.retry" RetryRotation in process::rotation;
    24 "rotation.confirm" ConfirmStep in process::rotation;
    710 "rotation.reencrypted" ReportReencryption in process::rotation;
    30 "revocation.create" CreateRevocation in feed::event;
    31 "revocation.lift" LiftRevocation in feed::event;
    42 "feed.deliver" RecordDelivery in feed::receipt;
    43 "feed.acknowledge" AcknowledgeEvents in feed::receipt;
    44 "feed.waive" WaiveReceipt in feed::silence;
    45 "consumer.replay" ReplayConsumer in resource::consumer;
    46 "consumer.stream" ChangeStream in resource::signals;
    47 "consumer.turn" TakeTurn in feed::turn;
    48 "consumer.instance" ReportInstance in feed::instance;
    49 "consumer.leave" RemoveInstance in feed::instance;
    725 "consumer.delivery" ReportDelivery in feed::delivery;
    60 "token.issue" IssueToken in access::token;
    61 "token.revoke" RevokeToken in access::token;
    62 "token.renew" RenewToken in access::renewal;
    63 "token.recover" RecoverAdmin in access::token;
    610 "token.refresh" RefreshToken in access::renewal;
    70 "node.announce" AnnounceNode in cluster::node;
    71 "node.reachable" ReportReachable in cluster::node;
    90 "access.refused" RecordRefusals in access;
    91 "secret.read" RecordSecretRead in access;
    640 "secret.read-counts" RecordRepeatedReads in access;
    700 "store.scan" RecordStoreScan in access::store_scan;
    701 "store.test-login" RecordScanLogin in access::store_scan;
    92 "cluster.change" ChangeCluster in cluster::node;
    93 "debug.collect" RecordDebugCollection in cluster::node;
    110 "certificate.record" RecordCertificate in access::certificate;
    111 "certificate.revoke" RevokeCertificate in access::certificate;
    120 "node.admit" AdmitNode in cluster::membership;
    121 "node.remove" RemoveNode in cluster::membership;
    122 "join-token.create" CreateJoinToken in cluster::membership;
    123 "join-token.revoke" RevokeJoinToken in cluster::membership;
    130 (RecordRestore::ACTION) RecordRestore in restore;
    131 "cluster.restore.confirm" ConfirmRestore in restore;
    132 "cluster.snapshot.save" RecordBackupStarted in restore;
    133 "cluster.snapshot.taken" RecordBackupCompleted in restore;
    134 "cluster.restore.look" RecordLoginChecks in restore;
    940 "cluster.restore.lost-users" RecordLostUsers in restore;
    140 "key.add" AddDataKey in cluster::key;
    141 "key.reseal" ResealValues in cluster::key;
    142 "key.destroy" DestroyDataKey in cluster::key;
    143 "key.rewrap" RewrapDataKeys in cluster::key;
    144 "key.announce" AnnounceKeys in cluster::key;
    145 "key.finish" FinishRootKey in cluster::key;
    146 "key.signing" AddSigningKey in cluster::signing;
    147 "key.signing.rotate" RotateSigningKey in cluster::signing;
    620 "cluster.prune" PruneHistory in retention;
    650 "history.archive" RecordArchiveProgress in history;
    150 "cluster.level" RaiseLevel in engine;
    151 "credential.release" ReleaseCredential in resource::credential;
    152 "cluster.zones" SetZones in cluster::zones;
    162 "notification.tell" RecordNotificationDelivery in resource::notification;
    630 "notification.stream" RecordAuditDelivery in resource::notification;
    170 "resource.label" SetLabels in resource::labels;
    830 "resource.teams" SetTeams in resource::teams;
    171 "resource.update" IfGeneration in engine;
    720 "resource.update" IfUnchanged in engine;
    721 "resource.provenance" RecordProvenance in resource::provenance;
    722 "login.revived" RecordRevivedLogins in evidence;
    875 "login.revived" RecordRevivedUser in evidence;
    723 "access.expiry" RecordAccessExpiry in resource::access_expiry;
    820 "access.health" RecordHealth in resource::health;
    724 "history.backup" RecordBackupProgress in restore;
    540 "resource.source" RecordSources in resource::generation;
    210 "identity.lock" LockIdentity in revocation::lock;
    211 "identity.unlock" UnlockIdentity in revocation::lock;
    212 "identity.review" ReviewIdentity in resource::activity;
    213 "identity.risk" SetRisk in resource::activity;
    215 "job.start" StartJob in process::consumer_job;
    216 "job.renew" RenewJob in process::consumer_job;
    217 "job.end" EndJob in process::consumer_job;
    220 "finding.close" CloseFinding in finding;
    600 "finding.close-matching" CloseMatchingFindings in finding;
    221 "worker.enroll" EnrollWorker in access::worker;
    222 "worker.report" ReportWorkers in access::worker;
    235 "target.forget-old-servers" ForgetOldServers in resource::former_server;
}

pub use crate::{
    access::EdgeRefusal,
    cluster::{key::ResealedValue, membership::Invitation, node::ClusterChange},
    engine::AuthorizationBasis,
    feed::receipt::{ConsumerAck, Receipt},
    resource::credential::AdoptedSecret,
    restore::{LoginCheckResult, StoreCheckResult},
};

impl State {
    /// Says why the token's limits do not allow `command`. `roles` are the roles that may send it. The command itself
    /// refuses unknown resources.
    #[must_use]
    pub fn scope_violation(&self, token: &Token, roles: &[Role], command: &Command) -> Option<String> {
        if token.is_unlimited() || self.ends_own_grant(token, command) {
            return None;
        }
        self.find_violation(token, roles, &command.scopes(self))
    }

    /// A requester can always give up their access, even after their team has lost the target. An envelope is the
    /// access of its holders, and a lease that of its identity.
    fn ends_own_grant(&self, token: &Token, command: &Command) -> bool {
        let Command::EndGrant(end) = command else { return false };
        self.grants().get(&end.id).is_some_and(|grant| {
            grant.lease.is_none()
                && grant.envelope.is_none()
                && hooks::is_same_person(self, &grant.requester, &token.principal)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamped() -> StampedCommand {
        let command = RemoveIdentity { name: "orders".parse().unwrap() }.into();
        StampedCommand { at: Time(7), actor: "alice".into(), command }
    }

    #[test]
    fn the_persisted_form_is_fixed() {
        let bytes = stamped().encode();
        assert_eq!(bytes, b"\x01\x03\x00\x07\x05alice\x06orders");
        assert_eq!(StampedCommand::decode(&bytes), Ok(stamped()));
    }

    #[test]
    fn errors_name_the_unknown_version_or_command() {
        let mut bytes = stamped().encode();
        bytes[0] = 9;
        assert_eq!(StampedCommand::decode(&bytes), Err(DecodeError::UnknownVersion(9)));
        bytes[..3].copy_from_slice(&[1, 0xff, 0xff]);
        assert_eq!(StampedCommand::decode(&bytes), Err(DecodeError::UnknownCommand(0xffff)));
    }

    #[test]
    fn damaged_bytes_are_refused() {
        let bytes = stamped().encode();
        for length in 0..bytes.len() {
            assert!(StampedCommand::decode(&bytes[..length]).is_err());
        }
        assert_eq!(StampedCommand::decode(&[&bytes[..], b"x"].concat()), Err(DecodeError::Damaged));
    }
}
