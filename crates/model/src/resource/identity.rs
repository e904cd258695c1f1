//! Identities: named non-human principals with exactly one owner and one purpose.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::{
        scope::ChangeScope,
        token::{Role, Token, TokenTerms},
    },
    apply::{Apply, check, refuse},
    caps,
    finding::Kind,
    hooks::{self, CoreEvent},
    level::Level,
    name::IdentityName,
    note::{Note, NoteCode, note},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    stored,
    table::Row,
    time::{Span, Time},
    timing::Timing,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub name: IdentityName,
    pub owner: String,
    pub purpose: String,
    pub workload: String,
    /// Where that workload runs, such as `production`.
    pub environment: String,
    /// The next review date.
    pub review_by: Time,
    /// The proof that the workload exchanges for a cluster token.
    pub authentication: Option<WorkloadAuthentication>,
    /// How independently it acts, which limits the ttl of its leases.
    pub autonomy: Autonomy,
    /// Working hours; use outside them is a finding. Boxed because it is rare.
    pub hours: Option<Box<Timing>>,
    /// Belongs to `authentication`, but is stored here because a nested struct cannot gain fields.
    pub keys_from: Option<Box<KeySource>>,
    /// Set if the identity may work only in tasks that others have declared.
    pub declared_tasks: Option<Box<DeclaredTasks>>,
    /// Set if the workload may exchange its proof for a token that manages the cluster.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub api_access: Option<Box<ApiAccess>>,
}

/// The role and limits of the tokens with which a workload, such as a GitOps pipeline, manages the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiAccess {
    pub role: Role,
    pub environments: Vec<String>,
    pub owners: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredTasks {
    /// The identities that may declare the tasks, in addition to people.
    pub from: BTreeSet<IdentityName>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Autonomy {
    /// It follows a fixed script, as a batch job does.
    #[default]
    Scripted,
    /// It chooses among steps, and a person confirms the important ones.
    SemiAutonomous,
    /// It chooses its own steps.
    Autonomous,
}

impl Autonomy {
    crate::enum_names! {
        Scripted = "scripted",
        SemiAutonomous = "semi-autonomous",
        Autonomous = "autonomous",
    }

    /// The maximum ttl of a lease at this level, unless the template has an exception.
    #[must_use]
    pub const fn max_lease_ttl(self) -> Span {
        match self {
            Self::Scripted => caps::LEASE_MAX,
            Self::SemiAutonomous => Span::hours(1),
            Self::Autonomous => Span::minutes(15),
        }
    }
}

/// How a workload proves its identity: with a token from an issuer, such as a Kubernetes service account token, or
/// with a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadAuthentication {
    /// The `iss` claim.
    pub issuer: String,
    /// The required `aud` claim.
    pub audience: String,
    /// Required claims and their values. A path such as `/kubernetes.io/namespace` selects a nested claim.
    pub claims: BTreeMap<String, String>,
    /// The issuer's keys (JWKS). If empty, they are fetched from the issuer.
    pub keys: String,
    /// Instead of an issuer: the SPIFFE ID of the certificate, or the name of a certificate that this cluster issued.
    pub certificate: String,
    /// The authorities that issue such certificates (PEM). Empty means this cluster.
    pub authorities: String,
}

/// Where nodes read the keys of an issuer, or the bundle of a SPIFFE trust domain.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeySource {
    /// A JWKS or bundle endpoint. If empty, it is found by OpenID discovery.
    pub url: String,
    /// A file on every node with the CA certificates for that server. Empty means the system's.
    pub ca_file: String,
    /// A file on every node with a JWT that is sent to `url`.
    pub token_file: String,
    /// The SPIFFE ID of the bundle endpoint, for the profile `https_spiffe`.
    pub spiffe_id: String,
}

impl Identity {
    #[must_use]
    pub fn has_same_team(&self, other: &Self) -> bool {
        self.owner == other.owner && self.environment == other.environment
    }

