//! Envelopes: grants whose login is shown to nobody. It leaves the cluster only in shares, each encrypted to one holder.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::scope::Scope,
    apply::{Apply, check, refuse},
    caps,
    level::Level,
    name::{GrantId, TargetName},
    outcome::{CommandEffect, Outcome},
    process::{
        attempt::Job,
        grant::{Grant, GrantEnd, GrantStage},
    },
    refusal::{Code, Refusal},
    time::{Span, Time},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// How many holders open it together.
    pub threshold: u8,
    pub holders: Vec<Holder>,
    /// When it was first printed.
    pub printed: Option<Time>,
    /// When the last drill passed.
    pub drilled: Option<Time>,
    /// When the cluster last logged in with it, for its making or for a drill. That is no opening.
    pub tried: Time,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub name: String,
    /// An age recipient, or an armored OpenPGP public key.
    pub key: String,
    /// What the approver compares with the holder's own key.
    pub fingerprint: String,
}

/// A holder's key that expires before the envelope. From then on the envelope cannot be printed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiringKey {
    pub holder: String,
    pub expires: Time,
}

/// Asks for an envelope. Like any grant, it waits for another person's approval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealEnvelope {
    pub target: TargetName,
    pub role: String,
    pub ttl: Span,
    pub threshold: u8,
    pub holders: Vec<Holder>,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrintEnvelope {
    pub id: GrantId,
}

/// Committed twice: before the cluster tries the login, and after it has worked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillEnvelope {
    pub id: GrantId,
    pub has_passed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordOpening {
    pub id: GrantId,
    /// [`Envelope::tried`] when the target was asked. If it has moved since, the target may have shown a drill.
    pub tried: Time,
    /// What the target showed.
    pub evidence: String,
}

/// Records the first key of an envelope to expire, which only `gpg` can read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordExpiringKey {
    pub id: GrantId,
    pub key: ExpiringKey,
}

impl Envelope {
    /// Such as `2 of ann, bob, carol`.
    #[must_use]
    pub fn quorum(&self) -> String {
        quorum(self.threshold, &self.holders)
    }
}

impl Apply for SealEnvelope {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("target/{}", self.target)
    }

    fn detail(&self) -> String {
        let keys: Vec<&str> = self.holders.iter().map(|it| it.fingerprint.as_str()).collect();
        let (quorum, keys) = (quorum(self.threshold, &self.holders), keys.join(", "));
        format!("role {} for {}, to {quorum} with the keys {keys}: {}", self.role, self.ttl, self.reason)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<Scope<'a>> {
        vec![Scope::Target(&self.target)]
    }

    fn apply(&self, state: &mut State, actor: &str) -> Outcome {
        state.check_confirmed("break-glass")?;
        check::text("reason", &self.reason, Code::TextRequired)?;
        state.check_role(&self.target, &self.role)?;
        check::span("ttl", self.ttl, caps::GRANT_MIN, caps::ENVELOPE_MAX)?;
        check::count("envelopes", state.open_envelopes().count() + 1, caps::ENVELOPES)?;
        self.check_holders()?;
        let (threshold, holders) = (self.threshold, self.holders.clone());
        let envelope = Envelope { threshold, holders, printed: None, drilled: None, tried: Time(0) };
        if let Some(flaw) = state.envelope_flaw(&self.target, &self.role, &envelope) {
            return refuse(Code::InvalidRequest, flaw);
        }
        let id = state.next_grant();
        state.write_grant(Grant {
            ticket: "envelope".to_owned(),
            reason: self.reason.clone(),
            envelope: Some(Box::new(envelope)),
            ..Grant::asked(id, actor, &self.target, &self.role, self.ttl, state.now())
        });
        Ok(CommandEffect::Requested(id))
    }
}

impl SealEnvelope {
    fn check_holders(&self) -> Result<(), Refusal> {
        let count = self.holders.len();
        check::count("holders", count, caps::ENVELOPE_HOLDERS)?;
        if !(2..=count).contains(&usize::from(self.threshold)) {
            let message =
                format!("`threshold` must be at least 2, and at most the number of holders, {count}");
            return refuse(Code::OutOfRange, message);
        }
        let (mut names, mut keys) = (BTreeSet::new(), BTreeSet::new());
        for Holder { name, key, fingerprint } in &self.holders {
            check::at_most("name", name, caps::PLACE_BYTES)?;
            check::at_most("key", key, caps::HOLDER_KEY_BYTES)?;
            check::text("fingerprint", fingerprint, Code::TextRequired)?;
            if name.is_empty() || name.contains(|c: char| c.is_whitespace() || matches!(c, '=' | ',')) {
                return refuse(Code::InvalidRequest, "a holder's `name` is one word, without `=` or `,`");
            }
            if !names.insert(name.to_lowercase()) || !keys.insert(fingerprint) {
                let message = format!("`{name}` has the name or the key of another holder");
                return refuse(Code::InvalidRequest, message);
            }
        }
        Ok(())
    }
}

impl Apply for PrintEnvelope {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("grant/{}", self.id)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<Scope<'a>> {
        state.scopes_of_grant(self.id)
    }

    fn apply(&self, state: &mut State, _: &str) -> Outcome {
        let (grant, envelope) = state.sealed_envelope(self.id)?;
        if let Some(flaw) = state.envelope_flaw(&grant.target, &grant.role, envelope) {
            return refuse(Code::WrongStage, format!("{} needs replacing: {flaw}", self.id));
        }
        state.change_envelope(self.id, |it, now| it.printed = it.printed.or(Some(now)))
    }
}

