//! The fixed passwords that gates accept in place of a credential. The cluster stores only their fingerprints.
//!
//! - Only a revocation for compromise invalidates a password, and it does so at every listener that uses the same one.
//!   A revocation of one version spares a password that is known to be a different value.
//! - Neither a later report nor declaring the gate again makes an invalidated password valid. It counts as refused once
//!   the gate reports that it refuses the password or no longer has it.
//! - A new password is unverified if the cluster does not know whether the listener had it during such a revocation. It
//!   stays accepted and raises a finding. A gate that has not reported by the time of the revocation raises one too.
//! - A complete report covers all listeners. A gate on standard input (`revolve gate --stdio`) reports only the one that
//!   it runs, and is authoritative for that one only until a complete report arrives.
//! - Above `MAX_PASSWORDS_PER_GATE`, the oldest passwords that the gate no longer reports are dropped.

mod findings;
mod retention;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::Apply,
    caps,
    features::leaks::fingerprint::LeakSubject,
    feed::event::{CreateRevocation, EventSubject, ReasonCode, Revocation, RevocationSubject},
    finding::Kind,
    level::Level,
    name::{ConsumerName, CredentialName, RevocationId},
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    process::attempt::PlaceStatus,
    resource::{consumer::Consumer, credential::Version},
    sealed::Fingerprint,
    stored,
    table::Row,
    time::Time,
};

/// The maximum number of passwords stored per gate, including replaced ones.
const MAX_PASSWORDS_PER_GATE: usize = 2 * caps::MAX_LIST_ENTRIES;

/// A slow hash of a fixed password. The hash is the same at every gate.
pub type PasswordFingerprint = [u8; 16];

/// The fixed passwords that a gate has reported, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatePasswords {
    /// When a complete report last changed this row. `None` while only gates on standard input have reported.
    pub reported: Option<Time>,
    pub passwords: Vec<FixedPassword>,
}

impl Row for GatePasswords {
    type Key = ConsumerName;
    const TAG: u8 = 161;
    const SINCE: Level = Level::FOURTH;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FixedPassword {
    pub listener: String,
    pub credential: CredentialName,
    pub fingerprint: PasswordFingerprint,
    pub status: PasswordStatus,
    /// The keyed fingerprint by which a leaked value is found. Gates of 0.4 report none.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub lookup: Option<Fingerprint>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PasswordStatus {
    Accepted,
    /// Accepted, but the cluster does not know which password the listener had at the time of this revocation.
    Unverified(RevocationId),
    Ended {
        by: RevocationId,
        /// When the gate confirmed that it does not accept the password.
        refused: Option<Time>,
        /// The listener now has a different password, or was removed.
        is_replaced: bool,
    },
}

/// Records the fixed passwords of a running gate, and which of them it refuses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportPasswords {
    pub gate: ConsumerName,
    pub passwords: Vec<ReportedPassword>,
    /// False for a gate on standard input, which runs only one listener of its configuration.
    pub is_complete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedPassword {
    pub listener: String,
    pub credential: CredentialName,
    pub fingerprint: PasswordFingerprint,
    pub is_refused: bool,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub lookup: Option<Fingerprint>,
}

/// The status of one listener, or of a whole gate, after a revocation for compromise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PasswordEvidence<'a> {
    pub gate: &'a ConsumerName,
    /// None for a gate that has not reported its listeners.
    pub listener: Option<&'a str>,
    pub status: PlaceStatus,
    pub refused_at: Option<Time>,
    /// Advice on what to do next. May be empty.
    pub note: &'static str,
}

