//! Documents of revocations, with consumers' receipts and evidence from targets.

use std::collections::BTreeSet;

use model::{
    State,
    command::CreateRevocation,
    evidence::RefusalExceptions,
    features::gates::gate_password::PasswordEvidence,
    feed::event::{self, EventSubject, RevocationSubject},
    process::{
        attempt::{self, PlaceStatus},
        grant::{Grant, GrantStage},
        rotation::RotationOrder,
    },
    resource::{
        consumer::{Consumer, ReceiptStatus},
        credential::{Version, VersionState},
    },
    time::{Span, Time},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    FieldError, FromRequest, FromRow, TestResult, Timestamp, code_name,
    credential::AtPlace,
    evidence,
    field::{document, set_by_caller},
    field_error::parse_all,
    names::{names, string_enum},
    or_zero, parse,
};
use api::v1;

/// The default time that consumers have to enforce a revocation.
const DEFAULT_ACK_WITHIN: Span = Span::minutes(15);
/// The state of a gate's fixed password that the revocation could not invalidate.
const UNVERIFIED: &str = "unverified";

document! {
    /// The statement that something is no longer valid
    struct Revocation shows v1::Revocation {
        id: String,
        subject: String,
        /// An RFC 5280 reason
        #[schemars(extend("enum" = names!(event::ReasonCode)))]
        reason_code: String,
        reason: String,
        /// The code of the text in `reason`, such as `LeakResponse`
        #[serde(skip_serializing_if = "Option::is_none")]
        reason_note_code: Option<String>,
        by: String,
        at: Timestamp = at_ms,
        revisions: Vec<u64>,
        lifted: Timestamp = lifted_ms,
        lifted_by: Option<String>,
        /// Whether every required consumer has settled the revocation
        acked: bool,
    }
}

/// A revocation that was created or lifted, and the revisions of its events
#[derive(Debug, Serialize, JsonSchema)]
pub struct RevocationResult {
    pub id: String,
    pub revisions: Vec<u64>,
}

document! {
    /// A revocation with every consumer's receipts and the evidence from the target
    struct RevocationStatus shows v1::GetRevocationResponse {
        #[serde(flatten)]
        revocation: Revocation,
        receipts: Vec<Receipt>,
        evidence: Vec<Evidence>,
    }
}

document! {
    /// One consumer's receipt for one event
    struct Receipt shows v1::ReceiptStanding {
        consumer: String,
        revision: u64,
        required: bool,
        delivered: bool,
        received: bool,
        enforced: bool,
        #[schemars(extend("enum" = names!(ReceiptState)))]
        state: &'static str = (receipt_state),
        /// What went wrong
        failed: Option<String>,
        deadline: Timestamp = deadline_ms,
    }
}

document! {
    /// What test logins found at the target
    struct Evidence shows v1::Evidence {
        subject: String,
        #[schemars(extend("enum" = names!(VersionState, GrantStage; UNVERIFIED)))]
        state: String,
        /// Whether the target was made to refuse the login
        ended: bool = (is_ended),
        /// Set if a new version takes its place
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("enum" = names!(ReplacementState)))]
        replacement: Option<String>,
        /// When a test login was refused
        refused: Timestamp = refused_ms,
        /// The places that could not be closed or tested, if all others have refused the login
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        refused_except_at: Vec<String> = (excepted_places),
        /// The result at each endpoint, if the target has several
        #[serde(skip_serializing_if = "Vec::is_empty")]
        places: Vec<AtPlace>,
        /// For a key: the verifiers that have not confirmed that they dropped it
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        trusted_by: Vec<String>,
        /// The access that the value may still give although the target refuses it, such as a ticket or a cached login
        #[serde(skip_serializing_if = "Option::is_none")]
        remaining_access: Option<&'static str> = (set_by_caller),
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tests: Vec<TestResult>,
    }
}

string_enum! {
    /// The summary of a receipt.
    enum ReceiptState {
        Ok = "ok",
        Waived = "waived",
        Failed = "failed",
        Overdue = "overdue",
        Waiting = "waiting",
    }
}

string_enum! {
    /// How far the replacement of a revoked version is.
    enum ReplacementState {
        Pending = "pending",
        Published = "published",
    }
}

