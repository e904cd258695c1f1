//! Derives the ledger entries of a command by comparing the rows that it wrote with their previous values.
//! The same comparison updates the fingerprints by which leaked secrets are recognized.

use super::{ConsumerCursor, LedgerEntry, LedgerFact, LedgerHead, LedgerStatement, ResourceKind};
use crate::{
    State,
    access::{
        certificate::{Certificate, RevokedNode},
        renewal::RefreshedToken,
        token::Token,
    },
    apply::truncate_str,
    caps,
    command::StampedCommand,
    feed::event::{Event, Revocation},
    hooks::{self, LeakSubject, LedgerPoint},
    ledger::RestoreRecord,
    level::Level,
    process::{attempt::StepProgress, grant::Grant},
    resource::{
        activity::IdentityActivity,
        consumer::Consumer,
        credential::{Credential, Version},
        generation::Generation,
        schedule::Schedule,
    },
};

impl State {
    /// Takes the entries created since the last call, in order.
    pub fn drain_ledger(&mut self) -> Vec<LedgerEntry> {
        std::mem::take(&mut self.pending_ledger_entries)
    }

    #[must_use]
    pub fn ledger_head(&self) -> LedgerHead {
        self.ledger().get(&0).copied().unwrap_or_default()
    }

    /// Appends the ledger entries of the last command. Most commands have none.
    pub(crate) fn append_ledger_entries(
        &mut self,
        stamped: &StampedCommand,
        reason: impl FnOnce() -> String,
    ) {
        let facts = self.take_ledger_facts();
        if facts.is_empty() {
            return;
        }
        let reason = reason();
        let reason = truncate_str(&reason, caps::LEDGER_TEXT_BYTES);
        let actor = truncate_str(&stamped.actor.principal, caps::LEDGER_TEXT_BYTES);
        let mut head = self.ledger_head();
        for fact in facts {
            let statement = LedgerStatement {
                at: self.now(),
                actor: actor.to_owned(),
                action: stamped.command.action().to_owned(),
                reason: reason.to_owned(),
                fact,
            };
            let entry = LedgerEntry::new_after(head, &statement);
            head = entry.head();
            self.pending_ledger_entries.push(entry);
        }
        self.ledger.ledger.put(0, head);
    }

    /// Discards the tracked row changes without creating entries, because the ledger already contains them.
    pub(crate) fn discard_ledger_changes(&mut self) {
        drop(self.take_ledger_facts());
    }

    fn take_ledger_facts(&mut self) -> Vec<LedgerFact> {
        let mut facts = Vec::new();
        for (revision, old) in self.take_previous_rows::<Event>() {
            if old.is_none() {
                facts.extend(self.events().get(&revision).cloned().map(LedgerFact::Event));
            }
        }
        for (key, old) in self.take_previous_rows::<Version>() {
            let old = old.as_deref();
            let new = self.versions().get(&key).filter(|new| old.is_none_or(|old| old.state != new.state));
            facts.extend(new.map(|new| LedgerFact::Version(Version { sealed: None, ..new.clone() })));
            let old_value = old.and_then(|old| old.sealed.as_ref());
            let subject = LeakSubject::Version(key.0, key.1);
            hooks::add_ledger_facts(self, LedgerPoint::Value(subject, old_value), &mut facts);
        }
        self.collect_credential_facts(&mut facts);
        for (id, _) in self.take_previous_rows::<Revocation>() {
            facts.extend(self.revocations().get(&id).cloned().map(LedgerFact::Revocation));
        }
        for (id, old) in self.take_previous_rows::<Grant>() {
            let old = old.as_deref();
            // A restore must not allow a second reveal. A lease has only the one in the response to its request.
            let records_reveal = self.level() >= Level::SIXTH && !id.is_lease();
            let new = self.grants().get(&id).filter(|new| {
                old.is_none_or(|old| {
                    old.stage != new.stage || (records_reveal && old.revealed != new.revealed)
                })
            });
            facts.extend(new.map(|new| LedgerFact::Grant(Box::new(without_secret(new)))));
            let old_value = old.and_then(|old| old.sealed.as_ref());
            hooks::add_ledger_facts(self, LedgerPoint::Value(LeakSubject::Grant(id), old_value), &mut facts);
        }
        self.collect_token_facts(&mut facts);
        hooks::add_ledger_facts(self, LedgerPoint::AfterTokens, &mut facts);
        self.collect_certificate_facts(&mut facts);
        // `collect_consumer_facts` handles consumers, because it records more than their removal.
        for kind in ResourceKind::ALL.into_iter().filter(|kind| *kind != ResourceKind::Consumer) {
            if kind == ResourceKind::Schedule {
                self.collect_schedule_facts(&mut facts);
            } else {
                facts.extend(
                    self.take_removals(kind).into_iter().map(|name| LedgerFact::Removed { kind, name }),
                );
            }
        }
        self.collect_consumer_facts(&mut facts);
        self.collect_reads(&mut facts);
        self.collect_declarations(&mut facts);
        hooks::add_ledger_facts(self, LedgerPoint::AfterDeclarations, &mut facts);
        for (key, old) in self.take_previous_rows::<RestoreRecord>() {
            if let Some(restore) =
                self.restoration().get(&key).filter(|restore| old.is_none_or(|old| old.at != restore.at))
            {
                facts.push(LedgerFact::Restored {
                    backup: restore.backup,
                    next_revision: self.revision() + 1,
                });
            }
        }
        facts
    }

