//! Derives findings from the state, with one function per kind.

use std::collections::BTreeMap;

use super::{
    Finding, Kind, sanitize_line,
    wording::{count_of, describe_grant, quote},
};
use crate::{
    State,
    feed::event::{Event, EventKind, EventSubject},
    hooks,
    name::{CredentialName, GrantId, NodeId, TargetName},
    process::{
        attempt::{Job, Step},
        grant::Grant,
        rotation::{Rotation, RotationOrder, RotationStage, TargetChange},
    },
    resource::{consumer::Consumer, credential::Version, identity::Identity, notification::ResourceSelector},
    time::{Span, Time},
};

/// A search for the findings that match a selector at one instant.
#[derive(Clone, Copy)]
pub(crate) struct FindingSearch<'a> {
    pub(crate) state: &'a State,
    pub(crate) selector: &'a ResourceSelector,
    pub(crate) now: Time,
    /// The real time, by which keys and certificates expire. It is before `now` after the cluster has run with a fast clock.
    pub(crate) clock: Time,
    /// The nodes that the leader cannot reach, and since when.
    pub(crate) unreachable_nodes: &'a BTreeMap<NodeId, Time>,
}

type Findings<'a> = Box<dyn Iterator<Item = Finding> + 'a>;

/// A kind of finding, and the function with which a feature derives it.
pub(crate) type FindingSource = (Kind, for<'a> fn(FindingSearch<'a>) -> Findings<'a>);

impl<'a> FindingSearch<'a> {
    pub(super) const fn at_real_time(self) -> Self {
        Self { now: self.clock, ..self }
    }

