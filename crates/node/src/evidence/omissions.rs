//! Finds what an evidence report lacks. The cluster lists only the latest rotations, revocations and leases, and an
//! operator may have had old audit records discarded.

use api::v1;
use model::{
    caps,
    name::{GrantId, RevocationId, RotationId},
    time::Time,
};

use super::EvidenceReport;

impl EvidenceReport {
    /// Fills in [`Self::omissions`]. Call this after the last audit record.
    pub fn note_omissions(&mut self) {
        let remedy = "The audit records of this report include them.";
        for (kind, count) in self.unlisted.iter().filter(|(_, count)| **count > 0) {
            self.omissions.push(format!("The table of {kind}s lacks {count} older ones. {remedy}"));
        }
        if !self.unlisted.contains_key("rotation") && self.may_lack_rotations() {
            let kept = caps::MAX_ENDED_ROTATIONS;
            self.omissions
                .push(format!("The table of rotations has only the last {kept} of each credential."));
        }
        if let Some(problem) = &self.chain.problem {
            self.omissions
                .push(format!("The audit log is not intact, so records may be missing: {problem}."));
        }
        let until = Time(self.chain.discarded_until.0);
        if until.0 >= self.from.0.max(1) {
            self.omissions.push(format!("The audit records until {until} were discarded."));
        }
    }

    /// Whether the list of a credential is full, and begins within the period.
    fn may_lack_rotations(&self) -> bool {
        self.credentials.iter().any(|credential| {
            let listed =
                self.rotations.iter().filter(|rotation| rotation.credential == credential.metadata.name);
            listed.clone().count() >= caps::MAX_ENDED_ROTATIONS
                && listed.clone().all(|rotation| rotation.started.0 >= self.from.0)
        })
    }
}

/// The kind and id of what a record's command has begun.
pub(super) fn begun_by(record: &v1::AuditRecord) -> impl Iterator<Item = (&'static str, &str)> {
    record.detail.split("; ").filter(|_| record.refused.is_empty()).filter_map(|part| {
        if let Some((id, _)) = part.split_once(", revisions") {
            return id.parse::<RevocationId>().is_ok().then_some(("revocation", id));
        }
        // A run of a schedule reads `due TIME: ID started`.
        let id = part.strip_suffix(" started").and_then(|due| due.rsplit(' ').next()).unwrap_or(part);
        if id.starts_with("rot-") && id.parse::<RotationId>().is_ok() {
            return Some(("rotation", id));
        }
        part.parse::<GrantId>().is_ok_and(|id| id.is_lease()).then_some(("lease", part))
    })
}
