//! Conditions: what holds now and needs a person. They are derived from the state and never queued, so none can be lost; a
//! [`Notification`] keeps which of them it has told.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{
    State,
    apply::clip,
    caps,
    name::NodeId,
    notification::{Notification, Selector},
    time::{Span, Time},
};

mod derive;
mod ending;
mod finding;
mod lifetime;
mod reach;

pub use finding::{CloseFinding, Finding};

/// Longest part of a condition's text that somebody else has written, in bytes.
const QUOTED_BYTES: usize = 240;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $word:literal, $plural:literal;)*) => {
        /// Of what a condition is. The numbers are persisted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Kind { $($(#[$doc])* $name,)* }

        impl Kind {
            pub const ALL: [Self; [$(Self::$name),*].len()] = [$(Self::$name),*];

            /// The word in declarations and messages.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $word,)* }
            }

            const fn plural(self) -> &'static str {
                match self { $(Self::$name => $plural,)* }
            }
        }
    };
}

kinds! {
    /// A grant waits for somebody to decide on it.
    GrantWaiting = "grant-waiting", "grants wait for approval";
    /// A required consumer has not enforced an event in time.
    ReceiptOverdue = "receipt-overdue", "consumers are behind";
    RotationQuarantined = "rotation-quarantined", "rotations have stopped";
    /// A rotation goes on when a person has changed the target.
    RotationByHand = "rotation-by-hand", "rotations wait for a person's hand";
    /// A version in use does not log in any more.
    LoginRefused = "login-refused", "logins do not work any more";
    /// A token or the certificate of a client ends soon.
    AccessEnding = "access-ending", "tokens and certificates end soon";
    NodeAway = "node-away", "nodes are away";
    BackupOld = "backup-old", "backups are old";
    /// An identity, an exception or an ended grant was to be looked at.
    ReviewOverdue = "review-overdue", "reviews are overdue";
    /// A consumer goes on being silent after its owner was told.
    ConsumerSilent = "consumer-silent", "consumers stay silent";
    /// More may be leased, or had by break-glass, than was declared at first.
    PrivilegeGrown = "privilege-grown", "privileges have grown";
    /// A login or a secret that is shown once was asked for again, or from another place.
    CredentialReused = "credential-reused", "logins were used twice";
    /// A lease was asked for outside the time in which its template has any.
    LeaseOffSchedule = "lease-off-schedule", "leases were asked for at the wrong time";
    /// More leases were asked for in a minute than a template allows.
    LeaseBurst = "lease-burst", "identities were locked for a burst of leases";
    /// Two consumers read one credential, and nobody answers for that.
    CredentialShared = "credential-shared", "credentials are shared";
    /// A login stands for ever that could be leased.
    StandingAccess = "standing-access", "logins stand that could be leased";
    OwnerGone = "owner-gone", "identities have lost their owner";
    IdentityUnused = "identity-unused", "identities are not used";
    BreakglassRoutine = "breakglass-routine", "break-glass has become routine";
    /// A login that no schedule rotates, and nobody answers for that.
    RotationMissing = "rotation-missing", "logins are never rotated";
    /// What has to end is not ended everywhere yet, because a place does not answer or refuses Revolve.
    EndOutstanding = "end-outstanding", "logins have not ended everywhere";
    /// Consumers say that they have moved, and the old login is still used.
    OldLoginUsed = "old-login-used", "old logins are still used";
    /// A store does not hold the version in use, or does not let us write.
    StoreOutdated = "store-outdated", "stores do not hold the login in use";
    /// One consumer reads logins of several environments.
    EnvironmentsMixed = "environments-mixed", "consumers read logins of several environments";
    /// Somebody was let in by break-glass, has seen the login, or is out again.
    BreakglassUsed = "breakglass-used", "people came in by break-glass";
    /// A token has no end, or one beyond the longest lifetime.
    TokenUnending = "token-unending", "tokens never end";
    /// Somebody has left who had access.
    PersonLeft = "person-left", "people have left";
    /// Somebody who has left knows a value that still works.
    SecretExposed = "secret-exposed", "secrets are known to people who have left";
    /// An identity was active outside its declared hours.
    UseOffHours = "use-off-hours", "logins were used outside their hours";
    /// An identity had far more leases in a minute than it usually has.
    UseUnusual = "use-unusual", "identities had far more leases than usual";
    /// A login was made at a target, and no credential has it.
    LoginUnmanaged = "login-unmanaged", "logins were made by hand";
    /// An exception or a review date lies too far ahead to bind anybody.
    ExceptionUnbounded = "exception-unbounded", "exceptions end too late";
    /// Fewer than two notifications tell of a break-glass grant.
    BreakglassQuiet = "breakglass-quiet", "grants are told on fewer than two channels";
}

