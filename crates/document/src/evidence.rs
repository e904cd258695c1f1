//! The table of evidence: each test behind a claim that a value works, is in use or is refused.

use model::{
    State,
    evidence::{RefusalControl, RefusalExceptions, UseCheckResult},
    features::{gates::gate_password::PasswordEvidence, leaks::fingerprint::LeakSubject},
    process::{
        attempt::{PlaceObservation, PlaceStatus},
        grant::Grant,
        rotation::{Rotation, RotationStage},
    },
    resource::credential::{Version, VersionState},
    time::Time,
};

use crate::{
    Timestamp, Tone, code_name,
    field::document,
    names::{names, string_enum},
    or_zero,
};
use api::v1;

const ISSUER_TEST: &str = "asking for its revocation";
const HANDSHAKE_TEST: &str = "a TLS handshake";

document! {
    /// One test at one place
    struct TestResult shows v1::TestResult {
        /// Such as `orders-db@3` or `bg-7`
        subject: String,
        /// The target or one of its servers, a consumer or a gate
        place: String,
        /// What was tested: a `certificate`, the `fixed-password` of a gate, or any `other` value
        #[schemars(extend("enum" = names!(TestKind)))]
        kind: String = (kind_name),
        /// What was tried
        tried: String,
        at: Timestamp = at_ms,
        #[schemars(extend("enum" = names!(PlaceStatus, TestVerdict)))]
        result: String,
        /// The response, or why the result proves nothing
        note: String,
        /// The code of `note`, such as `PasswordUnknown`
        #[serde(skip_serializing_if = "Option::is_none")]
        note_code: Option<String>,
        /// What shows that the test could have had another result; empty if nothing does
        control: String,
        /// Whether the test is going to be repeated
        provisional: bool,
    }
}

string_enum! {
    /// The results that are not the status of a place.
    enum TestVerdict {
        Acknowledged = "acknowledged",
        Seen = "seen in use",
        NotSeen = "not seen in use",
    }
}

string_enum! {
    /// The kinds of values whose tests are reported in their own way.
    enum TestKind {
        Certificate = "certificate",
        FixedPassword = "fixed-password",
        Other = "other",
    }
}

fn kind_name(wire: &v1::TestResult) -> String {
    if !wire.kind.is_empty() {
        return wire.kind.clone();
    }
    // Fallback for released nodes: they send no kind.
    let kind = if wire.subject.starts_with(PasswordEvidence::SUBJECT) {
        TestKind::FixedPassword
    } else if [ISSUER_TEST, HANDSHAKE_TEST].contains(&wire.tried.as_str()) {
        TestKind::Certificate
    } else {
        TestKind::Other
    };
    kind.as_str().to_owned()
}

impl TestResult {
    /// Whether the version was seen in use. `None` if this test does not show that.
    #[must_use]
    pub fn is_seen_in_use(&self) -> Option<bool> {
        let is_seen = self.result == TestVerdict::Seen.as_str();
        (is_seen || self.result == TestVerdict::NotSeen.as_str()).then_some(is_seen)
    }

    /// Whether a certificate was tested. That shows what the issuer and the servers do, but not what clients accept.
    #[must_use]
    pub fn is_of_certificate(&self) -> bool {
        self.kind == TestKind::Certificate.as_str()
    }

    #[must_use]
    pub fn is_of_fixed_password(&self) -> bool {
        self.kind == TestKind::FixedPassword.as_str()
    }

    #[must_use]
    pub fn has_status(&self, status: PlaceStatus) -> bool {
        self.result == status.as_str()
    }

    #[must_use]
    pub fn tone(&self) -> Tone {
        if self.has_status(PlaceStatus::Refused) || self.result == TestVerdict::Seen.as_str() {
            Tone::Good
        } else if self.has_status(PlaceStatus::Works) || self.result == TestVerdict::Acknowledged.as_str() {
            Tone::Plain
        } else {
            Tone::Warn
        }
    }

    /// The result, with its note unless that only repeats a refusal.
    #[must_use]
    pub fn describe_result(&self) -> String {
        if self.note.is_empty() || self.has_status(PlaceStatus::Refused) {
            return self.result.clone();
        }
        format!("{}: {}", self.result, self.note)
    }
}

/// The places that keep these tests from proving a refusal, if all others have refused the value.
pub fn find_exceptions<'a>(tests: impl IntoIterator<Item = &'a TestResult>) -> Option<RefusalExceptions> {
    RefusalExceptions::from_results(
        tests.into_iter().map(|test| (test.place.as_str(), parse_status(&test.result))),
    )
}

pub(crate) fn parse_status(result: &str) -> Option<PlaceStatus> {
    PlaceStatus::ALL.into_iter().find(|status| status.as_str() == result)
}

