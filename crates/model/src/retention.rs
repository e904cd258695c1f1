//! Prunes old versions, revocations, tokens and rotations, so that the state does not grow with the cluster's age.
//! A row is pruned only when it grants nothing, and nothing is waiting for it or derives a decision from it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::token::{Role, Token, TokenTerms},
    apply::Apply,
    caps,
    feed::event::{EventSubject, ReasonCode, Revocation, RevocationSubject},
    hooks,
    level::Level,
    name::{CredentialName, RevocationId, RotationId, TokenName},
    outcome::{CommandEffect, CommandOutcome},
    resource::credential::{Version, VersionState},
    table::{Row, group::owned_tables},
    time::Time,
};

owned_tables! {
    (retention):
    pub(crate) pruned_rows: PrunedRows;
}

/// A list of rows from which old ones are pruned.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HistoryKind {
    /// The versions of this credential.
    Versions(CredentialName),
    Revocations,
    Tokens,
    /// The finished rotations of removed credentials.
    Rotations,
}

/// What was pruned from one list, so that lists and reports can say that they are incomplete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrunedRows {
    pub count: u64,
    /// Every pruned row had ended by this time, so the list is complete from then on.
    pub until: Time,
    /// The highest pruned number; 0 for tokens.
    pub highest: u64,
}

impl Row for PrunedRows {
    type Key = HistoryKind;
    const TAG: u8 = 210;
    const SINCE: Level = Level::FOURTH;
}

/// Prunes up to [`caps::MAX_PRUNED_ROWS`] rows of each table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneHistory {}

impl Apply for PruneHistory {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn context(&self, state: &State) -> String {
        let count = |kind| state.pruned(&kind).map_or(0, |pruned| pruned.count);
        let is_versions = |kind: &HistoryKind| matches!(kind, HistoryKind::Versions(_));
        let versions = state.pruned_rows().iter().filter(|(kind, _)| is_versions(kind));
        format!(
            "pruned so far: {} versions, {} revocations, {} tokens, {} rotations of removed credentials",
            versions.map(|(_, pruned)| pruned.count).sum::<u64>(),
            count(HistoryKind::Revocations),
            count(HistoryKind::Tokens),
            count(HistoryKind::Rotations),
        )
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        state.check_restore_confirmed("nothing is pruned")?;
        let now = state.now();
        let mut pruned = Vec::new();
        // Rotations and revocations go first, because they keep the versions that they refer to.
        for id in state.prunable_rotations(now) {
            let Some(rotation) = state.prune_rotation(id) else { continue };
            pruned.push((HistoryKind::Rotations, id.0, rotation.ended));
        }
        for id in state.prunable_revocations(now) {
            let ended = state.prune_revocation(id).map(|revocation| last_change(&revocation));
            pruned.push((HistoryKind::Revocations, id.0, ended));
        }
        for key in state.prunable_versions(now) {
            let ended = state.prune_version(&key).and_then(|version| version.refused);
            pruned.push((HistoryKind::Versions(key.0), key.1.into(), ended));
        }
        for name in state.prunable_tokens(now) {
            let ended = state.prune_token(&name).and_then(|token| token_end(&token));
            pruned.push((HistoryKind::Tokens, 0, ended));
        }
        let mut totals = BTreeMap::new();
        for (kind, number, ended) in pruned {
            let total = totals.entry(kind).or_insert_with_key(|kind| state.pruned(kind).unwrap_or_default());
            total.count += 1;
            total.until = total.until.max(ended.unwrap_or_default());
            total.highest = total.highest.max(number);
        }
        let effect = if totals.is_empty() { CommandEffect::Unchanged } else { CommandEffect::Changed };
        totals.into_iter().for_each(|(kind, total)| state.retention.pruned_rows.put(kind, total));
        Ok(effect)
    }
}

impl State {
    /// What was pruned from a list. `None` means that nothing was.
    #[must_use]
    pub fn pruned(&self, kind: &HistoryKind) -> Option<PrunedRows> {
        self.pruned_rows().get(kind).copied()
    }

    /// Whether [`PruneHistory`] would remove anything at `now`. This scans the tables.
    #[must_use]
    pub fn has_prunable_history(&self, now: Time) -> bool {
        let has_prunable_rows = || {
            !self.prunable_rotations(now).is_empty()
                || !self.prunable_revocations(now).is_empty()
                || !self.prunable_versions(now).is_empty()
                || !self.prunable_tokens(now).is_empty()
        };
        self.level() >= Level::FOURTH && !self.is_observing() && has_prunable_rows()
    }

    /// Whether this version number is missing because it lies in the pruned range. Such a version is invalid.
    pub(crate) fn is_version_pruned(&self, credential: &CredentialName, number: u32) -> bool {
        let pruned = self.pruned(&HistoryKind::Versions(credential.clone()));
        pruned.is_some_and(|pruned| (1..=pruned.highest).contains(&number.into()))
            && !self.versions().contains(&(credential.clone(), number))
    }