/// Nodes of earlier releases do not send `ended`, but a refused test login implies it. A role that was not found may
/// still work under another name.
fn is_ended(wire: &v1::Evidence) -> bool {
    let may_be_renamed = wire.tests.iter().any(|test| test.place == attempt::OTHER_NAMES_PLACE);
    (wire.ended && !may_be_renamed) || wire.refused_ms > 0
}

/// Names the [`ReceiptStatus`] that the node has sent as flags.
fn receipt_state(wire: &v1::ReceiptStanding) -> &'static str {
    match wire {
        _ if wire.waived => ReceiptState::Waived.as_str(),
        _ if wire.enforced => ReceiptState::Ok.as_str(),
        _ if !wire.failed.is_empty() => ReceiptState::Failed.as_str(),
        _ if wire.overdue => ReceiptState::Overdue.as_str(),
        _ => ReceiptState::Waiting.as_str(),
    }
}

fn excepted_places(wire: &v1::Evidence) -> Vec<String> {
    let results = wire.tests.iter().map(|test| (test.place.as_str(), evidence::parse_status(&test.result)));
    RefusalExceptions::from_results(results).map(|it| it.places).unwrap_or_default()
}

impl Evidence {
    /// Returns the name of the credential, if the subject is a version that was ended at the target.
    #[must_use]
    pub fn ended_credential(&self) -> Option<&str> {
        let (credential, _) = self.subject.split_once('@')?;
        self.ended.then_some(credential)
    }

    /// Returns what an operator must do now that a gate's listener refuses its fixed password.
    #[must_use]
    pub fn next_step(&self) -> Option<&str> {
        let is_password = match self.tests.first() {
            Some(test) => test.is_of_fixed_password(),
            // Fallback for released nodes: they send no tests.
            None => self.subject.starts_with(PasswordEvidence::SUBJECT),
        };
        let note = self.places.first()?.note.as_str();
        (is_password && self.refused.0 > 0 && !note.is_empty()).then_some(note)
    }

    /// Whether every place has refused it, but a place must be tested again after a delay before that is final.
    #[must_use]
    pub fn is_refused_so_far(&self) -> bool {
        let count = |status| self.tests.iter().filter(|test| test.has_status(status)).count();
        count(PlaceStatus::RefusedSoFar) > 0
            && count(PlaceStatus::RefusedSoFar) + count(PlaceStatus::Refused) == self.tests.len()
    }

    /// A login may still work at a place that was not reached.
    fn is_ended_everywhere(&self) -> bool {
        self.ended && self.places.iter().all(|place| place.found != PlaceStatus::NotReached.as_str())
    }

    /// Whether it will get no further evidence: it is refused, destroyed, unverified or lapsed, or is a tested grant.
    fn is_final(&self) -> bool {
        // A grant that lapsed never had a login.
        let final_states = [VersionState::Destroyed.as_str(), UNVERIFIED, GrantStage::Lapsed.as_str()];
        let is_tested_grant = !self.tests.is_empty() && self.subject.parse::<model::name::GrantId>().is_ok();
        self.refused.0 > 0 || is_tested_grant || final_states.contains(&self.state.as_str())
    }

    /// Describes each place (a server, account or address of the target) that is not yet known to refuse the login.
    #[must_use]
    pub fn open_places(&self) -> Vec<String> {
        let unproven = self.places.iter().filter(|place| place.found != PlaceStatus::Refused.as_str());
        let describe = |place: &AtPlace| match place.note.as_str() {
            "" => format!("{}: {}", place.place, place.found),
            note => format!("{}: {} ({note})", place.place, place.found),
        };
        unproven.map(describe).collect()
    }
}

impl RevocationStatus {
    /// Says how many of the logins are ended, proven and replaced. Returns `None` for a hold, or fewer than two logins.
    #[must_use]
    pub fn describe_progress(&self) -> Option<String> {
        let count =
            |is_counted: fn(&Evidence) -> bool| self.evidence.iter().filter(|it| is_counted(it)).count();
        let (total, ended, proven) =
            (self.evidence.len(), count(Evidence::is_ended_everywhere), count(|it| it.refused.0 > 0));
        let mut text = format!("{ended} of {total} logins ended, {proven} proven");
        if count(|it| it.replacement.is_some()) > 0 {
            let replaced =
                count(|it| it.replacement.as_deref() == Some(ReplacementState::Published.as_str()));
            text = format!("{text}, {replaced} replaced");
        }
        (total > 1 && self.revocation.reason_code != "hold").then_some(text)
    }

