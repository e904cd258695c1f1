//! Grants that are leases. The commands that issue them belong to the feature `leases`.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::{
    State,
    name::{GrantId, IdentityName, TemplateName},
    process::{attempt::Job, grant::GrantEnd},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub identity: IdentityName,
    pub template: TemplateName,
    /// The lease ends with this task.
    pub task: String,
    /// The lease ends with this task step. May be empty.
    pub step: String,
    /// The address that the lease was issued to. May be unknown.
    pub issued_to: String,
}

impl State {
    /// The leases that have not begun to end.
    pub fn open_leases(&self) -> impl Iterator<Item = (GrantId, &Lease)> {
        self.open_leases_in(GrantId::FIRST_LEASE..=GrantId(u64::MAX))
    }

    pub(crate) fn open_leases_in(
        &self,
        ids: RangeInclusive<GrantId>,
    ) -> impl Iterator<Item = (GrantId, &Lease)> {
        let open = self.open.range(Job::Grant(*ids.start())..=Job::Grant(*ids.end()));
        open.filter_map(|job| match job {
            Job::Grant(id) => {
                let grant = self.grants().get(id).filter(|grant| grant.ended.is_none())?;
                Some((*id, grant.lease.as_ref()?))
            }
            Job::Rotation(_) => None,
        })
    }

    pub(crate) fn leases_of(&self, identity: &IdentityName) -> Vec<GrantId> {
        self.open_leases().filter(|(_, lease)| lease.identity == *identity).map(|(id, _)| id).collect()
    }

    pub(crate) fn end_leases(&mut self, leases: Vec<GrantId>, end: &GrantEnd) {
        for id in leases {
            if let Some(grant) = self.grants().get(&id).cloned() {
                // Ending an open lease cannot fail.
                drop(self.end_grant_early(grant, end.clone()));
            }
        }
    }
}
