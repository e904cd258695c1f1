//! Findings about running the cluster: backups, restores, admin access, and work that is late or failing.

use super::{
    Finding, Kind, Severity,
    alert::first_attempt_in,
    derive::{FindingSearch, describe_event},
    sanitize_line, sanitize_line_up_to,
    wording::{count_of, describe_grant, describe_stage, quote},
};
use crate::{
    access::token::Role,
    caps,
    process::rotation::RotationStage,
    resource::notification::{Notification, ResourceSelector},
    time::Time,
};

impl<'a> FindingSearch<'a> {
    pub(super) fn single_admin(self) -> Option<Finding> {
        let tokens = self.state.tokens().values();
        let mut admins = tokens
            .filter(|token| token.role == Role::Admin && token.is_live(self.now) && !token.is_exchanged());
        let (Some(only), None) = (admins.next(), admins.next()) else { return None };
        let text = format!(
            "`{}` is the only admin token. Issue a spare one, and keep it in a safe place.",
            only.name
        );
        self.cluster_finding(
            Kind::SingleAdmin,
            only.issued,
            text,
            "revolve token issue spare --role admin --ttl 365d --out FILE",
        )
    }

    pub(super) fn backup_finding(self) -> Option<Finding> {
        let (founded_at, key_replaced_at) = (self.state.founded_at(), self.state.root_key_replaced_at());
        let (kind, since, text) = match self.state.last_backup() {
            Some(last) if Some(last.at) < key_replaced_at => (
                Kind::BackupOld,
                key_replaced_at?,
                "The last backup can only be restored with a former root key".to_owned(),
            ),
            Some(_) | None if self.state.credentials().is_empty() => return None,
            Some(last) => (
                Kind::BackupOld,
                last.at.plus(caps::BACKUP_OLD_AFTER),
                format!("The last backup was taken {}", self.describe_time(last.at)),
            ),
            None => {
                let due = founded_at.plus(caps::FIRST_BACKUP_WITHIN);
                let (kind, since) =
                    if due <= self.now { (Kind::BackupOld, due) } else { (Kind::BackupMissing, founded_at) };
                (kind, since, "There is no backup yet".to_owned())
            }
        };
        let text = format!(
            "{text}. Take one with `revolve cluster snapshot save FILE --reason REASON`, or set up the \
             continuous backup."
        );
        if since <= self.now {
            return self.cluster_finding(kind, since, text, "revolve help restore");
        }
        if self.state.backup_progress().is_some() {
            return None;
        }
        let text = "This cluster has only backup files, which lack every newer value. If its nodes start from \
                    older disks, they accept tokens that were revoked since. Set up the continuous backup.";
        self.cluster_finding(Kind::BackupMissing, founded_at, text.to_owned(), "revolve help restore")
    }

    pub(super) fn backup_failing(self) -> Option<Finding> {
        let progress = self.state.backup_progress()?;
        let (effect, severity, (since, reason)) = match (&progress.problem, &progress.upkeep_problem) {
            (Some(problem), _) => {
                ("Nothing is being backed up, so rotations wait", Severity::Critical, problem)
            }
            (None, problem) => (
                "The continuous backup is written, but it cannot be verified or pruned",
                Severity::Warning,
                problem.as_ref()?,
            ),
        };
        let text = format!(
            "{effect}. Check the archive and the nodes' access to it.{}",
            quote("The error was", &sanitize_line(reason))
        );
        let finding = self.cluster_finding(Kind::BackupFailing, *since, text, "revolve help restore")?;
        Some(Finding { severity, ..finding })
    }