    pub(super) fn findings_of_kind(self, kind: Kind) -> impl Iterator<Item = Finding> + 'a {
        self.derived_by_core(kind).chain(hooks::findings(self, kind)).chain(self.recorded_findings(kind))
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other kinds are recorded, or derived by a feature"
    )]
    fn derived_by_core(self, kind: Kind) -> Findings<'a> {
        match kind {
            Kind::ReceiptOverdue => Box::new(self.with_expired_access(
                self.state.consumers_behind().filter_map(move |consumer| self.receipt_overdue(consumer)),
            )),
            Kind::ConsumerSilent => Box::new(self.with_expired_access(
                self.state.consumers_behind().filter_map(move |consumer| self.consumer_silent(consumer)),
            )),
            Kind::RotationQuarantined => Box::new(
                self.open_rotations().filter_map(move |rotation| self.rotation_quarantined(rotation)),
            ),
            Kind::RotationByHand => {
                Box::new(self.open_rotations().filter_map(move |rotation| self.manual_step_waiting(rotation)))
            }
            Kind::LoginRefused => Box::new(self.logins_refused().chain(self.new_logins_refused())),
            Kind::AccessEnding => Box::new(self.access_ending()),
            Kind::KeyExpiring => Box::new(self.at_real_time().expiries_at_targets()),
            Kind::KeyRotationWaiting => Box::new(
                self.open_rotations().filter_map(move |rotation| self.key_rotation_waiting(rotation)),
            ),
            Kind::RevokedKeyTrusted => Box::new(self.revoked_keys_trusted()),
            Kind::DestinationUnapproved => Box::new(self.destinations_unapproved()),
            Kind::TeamsUnreviewed => Box::new(self.teams_unreviewed().chain(self.paths_outside_teams())),
            Kind::WorkerMissing => Box::new(self.workers_missing()),
            Kind::AccessRefused | Kind::ServerUnreachable => Box::new(self.systems_failing(kind).into_iter()),
            Kind::NodeAway => Box::new(self.nodes_unreachable()),
            Kind::BackupOld | Kind::BackupMissing => {
                Box::new(self.backup_finding().filter(|finding| finding.kind == kind).into_iter())
            }
            Kind::HistoryUnarchived => Box::new(self.history_unarchived()),
            Kind::ReviewDue | Kind::ReviewOverdue => Box::new(self.review_dates(kind)),
            Kind::StandingAccess => Box::new(self.standing_access()),
            Kind::LegacyKeyDue | Kind::LegacyKeyOverdue => Box::new(self.legacy_keys_due(kind)),
            Kind::ControlMissing => Box::new(self.controls_missing()),
            Kind::IdentityUnused => Box::new(self.identities_unused()),
            Kind::RotationMissing => Box::new(self.never_rotated()),
            Kind::EndOutstanding => Box::new(self.ends_outstanding()),
            Kind::OldLoginUsed => {
                Box::new(self.open_rotations().filter_map(move |rotation| self.old_login_used(rotation)))
            }
            Kind::RolloutHalted => {
                let halted = self.open_rotations().filter_map(move |rotation| self.rollout_halted(rotation));
                Box::new(halted.chain(self.restarts_halted()).chain(self.consumers_locked_out()))
            }
            Kind::ReplacementMissing => {
                Box::new(self.open_rotations().filter_map(move |rotation| self.replacement_missing(rotation)))
            }
            Kind::DeliveryFailing => Box::new(self.deliveries_failing().chain(self.deliveries_unconfirmed())),
            Kind::StoreOutdated => {
                Box::new(self.stores_outdated().chain(self.stores_changed()).chain(self.readers_locked_out()))
            }
            Kind::EnvironmentsMixed => Box::new(self.environments_mixed()),
            Kind::SingleAdmin => Box::new(self.single_admin().into_iter()),
            Kind::CertificateOutdated => Box::new(self.certificates_outdated()),
            Kind::ReceiptPending | Kind::ReceiptLate => Box::new(
                self.with_expired_access(self.receipts_pending().filter(move |finding| finding.kind == kind)),
            ),
            Kind::RotationFailing => Box::new(self.rotations_failing()),
            Kind::ScheduleOverdue => Box::new(self.schedules_overdue()),
            Kind::ScheduleDelayed => Box::new(self.schedules_delayed()),
            Kind::NotificationFailing => Box::new(self.notifications_failing()),
            Kind::AuditStreamFailing => Box::new(self.audit_streams_failing()),
            Kind::GrantStuck => Box::new(self.grants_stuck()),
            Kind::RestoreUnconfirmed => Box::new(self.restore_unconfirmed().into_iter()),
            Kind::ConsumerGone => Box::new(self.consumers_gone()),
            Kind::SecretLost => Box::new(self.secrets_lost()),
            Kind::BackupFailing => Box::new(self.backup_failing().into_iter()),
            Kind::TokenUnending => Box::new(self.tokens_without_expiry()),
            Kind::ExceptionUnbounded => Box::new(self.exceptions_unbounded()),
            _ => Box::new(std::iter::empty()),
        }
    }

    pub(crate) fn receipt_overdue(self, consumer: &Consumer) -> Option<Finding> {
        if !consumer.required || !self.selector.matches_owner(&consumer.owner) {
            return None;
        }
        let is_late = |event: &&Event| consumer.deadline(event) <= self.now && self.selects_event(event);
        let mut late = self.state.outstanding_events(consumer).filter(is_late);
        let first = late.next()?;
        let name = &consumer.name;
        let others = match late.count() {
            0 => String::new(),
            count => format!(" and {}", count_of(count, "later event")),
        };
        let text = format!(
            "Consumer `{name}` has not acknowledged {}{others} in time. {}{}",
            describe_event(first),
            self.advise_on_receipt(consumer, first.revision),
            Self::describe_failed_receipt(consumer)
        );
        let next_step = format!("revolve consumer get {name}");
        let object = format!("consumer/{name}");
        let since = consumer.deadline(first);
        let finding = Finding::new(Kind::ReceiptOverdue, object, since, text, next_step)
            .with_owners([consumer.owner.clone()]);
        Some(Finding { is_about_revocation: self.is_late_with_revocation(consumer), ..finding })
    }

    pub(crate) fn is_late_with_revocation(self, consumer: &Consumer) -> bool {
        self.state
            .outstanding_events(consumer)
            .any(|event| event.revocation.is_some() && consumer.deadline(event) <= self.now)
    }

    /// The escalation that follows an overdue receipt.
    fn consumer_silent(self, consumer: &Consumer) -> Option<Finding> {
        let escalate_after = consumer.silence.tell_after;
        let event = self
            .state
            .first_event_overdue_by(consumer, escalate_after, self.now)
            .filter(|event| self.selects_event(event))?;
        if !self.selector.matches_owner(&consumer.owner) {
            return None;
        }
        let (name, since) = (&consumer.name, consumer.deadline(event).plus(escalate_after));
        let suspension = match consumer.silence.suspend_after {
            Span(0) => String::new(),
            after => {
                let at = consumer.deadline(event).plus(after);
                let verb = if at <= self.now { "lost" } else { "loses" };
                format!(" It {verb} its access to other secrets {}.", self.describe_time(at))
            }
        };
        let text = format!(
            "Consumer `{name}` has still not acknowledged {}, which was due {}.{suspension} Ask its owner \
             to check that it is running.{}",
            describe_event(event),
            self.describe_time(consumer.deadline(event)),
            quote("Its contact is", &sanitize_line(&consumer.silence.contact))
        );
        let next_step = format!("revolve consumer get {name}");
        let object = format!("consumer/{name}/silent");
        Some(
            Finding::new(Kind::ConsumerSilent, object, since, text, next_step)
                .with_owners([consumer.owner.clone()]),
        )
    }

    fn rotation_quarantined(self, rotation: &Rotation) -> Option<Finding> {
        if rotation.stage != RotationStage::Quarantined {
            return None;
        }
        let owner = self.selected_owner_of(&rotation.credential)?;
        let (id, credential) = (rotation.id, &rotation.credential);
        let reason = match &rotation.progress.retry.last_failure {
            Some(failure) => sanitize_line(&failure.message.describe()),
            None => {
                rotation.history.last().map(|last| sanitize_line(&last.note.describe())).unwrap_or_default()
            }
        };
        let row = self.state.credentials().get(credential);
        let current = row.and_then(|row| row.current);
        let expires = current
            .and_then(|number| self.state.versions().get(&(credential.clone(), number))?.times.expires);
        let has_outdated_store = rotation.order == RotationOrder::RevokeFirst
            && rotation.completed_stages.contains(RotationStage::Retire)
            && rotation.progress.retry.last_failure.as_ref().is_some_and(|failure| failure.is_at_store);
        let is_refused = row.is_some_and(|row| self.state.is_current_refused(row));
        let login = match current.is_some() {
            true if expires.is_some_and(|expires| expires <= self.now) => "its value has expired",
            true if self.may_have_lost_only_value(rotation) => "its login may no longer work",
            true if is_refused => "its login no longer works",
            true if has_outdated_store => "a store may still hold its previous value, which no longer works",
            true => "Revolve has not disabled its login",
            false if rotation.retiring.iter().any(|number| self.state.is_live(credential, *number)) => {
                "Revolve has not disabled its previous login"
            }
            false => "it has no login",
        };
        let awaits_applications = rotation.progress.retry.last_failure.is_none()
            && rotation.completed_stages.contains(RotationStage::Publish)
            && !rotation.completed_stages.contains(RotationStage::Drain);
        let (advice, next_step) = if awaits_applications && is_refused && rotation.reverting.is_none() {
            self.advise_on_refused_value(rotation)
        } else if awaits_applications {
            (
                "Check that its applications have switched to the current value.".to_owned(),
                format!("run `revolve rotation retry {id}` once the applications have switched"),
            )
        } else {
            (
                format!("Fix the cause, and then run `revolve rotation retry {id}`."),
                format!("revolve rotation get {id}"),
            )
        };
        let text = format!(
            "The rotation of `{credential}` has stopped, and {login}. {advice}{}",
            quote("The cause was", &reason)
        );
        let object = format!("rotation/{id}");
        Some(
            self.with_failure_cause(
                rotation,
                Finding::new(Kind::RotationQuarantined, object, rotation.stage_entered_at(), text, next_step)
                    .with_owners([owner]),
            ),
        )
    }

    /// The advice and the next step for a stopped overlap whose new value the target refuses.
    fn advise_on_refused_value(self, rotation: &Rotation) -> (String, String) {
        let id = rotation.id;
        let (alternative, next_step) = if self.state.can_abort(rotation) {
            ("abort the rotation", format!("revolve rotation abort {id} --reason REASON"))
        } else {
            ("revoke that version", format!("revolve rotation get {id}"))
        };
        (format!("Do not switch applications to the new value. Repair it, or {alternative}."), next_step)
    }

    /// Whether the target may have replaced the only value with one that was never received.
    fn may_have_lost_only_value(self, rotation: &Rotation) -> bool {
        let candidate =
            rotation.to.and_then(|to| self.state.versions().get(&(rotation.credential.clone(), to)));
        rotation.target_change != TargetChange::NotYet
            && candidate.is_some_and(|version| version.sealed.is_none())
            && self
                .state
                .credentials()
                .get(&rotation.credential)
                .is_some_and(|row| !row.strategy.has_overlap())
    }

    fn manual_step_waiting(self, rotation: &Rotation) -> Option<Finding> {
        let job = Job::Rotation(rotation.id);
        let step = self.state.pending_manual_step(job)?;
        let owner = self.selected_owner_of(&rotation.credential)?;
        let (param, instruction) = self.state.manual_instruction(rotation, step);
        let secret = if step == Step::Install { " --secret-file FILE" } else { "" };
        let params = &self.state.target_of_job(job)?.params;
        let (id, instruction) = (rotation.id, sanitize_line(&instruction));
        let assignee =
            params.get("assignee").map_or_else(|| "a person".to_owned(), |assignee| sanitize_line(assignee));
        let until = self.state.manual_step_deadline(rotation);
        let is_late = until.is_some_and(|until| until <= self.now);
        let deadline = until.map_or_else(String::new, |until| {
            format!(", which {} due {}", if is_late { "was" } else { "is" }, self.describe_time(until))
        });
        let text = format!(
            "The rotation of `{}` waits for {assignee} to do a manual step{deadline}. Confirm the step \
             once it is done. The step is: {instruction}",
            rotation.credential
        );
        let next_step = format!("revolve rotation confirm {id} --evidence TICKET{secret}");
        // The key includes the step and lateness, so each new wait and each missed deadline notifies again.
        let late = if is_late { "/late" } else { "" };
        let object = format!("rotation/{id}/{param}{late}");
        Some(
            Finding::new(Kind::RotationByHand, object, rotation.stage_entered_at(), text, next_step)
                .with_owners([owner]),
        )
    }

    fn logins_refused(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.refused_logins().filter_map(move |check| {
            let (owner, name) = (self.selected_owner_of(&check.credential)?, &check.credential);
            let doubt = if self.state.replacement_doubt(name).is_some() {
                ", and its applications may have a newer one that a restore has lost"
            } else {
                ""
            };
            let blocking = self.state.rotation_blocking_request(name);
            let (fix, next_step) = match (blocking, self.replacement_of_leaked_version(name)) {
                (Some(_), Some(number)) => (
                    "revoke this version to get a new one before the leaked login ends",
                    format!("revolve revoke {name}@{number} --reason-code superseded"),
                ),
                (Some(id), None) => {
                    let can_abort =
                        self.state.rotations().get(&id).is_some_and(|it| self.state.can_abort(it));
                    let fix = if can_abort {
                        "finish or abort the open rotation"
                    } else {
                        "finish the open rotation"
                    };
                    (fix, format!("revolve rotation get {id}"))
                }
                (None, _) => ("rotate the credential to get a new one", format!("revolve rotate {name}")),
            };
            let revival = if self.state.versions_of(name).any(Version::is_ended_and_erased) {
                " If the target was restored, values that Revolve has ended may work again."
            } else {
                ""
            };
            let text = format!(
                "The current login of `{name}` no longer works{doubt}.{revival} Find out what changed it at \
                 the target, and {fix}.{}",
                quote("The test login found", &sanitize_line(&check.note))
            );
            let object = format!("credential/{name}");
            Some(Finding::new(Kind::LoginRefused, object, check.at, text, next_step).with_owners([owner]))
        })
    }

    /// The current version, if the open rotation has published it in place of a leaked one that still works.
    fn replacement_of_leaked_version(self, name: &CredentialName) -> Option<u32> {
        let rotation = self.state.open_rotation_of(name)?;
        let current = self.state.credentials().get(name)?.current?;
        let is_live_leak =
            |number: &u32| self.state.is_live(name, *number) && hooks::is_leaked(self.state, name, *number);
        (rotation.to == Some(current) && rotation.retiring.iter().any(is_live_leak)).then_some(current)
    }

    fn stores_outdated(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.failed_store_checks().filter_map(move |check| {
            if self.repeats_store_outage(&check.credential, check.at) {
                return None;
            }
            let (owner, name) = (self.selected_owner_of(&check.credential)?, &check.credential);
            let text = format!(
                "A secret store that receives `{name}` is outdated or not writable. Fix the store, and check \
                 the credential again.{}",
                quote("The last check found", &sanitize_line(&check.stores))
            );
            let (object, next_step) =
                (format!("credential/{name}"), format!("revolve credential check {name}"));
            Some(Finding::new(Kind::StoreOutdated, object, check.at, text, next_step).with_owners([owner]))
        })
    }

    fn nodes_unreachable(self) -> impl Iterator<Item = Finding> + 'a {
        let unreachable = self.selector.is_empty().then_some(self.unreachable_nodes).into_iter().flatten();
        unreachable.map(move |(node, noticed_at)| {
            let since =
                self.state.nodes().get(node).and_then(|node| node.silent_since).unwrap_or(*noticed_at);
            let text = format!(
                "Node `{node}` stopped responding {}. Check that its process is running and that the other \
                 nodes can reach it.",
                self.describe_time(since)
            );
            let (object, next_step) = (format!("node/{node}"), "revolve help RevolveNodeDown".to_owned());
            Finding::new(Kind::NodeAway, object, since, text, next_step)
        })
    }

    pub(crate) fn open_rotations(self) -> impl Iterator<Item = &'a Rotation> {
        self.state.open_jobs().filter_map(move |job| match job {
            Job::Rotation(id) => self.state.rotations().get(&id),
            Job::Grant(_) => None,
        })
    }

    pub(crate) fn open_grants(self) -> impl Iterator<Item = &'a Grant> {
        let open = self.state.open.range(Job::Grant(GrantId(0))..);
        open.filter_map(move |job| match job {
            Job::Grant(id) => self.state.grants().get(id),
            Job::Rotation(_) => None,
        })
    }

    pub(crate) fn selects_identity(self, identity: &Identity) -> bool {
        self.selector.matches_environment(&identity.environment)
            && self.selector.matches_owner(&identity.owner)
    }

    /// The owner of a credential, if it is selected.
    pub(crate) fn selected_owner_of(self, name: &CredentialName) -> Option<String> {
        let credential = self.state.credentials().get(name)?;
        let identity = self.state.identities().get(&credential.identity)?;
        let is_selected = self.selector.matches_target(&credential.target) && self.selects_identity(identity);
        is_selected.then(|| identity.owner.clone())
    }

    /// The owners of a target's credentials and its declared teams, if it is selected.
    pub(crate) fn selected_owners_at(self, target: &TargetName) -> Option<Vec<String>> {
        let credentials = self.state.index.credentials_at(target);
        let identities = credentials
            .filter_map(|name| self.state.identities().get(&self.state.credentials().get(name)?.identity));
        let mut owners: Vec<String> = identities
            .filter(|identity| self.selects_identity(identity))
            .map(|identity| identity.owner.clone())
            .collect();
        let teams = self.state.teams_of(&format!("target/{target}"));
        owners.extend(
            teams.iter().filter(|team| team.is_selected_by(self.selector)).map(|team| team.owner.clone()),
        );
        let is_for_all = self.selector.environments.is_empty() && self.selector.owners.is_empty();
        (self.selector.matches_target(target) && (is_for_all || !owners.is_empty())).then_some(owners)
    }

    /// Like [`Self::selected_owners_at`], for the owners whom the grant concerns.
    pub(crate) fn selected_owners_of_grant(self, grant: &Grant) -> Option<Vec<String>> {
        let mut owners = self.selected_owners_at(&grant.target)?;
        owners.retain(|owner| self.concerns_owner(grant, owner));
        let is_for_all = self.selector.environments.is_empty() && self.selector.owners.is_empty();
        (is_for_all || !owners.is_empty()).then_some(owners)
    }

    /// A break-glass grant does not concern a team that lacks its role. Access that needs no approver at the time, which
    /// includes an envelope, concerns everyone at the target.
    pub(crate) fn concerns_owner(self, grant: &Grant, owner: &str) -> bool {
        let needs_approver = grant.lease.is_none() && grant.envelope.is_none() && !grant.without_approver;
        !(needs_approver && self.state.is_role_of_other_teams(&grant.target, &grant.role, owner))
    }

    pub(crate) fn selects_event(self, event: &Event) -> bool {
        let is_in_environment = self.selector.environments.is_empty()
            || match &event.about {
                EventSubject::Version { credential, .. } => {
                    let stored = self.state.credentials().get(credential);
                    let identity =
                        stored.and_then(|credential| self.state.identities().get(&credential.identity));
                    identity.is_some_and(|identity| self.selector.matches_environment(&identity.environment))
                }
                EventSubject::Grant(_) => self.selected_owners_at(&event.target).is_some(),
            };
        is_in_environment && self.selector.matches_target(&event.target)
    }

    /// People have no environment or target, so only the name can match.
    pub(crate) fn selects_person(self, name: &str) -> bool {
        let ResourceSelector { environments, targets, .. } = self.selector;
        environments.is_empty() && targets.is_empty() && self.selector.matches_owner(name)
    }
}

/// Such as "the rotation of `orders` (event 12)".
#[must_use]
pub fn describe_event(event: &Event) -> String {
    let change = match &event.about {
        EventSubject::Version { credential, version } => match event.kind {
            EventKind::CredentialRotated => format!("the rotation of `{credential}`"),
            EventKind::CredentialRestored => format!("the rollback of `{credential}`"),
            EventKind::CredentialStaged => format!("the new key of `{credential}`"),
            EventKind::HoldLifted => format!("the end of the hold on `{credential}`"),
            EventKind::CredentialRevoked | EventKind::GrantEnded => {
                format!("the revocation of version {version} of `{credential}`")
            }
        },
        EventSubject::Grant(id) => format!("the end of {}", describe_grant(*id)),
    };
    format!("{change} (event {})", event.revision)
}
