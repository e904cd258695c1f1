//! The RabbitMQ provider, tested with version 3.10. Users are changed through the management API, which receives a hash
//! that is computed here. A login is verified by logging in over AMQP 0-9-1. The broker closes connections on request.
//!
//! docs/guides/brokers.md lists the rights that the admin user needs; [`Provider::preflight`] reports missing ones.

mod amqp;
mod api;
mod connections;
mod docs;
mod inspection;
mod preflight;
mod provider;
mod settings;
mod statistics;
mod transport;

use std::sync::Arc;

use api::ManagementApi;
use provider::RabbitMqProvider;
use provider_sdk::{
    Capabilities, Fault, KindDocs, Login, Material, NodeSettings, Provider, RightsComparison, TargetAddress,
    ValueOrigin,
    certificate::ClientCertificate,
    params::{KindDescription, ParamError},
    target::{AccountNameError, StrategyError, TargetKind, invalid_target_fault},
};
use settings::{DESCRIPTION, RabbitMqSettings};
use types::{strategy::Strategy, target::Target};

/// Maximum length of a user name. AMQP encodes the length in one byte.
const MAX_NAME_BYTES: usize = 255;

pub struct RabbitMq;

impl TargetKind for RabbitMq {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::OfUsers("tags, permissions, topic permissions and limits")
    }

    fn remaining_access(&self) -> Option<&'static str> {
        Some(
            "a broker with `rabbit_auth_backend_cache` may accept the password until its `cache_ttl` has passed",
        )
    }

    fn administrative_rights(&self) -> Option<fn(&str) -> bool> {
        Some(|right| right.starts_with("tag administrator"))
    }

    fn documentation(&self) -> KindDocs {
        docs::DOCS
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        let settings = RabbitMqSettings::parse(&target.params)?;
        match target.break_glass_roles.contains(&settings.admin_user) {
            true => Err(ParamError::invalid(
                "breakGlassRoles",
                "the administrative user is not allowed for break-glass",
            )),
            false => Ok(()),
        }
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        check_strategy(strategy)
    }

    fn can_list_sessions(&self) -> bool {
        true
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: ValueOrigin::Generated, distinguishes_sessions: false, expires_users: false }
    }

    fn sees_session_activity(&self) -> bool {
        false
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        RabbitMqSettings::parse(&target.params).map(|settings| settings.consumer_address())
    }

    fn server_address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        RabbitMqSettings::parse(&target.params).map(|settings| settings.server_address())
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings =
            RabbitMqSettings::parse(&target.params).map_err(|error| invalid_target_fault(target, &error))?;
        let certificate = ClientCertificate::from_access(&access)?;
        let tls = settings.network.tls.client_config(certificate.as_ref())?;
        let api = ManagementApi::new(
            &settings,
            tls.clone(),
            Login::new(settings.admin_user.clone(), access.clone()),
        )?;
        Ok(Box::new(RabbitMqProvider { settings, tls: tls.map(Arc::new), api, access }))
    }
}

fn check_strategy(strategy: &Strategy) -> Result<(), StrategyError> {
    if let Strategy::Overlapping { .. } = strategy {
        return Err(StrategyError::OnePassword { account: "a RabbitMQ user" });
    }
    if let Strategy::AlternatingUsers { usernames: [first, second] } = strategy
        && first == second
    {
        return Err(StrategyError::SameUserTwice { noun: "users", name: first.clone() });
    }
    Ok(strategy.usernames().into_iter().try_for_each(check_name)?)
}

/// Checks that `name` is valid for a user or virtual host, and as a URL path segment.
fn check_name(name: &str) -> Result<(), AccountNameError> {
    let is_invalid_path_segment = matches!(name, "" | "." | "..");
    if is_invalid_path_segment || name.len() > MAX_NAME_BYTES || name.contains('\0') {
        return Err(AccountNameError::invalid(
            name,
            "a name in RabbitMQ",
            format!("use 1 to {MAX_NAME_BYTES} bytes"),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_strategies_and_invalid_user_names_are_rejected() {
        let overlapping = check_strategy(&Strategy::Overlapping { username: "app".into() });
        assert!(overlapping.unwrap_err().to_string().contains("alternating-users"));
        let two = |second: &str| Strategy::AlternatingUsers { usernames: ["app".into(), second.into()] };
        assert!(check_strategy(&two("app")).is_err() && check_strategy(&two("..")).is_err());
        assert_eq!(check_strategy(&two("app b")), Ok(()));
    }
}
