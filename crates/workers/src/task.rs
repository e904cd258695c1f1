//! A task is one pending step with its secrets unsealed. Dropping it after the step wipes them.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    evidence::{EndedLogin, VersionEvidence},
    name::{CredentialName, GrantId},
    process::attempt::{PlaceObservation, PlaceStatus, PlaceholderKey, Step},
    resource::{credential::Strategy, permissions::LeasePermissions, target::Target},
    sealed::{Ciphertext, Fingerprint},
    time::{Span, Time},
};
use provider_sdk::{Fault, KeyRights, Login, Material, bundle::Bundle, key_ring::KeyRing};

use crate::{placement::StorePlacement, seal::Seal, steps::key_ring::ring_bundle};

#[derive(Clone, Debug)]
pub struct StepTask {
    pub step: Step,
    pub subject: StepSubject,
    pub target: Target,
    /// The admin credentials. `Prepare` does not need them if Revolve generates the values.
    pub access: Option<Material>,
    pub key: Arc<dyn Seal>,
    /// The number of failed attempts of this step, which determines the retry delay.
    pub failures: u32,
}

impl StepTask {
    /// The secrets to redact from messages.
    pub(crate) fn secrets(&self) -> Vec<Material> {
        let mut secrets = match &self.subject {
            StepSubject::Rotation(rotation) => rotation.secrets(),
            StepSubject::Grant(grant) => {
                let values = grant.comparison.iter().flat_map(|comparison| &comparison.values);
                let logins = grant.login.iter().chain(values.map(|(_, version)| &version.login));
                logins.map(|login| login.material.clone()).collect()
            }
        };
        secrets.extend(self.access.clone());
        secrets
    }

    /// Encrypts a new value and binds it to `associated_data`.
    pub(crate) fn seal(&self, material: &Material, associated_data: &[u8]) -> Result<Ciphertext, Fault> {
        self.key
            .seal(&material.to_text(), associated_data)
            .map_err(|error| Fault::permanent(error.to_string()))
    }
}

#[derive(Clone, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a task is held for as long as its step takes, and there are few"
)]
pub enum StepSubject {
    /// A version of a credential is replaced or ended.
    Rotation(RotationContext),
    /// A temporary user is created or removed.
    Grant(GrantContext),
}

#[derive(Clone, Debug)]
pub struct RotationContext {
    pub credential: CredentialName,
    pub strategy: Strategy,
    /// The user of the previous version, even if its secret is destroyed. With alternating users, the other one is
    /// next.
    pub former_user: Option<String>,
    /// The number that the candidate gets. Once the candidate is recorded, this is the number after it.
    pub next_version: u32,
    /// The candidate, once prepared; `Install`, `Verify`, `Publish` need it.
    pub candidate: Option<OpenedVersion>,
    /// What is known about the candidate at the target; read by `Rollback`.
    pub install: InstallProgress,
    /// An abort keeps the candidate working until its consumers have switched back, and then ends it like an old version.
    pub is_reverting: bool,
    /// The version before; `Probe` checks it and `Rollback` goes back to it.
    pub current: Option<OpenedVersion>,
    /// The versions to retire; read by `Retire`, `Sever` and `ProveRefused`.
    pub retiring: Vec<OpenedVersion>,
    /// Users that must be closed although no version has their password.
    pub inherited: Vec<String>,
    /// The credential is the administrative login itself.
    pub is_own_login: bool,
    /// The version that must keep working while others are retired: the candidate once it is installed, or the active
    /// version when another is revoked. `None` if no version must keep working.
    pub survivor: Option<OpenedVersion>,
    /// The stores other than `builtin`, unless they are in `ring`.
    pub placements: Vec<StorePlacement>,
    pub ring: Option<RingContext>,
    /// The principals of all versions that are not destroyed, and the id of the placeholder key.
    pub recorded_principals: Vec<String>,
    pub placeholder: Option<PlaceholderKey>,
    /// How long the last change at the target has had to take effect. For `Watch`, the time since `watched_since`.
    pub waited: Span,
    /// If the target expires passwords, they must stay valid until this time.
    pub needed_until: Time,
    /// Use of an old version counts from this instant: its last sighting, or else the publication of the new version.
    pub watched_since: Time,
    /// When an old version was last seen in use.
    pub last_used: Option<Time>,
    /// How long each value has to work, where a schedule says when the next one comes.
    pub lifetime: Option<Span>,
    /// The last observed status of each version at each place.
    pub places: BTreeMap<u32, Vec<PlaceObservation>>,
    pub proof: ProofContext,
}

