//! OpenLDAP, 389 Directory Server and Active Directory. A login is proven by binding with it at each server. OpenLDAP is given hashes
//! computed here, several for one entry where the strategy is `overlapping`; the others take passwords themselves, over TLS.
//!
//! What the administrative entry needs is in docs/guides/ldap.md; [`Provider::preflight`] names what is missing.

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
    target::{TargetKind, refused},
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

    fn supports(&self, target: &Target, strategy: &Strategy) -> Result<(), String> {
        supports(&Settings::parse(target).map_err(|error| error.to_string())?, strategy)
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

fn supports(settings: &Settings, strategy: &Strategy) -> Result<(), String> {
    if let Strategy::Overlapping { .. } = strategy
        && settings.directory == Directory::ActiveDirectory
    {
        let message = "an account of Active Directory has one password: use single-user, or alternating-users for an overlap";
        return Err(message.into());
    }
    let entries = strategy.usernames().into_iter().map(|name| settings.entry(name));
    match &entries.collect::<Result<Vec<_>, _>>()?[..] {
        [first, second] if names::is_same(first, second) => {
            Err(format!("alternating-users needs two entries, not `{first}` twice"))
        }
        _ => Ok(()),
    }
}