    /// Only those of removed credentials. A credential that still exists keeps a fixed number of finished rotations.
    fn prunable_rotations(&self, now: Time) -> Vec<RotationId> {
        let prunable = self.rotations().values().filter(|rotation| {
            rotation.stage.is_terminal()
                && rotation.ended.is_some_and(|ended| is_past_retention(ended, now))
                && !self.credentials().contains(&rotation.credential)
        });
        prunable.map(|rotation| rotation.id).take(caps::MAX_PRUNED_ROWS).collect()
    }

    fn prunable_revocations(&self, now: Time) -> Vec<RevocationId> {
        let unproven = self.versions().values().filter(|version| !is_proven_invalid(version, self.level()));
        let unproven: BTreeSet<u64> = unproven.filter_map(|version| version.revoked_revision).collect();
        let is_needed = hooks::needed_revocations(self);
        let withdrawals: BTreeSet<RevocationId> =
            self.credentials().keys().filter_map(|name| self.withdrawal_of(name)).map(|it| it.id).collect();
        let excess = self.revocations().len().saturating_sub(caps::MAX_KEPT_REVOCATIONS);
        let prunable = self.revocations().values().enumerate().filter(|(index, revocation)| {
            (*index < excess || is_past_retention(last_change(revocation), now))
                && !revocation.revisions.iter().any(|revision| unproven.contains(revision))
                && !is_needed(revocation)
                && !withdrawals.contains(&revocation.id)
                && !self.is_revocation_in_use(revocation)
                && self.is_acked(revocation)
                && !self.has_trusted_key(revocation)
        });
        prunable.map(|(_, revocation)| revocation.id).take(caps::MAX_PRUNED_ROWS).collect()
    }

    fn has_trusted_key(&self, revocation: &Revocation) -> bool {
        self.level() >= Level::SIXTH
            && self
                .keys_ended_by(revocation)
                .into_iter()
                .any(|it| self.verifiers_trusting(it).next().is_some())
    }

    fn is_revocation_in_use(&self, revocation: &Revocation) -> bool {
        if revocation.code == ReasonCode::Hold {
            return revocation.lifted.is_none();
        }
        match &revocation.subject {
            // A grant is pruned only after it has finished.
            RevocationSubject::Grant(id) => self.grants().contains(id),
            // `was_revoked_entirely` reads the revocation of the last version.
            RevocationSubject::Version(name, number) => {
                self.versions_of(name).next_back().map_or(0, |last| last.number) == *number
            }
            RevocationSubject::Credential(_)
            | RevocationSubject::Identity(_)
            | RevocationSubject::Credentials(_) => false,
        }
    }

    fn prunable_versions(&self, now: Time) -> Vec<(CredentialName, u32)> {
        let (referenced, revisions) = self.referenced_versions();
        // This walks the versions instead of the credentials, because removed credentials keep their versions.
        let next_credential = |name: &CredentialName| {
            let rest = (std::ops::Bound::Excluded((name.clone(), u32::MAX)), std::ops::Bound::Unbounded);
            self.versions().range(rest).next().map(|((name, _), _)| name)
        };
        let names = std::iter::successors(self.versions().keys().next().map(|(name, _)| name), |name| {
            next_credential(name)
        });
        let prunable = names.flat_map(|name| self.expired_versions_of(name, now)).filter(|version| {
            !referenced.contains(&(&version.credential, version.number))
                && !self.is_held(&version.credential, version.number)
                && version.revoked_revision.is_none_or(|revision| {
                    !revisions.contains(&revision) && self.is_settled(&version.credential, revision)
                })
        });
        let keys = prunable.map(|version| (version.credential.clone(), version.number));
        keys.take(caps::MAX_PRUNED_ROWS).collect()
    }

    /// The versions that rotations and revocations name, and the revisions of those revocations.
    fn referenced_versions(&self) -> (BTreeSet<(&CredentialName, u32)>, BTreeSet<u64>) {
        let (mut versions, mut revisions) = (BTreeSet::new(), BTreeSet::new());
        for rotation in self.rotations().values() {
            let numbers = rotation.from.iter().chain(&rotation.to).chain(&rotation.retiring);
            versions.extend(numbers.map(|number| (&rotation.credential, *number)));
        }
        for revocation in self.revocations().values() {
            revisions.extend(&revocation.revisions);
            if let RevocationSubject::Version(name, number) = &revocation.subject {
                versions.insert((name, *number));
            }
            for event in revocation.revisions.iter().filter_map(|revision| self.events().get(revision)) {
                if let EventSubject::Version { credential, version } = &event.about {
                    versions.insert((credential, *version));
                }
            }
        }
        (versions, revisions)
    }