    /// Whether this declaration allows a task author that `old` did not.
    #[must_use]
    pub fn has_more_task_authors_than(&self, old: &Self) -> bool {
        match (&self.declared_tasks, &old.declared_tasks) {
            (Some(new), Some(old)) => !new.from.is_subset(&old.from),
            (Some(new), None) => !new.from.is_empty(),
            (None, old) => old.is_some(),
        }
    }

    /// Describes how this declaration widens access compared with `old`, if it does.
    fn describe_widening(&self, old: &Self, state: &State) -> Option<NoteCode> {
        let proof = |identity: &Self| {
            identity.authentication.clone().map(|auth| (auth.issuer, auth.claims, auth.certificate))
        };
        let changes = [
            (self.api_access.is_some() && self.api_access != old.api_access, NoteCode::OtherApiAccess),
            // Lower autonomy allows longer leases.
            (self.autonomy < old.autonomy, NoteCode::LowerAutonomy),
            (proof(old).zip(proof(self)).is_some_and(|(old, new)| old != new), NoteCode::OtherProof),
            (old.authentication.is_some() && self.changes_key_source(old), NoteCode::OtherKeySource),
            (old.hours.is_some() && self.hours != old.hours, NoteCode::OtherHours),
            (old.declared_tasks.is_some() && self.has_more_task_authors_than(old), NoteCode::MoreTaskAuthors),
        ];
        let found = changes.into_iter().find_map(|(applies, description)| applies.then_some(description));
        found.or_else(|| self.describe_trust_widening(old, state))
    }

    /// Describes how this declaration accepts proofs that `old` did not. Changes of the issuer, claims or certificate are
    /// left to [`Self::describe_widening`].
    fn describe_trust_widening(&self, old: &Self, state: &State) -> Option<NoteCode> {
        // Wider `authentication` is reported from level 4 on.
        if state.level() < Level::FOURTH {
            return None;
        }
        let new = self.authentication.as_ref()?;
        let Some(old) = &old.authentication else {
            return state.has_lease_template(&self.name).then_some(NoteCode::FirstProof);
        };
        let changes = [
            (new.audience != old.audience, NoteCode::OtherAudience),
            (new.keys != old.keys, NoteCode::OtherKeys),
            (new.authorities != old.authorities, NoteCode::OtherAuthorities),
        ];
        changes.into_iter().find_map(|(applies, description)| applies.then_some(description))
    }

    fn changes_key_source(&self, old: &Self) -> bool {
        self.authentication.is_some() && self.keys_from != old.keys_from
    }
}

impl Row for Identity {
    type Key = IdentityName;
    const TAG: u8 = 1;
    const IN_LEDGER: bool = true;
}

pub type PutIdentity = Identity;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveIdentity {
    pub name: IdentityName,
}

impl Apply for PutIdentity {
    fn object(&self) -> String {
        format!("identity/{}", self.name)
    }

    fn detail(&self) -> String {
        format!("owner {}", self.owner)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Declared(self), ChangeScope::Identity(&self.name)]
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        if self.validate(state, state.now())? == CommandEffect::Unchanged {
            return Ok(CommandEffect::Unchanged);
        }
        if state.identities().contains(&self.name) {
            self.report_widening(state, actor);
        } else {
            state.start_tracking_activity(&self.name);
        }
        if state.level() >= Level::FIFTH {
            self.revoke_unmatched_tokens(state);
            if self.narrows_authentication(state) {
                hooks::announce(state, CoreEvent::AuthenticationNarrowed { identity: &self.name, actor });
            }
        }
        if state.identities().get(&self.name).is_some_and(|old| old.owner != self.owner) {
            hooks::announce(state, CoreEvent::OwnerChanging(&self.name));
        }
        state.write_identity(self.clone());
        Ok(CommandEffect::Changed)
    }
}

