//! Leaks: the fingerprints by which a reported value is found, and the incidents that respond to it.

use crate::{
    finding::{Kind, derive::FindingSource},
    table::group::owned_tables,
};

mod findings;
pub mod fingerprint;
pub mod incident;
mod index;
mod replay;

pub(crate) use index::LeakIndex;

owned_tables! {
    (features.leaks):
    pub(crate) fingerprints: fingerprint::SubjectFingerprints;
    pub(crate) removed_subjects: fingerprint::RemovedSubject;
    pub incidents: incident::Leak;
}

pub(super) const FINDINGS: &[FindingSource] =
    &[(Kind::SecretLeaked, |search| Box::new(search.secrets_leaked()))];