/// The facts from the state that decide what a step tests, and how it interprets the results.
#[derive(Clone, Debug, Default)]
pub struct ProofContext {
    /// Whether the cluster stores evidence, such as when each place accepted a version. It does from feature level 5 on.
    pub keeps_evidence: bool,
    pub now: Time,
    /// The evidence of the candidate and of the versions to retire.
    pub versions: BTreeMap<u32, VersionEvidence>,
    /// The versions to retire that were revoked, rather than superseded by a rotation.
    pub revoked: Vec<u32>,
    /// A revoked value is going to get a successor.
    pub expects_replacement: bool,
    /// See [`model::State::has_no_working_value`].
    pub has_no_working_value: bool,
    /// A recent request for a key has an unknown outcome, so a key that no version records may be Revolve's.
    pub may_have_lost_key: bool,
    /// For `Install`: the credential's other versions, whose values the target must not issue again.
    pub earlier_values: Vec<EarlierValue>,
    /// The cluster repeats a retirement or a rollback whose outcome is unknown, and allows for its request to arrive late.
    pub repeats_lost_ending: bool,
    /// A restore has lost the value that applications may still be using.
    pub is_current_lost: bool,
    /// The versions to retire whose values are erased, and that were found enabled again.
    pub revived: Vec<EndedLogin>,
    /// Nothing shows yet that the application uses what Revolve delivers.
    pub is_switch_in_doubt: bool,
    /// A node may test the new login while this step runs.
    pub may_test_new_login: bool,
    /// The rights that were last read from a value of the credential.
    pub recorded_rights: Option<KeyRights>,
    /// A new value with other rights needs a finding before it is published.
    pub must_report_rights: bool,
    /// The version in use has expired, or will expire within the time that a rotation takes.
    pub is_about_to_expire: bool,
    /// The old password may have ended already, so no store may wait for another.
    pub must_publish_despite_stores: bool,
    /// See [`provider_sdk::Requirements::started_ago`].
    pub started_ago: Span,
    /// See [`provider_sdk::Requirements::verified_age`].
    pub verified_age: Option<Span>,
    /// What the stores have to hold before an old value may end. `None` if nothing may delay that.
    pub stores: Option<Box<Publication>>,
    /// A change of a store that is recorded, but whose repair is not.
    pub store_change: Option<String>,
    /// Revolve has not written `stores` for at least this long.
    pub stores_written_ago: Span,
    /// The overlap was cut short, so the old value may end only if it is not in use.
    pub must_confirm_idle: bool,
    /// The old value may be kept unless the one that stays in use works wherever it does, and has the same rights.
    pub must_match_old_version: bool,
    /// See [`model::State::must_match_new_version`].
    pub must_match_new_version: bool,
    /// See [`model::State::fallback_user_of`].
    pub fallback_user: Option<String>,
    /// Whether an old certificate may stay while clients would refuse the new one.
    pub may_keep_for_clients: bool,
    /// An idle session counts as use of the old value, because no consumer confirms that it has been abandoned.
    pub counts_idle_sessions: bool,
    /// The candidate has failed its verification so often that something may have replaced it.
    pub may_install_again: bool,
    /// Installing the candidate a second time has not helped yet.
    pub was_installed_again: bool,
    /// Set if applications may have a value that a restore has lost.
    pub replacement_doubt: Option<model::restore::ReplacementDoubt>,
    /// Whether a candidate from before a restore was refused, so that its user may have a lost value.
    pub has_discarded_candidate: bool,
    /// Set if the step has to test the version that stays in use.
    pub survivor_doubt: Option<SurvivorDoubt>,
    /// The last test login with the current version failed.
    pub is_current_refused: bool,
    /// See [`model::State::unclaimed_user`].
    pub unclaimed_user: Option<String>,
    /// For each certificate to retire that another credential holds too, that credential.
    pub other_holders: BTreeMap<u32, CredentialName>,
    /// See [`provider_sdk::IssueRequest::dropped_roots`].
    pub dropped_roots: Vec<String>,
    /// The certificates, as `CREDENTIAL@VERSION`, that need a root which is about to leave the trust bundle.
    pub root_needed_by: Vec<String>,
}

/// Identifies the value of a version, even if that is erased.
#[derive(Clone, Debug)]
pub struct EarlierValue {
    pub version: u32,
    /// Whether applications may still use it.
    pub is_live: bool,
    pub fingerprints: Vec<Fingerprint>,
}

/// Why the version that stays in use may not work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SurvivorDoubt {
    /// It may have been changed or deleted since its verification, however recent that is.
    Untested,
    /// Its last login check was refused.
    Refused,
}