    /// One finding covers both chains, because they share the archive.
    pub(super) fn history_unarchived(self) -> impl Iterator<Item = Finding> + 'a {
        let problems = self.state.archives().values().filter_map(|progress| progress.problem.as_ref());
        let finding = problems.min().and_then(|(since, reason)| {
            let text = format!(
                "The audit log or the ledger cannot be copied to the archive. Check the archive and the \
                 nodes' access to it.{}",
                quote("The error was", &sanitize_line(reason))
            );
            self.cluster_finding(Kind::HistoryUnarchived, *since, text, "revolve help history")
        });
        finding.into_iter()
    }

    pub(super) fn restore_unconfirmed(self) -> Option<Finding> {
        if !self.state.is_observing() {
            return None;
        }
        let restore = self.state.restoration().get(&0)?;
        let (text, next_step) = if restore.is_rehearsal {
            (
                "This cluster is a rehearsal of a restore, so it contacts no target and changes nothing. \
                 Stop it when you have finished your checks.",
                "revolve help restore",
            )
        } else if self.state.may_lack_revocations() {
            (
                "The cluster was restored from a backup, and nobody has confirmed the restore. Before you \
                 confirm it, make sure that the original cluster is stopped, and repeat the revocations and \
                 holds from after the backup. Otherwise, Revolve reports those versions to consumers as valid. \
                 Once you confirm, the connection pools of client libraries before 0.6 drop any login that the restore \
                 has lost, until you rotate it.",
                "revolve cluster snapshot confirm --reason REASON",
            )
        } else {
            (
                "The cluster was restored from a backup, and nobody has confirmed the restore. Make sure \
                 that the original cluster is stopped before you confirm it.",
                "revolve cluster snapshot confirm --reason REASON",
            )
        };
        self.cluster_finding(Kind::RestoreUnconfirmed, restore.at, text.to_owned(), next_step)
    }

    pub(super) fn secrets_lost(self) -> impl Iterator<Item = Finding> + 'a {
        let lost = self.state.lost().keys().filter_map(move |name| {
            let credential = self.state.credentials().get(name);
            let advice = if credential.is_some_and(|it| it.key_ring_policy().encrypts_data) {
                " Before that, save any copy that applications have, and close the findings about its lost versions."
            } else {
                ""
            };
            Some((name, self.state.explain_lost_secret(name)? + advice))
        });
        // The first test follows the confirmation within moments.
        let untested = self.state.awaited_login_checks().filter(|check| check.at > Time(0)).map(|check| {
            let (name, cause) =
                (&check.credential, quote("The last test found", &sanitize_line(&check.note)));
            (
                name,
                format!(
                    "Revolve does not hand out `{name}`, because applications may have a newer value than \
                     the restored one. It resumes after a successful test login or a rotation.{cause}"
                ),
            )
        });
        lost.chain(untested).filter_map(move |(name, text)| {
            let since = self.state.restoration().get(&0)?.at;
            let stopped =
                self.state.open_rotation_of(name).filter(|it| it.stage == RotationStage::Quarantined);
            let next_step = match stopped {
                Some(rotation) => format!("revolve rotation get {}", rotation.id),
                None => format!("revolve rotate {name}"),
            };
            Some(
                Finding::new(Kind::SecretLost, format!("credential/{name}"), since, text, next_step)
                    .with_owners([self.selected_owner_of(name)?]),
            )
        })
    }

    pub(super) fn certificates_outdated(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.outdated_clients(self.now).into_iter().filter_map(move |name| {
            if !self.selects_person(name.as_str()) {
                return None;
            }
            let since = self.state.root_key_replaced_at()?;
            let text = format!(
                "The client certificate of `{name}` was issued under a former root key. Issue a new one, \
                 and give it to that client."
            );
            let next_step = format!("revolve certificate issue {name} --out DIR");
            Some(
                Finding::new(
                    Kind::CertificateOutdated,
                    format!("certificate/{name}"),
                    since,
                    text,
                    next_step,
                )
                .with_owners([name.to_string()]),
            )
        })
    }

    pub(super) fn receipts_pending(self) -> impl Iterator<Item = Finding> + 'a {
        let consumers = self
            .state
            .consumers_behind()
            .filter(move |consumer| self.selector.matches_owner(&consumer.owner));
        consumers.filter(move |consumer| self.receipt_overdue(consumer).is_none()).filter_map(
            move |consumer| {
                let (name, first) = (
                    &consumer.name,
                    self.state.outstanding_events(consumer).find(|event| self.selects_event(event))?,
                );
                let text = format!(
                    "Consumer `{name}` has not yet acknowledged {}. {}{}",
                    describe_event(first),
                    self.advise_on_receipt(consumer, first.revision),
                    Self::describe_failed_receipt(consumer)
                );
                let is_late =
                    self.state.outstanding_events(consumer).any(|event| consumer.deadline(event) <= self.now);
                let kind = if is_late { Kind::ReceiptLate } else { Kind::ReceiptPending };
                let next_step = format!("revolve consumer get {name}");
                let finding = Finding::new(kind, format!("consumer/{name}"), first.at, text, next_step)
                    .with_owners([consumer.owner.clone()]);
                Some(Finding { is_about_revocation: self.is_late_with_revocation(consumer), ..finding })
            },
        )
    }

    pub(super) fn consumers_gone(self) -> impl Iterator<Item = Finding> + 'a {
        let consumers = self
            .state
            .consumers()
            .marked()
            .map(|(_, consumer)| consumer)
            .filter(move |consumer| self.selector.matches_owner(&consumer.owner));
        consumers.filter(|consumer| consumer.is_gone).filter_map(|consumer| {
            let (name, since) = (&consumer.name, consumer.undelivered_since?);
            let text = format!(
                "Revolve no longer posts events to the webhook of consumer `{name}`. Fix the receiver, and \
                 then replay the events.{}",
                quote("The last error was", &sanitize_line(&consumer.undelivered))
            );
            let next_step = format!("revolve consumer replay {name} --after {}", consumer.received.cursor());
            let object = format!("consumer/{name}");
            Some(
                Finding::new(Kind::ConsumerGone, object, since, text, next_step)
                    .with_owners([consumer.owner.clone()]),
            )
        })
    }

    pub(super) fn rotations_failing(self) -> impl Iterator<Item = Finding> + 'a {
        let failing = self.open_rotations().filter(move |rotation| {
            rotation.stage != RotationStage::Quarantined
                && rotation.progress.retry.count > 0
                && !self.repeats_target_outage(rotation)
        });
        failing.filter_map(move |rotation| {
            let (id, retry, owner) =
                (rotation.id, &rotation.progress.retry, self.selected_owner_of(&rotation.credential)?);
            let reason = match &retry.last_failure {
                // The message of a check gives its advice first and the cause last, so it is not shortened.
                Some(failure) if failure.kept.is_some() => {
                    sanitize_line_up_to(&failure.message.describe(), caps::TEXT_BYTES)
                }
                Some(failure) => sanitize_line(&failure.message.describe()),
                None => "no response".to_owned(),
            };
            let times = if retry.count == 1 { "once".to_owned() } else { format!("{} times", retry.count) };
            let text = format!(
                "The rotation of `{}` has failed {times} while {}. Revolve keeps trying, so you \
                 only need to fix the cause. The last error was: {reason}",
                rotation.credential,
                describe_stage(rotation.stage.as_str())
            );
            let next_step = format!("revolve rotation get {id}");
            let finding = Finding::new(
                Kind::RotationFailing,
                format!("rotation/{id}"),
                first_attempt_in(rotation, &[rotation.stage]),
                text,
                next_step,
            );
            Some(self.with_failure_cause(rotation, finding.with_owners([owner])))
        })
    }

    /// Without an overlap, the old value has ended by the time that a store fails to take the new one. With an overlap,
    /// readers are locked out only if the store has taken a part of the login.
    pub(super) fn readers_locked_out(self) -> impl Iterator<Item = Finding> + 'a {
        self.open_rotations().filter_map(move |rotation| {
            let (id, name) = (rotation.id, &rotation.credential);
            let failure = rotation.progress.retry.last_failure.as_ref()?;
            if rotation.stage != RotationStage::Publish || !failure.is_at_store || rotation.from.is_none() {
                return None;
            }
            let problem = if !self.state.keeps_old_value(self.state.credentials().get(name)?) {
                format!(
                    "The old value of `{name}` no longer works, and a store has not taken the new one, so its \
                     readers are locked out."
                )
            } else if failure.has_partial_login {
                format!("A store may hold only a part of the new login of `{name}`, so its readers may be locked out.")
            } else {
                return None;
            };
            let alternative = if self.state.can_abort(rotation) { ", or abort the rotation" } else { "" };
            let text = format!(
                "{problem} Fix the store{alternative}.{}",
                quote("The last error was", &sanitize_line(&failure.message.describe()))
            );
            let (object, next_step) = (format!("rotation/{id}/store"), format!("revolve rotation get {id}"));
            let since = first_attempt_in(rotation, &[rotation.stage]);
            let finding = Finding::new(Kind::StoreOutdated, object, since, text, next_step);
            Some(finding.with_owners([self.selected_owner_of(name)?]))
        })
    }

    pub(super) fn schedules_overdue(self) -> impl Iterator<Item = Finding> + 'a {
        let cutoff = Time(self.now.0.saturating_sub(caps::SCHEDULE_OVERDUE_AFTER.0));
        self.state.overdue_schedules(cutoff).filter_map(move |name| {
            let schedule = self.state.schedules().get(name)?;
            let (text, next_step) = (
                format!(
                    "Schedule `{name}` is overdue, but has not started its rotation. Check that the \
                     cluster has a working leader, and run `revolve rotate {}`.",
                    schedule.credential
                ),
                format!("revolve schedule get {name}"),
            );
            let finding = Finding::new(
                Kind::ScheduleOverdue,
                format!("schedule/{name}"),
                schedule.pending_early_run().or(schedule.next)?,
                text,
                next_step,
            );
            Some(finding.with_owners([self.selected_owner_of(&schedule.credential)?]))
        })
    }

    pub(super) fn notifications_failing(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.notifications().values().filter_map(move |notification| {
            if !self.selector.is_empty() {
                return None;
            }
            let (name, failure) = (&notification.name, notification.failure.as_ref()?);
            let text = format!(
                "Notification `{name}` cannot deliver its messages. Fix its receiver or its declaration, \
                 and test it.{}",
                quote("The last error was", &sanitize_line(&failure.error))
            );
            let next_step = format!("revolve notification test {name}");
            Some(Finding::new(
                Kind::NotificationFailing,
                format!("notification/{name}"),
                failure.at,
                text,
                next_step,
            ))
        })
    }

    pub(super) fn audit_streams_failing(self) -> impl Iterator<Item = Finding> + 'a {
        let ResourceSelector { environments, targets, .. } = self.selector;
        let is_selected = move |stream: &&Notification| {
            environments.is_empty() && targets.is_empty() && self.selector.matches_owner(&stream.owner)
        };
        self.state.audit_streams().filter(is_selected).filter_map(move |stream| {
            let name = &stream.name;
            let failure = self.state.audit_stream_progress(name).failure?;
            let (backlog, error) = (self.state.audit_stream_backlog(name), sanitize_line(&failure.error));
            let text = format!(
                "Audit stream `{name}` cannot deliver, and has {} waiting. Fix its receiver or its \
                 declaration, and test it.{}",
                count_of(backlog, "record"),
                quote("The last error was", &error)
            );
            let finding = Finding::new(
                Kind::AuditStreamFailing,
                format!("notification/{name}"),
                failure.since,
                text,
                format!("revolve notification test {name}"),
            );
            Some(finding.with_owners([stream.owner.clone()]))
        })
    }

    pub(super) fn grants_stuck(self) -> impl Iterator<Item = Finding> + 'a {
        self.open_grants().filter(|grant| grant.progress.retry.count > 0).filter_map(move |grant| {
            let ((_, since), failure) = (grant.ended.as_ref()?, grant.progress.retry.last_failure.as_ref()?);
            let (id, target) = (grant.id, &grant.target);
            let text = format!(
                "The login of {} cannot be removed from `{target}`, {}. Revolve keeps trying, so you only need to \
                 fix the cause.{}",
                describe_grant(id),
                if grant.proven_refused_at().is_some() { "although its access has ended" } else { "and may still work" },
                quote(
                    "The last error was",
                    &super::sanitize_line_up_to(&failure.message.describe(), caps::TEXT_BYTES)
                )
            );
            let next_step = format!("revolve target check {target}");
            let finding = Finding::new(Kind::GrantStuck, format!("grant/{id}"), *since, text, next_step);
            Some(self.with_grant_failure_cause(grant, finding.with_owners(self.selected_owners_of_grant(grant)?)))
        })
    }

    /// Creates a cluster-wide finding. It has no owner, so only an empty selector matches it.
    fn cluster_finding(self, kind: Kind, since: Time, text: String, next_step: &str) -> Option<Finding> {
        self.selector
            .is_empty()
            .then(|| Finding::new(kind, "cluster".to_owned(), since, text, next_step.to_owned()))
    }
}
