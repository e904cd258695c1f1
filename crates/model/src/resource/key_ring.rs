//! Key rings: credentials whose consumers verify the values themselves, and so hold several versions at once.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    apply::{check, refuse},
    caps,
    level::Level,
    name::CredentialName,
    process::rotation::RotationStage,
    refusal::{Code, Refusal},
    resource::{
        consumer::{Consumer, PutConsumer},
        credential::{Credential, PutCredential, Strategy, Version, VersionState},
    },
    time::{Span, Time},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRingPolicy {
    /// How long anything that was signed with a key stays valid.
    pub token_lifetime: Span,
    /// How long the JWKS may be cached. If `None`, it is not published.
    pub jwks_max_age: Option<Span>,
    /// Whether an old key is kept until the consumers report that they have re-encrypted their data.
    pub encrypts_data: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyRole {
    #[default]
    Verifier,
    Signer,
    Both,
}

impl KeyRole {
    crate::enum_names! {
        Verifier = "verifier",
        Signer = "signer",
        Both = "both",
    }

    #[must_use]
    pub const fn signs(self) -> bool {
        matches!(self, Self::Signer | Self::Both)
    }

    #[must_use]
    pub const fn verifies(self) -> bool {
        matches!(self, Self::Verifier | Self::Both)
    }
}

/// How a consumer uses one key ring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerKey {
    /// Overrides the consumer's own role.
    pub role: Option<KeyRole>,
    /// Where the consumer verifies a test token; may be empty.
    pub check_url: String,
}

impl Consumer {
    /// Whether the consumer may read a key ring and takes part in its phases. A subscription to `all` is not enough:
    /// a new ring must not turn the existing readers of the whole feed into verifiers.
    #[must_use]
    pub fn holds_key_ring(&self, credential: &Credential) -> bool {
        self.subscription.credentials.contains(&credential.name)
            || self.subscription.covers_by_target(&credential.name, &credential.target)
            || (self.subscription.all && self.settings.keys.contains_key(&credential.name))
    }

    #[must_use]
    pub fn key_role(&self, credential: &CredentialName) -> KeyRole {
        self.settings.keys.get(credential).and_then(|key| key.role).unwrap_or(self.settings.key_role)
    }

    #[must_use]
    pub fn check_url(&self, credential: &CredentialName) -> Option<&str> {
        self.settings.keys.get(credential).map(|key| key.check_url.as_str()).filter(|url| !url.is_empty())
    }
}

impl Credential {
    #[must_use]
    pub fn key_ring_policy(&self) -> KeyRingPolicy {
        self.settings.key_ring.as_deref().copied().unwrap_or_default()
    }

    /// When every cached copy of the JWKS includes a change that was made at `changed_at`.
    pub(crate) fn jwks_refreshed_at(&self, changed_at: Time) -> Time {
        let max_age = self.key_ring_policy().jwks_max_age.unwrap_or_default();
        changed_at.plus(max_age).max(self.jwks_cached_until.unwrap_or_default())
    }

    /// The value of `jwks_cached_until` after `command`.
    pub(super) fn jwks_cached_until_after(&self, command: &PutCredential, now: Time) -> Option<Time> {
        let max_age = command.settings.key_ring.as_ref().and_then(|policy| policy.jwks_max_age);
        let is_lowered = max_age < self.key_ring_policy().jwks_max_age;
        if is_lowered { Some(self.jwks_refreshed_at(now)) } else { self.jwks_cached_until }
    }
}

impl State {
    /// The key rings in which `changed` has another role than the stored consumer, with their current versions. They are
    /// announced from feature level 5 on.
    pub(crate) fn rings_with_changed_role(&self, changed: &Consumer) -> Vec<(CredentialName, u32)> {
        if self.level() < Level::FIFTH {
            return Vec::new();
        }
        let has_other_roles = |old: &&Consumer| {
            (old.settings.key_role, &old.settings.keys) != (changed.settings.key_role, &changed.settings.keys)
        };
        let Some(old) = self.consumers().get(&changed.name).filter(has_other_roles) else {
            return Vec::new();
        };
        let rings = self.credentials().values().filter(|ring| {
            old.key_role(&ring.name) != changed.key_role(&ring.name)
                && self.has_key_ring(ring)
                && changed.subscription.covers_credential(&ring.name, &ring.target)
        });
        rings.filter_map(|ring| Some((ring.name.clone(), ring.current?))).collect()
    }

    #[must_use]
    pub fn has_key_ring(&self, credential: &Credential) -> bool {
        self.targets().get(&credential.target).is_some_and(|target| target.profile().has_key_ring)
    }

    pub(crate) fn is_key_ring(&self, name: &CredentialName) -> bool {
        self.credentials().get(name).is_some_and(|credential| self.has_key_ring(credential))
    }

    /// The versions that verifiers must accept: the current one first, then the others from the newest to the oldest.
    #[must_use]
    pub fn key_ring(&self, credential: &Credential) -> Vec<&Version> {
        let rotation = credential.rotation.and_then(|id| self.rotations().get(&id));
        let staged = rotation.and_then(|rotation| rotation.staged_version());
        let is_member = |version: &&Version| {
            version.state.is_live()
                && (version.state != VersionState::Prepared || staged == Some(version.number))
                && !self.is_held(&credential.name, version.number)
        };
        let versions =
            self.versions().range((credential.name.clone(), 0)..=(credential.name.clone(), u32::MAX));
        let mut ring: Vec<&Version> = versions.rev().map(|(_, version)| version).filter(is_member).collect();
        ring.sort_by_key(|version| credential.current != Some(version.number));
        ring
    }