impl Apply for DrillEnvelope {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("grant/{}", self.id)
    }

    fn detail(&self) -> String {
        if self.has_passed { "the login works" } else { "the shares fit" }.to_owned()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<Scope<'a>> {
        state.scopes_of_grant(self.id)
    }

    fn apply(&self, state: &mut State, _: &str) -> Outcome {
        state.change_envelope(self.id, |it, now| {
            it.tried = now;
            it.drilled = self.has_passed.then_some(now).or(it.drilled);
        })
    }
}

impl Apply for RecordOpening {
    const SINCE: Level = Level::THIRD;

    fn object(&self) -> String {
        format!("grant/{}", self.id)
    }

    fn detail(&self) -> String {
        self.evidence.clone()
    }

    /// Ends the login after a grace period, so that a repair is not cut short, and makes a new one for the same holders.
    fn apply(&self, state: &mut State, _: &str) -> Outcome {
        let (grant, envelope) = state.sealed_envelope(self.id)?;
        if envelope.tried != self.tried {
            return refuse(Code::Conflict, format!("{} was drilled meanwhile", self.id));
        }
        // Nobody can open what was never printed. Replacing that could go on for ever.
        let is_replaced =
            envelope.printed.is_some() && state.envelope_flaw(&grant.target, &grant.role, envelope).is_none();
        let (mut grant, fresh) = (grant.clone(), Envelope { printed: None, ..envelope.clone() });
        state.note_grant(&mut grant, &self.evidence);
        if is_replaced {
            let id = state.next_grant();
            state.note_grant(&mut grant, &format!("replaced by {id}"));
            state.write_grant(Grant {
                ticket: format!("replaces {}", grant.id),
                reason: grant.reason.clone(),
                stage: GrantStage::Prepare,
                decided: grant.decided.clone(),
                expires: grant.expires,
                envelope: Some(Box::new(fresh)),
                ..Grant::asked(id, &grant.requester, &grant.target, &grant.role, grant.duration, state.now())
            });
        }
        if state.level() < Level::FOURTH {
            return state.finish_early(grant, GrantEnd::Opened);
        }
        grant.opened = Some(state.now());
        grant.expires = grant.expires.map(|end| end.min(state.now().plus(caps::ENVELOPE_GRACE)));
        state.write_grant(grant);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for RecordExpiringKey {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("grant/{}", self.id)
    }

    fn detail(&self) -> String {
        format!("the key of {} expires at {}", self.key.holder, self.key.expires)
    }

    fn apply(&self, state: &mut State, _: &str) -> Outcome {
        check::at_most("holder", &self.key.holder, caps::PLACE_BYTES)?;
        let (grant, _) = state.sealed_envelope(self.id)?;
        state.write_grant(Grant { expiring_key: Some(Box::new(self.key.clone())), ..grant.clone() });
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// The envelopes that are not closed yet.
    pub fn open_envelopes(&self) -> impl Iterator<Item = (&Grant, &Envelope)> {
        let of_people = self.open.range(Job::Grant(GrantId(0))..Job::Grant(GrantId::FIRST_LEASE));
        of_people.filter_map(|job| {
            let Job::Grant(id) = job else { return None };
            let grant = self.grants.get(id)?;
            Some((grant, grant.envelope.as_deref()?))
        })
    }

    /// An envelope whose login is in force.
    ///
    /// # Errors
    /// It is unknown, an ordinary grant, not made yet, or over; or a restore is not confirmed.
    pub fn sealed_envelope(&self, id: GrantId) -> Result<(&Grant, &Envelope), Refusal> {
        self.check_confirmed("break-glass")?;
        let grant = self.known_grant(id)?;
        match grant.envelope.as_deref() {
            None => refuse(Code::WrongStage, format!("{id} is no envelope")),
            Some(_) if grant.opened.is_some() => refuse(Code::WrongStage, format!("{id} was opened")),
            Some(envelope) if grant.is_live(self.now()) => Ok((grant, envelope)),
            Some(_) => refuse(Code::WrongStage, format!("{id} is `{}`, not sealed", grant.stage.as_str())),
        }
    }

    /// Why such an envelope should not exist.
    pub(crate) fn envelope_flaw(
        &self,
        target: &TargetName,
        role: &str,
        envelope: &Envelope,
    ) -> Option<String> {
        let leaver = envelope.holders.iter().find(|it| self.has_left(&it.name));
        let leaver = leaver.map(|it| format!("the holder `{}` has left", it.name));
        leaver.or_else(|| self.check_role(target, role).err().map(|refusal| refusal.message))
    }

    fn change_envelope(&mut self, id: GrantId, change: impl FnOnce(&mut Envelope, Time)) -> Outcome {
        let (grant, envelope) = self.sealed_envelope(id)?;
        let (grant, mut envelope) = (grant.clone(), envelope.clone());
        change(&mut envelope, self.now());
        self.write_grant(Grant { envelope: Some(Box::new(envelope)), ..grant });
        Ok(CommandEffect::Changed)
    }
}

fn quorum(threshold: u8, holders: &[Holder]) -> String {
    let names: Vec<&str> = holders.iter().map(|it| it.name.as_str()).collect();
    format!("{threshold} of {}", names.join(", "))
}
