//! Derives findings from the state, with one function per kind.

use std::collections::BTreeMap;

use super::{Finding, Kind, quoted};
use crate::{
    State,
    access::{certificate::Certificate, token::Token},
    caps,
    feed::event::{Event, EventSubject},
    index::ReviewSubject,
    name::{CertificateName, CredentialName, GrantId, NodeId, TargetName},
    process::{
        attempt::{Job, Step},
        grant::{Grant, GrantStage},
        rotation::{Rotation, Stage},
    },
    resource::{consumer::Consumer, identity::Identity, notification::Selector},
    time::{Span, Time},
};

/// A search for the findings that match a selector at one instant.
#[derive(Clone, Copy)]
pub(super) struct Search<'a> {
    pub(super) state: &'a State,
    pub(super) selector: &'a Selector,
    pub(super) now: Time,
    /// The nodes that the leader cannot reach, and since when.
    pub(super) silent: &'a BTreeMap<NodeId, Time>,
}

type Findings<'a> = Box<dyn Iterator<Item = Finding> + 'a>;

impl<'a> Search<'a> {
    #[expect(clippy::too_many_lines, reason = "it is a table")]
    pub(super) fn all(self, kind: Kind) -> Findings<'a> {
        match kind {
            Kind::GrantWaiting => Box::new(self.grants().filter_map(move |row| self.grant_waiting(row))),
            Kind::ApprovalWaiting => Box::new(self.approvals_waiting()),
            Kind::ReceiptOverdue => {
                Box::new(self.state.consumers.values().filter_map(move |row| self.receipt_overdue(row)))
            }
            Kind::ConsumerSilent => {
                Box::new(self.state.consumers.values().filter_map(move |row| self.silent(row)))
            }
            Kind::RotationQuarantined => {
                Box::new(self.rotations().filter_map(move |row| self.quarantined(row)))
            }
            Kind::RotationByHand => Box::new(self.rotations().filter_map(move |row| self.by_hand(row))),
            Kind::LoginRefused => Box::new(self.logins_refused()),
            Kind::AccessEnding => Box::new(self.tokens_ending().chain(self.certificates_ending())),
            Kind::WorkerMissing => Box::new(self.workers_missing()),
            Kind::NodeAway => Box::new(self.nodes_away()),
            Kind::BackupOld | Kind::BackupMissing => {
                Box::new(self.backup().filter(|it| it.kind == kind).into_iter())
            }
            Kind::ReviewOverdue => Box::new(self.reviews().chain(self.grant_reviews(kind))),
            Kind::PrivilegeGrown
            | Kind::CredentialReused
            | Kind::LeaseOffSchedule
            | Kind::OutsideTask
            | Kind::LeaseBurst
            | Kind::PersonLeft
            | Kind::AdminRecovered
            | Kind::UseOffHours
            | Kind::UseUnusual
            | Kind::UseNew
            | Kind::UseBurst
            | Kind::UseRefused
            | Kind::LoginUnmanaged
            | Kind::JobExpired
            | Kind::JobInterrupted
            | Kind::LegacyKeyUsed
            | Kind::CredentialShared => Box::new(self.happened(kind)),
            Kind::StandingAccess => Box::new(self.standing_access()),
            Kind::OwnerGone => Box::new(self.owners_gone().chain(self.legacy_owners_gone())),
            Kind::LegacyKeyDue | Kind::LegacyKeyOverdue => Box::new(self.legacy_exits(kind)),
            Kind::ControlMissing => Box::new(self.controls_missing()),
            Kind::ControlUnseen => Box::new(self.controls_unseen()),
            Kind::ControlBreached => Box::new(self.happened(kind).chain(self.privileges_exceeded())),
            Kind::RightsUnused => Box::new(self.rights_unused()),
            Kind::IdentityUnused => Box::new(self.unused()),
            Kind::BreakglassRoutine => Box::new(self.routine()),
            Kind::RotationMissing => Box::new(self.never_rotated()),
            Kind::EndOutstanding => Box::new(self.ends_outstanding().chain(self.ended_passwords(kind))),
            Kind::OldLoginUsed => Box::new(self.rotations().filter_map(move |row| self.old_login_used(row))),
            Kind::RolloutHalted => Box::new(self.rotations().filter_map(move |row| self.rollout_halted(row))),
            Kind::ReplacementMissing => {
                let missing = self.rotations().filter_map(move |row| self.replacement_missing(row));
                Box::new(missing.chain(self.ended_passwords(kind)))
            }
            Kind::StoreOutdated => Box::new(self.wrong_stores()),
            Kind::EnvironmentsMixed => Box::new(self.environments_mixed()),
            Kind::BreakglassUsed => {
                Box::new(self.grants().flat_map(move |row| self.came_in(row)).chain(self.happened(kind)))
            }
            Kind::SingleAdmin => Box::new(self.single_admin().into_iter()),
            Kind::CertificateOutdated => Box::new(self.certificates_outdated()),
            Kind::ReceiptPending | Kind::ReceiptLate => {
                Box::new(self.receipts_pending().filter(move |it| it.kind == kind))
            }
            Kind::RotationFailing => Box::new(self.rotations_failing()),
            Kind::ScheduleOverdue => Box::new(self.schedules_overdue()),
            Kind::ScheduleDelayed => Box::new(self.schedules_delayed()),
            Kind::NotificationFailing => Box::new(self.notifications_failing()),
            Kind::GrantUnreviewed => Box::new(self.grant_reviews(kind)),
            Kind::EnvelopeOpened => Box::new(self.envelopes_opened()),
            Kind::EnvelopeDue => Box::new(self.envelopes_due()),
            Kind::GrantStuck => Box::new(self.grants_stuck()),
            Kind::RestoreUnconfirmed => Box::new(self.restore_unconfirmed().into_iter()),
            Kind::ConsumerGone => Box::new(self.consumers_gone()),
            Kind::SecretLost => Box::new(self.secrets_lost()),
            Kind::TokenUnending => Box::new(self.tokens_unending()),
            Kind::SecretExposed => Box::new(self.exposed()),
            Kind::ExceptionUnbounded => Box::new(self.exceptions_unbounded()),
            Kind::BreakglassQuiet => Box::new(self.grants().filter_map(move |row| self.too_quiet(row))),
        }
    }

    fn grant_waiting(self, row: &Grant) -> Option<Finding> {
        let owners = (row.stage == GrantStage::Requested).then(|| self.owners_at(&row.target))??;
        let Grant { id, target, role, duration, .. } = row;
        let (requester, role) = (quoted(&row.requester), quoted(role));
        let reason = format!("{} ({})", quoted(&row.reason), quoted(&row.ticket));
        let holders =
            row.envelope.as_ref().map(|it| format!(", in an envelope for {}", quoted(&it.quorum())));
        let holders = holders.unwrap_or_default();
        let text =
            format!("{requester} requests the role `{role}` at `{target}` for {duration}{holders}: {reason}");
        let next = format!("revolve breakglass approve {id}");
        Some(Finding::new(Kind::GrantWaiting, format!("grant/{id}"), row.requested, text, next).of(owners))
    }

    pub(super) fn receipt_overdue(self, row: &Consumer) -> Option<Finding> {
        if !row.required || !self.selector.has_owner(&row.owner) {
            return None;
        }
        let is_late = |event: &&Event| row.deadline(event) <= self.now && self.has_event(event);
        let mut late = self.state.outstanding_of(row).filter(is_late);
        let first = late.next()?;
        let (name, revision, count) = (&row.name, first.revision, 1 + late.count());
        let subject = match &first.about {
            EventSubject::Version { credential, .. } => format!("`{credential}`"),
            EventSubject::Grant(id) => id.to_string(),
        };
        let text = format!(
            "consumer `{name}` has not acknowledged {count} events in time, the first is {revision} ({} of {subject}){}",
            first.kind.as_str(),
            self.instances_awaited(row, revision)
        );
        let next = format!("revolve consumer get {name}");
        let object = format!("consumer/{name}");
        let since = row.deadline(first);
        let finding = Finding::new(Kind::ReceiptOverdue, object, since, text, next).of([row.owner.clone()]);
        Some(Finding { is_about_revocation: self.is_late_with_revocation(row), ..finding })
    }

    pub(super) fn is_late_with_revocation(self, row: &Consumer) -> bool {
        self.state
            .outstanding_of(row)
            .any(|event| event.revocation.is_some() && row.deadline(event) <= self.now)
    }

    /// The escalation that follows an overdue receipt.
    fn silent(self, row: &Consumer) -> Option<Finding> {
        let span = row.silence.tell_after;
        let event = self.state.late_by(row, span, self.now).filter(|event| self.has_event(event))?;
        if !self.selector.has_owner(&row.owner) {
            return None;
        }
        let (name, since) = (&row.name, row.deadline(event).plus(span));
        let contact = match quoted(&row.silence.contact) {
            contact if contact.is_empty() => String::new(),
            contact => format!("; contact {contact}"),
        };
        let suspension = match row.silence.suspend_after {
            Span(0) => String::new(),
            after => {
                format!("; it cannot read other secrets from {}", seconds(row.deadline(event).plus(after)))
            }
        };
        let text = format!(
            "consumer `{name}` still has not enforced revision {}{contact}{suspension}",
            event.revision
        );
        let next = format!("revolve consumer get {name}");
        let object = format!("consumer/{name}/silent");
        Some(Finding::new(Kind::ConsumerSilent, object, since, text, next).of([row.owner.clone()]))
    }

    fn quarantined(self, row: &Rotation) -> Option<Finding> {
        let owner = (row.stage == Stage::Quarantined).then(|| self.owner_of(&row.credential))??;
        let (id, credential) = (row.id, &row.credential);
        let reason = match &row.progress.retry.last {
            Some(failure) => quoted(&failure.message),
            None => {
                let note = row.history.last().map(|last| quoted(&last.note)).unwrap_or_default();
                // After the drain stage, the old login was already retired and was then seen to still work.
                let old = row.from.filter(|_| !row.passed.contains(Stage::Drain));
                let old = old.map_or_else(String::new, |from| {
                    format!(
                        ". `revolve revocation create version {credential}@{from} --reason-code superseded` ends the old login, and \
                         `revolve rotation retry {id}` gives it more time"
                    )
                });
                format!("{note}{old}")
            }
        };
        let has_login = self.state.credentials.get(credential).is_some_and(|it| it.current.is_some());
        let login = if has_login { "its login still works" } else { "it has no login" };
        let text = format!("the rotation of `{credential}` has stopped, and {login}: {reason}");
        let next = format!("revolve rotation get {id}");
        let object = format!("rotation/{id}");
        Some(self.caused_by_failure(
            row,
            Finding::new(Kind::RotationQuarantined, object, row.last_moved(), text, next).of([owner]),
        ))
    }

    fn by_hand(self, row: &Rotation) -> Option<Finding> {
        let job = Job::Rotation(row.id);
        let step = self.state.waits_for_person(job)?;
        let owner = self.owner_of(&row.credential)?;
        let (param, default_text, secret) = match step {
            Step::Install => ("install", "make a new value", " --secret-file FILE"),
            Step::Rollback => ("rollback", "see the old value work, and end the new one", ""),
            Step::Prepare
            | Step::Probe
            | Step::Verify
            | Step::Publish
            | Step::Retire
            | Step::Sever
            | Step::ProveRefused
            | Step::Remove
            | Step::Watch => ("retire", "end the old value, and see it refused", ""),
        };
        let params = &self.state.target_of_job(job)?.params;
        let (id, instruction) = (row.id, quoted(params.get(param).map_or(default_text, String::as_str)));
        let assignee =
            params.get("assignee").map_or_else(|| "a person".to_owned(), |assignee| quoted(assignee));
        let until = self.state.by_hand_until(row);
        let is_late = until.is_some_and(|until| until <= self.now);
        let deadline = until.map_or_else(String::new, |until| {
            let due = if is_late { "it was due" } else { "due" };
            format!("; {due} by {}", seconds(until))
        });
        let text =
            format!("the rotation of `{}` waits for {assignee}: {instruction}{deadline}", row.credential);
        let next = format!("revolve rotation confirm {id} --evidence TICKET{secret}");
        // The key includes the step and lateness, so each new wait and each missed deadline notifies again.
        let late = if is_late { "/late" } else { "" };
        let object = format!("rotation/{id}/{param}{late}");
        Some(Finding::new(Kind::RotationByHand, object, row.last_moved(), text, next).of([owner]))
    }

    fn logins_refused(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.refused_logins().filter_map(move |check| {
            let (owner, name) = (self.owner_of(&check.credential)?, &check.credential);
            let text = format!("the current login of `{name}` no longer works: {}", quoted(&check.note));
            let (object, next) = (format!("credential/{name}"), format!("revolve credential check {name}"));
            Some(Finding::new(Kind::LoginRefused, object, check.at, text, next).of([owner]))
        })
    }

    fn wrong_stores(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.wrong_stores().filter_map(move |check| {
            let (owner, name) = (self.owner_of(&check.credential)?, &check.credential);
            let text = format!("a store of `{name}` is outdated or not writable: {}", quoted(&check.stores));
            let (object, next) = (format!("credential/{name}"), format!("revolve credential check {name}"));
            Some(Finding::new(Kind::StoreOutdated, object, check.at, text, next).of([owner]))
        })
    }

    fn tokens_ending(self) -> impl Iterator<Item = Finding> + 'a {
        let live = || self.state.tokens.values().filter(|row| row.revoked.is_none() && !row.is_exchanged());
        live().filter_map(move |row| {
            let end = self.is_ending(row.issued, row.expires).then_some(row.expires)??;
            let is_successor = |other: &Token| {
                let is_similar = other.principal == row.principal
                    && other.role == row.role
                    && other.terms.invitation().is_none();
                is_similar && other.consumer == row.consumer && other.expires.is_none_or(|it| it > end)
            };
            let needs_replacement = self.has_person(&row.principal) && !live().any(is_successor);
            let (name, principal) = (&row.name, quoted(&row.principal));
            needs_replacement.then(|| {
                let text = format!("token `{name}` of {principal} expires at {}", seconds(end));
                let next = super::lifetime::reissue_command(row);
                let object = format!("token/{name}");
                Finding::new(Kind::AccessEnding, object, before(end), text, next).of([row.principal.clone()])
            })
        })
    }

    fn certificates_ending(self) -> impl Iterator<Item = Finding> + 'a {
        // If several certificates have the same name, use the one that expires last.
        let mut last: BTreeMap<&CertificateName, &Certificate> = BTreeMap::new();
        for row in self.state.certificates.values().filter(|row| row.revoked.is_none()) {
            if let Some(name) = &row.name {
                let latest = last.entry(name).or_insert(row);
                if latest.expires < row.expires {
                    *latest = row;
                }
            }
        }
        last.into_iter().filter_map(move |(name, row)| {
            let end = self.is_ending(row.recorded, row.expires).then_some(row.expires)??;
            self.has_person(name.as_str()).then(|| {
                let text = format!("the client certificate of `{name}` expires at {}", seconds(end));
                let (object, next) =
                    (format!("certificate/{}", row.serial), "revolve certificate renew".to_owned());
                Finding::new(Kind::AccessEnding, object, before(end), text, next).of([name.to_string()])
            })
        })
    }

    fn nodes_away(self) -> impl Iterator<Item = Finding> + 'a {
        let silent = self.selector.is_empty().then_some(self.silent).into_iter().flatten();
        silent.map(move |(node, noticed)| {
            let since = self.state.nodes.get(node).and_then(|row| row.silent_since).unwrap_or(*noticed);
            let text = format!(
                "{node} has not responded since {}: the cluster tolerates fewer failures",
                seconds(since)
            );
            let (object, next) = (format!("node/{node}"), "revolve help RevolveNodeDown".to_owned());
            Finding::new(Kind::NodeAway, object, since, text, next)
        })
    }

    fn reviews(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.reviews_due(self.now).filter_map(move |subject| match subject {
            ReviewSubject::Identity(name) => {
                let row = self.state.identities.get(name)?;
                let is_selected = self.has_identity(row) && self.selector.targets.is_empty();
                let text = format!("identity `{name}` is overdue for review");
                let next = format!("revolve identity get {name}");
                let finding =
                    Finding::new(Kind::ReviewOverdue, subject.to_string(), row.review_by, text, next);
                is_selected.then(|| finding.of([row.owner.clone()]))
            }
            ReviewSubject::Credential(name) => {
                let shared = self.state.credentials.get(name)?.shared.as_ref()?;
                let _ = self.owner_of(name)?;
                let text = format!("the sharing exception of `{name}` has expired");
                let next = format!("revolve credential get {name}");
                let finding = Finding::new(Kind::ReviewOverdue, subject.to_string(), shared.ends, text, next);
                Some(finding.of([shared.owner.clone()]))
            }
        })
    }

    fn grant_reviews(self, kind: Kind) -> impl Iterator<Item = Finding> + 'a {
        self.grants().filter(|row| row.stage == GrantStage::AwaitingReview).filter_map(move |row| {
            let (_, ended) = row.ended.as_ref()?;
            let due = ended.plus(caps::GRANT_REVIEWED_WITHIN);
            let (actual, since) =
                if due <= self.now { (Kind::ReviewOverdue, due) } else { (Kind::GrantUnreviewed, *ended) };
            let owners = (actual == kind).then(|| self.owners_at(&row.target))??;
            let (id, requester) = (row.id, quoted(&row.requester));
            let mut text =
                format!("{id} of {requester} at `{}` has ended, and nobody has reviewed it", row.target);
            if row.envelope.is_some() && row.opened_at().is_none() {
                text.push_str("; its printed envelope no longer works, so seal another");
            }
            let next = format!("revolve breakglass review {id} --note NOTE");
            Some(Finding::new(kind, format!("grant/{id}"), since, text, next).of(owners))
        })
    }

    pub(super) fn rotations(self) -> impl Iterator<Item = &'a Rotation> {
        self.state.open_jobs().filter_map(move |job| match job {
            Job::Rotation(id) => self.state.rotations.get(&id),
            Job::Grant(_) => None,
        })
    }

    pub(super) fn grants(self) -> impl Iterator<Item = &'a Grant> {
        let open = self.state.open.range(Job::Grant(GrantId(0))..);
        open.filter_map(move |job| match job {
            Job::Grant(id) => self.state.grants.get(id),
            Job::Rotation(_) => None,
        })
    }

    pub(super) fn has_identity(self, row: &Identity) -> bool {
        self.selector.has_environment(&row.environment) && self.selector.has_owner(&row.owner)
    }

    /// The owner of a credential, if it is selected.
    pub(super) fn owner_of(self, credential: &CredentialName) -> Option<String> {
        let row = self.state.credentials.get(credential)?;
        let identity = self.state.identities.get(&row.identity)?;
        let is_selected = self.selector.has_target(&row.target) && self.has_identity(identity);
        is_selected.then(|| identity.owner.clone())
    }

    /// The owners of a target's credentials, if it is selected.
    pub(super) fn owners_at(self, target: &TargetName) -> Option<Vec<String>> {
        let credentials = self.state.index.credentials_at(target);
        let identities = credentials
            .filter_map(|name| self.state.identities.get(&self.state.credentials.get(name)?.identity));
        let owners: Vec<String> =
            identities.filter(|row| self.has_identity(row)).map(|row| row.owner.clone()).collect();
        let is_for_all = self.selector.environments.is_empty() && self.selector.owners.is_empty();
        (self.selector.has_target(target) && (is_for_all || !owners.is_empty())).then_some(owners)
    }

    pub(super) fn has_event(self, event: &Event) -> bool {
        let is_in_environment = self.selector.environments.is_empty()
            || match &event.about {
                EventSubject::Version { credential, .. } => {
                    let row = self.state.credentials.get(credential);
                    let identity = row.and_then(|row| self.state.identities.get(&row.identity));
                    identity.is_some_and(|row| self.selector.has_environment(&row.environment))
                }
                EventSubject::Grant(_) => self.owners_at(&event.target).is_some(),
            };
        is_in_environment && self.selector.has_target(&event.target)
    }

    /// People have no environment or target, so only the name can match.
    pub(super) fn has_person(self, name: &str) -> bool {
        let Selector { environments, targets, .. } = self.selector;
        environments.is_empty() && targets.is_empty() && self.selector.has_owner(name)
    }

    /// Whether something long-lived expires soon. Ignores what expired long ago.
    fn is_ending(self, begun: Time, end: Option<Time>) -> bool {
        let soon = caps::ACCESS_ENDS_SOON;
        end.is_some_and(|end| {
            end.since(begun) > Span(2 * soon.0) && end.since(self.now) <= soon && self.now.since(end) <= soon
        })
    }
}

/// When the expiry warning starts.
const fn before(end: Time) -> Time {
    Time(end.0.saturating_sub(caps::ACCESS_ENDS_SOON.0))
}

/// Formats a time with a precision of one second.
pub(super) fn seconds(at: Time) -> String {
    Time(at.0 / 1_000 * 1_000).to_string().replace(".000Z", "Z")
}