impl Apply for ReportPasswords {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("consumer/{}", self.gate)
    }

    fn detail(&self) -> String {
        let describe = |password: &ReportedPassword| {
            format!(
                "listener {} {} its password",
                password.listener,
                if password.is_refused { "refuses" } else { "accepts" }
            )
        };
        let descriptions: Vec<String> = self.passwords.iter().map(describe).collect();
        if descriptions.is_empty() { "no fixed password".to_owned() } else { descriptions.join("; ") }
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        state.check_gate(&self.gate)?;
        if !self.changes_state(state) {
            return Ok(CommandEffect::Unchanged);
        }
        let before = state.gate_passwords().get(&self.gate).cloned().unwrap_or_default();
        let passwords = self.merged_passwords(state);
        for new in passwords.iter().filter(|password| !before.passwords.contains(password)) {
            if let PasswordStatus::Unverified(id) = new.status {
                let text = note!(FixedPasswordUnverified, new.listener, self.gate, id);
                state.raise_open_gate_finding(&self.gate, &format!("listener/{}", new.listener), text);
            }
        }
        if self.is_complete {
            // The finding that the gate has not reported is replaced by the findings about its listeners.
            state.close_finding(Kind::EndOutstanding, &format!("consumer/{}/passwords", self.gate));
        }
        let reported = if self.is_complete { Some(state.now()) } else { before.reported };
        state.features.gates.gate_passwords.put(self.gate.clone(), GatePasswords { reported, passwords });
        Ok(CommandEffect::Changed)
    }
}

impl ReportPasswords {
    /// Whether applying the report would change the state.
    #[must_use]
    pub fn changes_state(&self, state: &State) -> bool {
        state.gate_passwords().get(&self.gate).is_none_or(|row| {
            let is_first_complete_report = self.is_complete && row.reported.is_none();
            is_first_complete_report || row.passwords != self.merged_passwords(state)
        })
    }

    /// The listeners that must refuse their passwords, each with the revocation that invalidated the password.
    #[must_use]
    pub fn revoked_listeners(&self, state: &State) -> Vec<(&str, RevocationId)> {
        let merged = self.merged_passwords(state);
        let ended_by =
            |reported| merged.iter().find(|password| password.matches_report(reported))?.status.ended_by();
        self.passwords
            .iter()
            .filter_map(|reported| Some((reported.listener.as_str(), ended_by(reported)?)))
            .collect()
    }

    /// The gate's passwords after this report. A status changes in only one direction, so that instances with
    /// different configurations do not undo each other's reports.
    fn merged_passwords(&self, state: &State) -> Vec<FixedPassword> {
        let GatePasswords { reported: last_complete, passwords: mut merged } =
            state.gate_passwords().get(&self.gate).cloned().unwrap_or_default();
        for reported in &self.passwords {
            if let Some(known) = merged.iter_mut().find(|password| password.matches_report(reported)) {
                known.lookup = known.lookup.or(reported.lookup);
            } else {
                let ReportedPassword { listener, credential, fingerprint, lookup, .. } = reported.clone();
                let status = state.initial_password_status(&self.gate, reported);
                merged.push(FixedPassword { listener, credential, fingerprint, status, lookup });
            }
        }
        // A gate that runs only on standard input never sends a complete report, so its report is authoritative for its
        // own listener.
        let is_authoritative = |listener: &str| {
            self.is_complete
                || (last_complete.is_none()
                    && self.passwords.iter().any(|reported| reported.listener == listener))
        };
        let mut surplus = merged.len().saturating_sub(MAX_PASSWORDS_PER_GATE);
        merged.retain_mut(|password| {
            if !is_authoritative(&password.listener) {
                return true;
            }
            let reported = self.passwords.iter().find(|report| password.matches_report(report));
            match &mut password.status {
                PasswordStatus::Unverified(_) if reported.is_none() => {
                    password.status = PasswordStatus::Accepted
                }
                PasswordStatus::Ended { refused, is_replaced, .. }
                    if reported.is_none_or(|report| report.is_refused) =>
                {
                    refused.get_or_insert(state.now());
                    *is_replaced |= reported.is_none();
                }
                PasswordStatus::Accepted | PasswordStatus::Unverified(_) | PasswordStatus::Ended { .. } => {}
            }
            let is_dropped = surplus > 0 && reported.is_none();
            surplus -= usize::from(is_dropped);
            !is_dropped
        });
        merged
    }
}

impl FixedPassword {
    fn matches_report(&self, reported: &ReportedPassword) -> bool {
        (&self.listener, &self.credential, self.fingerprint)
            == (&reported.listener, &reported.credential, reported.fingerprint)
    }
}

