//! Which audit records belong to the history of an object, and which of them a reader may see.

use std::collections::BTreeSet;

use api::resource::Kind;
use model::{
    State,
    access::token::Token,
    audit::AuditRecord,
    feed::event::{Revocation, Subject},
    name::{CredentialName, GrantId, IdentityName},
    process::rotation::{Cause, Rotation},
    time::Time,
};

use super::{
    index::{Among, key},
    record::{is_by_person, subject},
};

/// Beside resources, the objects that everyone with a page may read.
const READABLE: [&str; 7] = ["rotation", "revocation", "grant", "credentials", "finding", "task", "owner"];

pub(in crate::dashboard) struct Related {
    objects: BTreeSet<String>,
    /// Records that are about another object, by their time and that object: a grant begins with a request at its target.
    origins: BTreeSet<(Time, String)>,
    /// Nothing of it is older.
    pub(in crate::dashboard) began: Time,
}

impl Related {
    /// It scans tables: call it off the threads that serve calls.
    pub(in crate::dashboard) fn to(state: &State, object: &str) -> Self {
        let object = subject(object).into_owned();
        let mut related = Self { objects: BTreeSet::new(), origins: BTreeSet::new(), began: Time(0) };
        related.add(state, &object);
        related.objects.insert(object);
        related
    }

    pub(in crate::dashboard) fn contains(&self, record: &AuditRecord) -> bool {
        let mut origins = self.origins.range((record.at, String::new())..).take_while(|it| it.0 == record.at);
        self.objects.contains(subject(&record.object).as_ref()) || origins.any(|it| it.1 == record.object)
    }

    pub(in crate::dashboard) fn among(&self) -> Among {
        let objects = self.objects.iter().map(|object| key(object.as_str()));
        Among::Keys(objects.chain(self.origins.iter().map(|(at, _)| key(at))).collect())
    }

    /// `None` when the state does not know the object.
    fn add(&mut self, state: &State, object: &str) -> Option<()> {
        match object.split_once('/')? {
            ("credential", name) => self.add_credential(state, &name.parse().ok()?),
            ("identity", name) => {
                let own = Subject::Identity(name.parse().ok()?);
                self.add_revocations(state.revocations().values().filter(|row| row.subject == own));
            }
            ("rotation", id) => self.add_rotation(state, state.rotations().get(&id.parse().ok()?)?),
            ("revocation", id) => {
                let row = state.revocations().get(&id.parse().ok()?)?;
                self.began = row.at;
                self.add_revocations([row].into_iter());
                // Unlocking an identity lifts its holds.
                self.origins.extend(row.lifted.as_ref().map(|(at, _)| (*at, row.subject.to_string())));
            }
            ("grant", id) => {
                let row = state.grants().get(&id.parse::<GrantId>().ok()?)?;
                let identity = row.lease.as_ref().map(|lease| format!("identity/{}", lease.identity));
                self.began = row.requested;
                // A lease also ends with its task, or with all of its identity.
                if let (Some(lease), Some(identity), Some((_, at))) = (&row.lease, &identity, &row.ended) {
                    self.origins.extend([(*at, identity.clone()), (*at, format!("task/{}", lease.task))]);
                }
                self.origins
                    .insert((row.requested, identity.unwrap_or_else(|| format!("target/{}", row.target))));
            }
            _ => {}
        }
        Some(())
    }

    fn add_credential(&mut self, state: &State, name: &CredentialName) {
        self.objects.extend(state.schedule_of(name).map(|row| format!("schedule/{}", row.name)));
        let rotations = state.rotations().values().filter(|row| row.credential == *name);
        self.objects.extend(rotations.map(|row| format!("rotation/{}", row.id)));
        self.add_revocations(revocations_of(state, name));
    }

    fn add_rotation(&mut self, state: &State, row: &Rotation) {
        self.began = row.started;
        if let Cause::Triggered { schedule } = &row.cause {
            self.origins.insert((row.started, format!("schedule/{schedule}")));
        }
        let lasted = row.started..=row.ended.unwrap_or(Time::MAX);
        self.add_revocations(revocations_of(state, &row.credential).filter(|it| lasted.contains(&it.at)));
    }

    fn add_revocations<'a>(&mut self, rows: impl Iterator<Item = &'a Revocation>) {
        for row in rows {
            self.objects.insert(format!("revocation/{}", row.id));
            self.origins.insert((row.at, row.subject.to_string()));
        }
    }
}

fn revocations_of<'a>(state: &'a State, name: &'a CredentialName) -> impl Iterator<Item = &'a Revocation> {
    let identity = state.credentials().get(name).map(|row| &row.identity);
    state.revocations().values().filter(move |row| match &row.subject {
        Subject::Credential(one) | Subject::Version(one, _) => one == name,
        Subject::Identity(one) => Some(one) == identity,
        Subject::Credentials(names) => names.contains(name),
        Subject::Grant(_) => false,
    })
}

/// Whether the holder of `token` sees the record outside of the audit log: changes that people made to what has a page. Refusals,
/// reads of secrets, tokens, certificates, keys and nodes are for those who may read the log.
pub(super) fn is_shown(state: &State, token: &Token, record: &AuditRecord) -> bool {
    let object = subject(&record.object);
    let Some((noun, name)) = object.split_once('/') else { return false };
    record.refused.is_none()
        && record.action != "secret.read"
        && (READABLE.contains(&noun) || Kind::ALL.iter().any(|kind| kind.as_str() == noun))
        && is_by_person(state, record)
        && (token.is_unlimited() || is_within(state, token, noun, name) == Some(true))
}

/// Whether the object is within the limits of the token; `None` where it is gone or has no owner.
fn is_within(state: &State, token: &Token, noun: &str, name: &str) -> Option<bool> {
    let is_in = |list: &[String], text: &str| {
        list.is_empty() || list.iter().any(|one| one.to_lowercase() == text.to_lowercase())
    };
    let identity = |name: &IdentityName| {
        let row = state.identities().get(name)?;
        Some(is_in(&token.owners, &row.owner) && is_in(&token.environments, &row.environment))
    };
    let credential = |name: &CredentialName| identity(&state.credentials().get(name)?.identity);
    match noun {
        "identity" => identity(&name.parse().ok()?),
        "credential" => credential(&name.parse().ok()?),
        "schedule" => credential(&state.schedules().get(&name.parse().ok()?)?.credential),
        "rotation" => credential(&state.rotations().get(&name.parse().ok()?)?.credential),
        "consumer" => Some(is_in(&token.owners, &state.consumers().get(&name.parse().ok()?)?.owner)),
        "target" => Some(state.reaches_target(token, &name.parse().ok()?)),
        "grant" => {
            let row = state.grants().get(&name.parse().ok()?)?;
            match &row.lease {
                Some(lease) => identity(&lease.identity),
                None => Some(state.reaches_target(token, &row.target)),
            }
        }
        "revocation" => {
            let revoked = state.revocations().get(&name.parse().ok()?)?.subject.to_string();
            let revoked = subject(&revoked);
            let (noun, name) = revoked.split_once('/')?;
            is_within(state, token, noun, name)
        }
        // The record names them all, so all must be within.
        "credentials" => {
            Some(name.split(',').all(|name| name.parse().is_ok_and(|name| credential(&name) == Some(true))))
        }
        _ => None,
    }
}