    fn collect_declarations(&mut self, facts: &mut Vec<LedgerFact>) {
        let resources = self.take_previous_rows::<Generation>();
        if self.level() < Level::FIFTH {
            return;
        }
        let declared = resources.into_iter().filter(|(resource, old)| {
            // The empty key holds the highest generation of any removed resource, and is no resource itself.
            !resource.is_empty() && self.generation_of(resource) > old.as_ref().map_or(0, |old| old.number)
        });
        facts.extend(declared.map(|(resource, _)| LedgerFact::Declared(resource.into())));
    }

    /// A restore that resumed a paused schedule would rotate a login whose application cannot switch.
    fn collect_schedule_facts(&mut self, facts: &mut Vec<LedgerFact>) {
        for (schedule, old) in self.take_previous_rows::<Schedule>() {
            let Some(old) = old else { continue };
            let Some(new) = self.schedules().get(&schedule) else {
                facts.push(LedgerFact::Removed { kind: ResourceKind::Schedule, name: schedule.to_string() });
                continue;
            };
            let has_same_pause = (&old.paused, old.paused_until) == (&new.paused, new.paused_until);
            if self.level() < Level::SIXTH || has_same_pause {
                continue;
            }
            facts.push(match new.paused.clone() {
                Some(reason) => LedgerFact::Paused { schedule, reason, until: new.paused_until },
                None => LedgerFact::Resumed { schedule, next: new.next },
            });
        }
    }

    fn collect_reads(&mut self, facts: &mut Vec<LedgerFact>) {
        let changed = self.take_previous_rows::<IdentityActivity>();
        if self.level() < Level::SIXTH {
            return;
        }
        for (identity, old) in changed {
            let Some(new) = self.identity_activities().get(&identity) else { continue };
            for (credential, people) in &new.read_by {
                let before = old.as_ref().and_then(|old| old.read_by.get(credential));
                for (person, &version) in people {
                    if before.and_then(|before| before.get(person)) != Some(&version) {
                        let (credential, person) = (credential.clone(), person.clone());
                        facts.push(LedgerFact::Seen { credential, version, person });
                    }
                }
            }
        }
    }

    fn collect_token_facts(&mut self, facts: &mut Vec<LedgerFact>) {
        for (name, old) in self.take_previous_rows::<Token>() {
            hooks::add_ledger_facts(self, LedgerPoint::Token(&name, old.as_deref().map(|old| &**old)), facts);
            let Some(new) = self.tokens().get(&name) else { continue };
            let is_refreshed =
                !new.secrets.is_empty() && old.as_ref().is_some_and(|old| old.secrets != new.secrets);
            if is_refreshed {
                facts.push(LedgerFact::TokenRefreshed(RefreshedToken::of(new)));
            }
            if new.revoked.is_some() && old.is_none_or(|old| old.revoked.is_none()) {
                facts.push(LedgerFact::TokenRevoked(name));
            }
        }
    }

    /// Renewals are recorded so that revoking a certificate after a restore still revokes all of its series.
    fn collect_certificate_facts(&mut self, facts: &mut Vec<LedgerFact>) {
        let (serials, nodes) =
            (self.take_previous_rows::<Certificate>(), self.take_previous_rows::<RevokedNode>());
        if self.level() < Level::FOURTH {
            return;
        }
        let changed = serials.iter().filter_map(|(serial, _)| self.certificates().get(serial));
        let needed =
            changed.filter(|certificate| certificate.revoked.is_some() || certificate.original.is_some());
        facts.extend(needed.cloned().map(LedgerFact::Certificate));
        let revoked = nodes.iter().filter_map(|(node, _)| self.revoked_nodes().get(node));
        facts.extend(revoked.cloned().map(LedgerFact::NodeRevoked));
    }

    fn collect_credential_facts(&mut self, facts: &mut Vec<LedgerFact>) {
        for (credential, old) in self.take_previous_rows::<Credential>() {
            match self.credentials().get(&credential) {
                None if old.is_some() => facts.push(LedgerFact::Removed {
                    kind: ResourceKind::Credential,
                    name: credential.to_string(),
                }),
                Some(new) if old.as_ref().and_then(|old| old.current) != new.current => {
                    facts.push(LedgerFact::Current { credential, version: new.current });
                }
                None | Some(_) => {}
            }
        }
    }

    /// Records removed consumers, and one statement for all cursors that the command moved.
    fn collect_consumer_facts(&mut self, facts: &mut Vec<LedgerFact>) {
        let mut moved = Vec::new();
        for (name, old) in self.take_previous_rows::<Consumer>() {
            match self.consumers().get(&name) {
                None if old.is_some() => {
                    facts.push(LedgerFact::Removed { kind: ResourceKind::Consumer, name: name.to_string() });
                }
                Some(new) if old.as_ref().map(|old| consumer_cursor(old)) != Some(consumer_cursor(new)) => {
                    moved.push(consumer_cursor(new))
                }
                None | Some(_) => {}
            }
        }
        if !moved.is_empty() {
            facts.push(LedgerFact::Cursors(moved));
        }
    }

    /// Continues the ledger after the last entry that a restore has replayed.
    pub(crate) fn continue_ledger_after(&mut self, head: LedgerHead) {
        self.ledger.ledger.put(0, head);
    }
}

fn consumer_cursor(consumer: &Consumer) -> ConsumerCursor {
    ConsumerCursor {
        consumer: consumer.name.clone(),
        delivered: consumer.delivered,
        received: consumer.received.cursor(),
        enforced: consumer.enforced.cursor(),
    }
}

fn without_secret(grant: &Grant) -> Grant {
    Grant { sealed: None, progress: StepProgress::default(), ..grant.clone() }
}