impl ProofContext {
    /// Whether a superseded certificate stays valid for another credential. A revoked one never does.
    #[must_use]
    pub fn is_spared(&self, version: u32) -> bool {
        self.other_holders.contains_key(&version) && !self.revoked.contains(&version)
    }

    pub(crate) fn evidence_of(&self, version: u32) -> &VersionEvidence {
        static NONE: VersionEvidence = VersionEvidence {
            accepted: BTreeMap::new(),
            retired: None,
            seen_in_use: None,
            revived: None,
            listed_as: None,
            unclaimed_user: None,
            lost_as: None,
            was_adopted: false,
            was_exposed: false,
            rights: None,
        };
        self.versions.get(&version).unwrap_or(&NONE)
    }
}

/// A key ring as it will be once the step is done, and the stores that hold it.
#[derive(Clone, Debug)]
pub struct RingContext {
    pub keys: KeyRing,
    pub stores: Vec<StorePlacement>,
}

/// Whether the candidate of a rotation has reached the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstallProgress {
    /// Every attempt is known to have failed.
    NotInstalled,
    /// An attempt may have succeeded. Only a login can tell.
    Uncertain,
    Installed,
}

impl RotationContext {
    /// What messages call the version that an overlap ends, and the one that stays.
    pub(crate) const fn version_labels(&self) -> (&'static str, &'static str) {
        if self.is_reverting { ("aborted", "restored") } else { ("old", "new") }
    }

    /// The secrets to redact from messages.
    pub(crate) fn secrets(&self) -> Vec<Material> {
        let versions =
            [&self.candidate, &self.current, &self.survivor].into_iter().flatten().chain(&self.retiring);
        let ring = self.ring.iter().flat_map(|ring| ring.keys.logins());
        let logins = versions.map(|version| &version.login).chain(ring).map(|login| login.material.clone());
        let placements = self.placements.iter().chain(self.ring.iter().flat_map(|ring| &ring.stores));
        let stores = placements.filter_map(|placement| placement.access.clone()).map(Material::from);
        logins
            .chain(stores)
            .chain(self.proof.stores.iter().flat_map(|published| published.secrets()))
            .collect()
    }

    /// Returns the places where a version has yet to be retired, if it is already refused at others. Those others must
    /// be left alone, because the same user's next version may be in use there. Returns `None` if every place is
    /// to be tried.
    #[must_use]
    pub fn pending_places(&self, version: u32) -> Option<Vec<String>> {
        let with_status = |status| {
            let places = self.places.get(&version).into_iter().flatten();
            places
                .filter(move |observation| observation.found == status)
                .map(|observation| observation.place.clone())
        };
        let pending: Vec<String> = with_status(PlaceStatus::NotReached).collect();
        let has = |status| with_status(status).next().is_some();
        let is_provisional = has(PlaceStatus::RefusedSoFar) || has(PlaceStatus::NotProven);
        let is_partly_refused = !pending.is_empty() && has(PlaceStatus::Refused);
        (is_provisional || is_partly_refused).then_some(pending)
    }

    /// Whether the version in use was seen to work at a place.
    #[must_use]
    pub fn has_worked_at(&self, place: &str) -> bool {
        let known = self.current.as_ref().and_then(|current| self.places.get(&current.number));
        known
            .into_iter()
            .flatten()
            .any(|observation| observation.place == place && observation.found == PlaceStatus::Works)
    }
}

/// A version and its opened secret.
#[derive(Clone, Debug)]
pub struct OpenedVersion {
    pub number: u32,
    /// Without material while the target has yet to issue it.
    pub login: Login,
}

/// A published version, and the stores from which consumers read it.
#[derive(Clone, Debug)]
pub struct Publication {
    pub credential: CredentialName,
    pub target: Target,
    /// The admin credentials, used for reading only.
    pub access: Option<Material>,
    pub version: OpenedVersion,
    /// Whether a rotation has written it to the stores. An adopted value is wherever people have put it.
    pub is_written: bool,
    /// How long ago Revolve last wrote the stores, if a value has ended since then without a check of them.
    pub unchecked_write_age: Option<Span>,
    /// The credential's users.
    pub users: Vec<String>,
    /// The earlier and aborted versions whose secrets are still kept.
    pub former_logins: Vec<Login>,
    /// The versions that have a higher number than `version`, but are ended or about to be.
    pub aborted_versions: Vec<u32>,
    /// If the credential has a key ring, the stores hold it instead of `version`.
    pub ring: Option<KeyRing>,
    /// How long readers have to pick up a new version, if the credential has a schedule.
    pub overlap_max: Option<Span>,
    /// When the schedule starts the next rotation.
    pub next_rotation: Option<Time>,
    pub stores: Vec<StorePlacement>,
}