pub(crate) fn grant_exceptions(grant: &Grant) -> Vec<String> {
    RefusalExceptions::from_places(grant.tested_places()).map(|it| it.places).unwrap_or_default()
}

/// The tests of a rotation: that its new version works and is used, and that the old ones are refused.
#[must_use]
pub fn of_rotation(state: &State, rotation: &Rotation) -> Vec<v1::TestResult> {
    let version = |number: &u32| state.versions().get(&(rotation.credential.clone(), *number));
    let mut tests = Vec::new();
    if let Some(new) = rotation.to.iter().find_map(version) {
        tests.extend(verification(state, new));
        // After an abort, the acknowledgements may be for the switch back to the old version.
        if rotation.reverting.is_none() && rotation.stage != RotationStage::Aborted {
            tests.extend(switch_tests(state, rotation, new));
        }
        // Add the refusal of an aborted version that was tested, unless the loop below adds it.
        if rotation.stage == RotationStage::Aborted
            && (new.verified.is_some() || !new.places.is_empty())
            && !rotation.retiring.contains(&new.number)
        {
            tests.extend(of_version(state, new));
        }
    }
    let retired = rotation.retiring.iter().filter_map(version).filter(|old| !old.state.is_live());
    for old in retired {
        tests.extend(of_version(state, old));
        let subject = LeakSubject::Version(old.credential.clone(), old.number);
        tests.extend(state.listeners_accepting(&subject).iter().map(of_gate_password));
    }
    tests
}

/// The tests, at each place of its target, of whether an ended version is refused. Empty for a live version.
#[must_use]
pub fn of_version(state: &State, version: &Version) -> Vec<v1::TestResult> {
    if version.state.is_live() {
        return Vec::new();
    }
    // Earlier releases recorded only the time of a refusal at a target that is a single place.
    let single = match version.refused {
        Some(_) => Some(PlaceObservation::new("", PlaceStatus::Refused, "")),
        None if version.state == VersionState::Destroyed => {
            Some(PlaceObservation::new("", PlaceStatus::NotProven, "no test of its end is recorded"))
        }
        None => None,
    };
    let places = if version.places.is_empty() { single.as_slice() } else { version.places.as_slice() };
    places.iter().map(|place| at_place(state, version, place)).collect()
}

#[must_use]
pub fn at_place(state: &State, version: &Version, observation: &PlaceObservation) -> v1::TestResult {
    let PlaceObservation { place, found, note, test } = observation;
    let at = test.at.or(if *found == PlaceStatus::Works { version.verified } else { version.refused });
    let was_revived = version.evidence.as_ref().is_some_and(|evidence| evidence.revived.is_some());
    let (kind, tried) = match test.control {
        Some(RefusalControl::IssuerStatement) => (TestKind::Certificate, ISSUER_TEST),
        _ if was_revived => (TestKind::Other, "asking whether it is enabled"),
        Some(
            RefusalControl::AcceptsCurrent
            | RefusalControl::AcceptsAdmin
            | RefusalControl::AcceptedBefore(_)
            | RefusalControl::AcceptedOtherLease,
        )
        | None => kind_of_test(state, version),
    };
    v1::TestResult {
        place: if place.is_empty() { target_name(state, version) } else { place.clone() },
        kind: kind.as_str().to_owned(),
        note: note.describe(),
        note_code: code_name(note.code()),
        control: describe_control(observation),
        provisional: test.repeat_after.is_some(),
        ..new_test(version, tried, at, found.as_str())
    }
}

#[must_use]
pub fn of_gate_password(evidence: &PasswordEvidence<'_>) -> v1::TestResult {
    v1::TestResult {
        subject: evidence.subject(),
        place: format!("gate {}", evidence.gate),
        kind: TestKind::FixedPassword.as_str().to_owned(),
        tried: "asking the gate".to_owned(),
        at_ms: or_zero(evidence.refused_at),
        result: evidence.status.as_str().to_owned(),
        note: evidence.note.to_owned(),
        note_code: String::new(),
        control: if evidence.refused_at.is_some() { "none needed".to_owned() } else { String::new() },
        provisional: false,
    }
}

/// The tests of a temporary login after its end.
#[must_use]
pub fn of_grant(grant: &Grant) -> Vec<v1::TestResult> {
    if grant.refused_at.is_none() {
        return Vec::new();
    }
    // Earlier releases recorded only the time.
    let single = [PlaceObservation::new("", PlaceStatus::Refused, "")];
    let places = if grant.tested_places().is_empty() { &single } else { grant.tested_places() };
    places.iter().map(|place| of_grant_at(grant, place)).collect()
}