impl Identity {
    /// Returns the outcome that declaring this identity would have at `now`. It depends on no other resource.
    pub fn validate(&self, state: &State, now: Time) -> CommandOutcome {
        check::required_text("owner", &self.owner, Code::OwnerRequired)?;
        if self.owner.contains([',', ';']) {
            return refuse(Code::OwnerRequired, format!("`{}` names more than one owner", self.owner));
        }
        check::required_text("purpose", &self.purpose, Code::PurposeRequired)?;
        check::required_text("workload", &self.workload, Code::WorkloadRequired)?;
        check::required_text("environment", &self.environment, Code::EnvironmentRequired)?;
        self.authentication.as_ref().map_or(Ok(()), WorkloadAuthentication::check)?;
        self.keys_from.as_deref().map_or(Ok(()), KeySource::check)?;
        self.declared_tasks.as_ref().map_or(Ok(()), |tasks| tasks.check(&self.name))?;
        self.api_access.as_ref().map_or(Ok(()), |access| access.check(self))?;
        if state.identities().get(&self.name) == Some(self) {
            return Ok(CommandEffect::Unchanged);
        }
        if self.review_by <= now {
            return refuse(Code::ReviewDateRequired, "`reviewBy` is missing or lies in the past");
        }
        Ok(CommandEffect::Changed)
    }

    /// Raises a finding, from level 3 on, if this declaration widens access. Call it before the row is written.
    fn report_widening(&self, state: &mut State, actor: &str) {
        if state.level() < Level::THIRD {
            return;
        }
        let Some(old) = state.identities().get(&self.name) else { return };
        let Some(mut widening) = self.describe_widening(old, state).map(Note::from) else { return };
        if self.autonomy < old.autonomy {
            widening = note!(BeforeAndAfter, widening, old.autonomy.as_str(), self.autonomy.as_str());
        }
        let text = note!(IdentityWidened, actor, self.name, widening);
        state.record_finding(Kind::PrivilegeGrown, self.object(), text, state.owners_of([&self.name]));
    }

    /// Revokes the tokens of workloads that this declaration no longer describes. Call it before the row is written.
    fn revoke_unmatched_tokens(&self, state: &mut State) {
        let old = state.identities().get(&self.name).and_then(|old| old.authentication.clone());
        if old == self.authentication {
            return;
        }
        let change = self.authentication.as_ref().zip(old.as_ref());
        let is_affected = |token: &Token| {
            token.is_exchanged()
                && token.identity.as_ref() == Some(&self.name)
                && change.is_none_or(|(new, old)| !new.still_matches(old, token))
        };
        hooks::announce(state, CoreEvent::TokensInvalidated(&is_affected));
    }

    /// Whether this declaration may exclude a workload that the stored one describes.
    fn narrows_authentication(&self, state: &State) -> bool {
        let Some(stored) = state.identities().get(&self.name) else { return false };
        let Some(old) = &stored.authentication else { return false };
        self.key_url() != stored.key_url() || self.authentication.as_ref().is_none_or(|new| !new.covers(old))
    }

    fn key_url(&self) -> &str {
        self.keys_from.as_ref().map_or("", |source| &source.url)
    }
}

impl WorkloadAuthentication {
    /// Whether this describes every workload that `old` does, and trusts each of its keys and authorities.
    fn covers(&self, old: &Self) -> bool {
        self.issuer == old.issuer
            && self.audience == old.audience
            && self.has_keys_of(old)
            && self.certificate == old.certificate
            && self.claims.iter().all(|(name, value)| old.claims.get(name) == Some(value))
            && self.authorities.is_empty() == old.authorities.is_empty()
            && self.authority_bodies().is_superset(&old.authority_bodies())
    }

    fn has_keys_of(&self, old: &Self) -> bool {
        #[derive(Deserialize)]
        struct KeySet {
            keys: Vec<serde_json::Value>,
        }
        match [self, old].map(|it| serde_json::from_str::<KeySet>(&it.keys)) {
            [Ok(new), Ok(old)] => old.keys.iter().all(|key| new.keys.contains(key)),
            _ => self.keys == old.keys,
        }
    }