    /// The consumers that hold this key ring, in any role.
    pub(crate) fn subscribers_of<'a>(
        &'a self,
        name: &'a CredentialName,
    ) -> impl Iterator<Item = &'a Consumer> {
        self.credentials().get(name).into_iter().flat_map(move |credential| {
            self.consumers().values().filter(move |consumer| consumer.holds_key_ring(credential))
        })
    }

    /// The verifiers of a key ring, whether they are required or not.
    pub fn verifiers_of<'a>(&'a self, credential: &'a Credential) -> impl Iterator<Item = &'a Consumer> {
        self.subscribers_of(&credential.name)
            .filter(|consumer| consumer.key_role(&credential.name).verifies())
    }

    /// The verifiers that have not confirmed that they dropped a key. A waiver does not count as confirmation,
    /// and neither does the loss of an instance.
    pub fn verifiers_trusting<'a>(&'a self, version: &'a Version) -> impl Iterator<Item = &'a Consumer> {
        let credential = self.credentials().get(&version.credential).filter(|row| self.has_key_ring(row));
        credential.zip(version.revoked_revision).into_iter().flat_map(move |(credential, revision)| {
            self.verifiers_of(credential).filter(move |consumer| {
                !consumer.enforced.contains(revision)
                    || !self.lost_instances_trusting(consumer, version).is_empty()
            })
        })
    }

    /// Whether stored data may still be encrypted with this version.
    pub(crate) fn protects_data(&self, version: &Version) -> bool {
        self.credentials().get(&version.credential).is_some_and(|credential| {
            let rotation = credential.rotation.and_then(|id| self.rotations().get(&id));
            let is_reencrypted = rotation.is_some_and(|rotation| {
                rotation.stage == RotationStage::Retire && rotation.retiring.contains(&version.number)
            });
            // A store may serve a candidate as soon as it is verified.
            let was_used = version.state != VersionState::Prepared || version.verified.is_some();
            credential.key_ring_policy().encrypts_data
                && version.state.is_live()
                && was_used
                && !is_reencrypted
        })
    }

    pub(crate) fn check_protects_no_data(&self, version: &Version) -> Result<(), Refusal> {
        if !self.protects_data(version) {
            return Ok(());
        }
        let message = format!(
            "data that is encrypted with `{}@{}` would become unreadable: rotate the key with `revolve schedule \
             trigger` and re-encrypt the data, or remove `keyRing.encryptsData` from the credential to accept the loss",
            version.credential, version.number
        );
        refuse(Code::InUse, message)
    }

    pub(super) fn check_key_settings(&self, command: &PutCredential) -> Result<(), Refusal> {
        let (target, profile) = (&command.target, self.require_target(&command.target)?.profile());
        if profile.has_key_ring && !matches!(command.strategy, Strategy::Overlapping { .. }) {
            return refuse(Code::InvalidRequest, "a key ring needs the strategy `overlapping`");
        }
        if let Some(policy) = &command.settings.key_ring {
            if !profile.has_key_ring {
                let message =
                    format!("the credentials of target `{target}` are not key rings: remove `keyRing`");
                return refuse(Code::InvalidRequest, message);
            }
            let (lifetime, max_age) = (policy.token_lifetime, policy.jwks_max_age.unwrap_or_default());
            check::span_in_range(
                "keyRing.tokenLifetime",
                lifetime,
                Span(0),
                caps::SIGNED_TOKEN_LIFETIME_MAX,
            )?;
            check::span_in_range("keyRing.jwksMaxAge", max_age, Span(0), caps::JWKS_MAX_AGE_MAX)?;
        }
        let Some(bundle) = &command.settings.issued_by else { return Ok(()) };
        if !profile.is_certificate {
            let message = format!("target `{target}` does not issue certificates: remove `issuedBy`");
            return refuse(Code::InvalidRequest, message);
        }
        if !self.has_key_ring(self.require_credential(bundle)?) {
            return refuse(
                Code::InvalidRequest,
                format!("`issuedBy` names `{bundle}`, which is not a trust bundle"),
            );
        }
        Ok(())
    }

    pub(super) fn check_consumer_keys(&self, command: &PutConsumer) -> Result<(), Refusal> {
        check::max_count("keys", command.settings.keys.len(), caps::MAX_LIST_ENTRIES)?;
        for (name, key) in &command.settings.keys {
            check::optional_text("checkUrl", &key.check_url)?;
            let credential = self.require_credential(name)?;
            let is_subscribed = command.subscription.covers_credential(name, &credential.target);
            let problem = if !self.has_key_ring(credential) {
                "which is not a key ring"
            } else if !is_subscribed && command.labels.is_empty() {
                "to which the consumer does not subscribe: add it to `credentials`"
            } else if !key.check_url.is_empty() && !key.role.unwrap_or(command.settings.key_role).verifies() {
                "with a `checkUrl`, but the consumer only signs with it: use the role `both`"
            } else {
                continue;
            };
            return refuse(Code::InvalidRequest, format!("`keys` names `{name}`, {problem}"));
        }
        Ok(())
    }
}
