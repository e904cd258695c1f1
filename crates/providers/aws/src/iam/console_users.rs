//! Temporary IAM users for break-glass: group members who sign in at the console with a generated password. AWS has no
//! API to test such a password, so Revolve relies on what IAM reports.

use aws_sdk_iam::{
    Client,
    error::{ProvideErrorMetadata, SdkError},
};
use model::time::Time;
use provider_sdk::{Fault, Login, PreflightIssue, Probe, TEMPORARY_PREFIX, TemporaryUser};
use serde_json::json;

use super::{IamProvider, NO_SUCH_ENTITY};
use crate::client;

/// IAM's error code for a name that already exists.
const ALREADY_EXISTS: &str = "EntityAlreadyExists";
/// IAM's error code for a user that cannot be deleted because it still has keys, policies or other attachments.
const DELETE_CONFLICT: &str = "DeleteConflict";
/// The name of the inline policy through which AWS itself expires a user.
const EXPIRY_POLICY: &str = "revolve-end";

pub(super) fn is_temporary_user(login: &Login) -> bool {
    login.principal.starts_with(TEMPORARY_PREFIX)
}

impl IamProvider {
    /// Checks the break-glass groups.
    pub(super) async fn check_groups(&self, groups: &[String]) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = Vec::new();
        for group in groups {
            let result = self.client().await.get_group().group_name(group).max_items(1).send().await;
            if ignore_missing(result.map(drop))?.is_none() {
                let fix = format!("aws iam create-group --group-name {group}");
                issues.push(PreflightIssue::missing(format!("there is no IAM group `{group}`"), fix));
            }
        }
        Ok(issues)
    }

    /// Creates or updates the user. Sets its expiry before anything else.
    pub(super) async fn install_console_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        let (client, user, group) = (self.client().await, &temporary.login.principal, &temporary.role);
        let name = require_temporary_user(user)?;
        ignore_existing(client.create_user().user_name(name).send().await.map(drop))?;
        put_deny_policy(client, name, Some(temporary.valid_until)).await?;
        let join_result = client.add_user_to_group().user_name(name).group_name(group).send().await;
        if ignore_missing(join_result.map(drop))?.is_none() {
            return Err(Fault::rejected(format!("there is no IAM group `{group}`")));
        }
        let password = temporary.login.password();
        let create_result = client.create_login_profile().user_name(name).password(password).send().await;
        if !ignore_existing(create_result.map(drop)).map_err(|fault| redact_password(fault, password))? {
            let update_result = client.update_login_profile().user_name(name).password(password).send().await;
            ignore_missing(update_result.map(drop)).map_err(|fault| redact_password(fault, password))?;
        }
        Ok(format!(
            "`{user}` is in the group `{group}` until {}, and signs in at the console",
            temporary.valid_until
        ))
    }

    pub(super) async fn probe_login_profile(&self, login: &Login) -> Probe {
        let result = self.client().await.get_login_profile().user_name(&login.principal).send().await;
        match ignore_missing(result.map(drop)) {
            Ok(Some(())) => Probe::Live,
            Ok(None) => Probe::Refused("IAM has no password for this user".into()),
            Err(fault) => Probe::Unknown(fault),
        }
    }

    /// Denies the user all actions, also in open sessions, and deletes its password and keys.
    pub(super) async fn disable_console_user(&self, user: &str) -> Result<String, Fault> {
        let (client, name) = (self.client().await, require_temporary_user(user)?);
        if put_deny_policy(client, name, None).await?.is_none() {
            return Ok(format!("there is no IAM user `{user}`"));
        }
        ignore_missing(client.delete_login_profile().user_name(name).send().await.map(drop))?;
        for key in self.list_key_ids(name).await?.unwrap_or_default() {
            ignore_missing(
                client.delete_access_key().user_name(name).access_key_id(key).send().await.map(drop),
            )?;
        }
        Ok(format!("`{user}` has no password, and is forbidden everything"))
    }

    /// Removes the user, along with everything that was attached to it or that it created for itself.
    pub(super) async fn remove_console_user(&self, user: &str) -> Result<String, Fault> {
        self.disable_console_user(user).await?;
        let (client, name) = (self.client().await, require_temporary_user(user)?);
        let groups = ignore_missing(client.list_groups_for_user().user_name(name).send().await)?;
        for group in groups.into_iter().flat_map(|response| response.groups) {
            let remove_request = client.remove_user_from_group().user_name(name).group_name(group.group_name);
            ignore_missing(remove_request.send().await.map(drop))?;
        }
        let attached = ignore_missing(client.list_attached_user_policies().user_name(name).send().await)?;
        for policy in attached.into_iter().flat_map(|response| response.attached_policies.unwrap_or_default())
        {
            let detach_request =
                client.detach_user_policy().user_name(name).set_policy_arn(policy.policy_arn);
            ignore_missing(detach_request.send().await.map(drop))?;
        }
        let devices = ignore_missing(client.list_mfa_devices().user_name(name).send().await)?;
        for device in devices.into_iter().flat_map(|response| response.mfa_devices) {
            let serial = device.serial_number;
            let deactivate_result =
                client.deactivate_mfa_device().user_name(name).serial_number(&serial).send().await;
            ignore_missing(deactivate_result.map(drop))?;
            ignore_missing(client.delete_virtual_mfa_device().serial_number(serial).send().await.map(drop))?;
        }
        // Look for other credentials only after a conflict, so that a normal removal needs no permissions for them.
        if !delete_user(client, name).await? {
            put_deny_policy(client, name, None).await?;
            delete_other_credentials(client, name).await?;
            if !delete_user(client, name).await? {
                put_deny_policy(client, name, None).await?;
                return Err(Fault::retryable(format!(
                    "IAM cannot delete `{user}`, because something is still attached to it"
                )));
            }
        }
        Ok(format!("`{user}` is removed"))
    }
}

