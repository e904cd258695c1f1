//! Returns the declarations of a restored state to those of an earlier moment.
//!
//! The newest state is changed with ordinary commands, so values, revocations, tokens and incidents stay as they are.
//! Whatever gives access or receives data is never put back, because a later change may have withdrawn it on purpose.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    State,
    command::{
        AdoptedSecret, Command, PutCredential, PutFreeze, PutNotification, PutSchedule, RemoveFreeze,
        RemoveIdentity, RemoveLeaseTemplate, RemoveNotification, RemoveSchedule, RemoveSignIn, RemoveStore,
        RemoveTarget, StampedCommand,
    },
    name::CredentialName,
    resource::{
        ResourceKind,
        credential::{Credential, VersionState},
        identity::Identity,
        notification::Notification,
        schedule::Schedule,
        store::Store,
        target::Target,
    },
    sealed::{Ciphertext, associated},
};

const DECIDES_ACCESS: &str = "it decides who has access";
const RECEIVES_DATA: &str = "its earlier recipient may have been withdrawn on purpose";
const WITHDRAWN: &str = "it was removed without a working value, and would give its readers a new one";
const PARTLY: &str = "it was put back without the access that has been changed since";
const EARLIER_SECRET: &str = "it was put back with its earlier secret, which may have changed since";
const MOVED_BACK: &str = "it has its earlier address and admin secret again: check the secret, and run `revolve target \
    forget-old-servers` if the other address was a mistake. If it was not, apply it again, because revocations \
    cannot end logins there with the earlier secret";
const LABELS_KEPT: &str = "it was put back without its labels, which may decide who has access";

/// Each kind comes after those that it refers to.
const KINDS: [ResourceKind; ResourceKind::ALL.len()] = {
    use ResourceKind as K;
    [
        K::Identity,
        K::Target,
        K::Store,
        K::Credential,
        K::Schedule,
        K::Consumer,
        K::Notification,
        K::Template,
        K::Policy,
        K::SignIn,
        K::Freeze,
    ]
};

/// A secret of the state `source`. `from` is its associated data there, and `to` is that in the restored state.
pub struct ResealRequest<'a> {
    pub source: &'a State,
    pub sealed: &'a Ciphertext,
    pub from: Vec<u8>,
    pub to: Vec<u8>,
}

pub struct UndoParams<'a> {
    pub earlier: &'a State,
    /// For each credential that was removed after `earlier`, the state just before its removal.
    pub before_removal: &'a BTreeMap<CredentialName, State>,
    /// Seals a secret under the active data key of the given state.
    pub reseal: &'a dyn Fn(&State, ResealRequest<'_>) -> Result<Ciphertext, String>,
    pub by: &'a str,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UndoSummary {
    /// The resources that were put back or removed, as `kind/name`.
    pub undone: Vec<String>,
    /// The resources that still differ from the earlier moment, each with the reason.
    pub kept: Vec<(String, String)>,
}

