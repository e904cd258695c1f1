//! The provider for OpenLDAP, 389 Directory Server and Active Directory. A login is verified by binding with it at each
//! server. OpenLDAP receives hashes that are computed here, several per entry if the strategy is `overlapping`. The
//! other directories receive plaintext passwords over TLS.
//!
//! docs/guides/ldap.md lists the rights that the admin entry needs; [`Provider::preflight`] reports missing ones.

mod answer;
mod entries;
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

use model::resource::{credential::Strategy, target::Target};
use provider_sdk::{
    Address, Capabilities, Fault, Login, Material, NodeSettings, Origin, Provider,
    params::{Description, ParamError},
    target::{AccountNameError, StrategyError, TargetKind, refused},
};
use server::Server;
use session::Connector;
use settings::{DESCRIPTION, Directory, Settings};

pub struct Ldap;

impl TargetKind for Ldap {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        Settings::parse(target).map(drop)
    }

    fn supports(&self, target: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        let settings = Settings::parse(target).map_err(|error| {
            AccountNameError::invalid(strategy.successor_of(None), "an account of this target", error)
        })?;
        supports(&settings, strategy)
    }

    fn capabilities(&self, target: &Target) -> Capabilities {
        let ends_by_itself =
            Settings::parse(target).is_ok_and(|settings| settings.directory == Directory::ActiveDirectory);
        Capabilities { origin: Origin::Generated, tells_sessions_apart: false, ends_by_itself }
    }

    fn address(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(target).map(|settings| settings.network.address(DESCRIPTION.name, None))
    }

    fn server(&self, target: &Target) -> Result<Address, ParamError> {
        Settings::parse(target).map(|settings| settings.network.server(DESCRIPTION.name, None))
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = Settings::parse(target).map_err(|error| refused(target, &error))?;
        let connector = Connector::new(settings, &access)?;
        let admin = Login::new(connector.settings().admin_user.clone(), access);
        Ok(Box::new(Server::new(connector, admin)))
    }
}

fn supports(settings: &Settings, strategy: &Strategy) -> Result<(), StrategyError> {
    if let Strategy::Overlapping { .. } = strategy
        && settings.directory == Directory::ActiveDirectory
    {
        return Err(StrategyError::OnePassword { account: "an account of Active Directory" });
    }
    let entries = strategy.usernames().into_iter().map(|name| settings.entry(name));
    match &entries.collect::<Result<Vec<_>, _>>()?[..] {
        [first, second] if names::is_same(first, second) => {
            Err(StrategyError::SameUserTwice { noun: "entries", name: first.clone() })
        }
        _ => Ok(()),
    }
}