    /// Returns whether a test login was refused for everything that the revocation covers.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        !self.evidence.is_empty() && self.evidence.iter().all(|evidence| evidence.refused.0 > 0)
    }

    /// Returns whether every login is refused, but some must be tested again after a delay before that is final.
    #[must_use]
    pub fn is_refused_so_far(&self) -> bool {
        !self.is_refused()
            && !self.evidence.is_empty()
            && self.evidence.iter().all(|it| it.refused.0 > 0 || it.is_refused_so_far())
    }

    /// Returns the places that could not be closed or tested, if everything is refused at all others.
    #[must_use]
    pub fn exceptions(&self) -> Option<RefusalExceptions> {
        let is_refused_elsewhere =
            self.evidence.iter().all(|it| it.refused.0 > 0 || !it.refused_except_at.is_empty());
        if is_refused_elsewhere { evidence::find_exceptions(self.tests()) } else { None }
    }

    /// Returns whether no revoked login will get further evidence.
    #[must_use]
    pub fn is_ended(&self) -> bool {
        !self.evidence.is_empty() && self.evidence.iter().all(Evidence::is_final)
    }

    /// Returns whether every revoked login was ended and tested, although a test may still be repeated.
    #[must_use]
    pub fn is_tested(&self) -> bool {
        let is_tested =
            |evidence: &Evidence| evidence.is_final() || evidence.tests.iter().any(|test| test.provisional);
        !self.evidence.is_empty() && self.evidence.iter().all(is_tested)
    }

    pub fn tests(&self) -> impl Iterator<Item = &TestResult> {
        self.evidence.iter().flat_map(|evidence| &evidence.tests)
    }

    /// Returns whether nothing is left to do at the targets. A hold changes nothing there, and neither did a lapsed
    /// grant.
    #[must_use]
    pub fn is_carried_out(&self) -> bool {
        let is_done =
            |evidence: &Evidence| evidence.refused.0 > 0 || evidence.state == GrantStage::Lapsed.as_str();
        self.revocation.reason_code == "hold" || self.evidence.iter().all(is_done)
    }
}

impl FromRequest<v1::RevocationSubject> for RevocationSubject {
    fn from_request(wire: v1::RevocationSubject) -> Result<Self, FieldError> {
        use v1::revocation_subject::Subject as Wire;
        match wire.subject.ok_or_else(|| FieldError::missing("subject"))? {
            Wire::Credential(name) => Ok(Self::Credential(parse("credential", &name)?)),
            Wire::Version(version) => {
                Ok(Self::Version(parse("version.credential", &version.credential)?, version.version))
            }
            Wire::Identity(name) => Ok(Self::Identity(parse("identity", &name)?)),
            Wire::Grant(id) => Ok(Self::Grant(parse("grant", &id)?)),
        }
    }
}

impl FromRequest<v1::CreateRevocationRequest> for CreateRevocation {
    fn from_request(wire: v1::CreateRevocationRequest) -> Result<Self, FieldError> {
        let subject = wire.subject.ok_or_else(|| FieldError::missing("subject"))?;
        Ok(Self {
            subject: FromRequest::from_request(subject)
                .map_err(|error: FieldError| error.within("subject"))?,
            code: parse("reason_code", &wire.reason_code)?,
            reason: wire.reason.into(),
            ack_within: if wire.ack_within_ms == 0 { DEFAULT_ACK_WITHIN } else { Span(wire.ack_within_ms) },
        })
    }
}

impl FromRequest<v1::RevokeCredentialsRequest> for CreateRevocation {
    fn from_request(wire: v1::RevokeCredentialsRequest) -> Result<Self, FieldError> {
        if wire.credentials.is_empty() {
            return Err(FieldError::new("credentials", "must list at least one credential"));
        }
        Ok(Self {
            subject: RevocationSubject::Credentials(parse_all("credentials", &wire.credentials)?),
            code: parse("reason_code", &wire.reason_code)?,
            reason: wire.reason.into(),
            ack_within: if wire.ack_within_ms == 0 { DEFAULT_ACK_WITHIN } else { Span(wire.ack_within_ms) },
        })
    }
}

