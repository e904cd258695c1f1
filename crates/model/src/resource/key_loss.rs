//! Finds changes after which a key that encrypts stored data could be destroyed before the data is re-encrypted, or a
//! signing key dropped before its tokens expire.

use std::collections::BTreeSet;

use crate::{
    State,
    resource::{consumer::Consumer, credential::Credential},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyLoss {
    /// The resource whose change causes it, as `kind/name`.
    pub resource: String,
    pub description: String,
    /// Whether the key is being rotated now.
    pub is_imminent: bool,
}

impl State {
    /// The protections of encrypted data and issued tokens that `earlier` had, and that this state lacks.
    #[must_use]
    pub fn key_losses_since(&self, earlier: &Self) -> Vec<KeyLoss> {
        let from_credentials = self.credentials().changed_keys(earlier.credentials()).filter_map(|name| {
            let old = earlier.credentials().get(name)?;
            let (before, policy) = (old.key_ring_policy(), self.credentials().get(name)?.key_ring_policy());
            let is_shortened = policy.token_lifetime < before.token_lifetime;
            let description = match earlier.describe_data_keys(old) {
                Some(keys) if !policy.encrypts_data => format!(
                    "without `keyRing.encryptsData`, a rotation destroys {keys} without waiting for re-encryption, and \
                     data that is still encrypted with it is lost permanently"
                ),
                Some(keys) if is_shortened => format!(
                    "with a shorter `keyRing.tokenLifetime`, a rotation destroys {keys} sooner, and backups that are \
                     still encrypted with it are lost permanently"
                ),
                None if is_shortened && !before.encrypts_data && old.current.is_some() => format!(
                    "with a `keyRing.tokenLifetime` below {}, a rotation drops the old key sooner, and verifiers \
                     then refuse what it has signed, even if that has not expired",
                    before.token_lifetime
                ),
                Some(_) | None => return None,
            };
            Some(KeyLoss { resource: format!("credential/{name}"), description, is_imminent: old.rotation.is_some() })
        });
        let consumers = self.consumers().changed_keys(earlier.consumers());
        let from_consumers = consumers.filter_map(|name| earlier.consumers().get(name)).flat_map(|old| {
            let still_reads = move |ring: &Credential| {
                let ring = self.credentials().get(&ring.name);
                self.consumers().get(&old.name).zip(ring).is_some_and(|(new, ring)| reads_key(new, ring))
            };
            earlier.data_key_rings_of(old).filter(move |ring| !still_reads(ring)).filter_map(move |ring| {
                let description = format!(
                    "consumer `{}` would no longer be asked to re-encrypt before a rotation destroys {}, and its data \
                     that is still encrypted with it is lost permanently",
                    old.name,
                    earlier.describe_data_keys(ring)?
                );
                Some(KeyLoss { resource: format!("consumer/{}", old.name), description, is_imminent: ring.rotation.is_some() })
            })
        });
        from_credentials.chain(from_consumers).collect()
    }

    fn data_key_rings_of<'a>(&'a self, consumer: &'a Consumer) -> impl Iterator<Item = &'a Credential> {
        let subscription = &consumer.subscription;
        let at_targets = subscription.targets.iter().flat_map(|target| self.index.credentials_at(target));
        let names = subscription.credentials.iter().chain(consumer.settings.keys.keys()).chain(at_targets);
        // A consumer can name the same key ring in its subscription, in its keys and through a target.
        let credentials =
            BTreeSet::from_iter(names).into_iter().filter_map(|name| self.credentials().get(name));
        credentials.filter(move |ring| ring.key_ring_policy().encrypts_data && reads_key(consumer, ring))
    }

    /// Names the versions with which data may be encrypted, if there are any.
    fn describe_data_keys(&self, credential: &Credential) -> Option<String> {
        if !credential.key_ring_policy().encrypts_data {
            return None;
        }
        let keys = self.versions_of(&credential.name).filter(|version| self.protects_data(version));
        let keys: Vec<_> = keys.map(|key| format!("`{}@{}`", key.credential, key.number)).collect();
        (!keys.is_empty()).then(|| format!("the key {}", keys.join(" or ")))
    }
}

fn reads_key(consumer: &Consumer, ring: &Credential) -> bool {
    consumer.holds_key_ring(ring) && !consumer.settings.listen_only
}
