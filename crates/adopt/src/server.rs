//! Finds the targets at the server of a connection string, and tests the login there.

use std::collections::BTreeMap;

use api::v1::{self, resource::Kind as Message};
use document::FromRequest as _;
use model::{
    command::PutTarget,
    resource::{
        target::{Alphabet, SecretPolicy, Target},
        teams::is_same_name,
    },
};
use provider_sdk::{Login, NodeSettings, Password, Probe, provider::check_wrong_password_refused};

use crate::{AdoptError, AdoptRequest, LoginUrl};

/// Returns a login for a new administrative user. Its password has a symbol, which the usual password rules require.
#[must_use]
pub fn generate_admin(name: &str) -> Login {
    let policy = SecretPolicy { alphabet: Alphabet::UrlSafe, ..SecretPolicy::default() };
    Login::new(name, Password::generate(&policy))
}

/// Returns a target for the URL's server, which `admin_user` connects to.
pub(crate) fn describe_server(
    url: &LoginUrl,
    overrides: &BTreeMap<String, String>,
    admin_user: &str,
) -> Result<Target, AdoptError> {
    let mut params = url.params();
    params.extend(overrides.clone());
    params.insert("admin_user".to_owned(), admin_user.to_owned());
    let provider = url.provider().to_owned();
    let server =
        to_target(v1::Target { name: "adopted".to_owned(), provider, params, ..v1::Target::default() })?;
    url.kind.check(&server)?;
    Ok(server)
}

pub(crate) fn to_target(message: v1::Target) -> Result<Target, AdoptError> {
    PutTarget::from_request(message).map_err(|error| AdoptError::InvalidResources(error.to_string()))
}

/// Returns the declared targets that lead to the same server, directly or through their address for consumers.
pub(crate) fn targets_for_server(url: &LoginUrl, server: &Target, existing: &[v1::Resource]) -> Vec<Target> {
    let wanted_host = server.server_key().1;
    let wanted_port = url.kind.server_address(server).ok().and_then(|address| address.port);
    let messages = existing.iter().filter_map(|resource| {
        if let Some(Message::Target(target)) = &resource.kind { Some(target.clone()) } else { None }
    });
    let targets = messages.filter_map(|message| to_target(message).ok());
    let is_same_server = |target: &Target| {
        let port = url.kind.server_address(target).ok().and_then(|address| address.port);
        let consumers = url.kind.address(target).unwrap_or_default();
        (target.server_key().1 == wanted_host && port == wanted_port)
            || (consumers.host.as_ref() == Some(&url.host) && consumers.port == wanted_port)
    };
    targets.filter(|target| target.provider == server.provider && is_same_server(target)).collect()
}

/// A sort key that puts the targets first that name the owner in their `teams`, and then those with the same database.
pub(crate) fn rank_for_reuse(
    target: &Target,
    request: &AdoptRequest,
    existing: &[v1::Resource],
) -> (bool, bool) {
    let names_owner = existing.iter().any(|resource| {
        let Some(Message::Target(other)) = &resource.kind else { return false };
        let mut teams = other.teams.iter().flat_map(|teams| &teams.entries);
        other.name == target.name.as_str() && teams.any(|team| is_same_name(&team.owner, &request.owner))
    });
    let url = &request.url;
    (!names_owner, !url.kind.address(target).is_ok_and(|address| address.database == url.database))
}

pub(crate) fn is_managed(url: &LoginUrl, existing: &[v1::Resource]) -> bool {
    describe_server(url, &BTreeMap::new(), &url.user).is_ok_and(|server| {
        refuse_managed_login(&url.user, &targets_for_server(url, &server, existing), existing).is_err()
    })
}

pub(crate) fn refuse_managed_login(
    user: &str,
    targets: &[Target],
    existing: &[v1::Resource],
) -> Result<(), AdoptError> {
    for resource in existing {
        if let Some(Message::Credential(credential)) = &resource.kind
            && targets.iter().any(|target| target.name.as_str() == credential.target)
            && credential.usernames.iter().any(|name| name == user)
        {
            return Err(AdoptError::AlreadyManaged {
                user: user.to_owned(),
                credential: credential.name.clone(),
            });
        }
    }
    Ok(())
}

/// Refuses the user that administers one of the server's `targets`, or that would administer the new one as `admin`.
pub(crate) fn refuse_own_user(
    url: &LoginUrl,
    admin: Option<&Login>,
    targets: &[Target],
) -> Result<(), AdoptError> {
    let superuser = url.conventions().superuser;
    let is_admin_of =
        |target: &Target| target.params.get("admin_user").map_or(superuser, String::as_str) == url.user;
    if admin.is_some_and(|admin| admin.principal == url.user) || targets.iter().any(is_admin_of) {
        return Err(AdoptError::OwnUser(url.user.clone()));
    }
    Ok(())
}

/// Checks that the application's password works, and that a wrong one does not.
pub(crate) async fn test_login(url: &LoginUrl, server: &Target, login: &Login) -> Result<(), AdoptError> {
    let mut server = server.clone();
    server.params.insert("admin_user".to_owned(), login.principal.clone());
    let provider = url
        .kind
        .connect(&server, login.material.clone(), &NodeSettings::default())
        .map_err(AdoptError::Inspection)?;
    let wrong = Login::new(login.principal.clone(), Password::generate(&SecretPolicy::default()));
    match provider.probe(login).await {
        Probe::Live => check_wrong_password_refused(&*provider, &wrong).await.map_err(AdoptError::Inspection),
        Probe::Refused(reason) | Probe::Admitted(reason) | Probe::Untestable(reason) => {
            Err(AdoptError::LoginRefused { user: login.principal.clone(), reason })
        }
        Probe::Unknown(fault) => Err(AdoptError::Inspection(fault)),
    }
}