/// The command that undoes a change, with a caveat if it does so only in part. The error says why the change is kept.
type Undo = Result<(Command, Option<&'static str>), String>;

impl State {
    pub fn undo_declarations(&mut self, params: &UndoParams<'_>) -> UndoSummary {
        let earlier = params.earlier;
        let existed: BTreeSet<String> = earlier.resource_ids().into_iter().collect();
        let mut changed: Vec<(usize, String)> = (existed.iter().cloned().chain(self.resource_ids()))
            .filter(|resource| earlier.generation_of(resource) != self.generation_of(resource))
            .filter_map(|resource| {
                let kind = ResourceKind::named(resource.split_once('/')?.0)?;
                Some((KINDS.iter().position(|it| *it == kind)?, resource))
            })
            .collect();
        changed.sort();
        changed.dedup();
        let (old, new): (Vec<_>, Vec<_>) =
            changed.into_iter().partition(|(_, resource)| existed.contains(resource));
        // New schedules are removed first, because a credential can have only one. Other new resources are removed last,
        // and in reverse order, so that nothing refers to them any more.
        let (new_schedules, new): (Vec<_>, Vec<_>) =
            new.into_iter().partition(|(kind, _)| KINDS[*kind] == ResourceKind::Schedule);
        let mut summary = UndoSummary::default();
        for (kind, resource) in new_schedules.into_iter().chain(old).chain(new.into_iter().rev()) {
            let (kind, name) = (KINDS[kind], resource.split_once('/').map_or("", |(_, name)| name));
            let is_old = existed.contains(&resource);
            let undo = if is_old {
                self.put_back(kind, name, params)
            } else {
                self.remove_newer(kind, name, earlier)
            };
            let result =
                undo.unwrap_or_else(|| Err("it cannot be read".to_owned())).and_then(|(command, caveat)| {
                    let stamped = StampedCommand { at: self.now(), actor: params.by.into(), command };
                    self.apply(&stamped).map(|_| caveat).map_err(|refusal| refusal.message)
                });
            if result.is_ok() && is_old {
                self.copy_metadata(kind, &resource, earlier);
            }
            let has_other_labels =
                is_old && earlier.labels().get_by_text(&resource) != self.labels().get_by_text(&resource);
            let has_other_teams = is_old && earlier.teams_of(&resource) != self.teams_of(&resource);
            match result {
                Ok(None) if has_other_teams => summary.kept.push((resource, PARTLY.to_owned())),
                Ok(None) if has_other_labels => summary.kept.push((resource, LABELS_KEPT.to_owned())),
                Ok(None) => summary.undone.push(resource),
                Ok(Some(reason)) => summary.kept.push((resource, reason.to_owned())),
                Err(reason) => summary.kept.push((resource, reason)),
            }
        }
        summary
    }

    fn put_back(&self, kind: ResourceKind, name: &str, params: &UndoParams<'_>) -> Option<Undo> {
        let earlier = params.earlier;
        // A secret stays as it is while its resource still has the same address.
        let secret = |current: Option<&Option<Ciphertext>>, old: &Option<Ciphertext>, place: Vec<u8>| {
            let request = |sealed| ResealRequest { source: earlier, sealed, from: place.clone(), to: place };
            match current {
                Some(Some(current)) => Ok(Some(current.clone())),
                Some(None) | None => old.as_ref().map(|old| (params.reseal)(self, request(old))).transpose(),
            }
        };
        Some(match kind {
            ResourceKind::Identity => {
                Ok(self.identity_without_former_access(earlier.identities().get(&name.parse().ok()?)?))
            }
            ResourceKind::Target => {
                let old = earlier.targets().get(&name.parse().ok()?)?;
                let current = self.targets().get(&old.name);
                let mut put = old.clone();
                put.break_glass_roles
                    .retain(|role| current.is_some_and(|it| it.break_glass_roles.contains(role)));
                put.without_approver
                    .take_if(|policy| current.is_none_or(|it| it.without_approver.as_ref() != Some(policy)));
                let needs_review =
                    |it: &Target| it.requires_review.unwrap_or(self.requires_reviews_by_default());
                if !needs_review(old) && current.is_some_and(needs_review) {
                    put.requires_review = current.and_then(|it| it.requires_review);
                }
                let kept = current.filter(|it| it.server_key() == old.server_key()).map(|it| &it.admin);
                let has_moved = current.is_some() && kept.is_none();
                let caveat = has_moved.then_some(MOVED_BACK).or((put != *old).then_some(PARTLY));
                let caveat = caveat.or(earlier_secret_caveat(kept, old.admin.as_ref()));
                secret(kept, &old.admin, associated::target(&old.name))
                    .map(|admin| (Target { admin, ..put }.into(), caveat))
            }
            ResourceKind::Store => {
                let old = earlier.stores().get(&name.parse().ok()?)?;
                let kept =
                    self.stores().get(&old.name).filter(|it| it.params == old.params).map(|it| &it.access);
                let is_used = |it: &Credential| it.stores.iter().any(|placement| placement.store == old.name);
                if kept.is_none() && self.credentials().values().any(is_used) {
                    return Some(Err(RECEIVES_DATA.to_owned()));
                }
                secret(kept, &old.access, associated::store(&old.name)).map(|access| {
                    (Store { access, ..old.clone() }.into(), earlier_secret_caveat(kept, old.access.as_ref()))
                })
            }
            ResourceKind::Credential => {
                self.credential_with_current_value(earlier.credentials().get(&name.parse().ok()?)?, params)
            }
            ResourceKind::Schedule => {
                Ok((declaration_of(earlier.schedules().get(&name.parse().ok()?)?).into(), None))
            }
            ResourceKind::Notification => {
                self.notification_with_current_recipient(earlier.notifications().get(&name.parse().ok()?)?)
            }
            ResourceKind::Freeze => {
                let old = earlier.freezes().get(&name.parse().ok()?)?.clone();
                let (name, owner, reason, dates) = (old.name, old.owner, old.reason, old.dates);
                let (zone, selector, labels) = (old.zone, old.selector, old.labels);
                Ok((PutFreeze { name, owner, reason, dates, zone, selector, labels }.into(), None))
            }
            ResourceKind::Consumer | ResourceKind::Template | ResourceKind::Policy | ResourceKind::SignIn => {
                Err(DECIDES_ACCESS.to_owned())
            }
        })
    }

    fn notification_with_current_recipient(&self, old: &Notification) -> Undo {
        let current =
            self.notifications().get(&old.name).filter(|it| it.params == old.params && it.kind == old.kind);
        // The current secret stays, because for many kinds of notification it includes the recipient's address.
        let access = current.ok_or(RECEIVES_DATA)?.access.clone();
        let Notification { name, owner, settings, kind, params, repeat_every, .. } = old.clone();
        Ok((PutNotification { name, owner, settings, kind, params, access, repeat_every }.into(), None))
    }

    fn identity_without_former_access(&self, old: &Identity) -> (Command, Option<&'static str>) {
        // Only the descriptive fields are put back, because limited tokens and policies depend on most of the others.
        let put = match self.identities().get(&old.name).cloned() {
            Some(current) => {
                Identity { purpose: old.purpose.clone(), workload: old.workload.clone(), ..current }
            }
            None => Identity { authentication: None, keys_from: None, api_access: None, ..old.clone() },
        };
        let caveat = (put != *old).then_some(PARTLY);
        (put.into(), caveat)
    }

    /// A released credential gets back the value that it had at its release. Stores that were removed from it are not added.
    fn credential_with_current_value(&self, old: &Credential, params: &UndoParams<'_>) -> Undo {
        let name = &old.name;
        let source = if self.credentials().contains(name) { None } else { params.before_removal.get(name) };
        let latest = source.unwrap_or(self).credentials().get(name);
        let mut stores = old.stores.clone();
        stores.retain(|placement| latest.is_some_and(|it| it.stores.contains(placement)));
        let value = source.and_then(|source| {
            let version = source.versions().get(&(name.clone(), latest?.current?))?;
            let is_usable = version.state == VersionState::Active && !source.is_held(name, version.number);
            is_usable.then_some((source, version, version.sealed.as_ref()?))
        });
        // A credential that never had a value has withdrawn nothing.
        let had_no_value = source.is_some_and(|source| source.versions_of(name).next().is_none());
        if !self.credentials().contains(name) && value.is_none() && !had_no_value {
            return Err(WITHDRAWN.to_owned());
        }
        let adopt = value.map(|(source, version, sealed)| {
            let number = self.next_version(name);
            let (from, to) = (associated::version(name, version.number), associated::version(name, number));
            let sealed = (params.reseal)(self, ResealRequest { source, sealed, from, to })?;
            let (username, times) = (version.principal.clone(), version.times);
            Ok::<_, String>(AdoptedSecret {
                username,
                version: number,
                sealed,
                times,
                rights: None,
                unclaimed_user: None,
            })
        });
        // Keep the settings that make this Revolve's own login, or a key that stored data depends on.
        let mut settings = old.settings.clone();
        if let Some(latest) = latest {
            settings.access_for.clone_from(&latest.settings.access_for);
            if latest.key_ring_policy().encrypts_data {
                settings.key_ring.clone_from(&latest.settings.key_ring);
            }
        }
        let caveat = (stores != old.stores || settings != old.settings).then_some(PARTLY);
        let put = PutCredential {
            name: name.clone(),
            identity: old.identity.clone(),
            target: old.target.clone(),
            strategy: old.strategy.clone(),
            stores,
            workloads: old.workloads.clone(),
            shared: old.shared.as_deref().cloned(),
            adopt: adopt.transpose()?,
            unrotated: old.unrotated.as_deref().cloned(),
            settings,
        };
        Ok((put.into(), caveat))
    }

    fn remove_newer(&self, kind: ResourceKind, name: &str, earlier: &Self) -> Option<Undo> {
        let command: Command = match kind {
            ResourceKind::Identity => RemoveIdentity { name: name.parse().ok()? }.into(),
            ResourceKind::Target => RemoveTarget { name: name.parse().ok()? }.into(),
            ResourceKind::Store => RemoveStore { name: name.parse().ok()? }.into(),
            ResourceKind::Notification => RemoveNotification { name: name.parse().ok()? }.into(),
            ResourceKind::Template => RemoveLeaseTemplate { name: name.parse().ok()? }.into(),
            ResourceKind::SignIn => RemoveSignIn { name: name.parse().ok()? }.into(),
            ResourceKind::Freeze => RemoveFreeze { name: name.parse().ok()? }.into(),
            ResourceKind::Schedule => {
                let schedule = self.schedules().get(&name.parse().ok()?)?;
                if !earlier.credentials().contains(&schedule.credential) {
                    return Some(Err("it rotates a newer credential".to_owned()));
                }
                RemoveSchedule { name: schedule.name.clone() }.into()
            }
            ResourceKind::Credential => {
                return Some(Err("it is newer, and current values are kept".to_owned()));
            }
            ResourceKind::Consumer | ResourceKind::Policy => return Some(Err(DECIDES_ACCESS.to_owned())),
        };
        Some(Ok((command, None)))
    }
}

/// Warns if a resource gets its `old` secret, because it has no `current` one for the same address.
fn earlier_secret_caveat(
    current: Option<&Option<Ciphertext>>,
    old: Option<&Ciphertext>,
) -> Option<&'static str> {
    (old.is_some() && current.is_none_or(Option::is_none)).then_some(EARLIER_SECRET)
}

fn declaration_of(schedule: &Schedule) -> PutSchedule {
    let Schedule { name, credential, timing, jitter, misfire, policy, settings, job_wait, .. } =
        schedule.clone();
    PutSchedule { name, credential, timing, jitter, misfire, policy, settings, job_wait }
}
