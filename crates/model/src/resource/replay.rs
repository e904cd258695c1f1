//! Frozen: the rules of resources that later feature levels have replaced. They only serve clusters and logs below levels
//! 2 to 6, as the name of each function says.

use std::collections::BTreeSet;

use super::{
    credential::{AdoptedSecret, Credential, PutCredential},
    identity::Identity,
    notification::{FindingChanges, MAX_SENT_FINDINGS, Notification, RecordNotificationDelivery},
    target::Target,
    teams::{EVERYTHING, TeamAccess},
};
use crate::{
    State,
    apply::{check, refuse},
    caps,
    level::Level,
    name::{CredentialName, IdentityName, StoreName, TargetName},
    refusal::{Code, Refusal},
    time::{Span, Time},
};

/// A CA bundle has the same limit as any other parameter, and level 1 has a lower one.
pub(crate) fn max_param_bytes_below_level_4(level: Level) -> usize {
    if level < Level::SECOND { caps::TEXT_BYTES } else { caps::PARAM_BYTES }
}

/// Does not offer `credential release`, which level 1 lacks.
pub(super) fn describe_live_version_below_level_2(name: &CredentialName, number: u32) -> String {
    format!("version {number} of credential `{name}` is still honoured; revoke it first")
}

/// Only a user of the credential can be adopted, and not the id of a value that the target issued.
pub(super) fn check_adopted_user_below_level_4(
    command: &PutCredential,
    adopt: &AdoptedSecret,
) -> Result<(), Refusal> {
    if command.strategy.usernames().contains(&adopt.username.as_str()) {
        return Ok(());
    }
    refuse(Code::OutOfRange, format!("`{}` is not a user of credential `{}`", adopt.username, command.name))
}

/// Every team may write to every path.
pub(super) fn teams_at_store_below_level_6() -> Vec<TeamAccess> {
    vec![TeamAccess { paths: vec![EVERYTHING.to_owned()], ..access_for_everyone() }]
}

impl State {
    /// The name by which refusals refer to the expiry of an exception.
    pub(super) fn expiry_field_below_level_3(&self) -> Option<&'static str> {
        (self.level() < Level::THIRD).then_some("ends")
    }

    /// A credential cannot gain a second user, and at level 1 it cannot move to another target either.
    pub(super) fn check_immutable_fields_below_level_4(
        &self,
        old: &Credential,
        command: &PutCredential,
    ) -> Result<(), Refusal> {
        let server = |name| self.targets().get(name).map(Target::server_key);
        let may_move = self.level() >= Level::SECOND && server(&old.target) == server(&command.target);
        let changed = [
            ("identity", old.identity != command.identity),
            ("target", old.target != command.target && !may_move),
            ("strategy", old.strategy != command.strategy),
        ];
        let Some((field, _)) = changed.into_iter().find(|(_, differs)| *differs) else { return Ok(()) };
        refuse(Code::Immutable, format!("`{field}` of credential `{}` cannot be changed", old.name))
    }

    /// Having a template does not make an identity established. At level 2 none is, so new templates raise no finding.
    pub(super) fn is_established_below_level_4(&self, name: &IdentityName) -> bool {
        let activity = self.identity_activity(name);
        self.level() >= Level::THIRD
            && (activity.used.is_some() || self.now().since(activity.since) > Span::hours(1))
    }

    /// A store without a provenance is approved, and offers all its paths. Nothing can be recorded until all nodes are
    /// upgraded, and pipelines must keep working meanwhile.
    pub(super) fn is_store_approved_below_level_5(&self, store: &StoreName) -> bool {
        self.provenances().get(&format!("store/{store}")).is_none_or(|row| !row.needs_approval)
    }

    /// Whether no early run is planned while a rotation is open, even if that rotation is stuck.
    pub(super) fn awaits_stuck_rotations_below_level_5(&self) -> bool {
        self.level() < Level::FIFTH
    }

    /// A target belongs to the owners of its credentials, and every team may adopt a login there.
    pub(super) fn teams_at_target_below_level_6(&self, target: &TargetName) -> Vec<TeamAccess> {
        let identities = Vec::from_iter(self.identities_at(target));
        if identities.is_empty() {
            return vec![access_for_everyone()];
        }
        let join = |field: fn(&Identity) -> &str| {
            let names: BTreeSet<&str> = identities.iter().map(|identity| field(identity)).collect();
            let joined = Vec::from_iter(names).join(", ");
            if joined.len() <= caps::TEXT_BYTES { joined } else { String::new() }
        };
        let owners = TeamAccess {
            owner: join(|identity| &identity.owner),
            environment: join(|identity| &identity.environment),
            users: vec![EVERYTHING.to_owned()],
            break_glass_roles: vec![EVERYTHING.to_owned()],
            paths: Vec::new(),
        };
        vec![owners, access_for_everyone()]
    }

    /// The confirmation of a restore drops the runs that are due, whatever their `misfire` policy.
    pub(crate) fn skip_missed_runs_below_level_6(&mut self) {
        let now = self.now();
        let missed =
            self.schedules().values().filter(|schedule| schedule.fires_at().is_some_and(|at| at <= now));
        for mut schedule in missed.cloned().collect::<Vec<_>>() {
            schedule.next = schedule.next_nominal_time(self.cron_rules(), now);
            self.resource.schedules.put(schedule.name.clone(), schedule);
        }
    }
}

impl Notification {
    /// Keeps the sent findings in the notification's own row, which limits their number.
    pub(super) fn record_sent_below_level_4(
        &mut self,
        delivery: &RecordNotificationDelivery,
        now: Time,
    ) -> Result<(), Refusal> {
        self.sent.extend(delivery.sent.iter().map(|key| (key.clone(), now)));
        check::max_count("told", self.sent.len(), MAX_SENT_FINDINGS)
    }

    /// Holds back the new findings for which the row has no room.
    pub(super) fn limit_delivery_below_level_4(&self, changes: &mut FindingChanges) {
        let room = caps::MAX_SENT_FINDINGS_BELOW_LEVEL_4.saturating_sub(self.sent.len());
        let new = changes.to_send.partition_point(|alert| !self.sent.contains_key(&alert.key()));
        changes.to_send.drain(room.min(new)..new);
    }
}

/// An entry for every team, which allows nothing but adopting a login with its password.
fn access_for_everyone() -> TeamAccess {
    TeamAccess { owner: EVERYTHING.to_owned(), environment: EVERYTHING.to_owned(), ..TeamAccess::default() }
}