#[must_use]
pub fn of_grant_at(grant: &Grant, observation: &PlaceObservation) -> v1::TestResult {
    let PlaceObservation { place, found, note, .. } = observation;
    v1::TestResult {
        subject: grant.id.to_string(),
        place: if place.is_empty() { grant.target.to_string() } else { place.clone() },
        kind: TestKind::Other.as_str().to_owned(),
        tried: "a login".to_owned(),
        at_ms: or_zero(grant.refused_at),
        result: found.as_str().to_owned(),
        note: note.describe(),
        note_code: code_name(note.code()),
        control: describe_control(observation),
        provisional: false,
    }
}

fn describe_control(observation: &PlaceObservation) -> String {
    match observation.test.control {
        Some(RefusalControl::AcceptsCurrent) => "the current value was accepted".to_owned(),
        Some(RefusalControl::AcceptsAdmin) => "the administrative login was accepted".to_owned(),
        Some(RefusalControl::AcceptedOtherLease) => {
            "a lease with the same access was accepted in the minute before it was issued".to_owned()
        }
        Some(RefusalControl::AcceptedBefore(at)) => {
            format!("it was accepted at {}", Time(at.0 - at.0 % 1_000))
        }
        Some(RefusalControl::IssuerStatement) => "none needed".to_owned(),
        None if observation.found == PlaceStatus::Refused => "not recorded".to_owned(),
        None => String::new(),
    }
}

/// The tests which show that a new version works. Keys, certificates and the values of manual targets count as verified
/// without a login, so they have tests only if results were recorded for their places.
#[must_use]
pub fn verification(state: &State, new: &Version) -> Vec<v1::TestResult> {
    let target = state.credentials().get(&new.credential).and_then(|row| state.targets().get(&row.target));
    let has_login = target
        .is_some_and(|it| !it.is_manual() && !it.profile().has_key_ring && !it.profile().is_certificate);
    let single =
        (has_login && new.verified.is_some()).then(|| PlaceObservation::new("", PlaceStatus::Works, ""));
    // Once a version has ended, `places` holds the tests of its refusal instead.
    let has_places = new.state.is_live() && !new.places.is_empty();
    let places = if has_places { new.places.as_slice() } else { single.as_slice() };
    let to_test = |place: &PlaceObservation| {
        let is_final = place.found == PlaceStatus::Works && new.verified.is_some();
        let control = if is_final { "a wrong value was refused" } else { "" };
        let (kind, tried) = kind_of_test(state, new);
        v1::TestResult {
            kind: kind.as_str().to_owned(),
            tried: tried.to_owned(),
            control: control.to_owned(),
            ..at_place(state, new, place)
        }
    };
    places.iter().map(to_test).collect()
}

fn switch_tests(state: &State, rotation: &Rotation, new: &Version) -> Vec<v1::TestResult> {
    let acknowledgements = rotation.acknowledgements().map(|(consumer, basis, at)| v1::TestResult {
        place: format!("consumer {consumer}"),
        note: basis.code().sentence().to_owned(),
        ..new_test(new, "switching to it", Some(at), TestVerdict::Acknowledged.as_str())
    });
    let use_check = rotation.use_check().map(|check| {
        let (result, note) = match &check.result {
            UseCheckResult::Seen(clients) => (TestVerdict::Seen.as_str(), clients.as_str()),
            UseCheckResult::NotSeen => (TestVerdict::NotSeen.as_str(), ""),
            UseCheckResult::Unsupported => (PlaceStatus::CannotBeAsked.as_str(), ""),
        };
        v1::TestResult {
            place: target_name(state, new),
            note: note.to_owned(),
            provisional: state.awaits_first_use(rotation),
            ..new_test(new, "finding its sessions", Some(check.at), result)
        }
    });
    acknowledgements.chain(use_check).collect()
}

fn new_test(version: &Version, tried: &str, at: Option<Time>, result: &str) -> v1::TestResult {
    v1::TestResult {
        subject: format!("{}@{}", version.credential, version.number),
        kind: TestKind::Other.as_str().to_owned(),
        tried: tried.to_owned(),
        at_ms: or_zero(at),
        result: result.to_owned(),
        ..v1::TestResult::default()
    }
}

fn kind_of_test(state: &State, version: &Version) -> (TestKind, &'static str) {
    let target =
        state.credentials().get(&version.credential).and_then(|row| state.targets().get(&row.target));
    match target.map(|target| target.profile()) {
        Some(profile) if profile.has_key_ring => (TestKind::Other, "a token signed with it"),
        Some(profile) if profile.is_certificate => (TestKind::Certificate, HANDSHAKE_TEST),
        Some(profile) if profile.is_tested_by_lookup => (TestKind::Other, "a lookup of the value"),
        Some(_) | None => (TestKind::Other, "a login"),
    }
}

fn target_name(state: &State, version: &Version) -> String {
    state
        .credentials()
        .get(&version.credential)
        .map_or_else(|| "its target".to_owned(), |row| row.target.to_string())
}
