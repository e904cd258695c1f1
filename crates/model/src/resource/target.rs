//! The commands that declare and remove a target.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, put_if_changed, refuse},
    caps,
    finding::Kind,
    hooks::{self, CoreEvent},
    level::Level,
    name::TargetName,
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::credential::ManagedSystem,
    sealed::Ciphertext,
    table::Row,
};
pub use types::target::{Alphabet, ProviderProfile, SecretPolicy, ServerKey, Target, WithoutApproverPolicy};

impl Row for Target {
    type Key = TargetName;
    const TAG: u8 = 2;
    const IN_LEDGER: bool = true;

    fn sealed_secret(&self) -> Option<&Ciphertext> {
        self.admin.as_ref()
    }
}

/// Declares a target. Without a secret it keeps the existing one.
pub type PutTarget = Target;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveTarget {
    pub name: TargetName,
}

impl Apply for PutTarget {
    fn object(&self) -> String {
        format!("target/{}", self.name)
    }

    fn detail(&self) -> String {
        let network = self.network.as_ref().map(|network| format!(" in network {network}"));
        let policy = self.without_approver.as_ref().map(|policy| format!("; allows {policy}"));
        format!("provider {}{}{}", self.provider, network.unwrap_or_default(), policy.unwrap_or_default())
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Shared("a target")]
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("provider", &self.provider, Code::TextRequired)?;
        check::params(state.level(), &self.params)?;
        state.check_data_key_usable(self.admin.as_ref())?;
        check_break_glass(self)?;
        check_secret_policy(&self.secrets)?;
        let old = state.targets().get(&self.name).cloned();
        let old = old.as_ref();
        if let Some(old) = old.filter(|old| old.provider != self.provider) {
            return refuse(
                Code::Immutable,
                format!("target `{}` is of provider `{}`", self.name, old.provider),
            );
        }
        let target = Target {
            name: self.name.clone(),
            provider: self.provider.clone(),
            params: self.params.clone(),
            admin: self.admin.clone().or_else(|| old.and_then(|old| old.admin.clone())),
            secrets: self.secrets.clone(),
            break_glass_roles: self.break_glass_roles.clone(),
            network: self.network.clone(),
            profile: self.profile,
            without_approver: self.without_approver.clone(),
            requires_review: self.requires_review,
        };
        let added_roles = added_break_glass_roles(self, state);
        if let Some(old) = old {
            state.record_target_move(old, &target)?;
            state.index.remove_target(old);
            if (&old.params, &old.admin, &old.network) != (&target.params, &target.admin, &target.network) {
                state.invalidate_health(&ManagedSystem::Target(self.name.clone()));
            }
            if old.admin != target.admin {
                state.forget_access_expiry(&ManagedSystem::Target(self.name.clone()));
            }
        }
        state.index.add_target(&target);
        if !added_roles.is_empty() {
            let text = note!(BreakGlassRolesAdded, actor, self.name, added_roles.join(", "));
            state.record_finding(Kind::PrivilegeGrown, self.object(), text, Vec::new());
        }
        if let Some(policy) = old.and_then(|old| self.widened_without_approver(Some(old))) {
            let policy = note!(WithoutApprover, policy.roles.join(", "), policy.max_ttl);
            let text = note!(ApprovalRelaxed, actor, policy, self.name);
            state.record_finding(Kind::PrivilegeGrown, self.object(), text, Vec::new());
        }
        let effect = put_if_changed(&mut state.resource.targets, self.name.clone(), target);
        hooks::announce(state, CoreEvent::TargetNetworksChanged { added: self.network.as_ref() });
        Ok(effect)
    }
}

impl Apply for RemoveTarget {
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("target/{}", self.name)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Shared("a target")]
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        state.require_target(&self.name)?;
        state.check_has_no_access_credential(&ManagedSystem::Target(self.name.clone()))?;
        if let Some(credential) =
            state.credentials().values().find(|credential| credential.target == self.name)
        {
            return refuse(
                Code::InUse,
                format!("credential `{}` is honoured at target `{}`", credential.name, self.name),
            );
        }
        state.check_no_template_refers_to(|template| template.target == self.name)?;
        if let Some(grant) =
            state.grants().values().find(|grant| grant.target == self.name && !grant.stage.is_terminal())
        {
            return refuse(Code::InUse, format!("grant `{}` is for target `{}`", grant.id, self.name));
        }
        if let Some(removed) = state.resource.targets.remove(&self.name) {
            state.index.remove_target(&removed);
        }
        hooks::announce(state, CoreEvent::TargetRemoved(&self.name));
        state.resource.former_servers.remove(&self.name);
        state.resource.health_records.remove(&ManagedSystem::Target(self.name.clone()));
        state.forget_access_expiry(&ManagedSystem::Target(self.name.clone()));
        hooks::announce(state, CoreEvent::TargetNetworksChanged { added: None });
        Ok(CommandEffect::Changed)
    }
}

fn check_secret_policy(policy: &SecretPolicy) -> Result<(), Refusal> {
    let (length, max) = (policy.length, caps::SECRET_MAX);
    let (min, reason) = if policy.is_findable() {
        (caps::FINDABLE_SECRET_MIN, ", which `secrets.findable` needs")
    } else {
        (caps::SECRET_MIN, "")
    };
    if (min..=max).contains(&length) {
        return Ok(());
    }
    refuse(Code::OutOfRange, format!("a secret length of {length} is outside {min} to {max}{reason}"))
}

fn check_break_glass(target: &Target) -> Result<(), Refusal> {
    check::max_count("breakGlassRoles", target.break_glass_roles.len(), caps::MAX_LIST_ENTRIES)?;
    for role in &target.break_glass_roles {
        check::required_text("breakGlassRoles", role, Code::TextRequired)?;
    }
    let Some(policy) = &target.without_approver else { return Ok(()) };
    let field = "breakGlassWithoutApprover.roles";
    check::max_count(field, policy.roles.len(), caps::MAX_LIST_ENTRIES)?;
    if policy.roles.is_empty() {
        return refuse(Code::TextRequired, format!("`{field}` must name at least one role"));
    }
    if let Some(role) = policy.roles.iter().find(|role| !target.break_glass_roles.contains(role)) {
        let message = format!("`{field}` names `{role}`, which is not in `breakGlassRoles`");
        return refuse(Code::InvalidRequest, message);
    }
    let (min, max) = (caps::GRANT_MIN, caps::UNAPPROVED_GRANT_MAX);
    check::span_in_range("breakGlassWithoutApprover.maxTtl", policy.max_ttl, min, max)
}

/// Returns the break-glass roles that this declaration adds. A new target is compared with the other targets on
/// the same server, if there are any.
fn added_break_glass_roles<'a>(target: &'a Target, state: &State) -> Vec<&'a str> {
    let before =
        state.targets().get(&target.name).map_or_else(|| comparable_targets(target, state), |old| vec![old]);
    let is_added = |role: &&String| {
        !before.is_empty() && before.iter().all(|other| !other.break_glass_roles.contains(role))
    };
    target.break_glass_roles.iter().filter(is_added).map(String::as_str).collect()
}

/// The targets on the same server, with whose break-glass roles those of a new `target` are compared from level 4 on.
fn comparable_targets<'a>(target: &Target, state: &'a State) -> Vec<&'a Target> {
    if state.level() < Level::FOURTH {
        return Vec::new();
    }
    if !target.params.contains_key("host") || target.break_glass_roles.is_empty() {
        return Vec::new();
    }
    state.index.targets_on_same_server(target).filter_map(|name| state.targets().get(name)).collect()
}