/// Converts a revocation to its message, including whether every required consumer has settled it.
#[must_use]
pub fn to_wire(state: &State, revocation: &event::Revocation) -> v1::Revocation {
    v1::Revocation {
        id: revocation.id.to_string(),
        subject: revocation.subject.to_string(),
        reason_code: revocation.code.as_str().to_owned(),
        reason: revocation.reason.describe(),
        reason_note_code: code_name(revocation.reason.code()),
        by: revocation.by.clone(),
        at_ms: revocation.at.0,
        revisions: revocation.revisions.clone(),
        lifted_ms: or_zero(revocation.lifted.as_ref().map(|(at, _)| *at)),
        lifted_by: revocation.lifted.as_ref().map(|(_, by)| by.clone()).unwrap_or_default(),
        acked: state.is_acked(revocation),
    }
}

/// Returns the receipts for all events of the revocation, including events that are no longer retained.
#[must_use]
pub fn receipts(state: &State, revocation: &event::Revocation, now: Time) -> Vec<v1::ReceiptStanding> {
    let standings = |revision: &u64| {
        let (event, revision) = (state.events().get(revision), *revision);
        state.notified_consumers(revocation, revision).map(move |consumer| {
            let deadline = event.map_or(revocation.deadline, |event| consumer.deadline(event));
            receipt_standing(state, consumer, revision, deadline, now)
        })
    };
    revocation.revisions.iter().flat_map(standings).collect()
}

/// Returns the evidence for every version or grant that the revocation covers, then for the fixed passwords of gates.
#[must_use]
pub fn evidence(state: &State, revocation: &event::Revocation) -> Vec<v1::Evidence> {
    let mut evidence = target_evidence(state, revocation);
    evidence.extend(state.password_evidence(revocation).iter().map(v1::Evidence::from_row));
    evidence
}

/// Like [`evidence()`], for a caller that has already found the revoked logins. The result has only its `evidence` set.
#[must_use]
pub fn status_of_logins(
    state: &State,
    revocation: &event::Revocation,
    versions: &[&Version],
    grants: &[&Grant],
) -> RevocationStatus {
    let mut evidence = Vec::from_iter(versions.iter().map(|row| version_evidence(state, row)));
    evidence.extend(grants.iter().map(|row| v1::Evidence::from_row(*row)));
    evidence.extend(state.password_evidence(revocation).iter().map(v1::Evidence::from_row));
    RevocationStatus::from(&v1::GetRevocationResponse { evidence, ..Default::default() })
}

fn target_evidence(state: &State, revocation: &event::Revocation) -> Vec<v1::Evidence> {
    let events = revocation.revisions.iter().filter_map(|revision| state.events().get(revision));
    let mut seen = BTreeSet::new();
    let subjects: Vec<&EventSubject> =
        events.map(|event| &event.about).filter(|subject| seen.insert(*subject)).collect();
    let of_pruned = versions_of_pruned_events(state, revocation);
    if subjects.is_empty() && of_pruned.is_empty() {
        return subject_evidence(state, &revocation.subject);
    }
    let of_retained = subjects.into_iter().filter_map(|subject| match subject {
        EventSubject::Version { credential, version } => {
            state.versions().get(&(credential.clone(), *version)).map(|row| version_evidence(state, row))
        }
        EventSubject::Grant(id) => state.grants().get(id).map(v1::Evidence::from_row),
    });
    of_pruned.into_iter().map(|row| version_evidence(state, row)).chain(of_retained).collect()
}

/// A version can stay unproven for longer than the feed retains its event, and must not vanish from the evidence.
fn versions_of_pruned_events<'a>(state: &'a State, revocation: &event::Revocation) -> Vec<&'a Version> {
    let pruned: BTreeSet<u64> =
        revocation.revisions.iter().copied().filter(|revision| !state.events().contains(revision)).collect();
    if pruned.is_empty() {
        return Vec::new();
    }
    let versions = state.versions().values();
    versions.filter(|row| row.revoked_revision.is_some_and(|revision| pruned.contains(&revision))).collect()
}

