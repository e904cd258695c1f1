//! A recipe as a kind of target.

use std::collections::{BTreeMap, BTreeSet};

use provider_sdk::{
    Capabilities, Fault, KeyRights, KeyRules, KindDocs, Material, NodeSettings, Provider, RightsComparison,
    TargetAddress,
    key_ring::InvalidValueError,
    params::{KindDescription, ParamError},
    target::{AccountNameError, StrategyError, TargetKind, find_target_kind, invalid_target_fault},
    tls::{CA_CERT, CA_FILE},
};
use secrecy::{ExposeSecret as _, SecretString};
use types::{
    strategy::Strategy,
    target::{ProviderProfile, Target},
};

use crate::{
    connection::Connection,
    key_pair::PairFormat,
    kind::RecipeKind,
    provider::{RecipeProvider, value_settings},
    rights,
    schema::{Origin, Username, Verb},
    via::ViaTarget,
};

impl TargetKind for RecipeKind {
    fn description(&self) -> &'static KindDescription {
        self.description
    }

    fn remaining_access(&self) -> Option<&'static str> {
        Some(provider_sdk::target::UNKNOWN_REMAINING_ACCESS)
    }

    fn documentation(&self) -> KindDocs {
        self.docs
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        if !target.break_glass_roles.is_empty() {
            return Err(ParamError::invalid(
                "breakGlassRoles",
                "this provider cannot create temporary users",
            ));
        }
        let settings = self.settings(&target.params)?;
        if let Some(via) = ViaTarget::render(self, target)? {
            find_target_kind(&via.target.provider)?.check(&via.target)?;
        }
        rights::declared(self.recipe, &settings)
            .map(drop)
            .map_err(|stop| ParamError::invalid("params", Fault::from(stop)))
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        let keys = &self.recipe.keys;
        for account in strategy.usernames() {
            let invalid =
                |expected| AccountNameError::invalid(account, "an account", format!("expected {expected}"));
            self.check_name(account).map_err(invalid)?;
            if keys.username() == Username::AccountAndId
                && self.recipe.account_pattern.is_none()
                && account.contains('/')
            {
                return Err(invalid("a name without `/`").into());
            }
        }
        match value_settings(keys).check_strategy(strategy) {
            Err(StrategyError::NeedsOverlapMany) => {
                Err(StrategyError::OnePassword { account: "an account of this target" })
            }
            // With generated values, `alternating-users` works even if an account holds several values.
            Err(_) if keys.origin == Origin::Generated && strategy.usernames().len() > 1 => Ok(()),
            result => result,
        }
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile {
            is_identified_by_params: true,
            is_tested_by_lookup: self.recipe.keys.tested_by_lookup,
            ..ProviderProfile::default()
        }
    }

    fn may_report_last_use(&self, _: &Target) -> bool {
        self.recipe.operation(Verb::List).is_some_and(|list| list.last_used.is_some())
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { expires_users: false, ..value_settings(&self.recipe.keys).capabilities() }
    }

    fn key_rules(&self, _: &Target) -> KeyRules {
        let keys = &self.recipe.keys;
        KeyRules {
            max_keys: keys.max.map(usize::from),
            keeps_last: keys.keeps_last,
            usable_after: keys.usable_after.0,
            refused_after: keys.refused_after.0,
            last_use_delay: keys.last_use_delay.0,
            replaces_in_place: keys.replaces_in_place,
            has_id_as_username: keys.username() == Username::Id,
            rotates_itself: keys.rotates_itself,
            account_ignores_case: keys.account_ignores_case,
            has_unique_values: keys.origin == Origin::Issued && keys.pair.is_none(),
            ..KeyRules::default()
        }
    }

    fn rights_comparison(&self) -> RightsComparison {
        self.rights
    }

    fn declared_rights(&self, target: &Target) -> Result<KeyRights, Fault> {
        let settings = self.settings(&target.params).map_err(|error| invalid_target_fault(target, &error))?;
        Ok(rights::declared(self.recipe, &settings)?)
    }

    /// A destination includes the trusted CA, because changing the CA could let another server receive the secret.
    fn access_destinations(&self, target: &Target) -> BTreeSet<String> {
        let hosts = self.settings(&target.params).map(|settings| settings.hosts).unwrap_or_default();
        let trust = [CA_FILE.name, CA_CERT.name].map(|name| target.params.get(name));
        hosts.iter().map(|host| format!("{host} {trust:?}")).collect()
    }

    fn access_id_param(&self, field: &str) -> Option<&'static str> {
        self.recipe.access.0.iter().find(|(name, _)| name == field)?.1.id_param.as_deref()
    }

    fn import_value(&self, target: &Target, text: &SecretString) -> Result<Material, InvalidValueError> {
        let via = ViaTarget::render(self, target).map_err(InvalidValueError::new)?;
        Ok(match PairFormat::of(&self.recipe.keys, via.as_ref().map(|via| &via.target)) {
            Some(format) => format.parse(text.expose_secret())?.private.into(),
            None => text.clone().into(),
        })
    }

    fn connection_fields(&self, target: &Target) -> BTreeMap<String, String> {
        // `address` reports these errors.
        let Ok(Some(via)) = ViaTarget::render(self, target) else { return BTreeMap::new() };
        find_target_kind(&via.target.provider)
            .map(|kind| kind.connection_fields(&via.target))
            .unwrap_or_default()
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        if let Some(via) = ViaTarget::render(self, target)? {
            return find_target_kind(&via.target.provider)?.address(&via.target);
        }
        let url = &self.settings(&target.params)?.hosts[0];
        let (engine, host) = (self.description.name.to_owned(), url.host_str().map(str::to_owned));
        Ok(TargetAddress { engine, host, port: url.port(), database: None })
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        node: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = self.settings(&target.params).map_err(|error| invalid_target_fault(target, &error))?;
        let connection = Connection::new(self, settings, access)?;
        let via = ViaTarget::render(self, target).map_err(|error| invalid_target_fault(target, &error))?;
        Ok(Box::new(RecipeProvider {
            connection,
            via: via.map(|via| via.connect(node)).transpose()?,
            keys: &self.recipe.keys,
            secret_policy: target.secrets.clone(),
        }))
    }
}