/// Deletes a user with its inline policies. Returns false if IAM refuses because the user still has something else.
async fn delete_user(client: &Client, user: &str) -> Result<bool, Fault> {
    // Delete the deny-all policy last.
    let policies = ignore_missing(client.list_user_policies().user_name(user).send().await)?;
    let mut policies = policies.map(|response| response.policy_names).unwrap_or_default();
    policies.sort_by_key(|policy| policy == EXPIRY_POLICY);
    for policy in policies {
        ignore_missing(
            client.delete_user_policy().user_name(user).policy_name(policy).send().await.map(drop),
        )?;
    }
    match client.delete_user().user_name(user).send().await {
        Err(error) if client::has_error_code(&error, DELETE_CONFLICT) => Ok(false),
        deleted => ignore_missing(deleted.map(drop)).map(|_| true),
    }
}

/// Deletes the SSH keys, signing certificates and service-specific credentials that a user has created for itself.
async fn delete_other_credentials(client: &Client, user: &str) -> Result<(), Fault> {
    let keys = ignore_missing(client.list_ssh_public_keys().user_name(user).send().await)?;
    for key in keys.and_then(|response| response.ssh_public_keys).unwrap_or_default() {
        let delete = client.delete_ssh_public_key().user_name(user).ssh_public_key_id(key.ssh_public_key_id);
        ignore_missing(delete.send().await.map(drop))?;
    }
    let certificates = ignore_missing(client.list_signing_certificates().user_name(user).send().await)?;
    for certificate in certificates.into_iter().flat_map(|response| response.certificates) {
        let delete =
            client.delete_signing_certificate().user_name(user).certificate_id(certificate.certificate_id);
        ignore_missing(delete.send().await.map(drop))?;
    }
    let credentials =
        ignore_missing(client.list_service_specific_credentials().user_name(user).send().await)?;
    for credential in
        credentials.and_then(|response| response.service_specific_credentials).unwrap_or_default()
    {
        let delete = client.delete_service_specific_credential().user_name(user);
        let delete = delete.service_specific_credential_id(credential.service_specific_credential_id);
        ignore_missing(delete.send().await.map(drop))?;
    }
    Ok(())
}

/// Denies a user all actions from `deny_from` on, or immediately if that is `None`. Returns `None` if the user does not
/// exist.
async fn put_deny_policy(client: &Client, user: &str, deny_from: Option<Time>) -> Result<Option<()>, Fault> {
    let mut statement = json!({ "Effect": "Deny", "Action": "*", "Resource": "*" });
    if let Some(deny_from) = deny_from {
        // IAM writes timestamps in whole seconds.
        let deny_from = Time(deny_from.0 / 1_000 * 1_000).to_string().replace(".000Z", "Z");
        statement["Condition"] = json!({ "DateGreaterThan": { "aws:CurrentTime": deny_from } });
    }
    let document = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
    let put = client.put_user_policy().user_name(user).policy_name(EXPIRY_POLICY).policy_document(document);
    ignore_missing(put.send().await.map(drop))
}