    /// The versions that are proven invalid, and too old or too many, oldest first. Some always stay: the newest, so that
    /// numbers are not reused; the first, which shows the credential's age; and each user's last, which shows that Revolve
    /// has set its password.
    fn expired_versions_of(&self, name: &CredentialName, now: Time) -> Vec<&Version> {
        let credential = self.credentials().get(name);
        let users = credential.map(|credential| credential.strategy.usernames()).unwrap_or_default();
        let always_kept = if credential.is_some() { caps::MIN_KEPT_VERSIONS } else { 1 };
        let first = self.versions_of(name).next().map(|version| version.number);
        let mut seen = BTreeSet::new();
        let mut expired = Vec::new();
        for (newer_count, version) in self.versions_of(name).rev().enumerate() {
            let user = users.iter().position(|user| *user == version.principal);
            let is_last_of_user = seen.insert((user, version.revoked_revision.is_some()));
            let is_expired = newer_count >= caps::MAX_KEPT_VERSIONS
                || version.refused.is_some_and(|refused| is_past_retention(refused, now));
            let is_kept = newer_count < always_kept || is_last_of_user || Some(version.number) == first;
            // A destroyed key of a ring needs no proof, because without check URLs it would never get one.
            let is_dropped_key = version.state == VersionState::Destroyed && self.is_key_ring(name);
            if is_expired && !is_kept && (is_proven_invalid(version, self.level()) || is_dropped_key) {
                expired.push(version);
            }
        }
        expired.reverse();
        expired
    }

    /// Whether every required consumer of `credential` has settled `revision`, even if that event was pruned.
    fn is_settled(&self, credential: &CredentialName, revision: u64) -> bool {
        let event = self.events().get(&revision);
        let subject = RevocationSubject::Credential(credential.clone());
        let mut behind = self.consumers().values().filter(|consumer| {
            consumer.required && revision > consumer.since && !consumer.has_settled(revision)
        });
        !behind.any(|consumer| match event {
            Some(event) => consumer.is_recipient_of(event),
            None => self.subscription_covers(&subject, &consumer.subscription),
        })
    }

    fn prunable_tokens(&self, now: Time) -> Vec<TokenName> {
        let live = || self.tokens().values().filter(move |token| token.is_live(now));
        // An invitation stays while its workers have live tokens, because they are revoked by revoking it.
        let invitations: BTreeSet<&TokenName> = live().filter_map(|token| token.terms.invitation()).collect();
        // A person's last token stays while the same principal has a live one. It shows that the principal is a person,
        // whose departure must revoke the live token.
        let principals: BTreeSet<String> = live().map(|token| token.principal.to_lowercase()).collect();
        let mut personal: Vec<&Token> = self
            .tokens()
            .values()
            .filter(|token| {
                matches!(token.role, Role::Admin | Role::Operator | Role::Approver | Role::Auditor)
            })
            .filter(|token| !token.is_live(now) && principals.contains(&token.principal.to_lowercase()))
            .collect();
        personal.sort_by_key(|token| token.issued);
        let last_of_person: BTreeMap<String, &TokenName> =
            personal.into_iter().map(|token| (token.principal.to_lowercase(), &token.name)).collect();
        let named_by_findings: BTreeSet<&TokenName> =
            self.last_needed_tokens().map(|token| &token.name).collect();
        let prunable = self.tokens().values().filter(|token| {
            token_end(token).is_some_and(|ended| is_past_retention(ended, now))
                && !could_be_issued_again(token)
                && !invitations.contains(&token.name)
                && !named_by_findings.contains(&token.name)
                && last_of_person.get(&token.principal.to_lowercase()) != Some(&&token.name)
        });
        prunable.map(|token| token.name.clone()).take(caps::MAX_PRUNED_ROWS).collect()
    }
}

fn is_past_retention(ended: Time, now: Time) -> bool {
    now.since(ended) >= caps::HISTORY_RETENTION
}

/// Ignores sessions that could not be closed. At some targets every version has those, and none would ever be pruned.
fn is_proven_invalid(version: &Version, level: Level) -> bool {
    version.state == VersionState::Destroyed && version.is_login_refused(level)
}

fn last_change(revocation: &Revocation) -> Time {
    revocation.lifted.as_ref().map_or(revocation.at, |(at, _)| *at)
}

/// When the token was revoked, or else when it expires.
fn token_end(token: &Token) -> Option<Time> {
    token.revoked.or(token.expires)
}

/// Whether only this row keeps the same secret from being registered again: a node issues its bootstrap token when
/// there are no tokens, and a recorded recovery request stays valid for as long as the root key does.
fn could_be_issued_again(token: &Token) -> bool {
    token.role == Role::Admin && (token.expires.is_none() || token.terms == TokenTerms::Sliding)
}
