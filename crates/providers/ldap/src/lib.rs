//! The provider for OpenLDAP, 389 Directory Server and Active Directory. A login is verified by binding with it at each
//! server. OpenLDAP receives hashes that are computed here, several per entry if the strategy is `overlapping`. The
//! other directories receive plaintext passwords over TLS.
//!
//! docs/guides/ldap.md lists the rights that the admin entry needs; [`Provider::preflight`] reports missing ones.

mod docs;
mod entries;
mod errors;
mod groups;
mod must_change;
mod names;
mod password;
mod policy;
mod preflight;
mod replicas;
mod server;
mod session;
mod settings;

use provider_sdk::{
    Capabilities, Fault, KindDocs, Login, Material, NodeSettings, Provider, RightsComparison, TargetAddress,
    ValueOrigin,
    params::{KindDescription, ParamError},
    target::{AccountNameError, StrategyError, TargetKind, invalid_target_fault},
};
use server::LdapProvider;
use session::LdapConnector;
use settings::{DESCRIPTION, DirectoryKind, LdapSettings};
use types::{strategy::Strategy, target::Target};

pub struct Ldap;

impl TargetKind for Ldap {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::OfUsers("the groups")
    }

    fn remaining_access(&self) -> Option<&'static str> {
        Some("any Kerberos ticket that was obtained with the password works until it expires")
    }

    fn documentation(&self) -> KindDocs {
        docs::DOCS
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        LdapSettings::parse(target).map(drop)
    }

    fn check_strategy(&self, target: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        let settings = LdapSettings::parse(target).map_err(|error| {
            AccountNameError::invalid(strategy.next_username(None), "an account of this target", error)
        })?;
        check_strategy(&settings, strategy)
    }

    fn may_report_last_use(&self, _: &Target) -> bool {
        true
    }

    fn capabilities(&self, target: &Target) -> Capabilities {
        let expires_users = LdapSettings::parse(target)
            .is_ok_and(|settings| settings.directory == DirectoryKind::ActiveDirectory);
        Capabilities { origin: ValueOrigin::Generated, distinguishes_sessions: false, expires_users }
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        LdapSettings::parse(target).map(|settings| settings.network.consumer_address(DESCRIPTION.name, None))
    }

    fn server_address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        LdapSettings::parse(target).map(|settings| settings.network.server_address(DESCRIPTION.name, None))
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = LdapSettings::parse(target).map_err(|error| invalid_target_fault(target, &error))?;
        let connector = LdapConnector::new(settings, &access)?;
        let admin = Login::new(connector.settings().admin_user.clone(), access);
        Ok(Box::new(LdapProvider::new(connector, admin)))
    }

    fn keeps_connections_open(&self, _note: &str) -> bool {
        true
    }
}

fn check_strategy(settings: &LdapSettings, strategy: &Strategy) -> Result<(), StrategyError> {
    if let Strategy::Overlapping { .. } = strategy
        && settings.directory == DirectoryKind::ActiveDirectory
    {
        return Err(StrategyError::OnePassword { account: "an account of Active Directory" });
    }
    let entries = strategy.usernames().into_iter().map(|name| settings.account_dn(name));
    match &entries.collect::<Result<Vec<_>, _>>()?[..] {
        [first, second] if names::is_same_dn(first, second) => {
            Err(StrategyError::SameUserTwice { noun: "entries", name: first.clone() })
        }
        _ => Ok(()),
    }
}