impl PasswordStatus {
    const fn ended(by: RevocationId) -> Self {
        Self::Ended { by, refused: None, is_replaced: false }
    }

    const fn ended_by(self) -> Option<RevocationId> {
        if let Self::Ended { by, .. } = self { Some(by) } else { None }
    }
}

impl PasswordEvidence<'_> {
    /// The prefix of every [`Self::subject`].
    pub const SUBJECT: &'static str = "fixed password";

    /// Describes the password, such as `fixed password of listener orders`.
    #[must_use]
    pub fn subject(&self) -> String {
        self.listener.map_or_else(
            || Self::SUBJECT.to_owned(),
            |listener| format!("{} of listener {listener}", Self::SUBJECT),
        )
    }
}

impl State {
    /// The listeners that a revocation closes or may have left open. Only a revocation for compromise closes any.
    #[must_use]
    pub fn password_evidence(&self, revocation: &Revocation) -> Vec<PasswordEvidence<'_>> {
        let mut entries = self.listeners_left_open_by(revocation);
        if revocation.code != ReasonCode::KeyCompromise {
            return entries;
        }
        for (gate, password) in self.passwords_of_gates() {
            let Some((status, refused_at, note)) = self.password_outcome(password, revocation) else {
                continue;
            };
            let listener = Some(password.listener.as_str());
            let evidence = PasswordEvidence { gate, listener, status, refused_at, note };
            // Report a listener's newest password, unless an earlier one may still be accepted.
            match entries.iter_mut().find(|entry| (entry.gate, entry.listener) == (gate, listener)) {
                Some(earlier) if earlier.status == PlaceStatus::Refused => *earlier = evidence,
                Some(_) => {}
                None => entries.push(evidence),
            }
        }
        entries.extend(self.unreported_gates(revocation).map(|gate| PasswordEvidence {
            gate: &gate.name,
            listener: None,
            status: PlaceStatus::CannotBeAsked,
            refused_at: None,
            note: "the gate has not reported its listeners, so any fixed password still works there; replace it, and \
                   upgrade the gate",
        }));
        entries
    }

    /// The listeners that accept the value of a version or grant as their fixed password.
    #[must_use]
    pub fn listeners_accepting(&self, subject: &LeakSubject) -> Vec<PasswordEvidence<'_>> {
        let passwords = self.gate_passwords_of(subject).into_iter();
        let accepted = passwords.filter(|(_, password)| password.status.ended_by().is_none());
        let to_evidence = accepted.map(|(gate, password)| PasswordEvidence {
            gate,
            listener: Some(&password.listener),
            status: PlaceStatus::Works,
            refused_at: None,
            note: "the listener has the same value as its fixed password; `revolve leak revoke` ends it",
        });
        to_evidence.collect()
    }

    /// The listeners that still accept one of the revoked values as their fixed password.
    fn listeners_left_open_by(&self, revocation: &Revocation) -> Vec<PasswordEvidence<'_>> {
        if revocation.code == ReasonCode::Hold || self.gate_passwords().is_empty() {
            return Vec::new();
        }
        let events = revocation.revisions.iter().filter_map(|revision| self.events().get(revision));
        let announced = events.map(|event| match &event.about {
            EventSubject::Version { credential, version } => {
                LeakSubject::Version(credential.clone(), *version)
            }
            EventSubject::Grant(id) => LeakSubject::Grant(*id),
        });
        // The result keeps a revocation from being pruned, so it must not change below level 6.
        let is_pruned = |it: &&Version| {
            self.level() >= Level::SIXTH && it.revoked_revision.is_some_and(|at| !self.events().contains(&at))
        };
        let pruned = self.versions_ended_by(revocation, |_| true).into_iter().filter(is_pruned);
        let subjects =
            announced.chain(pruned.map(|it| LeakSubject::Version(it.credential.clone(), it.number)));
        subjects.flat_map(|subject| self.listeners_accepting(&subject)).collect()
    }

    /// The passwords of all consumers that are currently gates.
    pub(crate) fn passwords_of_gates(&self) -> impl Iterator<Item = (&ConsumerName, &FixedPassword)> {
        let rows = self.gate_passwords().iter().filter(|(gate, _)| self.check_gate(gate).is_ok());
        rows.flat_map(|(gate, row)| row.passwords.iter().map(move |password| (gate, password)))
    }

    /// Whether the command invalidates a fixed password. A password may outlive every version that the command names.
    pub(crate) fn ends_fixed_password(&self, command: &CreateRevocation) -> bool {
        command.code == ReasonCode::KeyCompromise && !self.accepted_fingerprints(&command.subject).is_empty()
    }

    /// Invalidates the passwords of the revoked credentials, including at other listeners that use the same password.
    /// A restore also calls this for each revocation in the ledger.
    pub(crate) fn end_fixed_passwords(&mut self, revocation: &Revocation) {
        // Gates report their passwords from feature level 4 on.
        if self.level() < Level::FOURTH {
            return;
        }
        if revocation.code != ReasonCode::KeyCompromise {
            return;
        }
        let leaked = self.accepted_fingerprints(&revocation.subject);
        let is_affected = |password: &FixedPassword| {
            leaked.contains(&password.fingerprint) && password.status.ended_by().is_none()
        };
        let gates = self.gate_passwords().iter().filter(|(_, row)| row.passwords.iter().any(is_affected));
        for gate in gates.map(|(gate, _)| gate.clone()).collect::<Vec<_>>() {
            self.features.gates.gate_passwords.update(&gate, |row| {
                for password in row.passwords.iter_mut().filter(|password| is_affected(password)) {
                    password.status = PasswordStatus::ended(revocation.id);
                }
            });
        }
        for gate in self.unreported_gates(revocation).map(|gate| gate.name.clone()).collect::<Vec<_>>() {
            let text = note!(ListenersUnreported, gate, revocation.id);
            self.raise_open_gate_finding(&gate, "passwords", text);
        }
    }

    /// Must be called when a consumer stops being a gate. Invalidated passwords are kept, so that declaring the gate
    /// again does not make them valid.
    pub(super) fn remove_passwords_of(&mut self, gate: &ConsumerName) {
        let Some(mut row) = self.features.gates.gate_passwords.remove(gate) else { return };
        row.passwords.retain(|password| password.status.ended_by().is_some());
        if !row.passwords.is_empty() {
            self.features.gates.gate_passwords.put(gate.clone(), row);
        }
    }

    fn password_outcome(
        &self,
        password: &FixedPassword,
        revocation: &Revocation,
    ) -> Option<(PlaceStatus, Option<Time>, &'static str)> {
        let is_covered = || self.subject_covers_credential(&revocation.subject, &password.credential);
        match password.status {
            PasswordStatus::Unverified(id) if id >= revocation.id && is_covered() => Some((
                PlaceStatus::CannotBeAsked,
                None,
                "the listener may still have the password of that time; replace it unless you have done so since",
            )),
            // A password that an earlier revocation ended counts for this one too, until it is replaced.
            PasswordStatus::Ended { by, refused, is_replaced }
                if by == revocation.id || (by < revocation.id && !is_replaced && is_covered()) =>
            {
                Some(match (refused, is_replaced) {
                    (None, _) => (
                        PlaceStatus::NotReached,
                        None,
                        "the gate has not yet confirmed that the listener refuses it",
                    ),
                    (Some(_), false) => (
                        PlaceStatus::Refused,
                        refused,
                        "give the application and the listener's `password.file` a new password, and restart the gate",
                    ),
                    (Some(_), true) => (PlaceStatus::Refused, refused, ""),
                })
            }
            PasswordStatus::Accepted | PasswordStatus::Unverified(_) | PasswordStatus::Ended { .. } => None,
        }
    }

    /// The status of a password that a listener reports for the first time.
    fn initial_password_status(&self, gate: &ConsumerName, reported: &ReportedPassword) -> PasswordStatus {
        let known = self.gate_passwords().values().flat_map(|row| &row.passwords);
        let mut identical = known.filter(|password| password.fingerprint == reported.fingerprint);
        if let Some(by) = identical.find_map(|password| password.status.ended_by()) {
            return PasswordStatus::ended(by);
        }
        let last_report = self.gate_passwords().get(gate).and_then(|row| row.reported);
        // A restore replays revocations from the ledger, but not the reports between them.
        let restore =
            self.restoration().get(&0).filter(|restore| last_report.is_some_and(|at| at < restore.at));
        // If a revocation ended another password of this listener, the cluster knows which one the listener had then.
        // This proves nothing after a restore, which may have lost a later report.
        let was_password_known = |id: RevocationId| {
            let mut gate_passwords =
                self.gate_passwords().get(gate).into_iter().flat_map(|row| &row.passwords);
            self.restoration().is_empty()
                && gate_passwords.any(|password| {
                    password.listener == reported.listener && password.status.ended_by() == Some(id)
                })
        };
        let is_missed = |revocation: &&Revocation| {
            let precedes_first_report = || last_report.is_none() && !was_password_known(revocation.id);
            let was_replayed =
                restore.is_some_and(|restore| (restore.backup_at..=restore.at).contains(&revocation.at));
            revocation.code == ReasonCode::KeyCompromise
                && (precedes_first_report() || was_replayed)
                && self.consumers().get(gate).is_some_and(|consumer| existed_at(consumer, revocation))
                && self.subject_covers_credential(&revocation.subject, &reported.credential)
        };
        let missed = self.revocations().values().rev().find(is_missed);
        missed.map_or(PasswordStatus::Accepted, |revocation| PasswordStatus::Unverified(revocation.id))
    }

    /// The gates that may use a revoked credential and have never reported their passwords. Gates of 0.3 do not report.
    fn unreported_gates<'s>(&'s self, revocation: &Revocation) -> impl Iterator<Item = &'s Consumer> {
        // A consumer that is not required may be a gate on standard input, which never sends a complete report.
        let has_reported = |gate: &Consumer| {
            self.gate_passwords().get(&gate.name).is_some_and(|row| row.reported.is_some() || !gate.required)
        };
        self.consumers().values().filter(move |consumer| {
            consumer.settings.gate
                && !has_reported(consumer)
                && existed_at(consumer, revocation)
                && self.subscription_covers(&revocation.subject, &consumer.subscription)
                && !matches!(revocation.subject, RevocationSubject::Grant(_))
        })
    }

    fn accepted_fingerprints(&self, subject: &RevocationSubject) -> BTreeSet<PasswordFingerprint> {
        let accepted = self
            .passwords_of_gates()
            .map(|(_, password)| password)
            .filter(|password| password.status.ended_by().is_none());
        accepted
            .filter(|password| self.subject_covers_credential(subject, &password.credential))
            .filter(|password| !self.is_known_to_differ(subject, password))
            .map(|password| password.fingerprint)
            .collect()
    }

    /// Whether the subject is one version, and fingerprints of both show that the password is another value.
    fn is_known_to_differ(&self, subject: &RevocationSubject, password: &FixedPassword) -> bool {
        let RevocationSubject::Version(name, number) = subject else { return false };
        let known = self.fingerprints().get(&LeakSubject::Version(name.clone(), *number));
        self.level() >= Level::SIXTH
            && known.zip(password.lookup).is_some_and(|(row, lookup)| !row.values.contains(&lookup))
    }

    fn subject_covers_credential(&self, subject: &RevocationSubject, credential: &CredentialName) -> bool {
        match subject {
            RevocationSubject::Credential(name) | RevocationSubject::Version(name, _) => name == credential,
            RevocationSubject::Credentials(names) => names.contains(credential),
            RevocationSubject::Identity(name) => {
                self.credentials().get(credential).is_some_and(|row| row.identity == *name)
            }
            RevocationSubject::Grant(_) => false,
        }
    }

    fn raise_open_gate_finding(&mut self, gate: &ConsumerName, part: &str, text: Note) {
        let owners = self.consumers().get(gate).map(|consumer| consumer.owner.clone()).into_iter().collect();
        self.record_finding(Kind::EndOutstanding, format!("consumer/{gate}/{part}"), text, owners);
    }
}

fn existed_at(consumer: &Consumer, revocation: &Revocation) -> bool {
    revocation.revisions.iter().any(|revision| *revision > consumer.since)
}