fn version_evidence(state: &State, row: &Version) -> v1::Evidence {
    v1::Evidence {
        subject: format!("{}@{}", row.credential, row.number),
        state: row.state.as_str().to_owned(),
        refused_ms: or_zero(row.refused),
        places: named_places(row),
        trusted_by: state.verifiers_trusting(row).map(|consumer| consumer.name.to_string()).collect(),
        tests: evidence::of_version(state, row),
        ended: row.state == VersionState::Destroyed
            || row.evidence.as_ref().is_some_and(|it| it.retired.is_some()),
        replacement: replacement_state(state, row).map(|it| it.as_str().to_owned()).unwrap_or_default(),
    }
}

fn replacement_state(state: &State, revoked: &Version) -> Option<ReplacementState> {
    let credential = state.credentials().get(&revoked.credential)?;
    if let Some(current) = credential.current.filter(|current| *current > revoked.number) {
        // Applications cannot read a version that is on hold.
        let is_held = state.is_held(&revoked.credential, current);
        return Some(if is_held { ReplacementState::Pending } else { ReplacementState::Published });
    }
    let rotation = state.rotations().get(&credential.rotation?)?;
    (rotation.order == RotationOrder::RevokeFirst).then_some(ReplacementState::Pending)
}

/// The results at the places of a target that has several.
pub(super) fn named_places(version: &Version) -> Vec<v1::AtPlace> {
    version.places.iter().filter(|place| !place.place.is_empty()).map(v1::AtPlace::from_row).collect()
}

impl FromRow<&PasswordEvidence<'_>> for v1::Evidence {
    fn from_row(evidence: &PasswordEvidence<'_>) -> Self {
        let state = if matches!(evidence.status, PlaceStatus::CannotBeAsked | PlaceStatus::Works) {
            UNVERIFIED
        } else {
            VersionState::Revoked.as_str()
        };
        let (place, found) = (format!("gate {}", evidence.gate), evidence.status.as_str().to_owned());
        Self {
            subject: format!("{} at {place}", evidence.subject()),
            state: state.to_owned(),
            refused_ms: or_zero(evidence.refused_at),
            places: vec![v1::AtPlace { place, found, note: evidence.note.to_owned(), ..Default::default() }],
            trusted_by: Vec::new(),
            tests: vec![evidence::of_gate_password(evidence)],
            ..Self::default()
        }
    }
}

impl FromRow<&attempt::PlaceObservation> for v1::AtPlace {
    fn from_row(observation: &attempt::PlaceObservation) -> Self {
        Self {
            place: observation.place.clone(),
            found: observation.found.as_str().to_owned(),
            note: observation.note.describe(),
            note_code: code_name(observation.note.code()),
        }
    }
}

impl FromRow<&Grant> for v1::Evidence {
    fn from_row(row: &Grant) -> Self {
        Self {
            subject: row.id.to_string(),
            state: row.stage.as_str().to_owned(),
            refused_ms: or_zero(row.proven_refused_at()),
            places: Vec::new(),
            trusted_by: Vec::new(),
            tests: evidence::of_grant(row),
            ended: row.ended.is_some() && row.stage > GrantStage::Retire,
            replacement: String::new(),
        }
    }
}

fn receipt_standing(
    state: &State,
    consumer: &Consumer,
    revision: u64,
    deadline: Time,
    now: Time,
) -> v1::ReceiptStanding {
    let is_late = now >= deadline;
    let (status, failed) = state.receipt_status(consumer, revision, is_late);
    let enforced = status == ReceiptStatus::Enforced;
    v1::ReceiptStanding {
        consumer: consumer.name.to_string(),
        revision,
        required: consumer.required,
        delivered: consumer.delivered >= revision,
        received: consumer.enforced.contains(revision) || consumer.received.contains(revision),
        enforced,
        failed,
        overdue: is_late && status.is_outstanding(),
        waived: consumer.waived.contains(&revision),
        deadline_ms: deadline.0,
    }
}

/// Derives the evidence from the subject itself, for when the events are no longer retained or do not exist yet.
fn subject_evidence(state: &State, subject: &RevocationSubject) -> Vec<v1::Evidence> {
    match subject {
        RevocationSubject::Grant(id) => {
            state.grants().get(id).map(v1::Evidence::from_row).into_iter().collect()
        }
        RevocationSubject::Version(name, number) => {
            let version = state.versions().get(&(name.clone(), *number));
            version.map(|row| version_evidence(state, row)).into_iter().collect()
        }
        RevocationSubject::Credential(_)
        | RevocationSubject::Identity(_)
        | RevocationSubject::Credentials(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