/// Converts the result of a call, mapping `NoSuchEntity` to `None`.
fn ignore_missing<T, E>(result: Result<T, SdkError<E>>) -> Result<Option<T>, Fault>
where
    E: ProvideErrorMetadata + std::error::Error + 'static,
{
    match result {
        Ok(response) => Ok(Some(response)),
        Err(error) if client::has_error_code(&error, NO_SUCH_ENTITY) => Ok(None),
        Err(error) => Err(client::classify_error(&error)),
    }
}

/// Converts the result of a create call. Returns false if the entity already existed.
fn ignore_existing<E>(result: Result<(), SdkError<E>>) -> Result<bool, Fault>
where
    E: ProvideErrorMetadata + std::error::Error + 'static,
{
    match result {
        Ok(()) => Ok(true),
        Err(error) if client::has_error_code(&error, ALREADY_EXISTS) => Ok(false),
        Err(error) => Err(client::classify_error(&error)),
    }
}

fn redact_password(mut fault: Fault, password: &str) -> Fault {
    fault.message = fault.message.replace(password, "…");
    fault
}

/// Rejects any name that is not a temporary user's.
fn require_temporary_user(user: &str) -> Result<&str, Fault> {
    let not_temporary = || Fault::permanent(format!("`{user}` is not a temporary user"));
    Some(user).filter(|user| user.starts_with(TEMPORARY_PREFIX)).ok_or_else(not_temporary)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use provider_sdk::{Material, NodeSettings, target::TargetKind as _};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };

    use super::*;
    use crate::iam::{AwsIam, tests::target};

    /// The kinds of credentials, each with the element that lists them.
    const KINDS: [(&str, &str); 3] = [
        ("SSHPublicKey", "SSHPublicKeys"),
        ("SigningCertificate", "Certificates"),
        ("ServiceSpecificCredential", "ServiceSpecificCredentials"),
    ];

    #[tokio::test]
    async fn a_user_is_deleted_with_its_ssh_keys_certificates_and_service_credentials() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let target = target(&[("region", "eu-west-1"), ("endpoint_url", &url)], &[]);
        let access = ["access_key_id", "secret_access_key"].map(|name| (name.to_owned(), "admin".into()));
        let iam = AwsIam.connect(&target, Material::new(access), &NodeSettings::default()).unwrap();
        let mut attached = BTreeSet::from(KINDS.map(|(kind, _)| kind));
        let serving = async {
            loop {
                respond(listener.accept().await.unwrap().0, &mut attached).await;
            }
        };
        tokio::select! {
            removed = iam.temporary_users().remove_user("revolve_bg_1", "admins") => assert_eq!(removed.unwrap(), "`revolve_bg_1` is removed"),
            () = serving => {}
        }
        assert!(attached.is_empty(), "{attached:?}");
    }

    /// Like IAM, refuses to delete the user while something is attached.
    async fn respond(mut stream: TcpStream, attached: &mut BTreeSet<&str>) {
        let mut request = Vec::new();
        while !String::from_utf8_lossy(&request).contains("revolve_bg_1") {
            assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
        }
        let request = String::from_utf8(request).unwrap();
        let action = request.split_once("Action=").unwrap().1.split('&').next().unwrap();
        attached.retain(|kind| action != format!("Delete{kind}"));
        let listed = KINDS.iter().find(|(kind, _)| action == format!("List{kind}s"));
        let result =
            listed.map(|(_, list)| format!("<{list}><member></member></{list}>")).unwrap_or_default();
        let (status, body) = if action == "DeleteUser" && !attached.is_empty() {
            (409, format!("<ErrorResponse><Error><Code>{DELETE_CONFLICT}</Code></Error></ErrorResponse>"))
        } else {
            (200, format!("<{action}Response><{action}Result>{result}</{action}Result></{action}Response>"))
        };
        let head = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}", body.len());
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
    }
}