    /// The base64 text of each certificate in `authorities`, without line breaks.
    fn authority_bodies(&self) -> BTreeSet<String> {
        let blocks = self.authorities.split("-----BEGIN CERTIFICATE-----").skip(1);
        blocks
            .filter_map(|block| block.split_once("-----"))
            .map(|(body, _)| body.split_whitespace().collect::<String>())
            .collect()
    }

    /// Whether this describes the workload that obtained `token` under `old`. Keys and the audience are ignored,
    /// because replacing them does not change who the workload is.
    fn still_matches(&self, old: &Self, token: &Token) -> bool {
        let proven_claims =
            if let TokenTerms::Exchanged { claims, .. } = &token.terms { claims } else { &old.claims };
        self.issuer == old.issuer
            && self.certificate == old.certificate
            && self
                .claims
                .iter()
                .all(|(name, value)| old.claims.get(name).or(proven_claims.get(name)) == Some(value))
    }

    fn check(&self) -> Result<(), Refusal> {
        check::max_length("authentication.authorities", &self.authorities, caps::SEALED_BYTES)?;
        if !self.certificate.is_empty() {
            check::required_text("authentication.certificate", &self.certificate, Code::TextRequired)?;
            if !self.issuer.is_empty() || !self.claims.is_empty() {
                let message = "`authentication` names a certificate and an issuer of tokens: leave one away";
                return refuse(Code::InvalidRequest, message);
            }
            return Ok(());
        }
        check::required_text("authentication.issuer", &self.issuer, Code::TextRequired)?;
        check::required_text("authentication.audience", &self.audience, Code::TextRequired)?;
        if self.claims.is_empty() {
            let message = "`authentication.claims` is empty: every token of the issuer would do";
            return refuse(Code::TextRequired, message);
        }
        check::max_count("authentication.claims", self.claims.len(), caps::MAX_CLAIMS)?;
        for (name, value) in &self.claims {
            check::required_text("authentication.claims", name, Code::TextRequired)?;
            check::required_text(name, value, Code::TextRequired)?;
        }
        check::max_length("authentication.keys", &self.keys, caps::SEALED_BYTES)
    }
}

impl ApiAccess {
    fn check(&self, identity: &Identity) -> Result<(), Refusal> {
        if identity.authentication.as_ref().is_none_or(|authentication| authentication.issuer.is_empty()) {
            return refuse(Code::InvalidRequest, "`apiAccess` needs `authentication` with an `issuer`");
        }
        if !matches!(self.role, Role::Admin | Role::Operator | Role::Auditor | Role::Scanner) {
            let message = "`apiAccess.role` must be `admin`, `operator`, `auditor` or `scanner`";
            return refuse(Code::OutOfRange, message);
        }
        for (field, texts) in
            [("apiAccess.environments", &self.environments), ("apiAccess.owners", &self.owners)]
        {
            if !texts.is_empty() && !matches!(self.role, Role::Operator | Role::Scanner) {
                let message = format!("`{field}` limits only the roles `operator` and `scanner`");
                return refuse(Code::OutOfRange, message);
            }
            check::max_count(field, texts.len(), caps::MAX_LIST_ENTRIES)?;
            texts.iter().try_for_each(|text| check::required_text(field, text, Code::TextRequired))?;
        }
        Ok(())
    }
}

impl DeclaredTasks {
    fn check(&self, identity: &IdentityName) -> Result<(), Refusal> {
        if self.from.contains(identity) {
            return refuse(Code::InvalidRequest, format!("`tasksFrom` names `{identity}` itself"));
        }
        check::max_count("tasksFrom", self.from.len(), caps::MAX_LIST_ENTRIES)
    }
}