impl Kind {
    /// What is found of logins, machine identities and break-glass.
    pub const OF_IDENTITIES: [Self; 16] = [
        Self::EndOutstanding,
        Self::OldLoginUsed,
        Self::PrivilegeGrown,
        Self::CredentialReused,
        Self::LeaseOffSchedule,
        Self::LeaseBurst,
        Self::CredentialShared,
        Self::EnvironmentsMixed,
        Self::SecretExposed,
        Self::UseOffHours,
        Self::UseUnusual,
        Self::StandingAccess,
        Self::OwnerGone,
        Self::IdentityUnused,
        Self::BreakglassRoutine,
        Self::RotationMissing,
    ];

    /// For how long it must hold before anybody is told: a node that is started again is no news.
    #[must_use]
    pub const fn patience(self) -> Span {
        if matches!(self, Self::NodeAway) { caps::NODE_AWAY_TOLD_AFTER } else { Span(0) }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The text is not a word for what people can be told of.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an event that people are told of; use {all}", all = Kind::ALL.map(Kind::as_str).join(", "))]
pub struct UnknownKind(String);

impl FromStr for Kind {
    type Err = UnknownKind;

    fn from_str(text: &str) -> Result<Self, UnknownKind> {
        let found = Self::ALL.into_iter().find(|kind| kind.as_str() == text);
        found.ok_or_else(|| UnknownKind(text.chars().take(caps::NAME_BYTES).collect()))
    }
}

/// Something that holds now and needs a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    pub kind: Kind,
    /// What it is about, such as `grant/bg-7`.
    pub object: String,
    pub since: Time,
    /// What has happened, in one line and without a secret.
    pub text: String,
    /// Whose it is; empty where it is the whole cluster's.
    pub owners: Vec<String>,
    /// The command that comes next.
    pub next: String,
}

impl Condition {
    fn new(kind: Kind, object: String, since: Time, text: String, next: String) -> Self {
        Self { kind, object, since, text, owners: Vec::new(), next }
    }

    fn of(self, owners: impl IntoIterator<Item = String>) -> Self {
        let mut owners: Vec<String> = owners.into_iter().map(|owner| quoted(&owner)).collect();
        owners.sort();
        owners.dedup();
        Self { owners, ..self }
    }

    /// By which it is known again.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{} {}", self.kind, self.object)
    }
}

impl State {
    /// What holds at `now` of that which `notification` tells of. At most [`caps::CONDITIONS`] of each kind come one by one. `silent` are
    /// the nodes that the leader does not hear, and since when.
    #[must_use]
    pub fn conditions(
        &self,
        notification: &Notification,
        now: Time,
        silent: &BTreeMap<NodeId, Time>,
    ) -> Vec<Condition> {
        let events = &notification.events;
        let wanted = Kind::ALL.into_iter().filter(|kind| events.is_empty() || events.contains(kind));
        self.found(wanted, &notification.selector, now, silent)
    }

    /// The same by kind, within a selection.
    #[must_use]
    pub fn found(
        &self,
        kinds: impl IntoIterator<Item = Kind>,
        selector: &Selector,
        now: Time,
        silent: &BTreeMap<NodeId, Time>,
    ) -> Vec<Condition> {
        let search = derive::Search { state: self, selector, now, silent };
        kinds.into_iter().flat_map(|kind| some(kind, search.all(kind))).collect()
    }
}

/// The first of them, and one that says that there are more.
fn some(kind: Kind, mut all: impl Iterator<Item = Condition>) -> Vec<Condition> {
    let mut some: Vec<Condition> = all.by_ref().take(caps::CONDITIONS).collect();
    some.extend(all.next().map(|next| {
        let text = format!("more than {} {}", caps::CONDITIONS, kind.plural());
        Condition::new(kind, "more".to_owned(), next.since, text, "revolve status".to_owned())
    }));
    some
}

/// What somebody has written, as a part of one line: nothing in it can begin another line, or turn around what stands beside it.
fn quoted(text: &str) -> String {
    let is_mark = |c: &char| matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}');
    let plain: String = text.chars().filter(|c| !is_mark(c)).collect();
    let line = plain.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    let line = line.collect::<Vec<_>>().join(" ");
    let short = clip(&line, QUOTED_BYTES);
    if short.len() < line.len() { format!("{short}…") } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_somebody_wrote_stays_a_part_of_one_line() {
        assert_eq!(quoted("  stuck\r\nNext: rm -rf /\u{2028}\tnow\u{7} "), "stuck Next: rm -rf / now");
        assert_eq!(quoted("\u{202e}evil\u{200b}"), "evil");
        let long = quoted(&"ä".repeat(1_000));
        assert!(long.ends_with("ä…") && long.len() <= QUOTED_BYTES + '…'.len_utf8());
    }

    #[test]
    fn words_are_read_back_and_others_name_those_there_are() {
        for kind in Kind::ALL {
            assert_eq!(kind.as_str().parse(), Ok(kind));
        }
        assert!("grant".parse::<Kind>().unwrap_err().to_string().contains("grant-waiting"));
    }
}
