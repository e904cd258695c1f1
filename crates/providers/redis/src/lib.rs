//! Redis (tested with 7.0) and Valkey. A user can have several passwords. Revolve sends hashes, and the password itself
//! only to log in. Users are not replicated, so every change goes to each declared server, cluster member and replica.

mod adoption;
mod change;
mod clients;
mod docs;
mod errors;
mod inspection;
mod local_config;
mod permissions;
mod persistence;
mod preflight;
mod provider;
mod servers;
mod session;
mod settings;
mod statistics;
mod topology;
mod user;

use provider::RedisProvider;
use provider_sdk::{
    Capabilities, Fault, KindDocs, Login, Material, NodeSettings, Provider, RightsComparison, TargetAddress,
    ValueOrigin,
    adoption::Adoptable,
    params::{KindDescription, ParamError},
    target::{AccountNameError, OwnLoginError, StrategyError, TargetKind, invalid_target_fault},
};
use session::RedisConnector;
use settings::{DESCRIPTION, RedisSettings};
use types::{
    strategy::Strategy,
    target::{ProviderProfile, Target},
};

pub struct Redis;

impl TargetKind for Redis {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::OfUsers("the ACL rules")
    }

    fn documentation(&self) -> KindDocs {
        docs::DOCS
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        let settings = RedisSettings::parse(&target.params)?;
        let mut roles = target.break_glass_roles.iter();
        let rejection = roles.find_map(|role| match *role == settings.admin_user {
            true => {
                Some(format!("`{role}` is the administrative user, so it is not allowed for break-glass"))
            }
            false => check_user_name(role).err().map(|error| error.to_string()),
        });
        rejection.map_or(Ok(()), |reason| Err(ParamError::invalid("breakGlassRoles", reason)))
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        check_strategy(strategy)
    }

    /// Servers are changed one by one, so a failure in between would leave them with different passwords.
    fn check_own_login(&self, strategy: &Strategy) -> Result<(), OwnLoginError> {
        if matches!(strategy, Strategy::Overlapping { .. }) {
            Ok(())
        } else {
            Err(OwnLoginError::NeedsOverlapping { product: "Redis" })
        }
    }

    fn adoptable(&self) -> Option<&dyn Adoptable> {
        Some(self)
    }

    fn key_rules(&self, _: &Target) -> provider_sdk::KeyRules {
        provider_sdk::KeyRules { ends_many_at_once: true, lists_test_logins: true, ..Default::default() }
    }

    fn can_list_sessions(&self) -> bool {
        true
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile {
            naming: types::permissions::ObjectNaming::KeyPatterns,
            ..ProviderProfile::default()
        }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: ValueOrigin::Generated, distinguishes_sessions: false, expires_users: false }
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        RedisSettings::parse(&target.params)
            .map(|settings| settings.network.consumer_address(DESCRIPTION.name, None))
    }

    fn server_address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        RedisSettings::parse(&target.params)
            .map(|settings| settings.network.server_address(DESCRIPTION.name, None))
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings =
            RedisSettings::parse(&target.params).map_err(|error| invalid_target_fault(target, &error))?;
        let connector = RedisConnector::new(settings, &access)?;
        let admin = Login::new(connector.admin_user(), access);
        Ok(Box::new(RedisProvider { connector, admin }))
    }
}

fn check_strategy(strategy: &Strategy) -> Result<(), StrategyError> {
    if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy
        && first == second
    {
        return Err(StrategyError::SameUserTwice { noun: "users", name: first.clone() });
    }
    Ok(strategy.usernames().into_iter().try_for_each(check_user_name)?)
}

fn check_user_name(name: &str) -> Result<(), AccountNameError> {
    if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(AccountNameError::invalid(name, "a user", "it must be a name without spaces"));
    }
    Ok(())
}