impl KeySource {
    fn check(&self) -> Result<(), Refusal> {
        check::optional_text("authentication.keysFrom.url", &self.url)?;
        check::optional_text("authentication.keysFrom.caFile", &self.ca_file)?;
        check::optional_text("authentication.keysFrom.tokenFile", &self.token_file)?;
        check::optional_text("authentication.keysFrom.spiffeId", &self.spiffe_id)
    }
}

impl Apply for RemoveIdentity {
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("identity/{}", self.name)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Identity(&self.name)]
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        state.require_identity(&self.name)?;
        if let Some(user) = state.index.credentials_of(&self.name).next() {
            return refuse(Code::InUse, format!("identity `{}` has the credential `{user}`", self.name));
        }
        state.check_no_template_refers_to(|template| template.identities.contains(&self.name))?;
        if let Some(lease) = state.leases_of(&self.name).first() {
            return refuse(Code::InUse, format!("identity `{}` has {lease}", self.name));
        }
        // A later identity of this name would inherit the right to declare the other identity's tasks.
        let lists_as_author = |identity: &&Identity| {
            identity.declared_tasks.as_ref().is_some_and(|tasks| tasks.from.contains(&self.name))
        };
        if let Some(other) = state.identities().values().find(lists_as_author) {
            return refuse(
                Code::InUse,
                format!("identity `{}` is in `tasksFrom` of `{}`", self.name, other.name),
            );
        }
        if let Some(removed) = state.resource.identities.remove(&self.name) {
            state.index.remove_identity(&removed);
        }
        state.write_activity(&self.name, None);
        hooks::announce(state, CoreEvent::IdentityRemoved(&self.name));
        state.detach_consumers_of(&self.name);
        if state.level() >= Level::FIFTH {
            hooks::announce(
                state,
                CoreEvent::TokensInvalidated(&|token| token.identity.as_ref() == Some(&self.name)),
            );
        }
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// The API access of an identity, unless the identity is locked or its review is overdue.
    #[must_use]
    pub fn usable_api_access(&self, name: &IdentityName) -> Option<&ApiAccess> {
        let identity = self.identities().get(name)?;
        let access = identity.api_access.as_deref()?;
        (!self.is_locked(name) && identity.review_by > self.now()).then_some(access)
    }

    /// Whether a token was issued for the API access or for a consumer of an identity that has lost that right.
    #[must_use]
    pub fn has_lost_identity_access(&self, token: &Token) -> bool {
        let Some(identity) = &token.identity else { return false };
        if token.role == Role::Workload {
            return false;
        }
        if let Some(consumer) = &token.consumer {
            return self.check_consumer_identity(consumer, identity).is_err();
        }
        self.usable_api_access(identity).is_none_or(|access| {
            (access.role, &access.environments, &access.owners)
                != (token.role, &token.environments, &token.owners)
        })
    }

    pub(crate) fn write_identity(&mut self, identity: Identity) {
        let old = self.resource.identities.get(&identity.name);
        let has_changed_team = old.is_some_and(|old| !old.has_same_team(&identity));
        if old.map(|old| old.review_by) != Some(identity.review_by) {
            if let Some(old) = old {
                self.index.remove_identity(old);
            }
            self.index.add_identity(&identity);
        }
        let name = identity.name.clone();
        self.resource.identities.put(name.clone(), identity);
        if !has_changed_team {
            return;
        }
        if self.level() >= Level::SIXTH {
            self.reevaluate_identity_selectors(&name);
        }
        if !self.freezes().is_empty() {
            hooks::announce(self, CoreEvent::StartLimitsChanged(None));
        }
    }

    pub(crate) fn owners_of<'a>(&self, names: impl IntoIterator<Item = &'a IdentityName>) -> Vec<String> {
        let identities = names.into_iter().filter_map(|name| self.identities().get(name));
        identities.map(|identity| identity.owner.clone()).collect()
    }
}