impl Publication {
    /// The secrets to redact from messages.
    pub(crate) fn secrets(&self) -> Vec<Material> {
        let ring = self.ring.iter().flat_map(KeyRing::logins);
        let logins = [&self.version.login].into_iter().chain(&self.former_logins).chain(ring);
        let logins = logins.map(|login| login.material.clone());
        let stores = self.stores.iter().filter_map(|placement| placement.access.clone()).map(Material::from);
        self.access.clone().into_iter().chain(logins).chain(stores).collect()
    }

    /// Returns the bundle that this store should hold.
    pub(crate) fn bundle(&self, placement: &StorePlacement) -> Result<Bundle, Fault> {
        if let Some(ring) = &self.ring {
            return ring_bundle(&self.credential, &self.target, ring, placement);
        }
        let OpenedVersion { number, login } = &self.version;
        let bundle = Bundle::new(&self.credential, *number, &self.target, login)
            .map_err(|error| Fault::permanent(format!("target `{}`: {error}", self.target.name)))?;
        bundle.with_keys(&placement.keys).map_err(Fault::rejected)
    }
}

#[derive(Clone, Debug)]
pub struct GrantContext {
    pub id: GrantId,
    /// The role the temporary user becomes a member of, unless it has `permissions`.
    pub role: String,
    /// Explicit permissions, instead of a role.
    pub permissions: Option<LeasePermissions>,
    /// The grant is for an autonomous identity without an exception, so its role must not have access to all data.
    pub is_confined: bool,
    /// The temporary user and its password, once prepared; every step but `Prepare` needs it.
    pub login: Option<Login>,
    /// The hard expiry, which the target receives too.
    pub valid_until: Time,
    /// When each place last accepted the login. `None` below feature level 5, where no control can be stored.
    pub accepted: Option<BTreeMap<String, Time>>,
    /// The lease was handed out without a test of its own, because another one had just passed.
    pub relies_on_other_lease: bool,
    /// Set if the step has to record what the role can change, or to compare the target with that record.
    pub comparison: Option<ComparisonContext>,
    /// Whether the cluster can record that a user has to stay. Otherwise its removal is retried without end.
    pub may_keep_user: bool,
}

#[derive(Clone, Debug)]
pub struct ComparisonContext {
    pub baseline: model::process::grant::AccessBaseline,
    /// The managed values of the baseline's logins.
    pub values: Vec<(CredentialName, OpenedVersion)>,
}

/// One attempt to log in, to see whether a version is accepted.
#[derive(Clone, Debug)]
pub struct LoginProbeRequest {
    pub target: Target,
    /// The admin credentials. The probe does not use them.
    pub access: Option<Material>,
    pub login: Login,
}

impl LoginProbeRequest {
    /// The secrets to redact from messages.
    pub(crate) fn secrets(&self) -> Vec<Material> {
        self.access.iter().chain([&self.login.material]).cloned().collect()
    }
}

/// The input of a read-only check of a target.
#[derive(Clone, Debug)]
pub struct TargetCheck {
    pub target: Target,
    pub access: Option<Material>,
    pub strategy: Option<Strategy>,
    /// A login that has to work.
    pub login: Option<Login>,
    /// If `login` was adopted, the newest value of its credential. It stands for the candidate of the first rotation.
    pub candidate: Option<Login>,
    /// The credential is the administrative login itself.
    pub is_own_login: bool,
    /// How long each of its values has to work.
    pub lifetime: Option<Span>,
    /// The ids of the credential's values, if the target issues them and may hold others.
    pub recorded: Option<Vec<String>>,
    /// The rights that were last read from a value of the credential.
    pub recorded_rights: Option<KeyRights>,
    /// If set, only the template is checked.
    pub template: Option<TemplateAccess>,
}

/// The access that a template's leases get. The fields are those of [`GrantContext`].
#[derive(Clone, Debug)]
pub struct TemplateAccess {
    pub role: String,
    pub permissions: Option<LeasePermissions>,
    pub is_confined: bool,
}

impl TargetCheck {
    /// The secrets to redact from messages.
    pub(crate) fn secrets(&self) -> Vec<Material> {
        let logins = self.login.iter().chain(&self.candidate);
        self.access.iter().chain(logins.map(|login| &login.material)).cloned().collect()
    }
}
