//! The AWS Secrets Manager store. It follows the staging labels of AWS's rotation contract: a version is written as
//! `AWSPENDING`, atomically becomes `AWSCURRENT` while its predecessor becomes `AWSPREVIOUS`, and loses `AWSPENDING`.
//!
//! The client request token, which is also the version's id, is the same for every attempt with one version of a
//! credential. Every read names a version or a stage, because AWS may otherwise return a stale value.

mod list;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, fmt::Write as _, time::Duration};

use async_trait::async_trait;
use aws_sdk_secretsmanager::{
    Client, config, operation::describe_secret::DescribeSecretOutput, types::StatusType,
};
use provider_sdk::{
    Fault, FaultCause, KindDocs, NodeSettings,
    bundle::Bundle,
    params::{AccessError, KindDescription, ParamError, Params},
    store::{SecretPathError, Store, StoreKind, StoreLister, StoredSecret, invalid_store_fault},
};
use secrecy::{ExposeSecret, SecretString};
use sha2::{Digest, Sha256};
use types::{store::Store as DeclaredStore, time::Span};

use crate::{
    client,
    client::{AwsCredentials, AwsSettings},
};

static DESCRIPTION: KindDescription = KindDescription {
    name: "aws-secrets-manager",
    about: "AWS Secrets Manager, by its staging labels",
    params: &[
        client::REGION,
        client::ENDPOINT_URL,
        client::ROLE_ARN,
        client::EXTERNAL_ID,
        client::STS_URL,
        client::CONNECT_TIMEOUT,
        client::OPERATION_TIMEOUT,
    ],
    access: client::ACCESS,
    accepts_unlisted: false,
};

/// The shortest rotation period that stays within AWS's quota. AWS keeps versions for a day, and allows about 100.
const MIN_ROTATION_PERIOD: Span = Span::minutes(15);

const REPLICATION_POLLS: u32 = 10;
const REPLICATION_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub struct AwsSecretsManager;

#[async_trait]
impl StoreKind for AwsSecretsManager {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn documentation(&self) -> KindDocs {
        crate::docs::SECRETS_MANAGER
    }

    fn check(&self, store: &DeclaredStore) -> Result<(), ParamError> {
        parse_settings(store).map(drop)
    }

    fn uses_ambient_credentials(&self, _: &DeclaredStore, has_access: bool) -> bool {
        DESCRIPTION.uses_ambient_credentials(has_access)
    }

    fn check_path(&self, path: &str) -> Result<(), SecretPathError> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "/_+=.@-".contains(c);
        let is_name = |name: &str| name.len() <= 512 && name.chars().all(is_allowed);
        match path.split(':').collect::<Vec<_>>()[..] {
            [name] if is_name(name) => Ok(()),
            ["arn", partition, "secretsmanager", region, account, "secret", name]
                if [partition, region, account, name]
                    .iter()
                    .all(|part| !part.is_empty() && is_name(part)) =>
            {
                Ok(())
            }
            _ => Err(SecretPathError::malformed(
                path,
                "the name of a secret at AWS (letters, digits and /_+=.@-, 512 at most) or its complete ARN",
            )),
        }
    }

    /// The location includes the AWS account, which the ARN of the secret or of the role names. With explicit
    /// credentials and neither ARN, the account is unknown, and so is the location.
    fn secret_location(&self, store: &DeclaredStore, path: &str) -> Option<String> {
        if is_arn(path) {
            return Some(path.to_owned());
        }
        let place = [store.params.get("region"), store.params.get("endpoint_url")];
        match store.params.get(client::ROLE_ARN.name).and_then(|arn| arn.split(':').nth(4)) {
            Some(account) => Some(format!("{place:?} {account} {path}")),
            None => store.access.is_none().then(|| format!("{place:?} {path}")),
        }
    }

    /// An ARN ends with the secret's name, a hyphen and six random characters.
    fn may_be_same_secret(&self, one: &str, other: &str) -> bool {
        let name = |path: &str| path.rsplit(':').next().unwrap_or_default().to_owned();
        let is_name_of = |name: &str, suffixed: &str| {
            suffixed.strip_prefix(name).is_some_and(|rest| rest.len() == 7 && rest.starts_with('-'))
        };
        let (one, other) = (name(one), name(other));
        one == other || is_name_of(&one, &other) || is_name_of(&other, &one)
    }

    fn check_access(&self, access: &SecretString) -> Result<(), AccessError> {
        AwsCredentials::parse(access).map(drop)
    }

    fn frequency_warning(&self, period: Span) -> Option<String> {
        (period < MIN_ROTATION_PERIOD).then(|| {
            format!(
                "AWS keeps about 100 versions of a secret for a day: rotate every {MIN_ROTATION_PERIOD} or less often"
            )
        })
    }

    async fn connect(
        &self,
        store: &DeclaredStore,
        access: Option<&SecretString>,
        _: &NodeSettings,
    ) -> Result<Box<dyn Store>, Fault> {
        let settings = parse_settings(store).map_err(|error| invalid_store_fault(store, &error))?;
        let access = access.map(AwsCredentials::parse).transpose().map_err(Fault::permanent)?;
        Ok(Box::new(SecretsManager::new(settings, access).await))
    }
}

fn parse_settings(store: &DeclaredStore) -> Result<AwsSettings, ParamError> {
    AwsSettings::read(Params::read(&store.params, &DESCRIPTION)?)
}

fn is_arn(path: &str) -> bool {
    path.starts_with("arn:")
}

const CURRENT: &str = "AWSCURRENT";
const PENDING: &str = "AWSPENDING";
const PREVIOUS: &str = "AWSPREVIOUS";

/// The id of a version that no secret has.
const IMPOSSIBLE_VERSION: &str = "00000000-0000-0000-0000-000000000000";

/// Error codes that are expected outcomes rather than failures.
const NOT_FOUND: &str = "ResourceNotFoundException";
const ALREADY_EXISTS: &str = "ResourceExistsException";

#[derive(Clone, Debug)]
struct SecretsManager {
    client: Client,
}

impl SecretsManager {
    /// Uses the given credentials, or else ambient ones: environment, profile, container or instance role. Calls AWS
    /// only to fetch a role's credentials.
    async fn new(settings: AwsSettings, access: Option<AwsCredentials>) -> Self {
        let mut builder = config::Builder::from(&settings.sdk_config(access).await);
        if let Some(url) = settings.endpoint_url() {
            builder.set_endpoint_url(Some(url.to_owned()));
        }
        Self { client: Client::from_conf(builder.build()) }
    }

    /// Returns the versions and labels of a secret, or `None` if it does not exist.
    async fn describe(&self, path: &str) -> Result<Option<VersionLabels>, Fault> {
        match self.client.describe_secret().secret_id(path).send().await {
            Ok(described) => VersionLabels::read(described).map(Some),
            Err(error) if client::has_error_code(&error, NOT_FOUND) => Ok(None),
            Err(error) => {
                Err(client::name_permission(client::classify_error(&error), "secretsmanager:DescribeSecret"))
            }
        }
    }

    async fn describe_existing(&self, path: &str) -> Result<VersionLabels, Fault> {
        self.describe(path)
            .await?
            .ok_or_else(|| Fault::retryable("the secret does not exist, or is not visible yet"))
    }

    /// Users report that a replication gets stuck if a label moves while it is in progress. This does not wait for a
    /// failed replica, so that the others get the new value. [`Store::confirm_replicas`] reports it instead.
    async fn await_replication(&self, path: &str) -> Result<VersionLabels, Fault> {
        for _ in 0..REPLICATION_POLLS {
            let stages = self.describe_existing(path).await?;
            if !stages.is_replicating {
                return Ok(stages);
            }
            tokio::time::sleep(REPLICATION_POLL_INTERVAL).await;
        }
        Err(Fault::retryable("AWS is still replicating the secret to other regions"))
    }

    /// Like `describe`, but fails if the secret can be neither written nor created.
    async fn describe_writable(&self, path: &str) -> Result<Option<VersionLabels>, Fault> {
        match self.describe(path).await? {
            Some(VersionLabels { write_conflict: Some(conflict), .. }) => Err(Fault::rejected(conflict)),
            None if is_arn(path) => Err(Fault::rejected(
                "no secret has this ARN in the store's region, or its policy hides it from the store's credentials",
            )),
            stages => Ok(stages),
        }
    }

    async fn read_current(&self, path: &str, stages: Option<&VersionLabels>) -> Result<StoredSecret, Fault> {
        let current = stages.map(|stages| stages.version_with(CURRENT)).transpose()?.flatten();
        let data = match current {
            Some(version) => Some(self.read_version(path, version).await?),
            None => None,
        };
        Ok(StoredSecret { data, revision: current.unwrap_or_default().to_owned() })
    }

    /// Creates a secret without a value.
    async fn create(&self, path: &str) -> Result<(), Fault> {
        let created = self.client.create_secret().name(path).description("Rotated by Revolve").send().await;
        match created {
            Ok(_) => Ok(()),
            Err(error) if client::has_error_code(&error, ALREADY_EXISTS) => Ok(()),
            Err(error) => {
                Err(client::name_permission(client::classify_error(&error), "secretsmanager:CreateSecret"))
            }
        }
    }

    async fn read_version(&self, path: &str, version: &str) -> Result<SecretString, Fault> {
        let response = self.client.get_secret_value().secret_id(path).version_id(version).send().await;
        let value = response
            .map_err(|error| {
                client::name_permission(client::classify_error(&error), "secretsmanager:GetSecretValue")
            })?
            .secret_string;
        value.map(SecretString::from).ok_or_else(|| Fault::rejected("a version of the secret is not text"))
    }

    /// Writes a version with the label `AWSPENDING`.
    async fn put_pending(&self, path: &str, token: &str, value: &SecretString) -> Result<(), Fault> {
        let put = self.client.put_secret_value().secret_id(path).client_request_token(token);
        match put.secret_string(value.expose_secret()).version_stages(PENDING).send().await {
            Ok(_) => Ok(()),
            Err(error) if client::has_error_code(&error, ALREADY_EXISTS) => {
                Err(Fault::permanent("this version was written before, with another value"))
            }
            Err(error) => {
                Err(client::name_permission(client::classify_error(&error), "secretsmanager:PutSecretValue"))
            }
        }
    }

    /// Fails if Revolve may not make a version current. AWS has no dry run, but it authorizes a request before it
    /// rejects the version, so any response other than a denial passes.
    async fn check_promotion(&self, path: &str) -> Result<(), Fault> {
        match self.move_label(path, CURRENT, Some(IMPOSSIBLE_VERSION), None).await {
            Err(fault) if fault.cause == Some(FaultCause::Forbidden) => Err(fault),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Atomically removes a label from one version and attaches it to another. Either may be omitted.
    async fn move_label(
        &self,
        path: &str,
        label: &str,
        from: Option<&str>,
        to: Option<&str>,
    ) -> Result<(), Fault> {
        let change = self.client.update_secret_version_stage().secret_id(path).version_stage(label);
        let change = change.set_remove_from_version_id(from.map(str::to_owned));
        let change = change.set_move_to_version_id(to.map(str::to_owned));
        change.send().await.map(drop).map_err(|error| {
            client::name_permission(client::classify_error(&error), "secretsmanager:UpdateSecretVersionStage")
        })
    }
}

#[async_trait]
impl Store for SecretsManager {
    fn lister(&self) -> Option<&dyn StoreLister> {
        Some(self)
    }

    async fn stage(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        let token = request_token(bundle);
        let stages = match self.describe_writable(path).await? {
            Some(stages) => stages,
            None => {
                self.create(path).await?;
                self.describe_existing(path).await?
            }
        };
        self.check_promotion(path).await?;
        if stages.has_version(&token) {
            // An earlier attempt wrote this version. Another writer's value under our token must never be promoted.
            return match bundle.has_same_login(&self.read_version(path, &token).await?) {
                true => Ok(()),
                false => Err(Fault::permanent("this version was written before, with another value")),
            };
        }
        // Keep the secret's other keys.
        let current = self.read_current(path, Some(&stages)).await?.data;
        if bundle.is_in_place() && current.as_ref().is_some_and(|current| bundle.has_same_login(current)) {
            return Ok(());
        }
        self.put_pending(path, &token, &bundle.merge_into(current.as_ref())?).await
    }

    async fn check(&self, path: &str, sample: &Bundle) -> Result<(), Fault> {
        let stages = self.describe_writable(path).await?;
        let current = self.read_current(path, stages.as_ref()).await?;
        sample.keeping_address_of(current.data.as_ref())?;
        if stages.is_some() { self.check_promotion(path).await } else { Ok(()) }
    }

    /// Reading the value would also fail for a secret that is scheduled for deletion.
    async fn test_access(&self, path: &str, _: &Bundle) -> Result<bool, Fault> {
        self.describe(path).await.map(|_| true)
    }

    async fn confirm_replicas(&self, path: &str) -> Result<(), Fault> {
        let Some(stages) = self.describe(path).await?.filter(|it| !it.replicas_behind.is_empty()) else {
            return Ok(());
        };
        let message = stages.replicas_behind.join("; ");
        Err(if stages.is_replicating { Fault::retryable(message) } else { Fault::rejected(message) })
    }

    async fn read(&self, path: &str) -> Result<Option<StoredSecret>, Fault> {
        let stages = self.describe(path).await?;
        self.read_current(path, stages.as_ref()).await.map(Some)
    }

    async fn replace(&self, path: &str, stored: &StoredSecret, bundle: &Bundle) -> Result<(), Fault> {
        let stages = self.describe_writable(path).await?.unwrap_or_default();
        if stages.version_with(CURRENT)?.unwrap_or_default() != stored.revision {
            return Err(Fault::retryable(
                "another writer has moved the label: the secret will be read again",
            ));
        }
        // An empty revision means that the secret has no current version yet.
        if stored.revision.is_empty() {
            self.stage(path, bundle).await?;
            return self.promote(path, bundle).await;
        }
        let token = replacement_token(bundle, &stored.revision);
        if !stages.has_version(&token) {
            self.put_pending(path, &token, &bundle.merge_into(stored.data.as_ref())?).await?;
        }
        self.move_label(path, CURRENT, Some(&stored.revision), Some(&token)).await?;
        let stages = self.await_replication(path).await?;
        // A version that an earlier repair wrote is not pending, and AWS refuses to remove a label that a version lacks.
        if stages.version_with(PENDING)? == Some(token.as_str()) {
            self.move_label(path, PENDING, Some(&token), None).await?;
        }
        Ok(())
    }

    async fn promote(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        let token = request_token(bundle);
        let stages = self.describe_existing(path).await?;
        let current = stages.version_with(CURRENT)?;
        if let Some(version) = current.filter(|version| bundle.is_in_place() && *version != token) {
            let data = self.read_version(path, version).await?;
            let rewritten = bundle.rewrite(Some(&data))?;
            if rewritten.expose_secret() == data.expose_secret() {
                return Ok(());
            }
            // Nothing is staged if one key already had the login. A staged version would undo a later edit.
            if !stages.has_version(&token)
                || rewritten.expose_secret() != self.read_version(path, &token).await?.expose_secret()
            {
                return self
                    .replace(path, &StoredSecret { data: Some(data), revision: version.to_owned() }, bundle)
                    .await;
            }
        }
        if current != Some(token.as_str()) {
            // Name the version that loses the label, so that AWS rejects the call if another writer has moved it.
            self.move_label(path, CURRENT, current, Some(&token)).await?;
        }
        if stages.version_with(PENDING)? == Some(token.as_str()) {
            if stages.is_replicated {
                self.await_replication(path).await?;
            }
            self.move_label(path, PENDING, Some(&token), None).await?;
        }
        let stages = self.describe_existing(path).await?;
        if stages.version_with(CURRENT)? != Some(token.as_str())
            || stages.version_with(PENDING)? == Some(token.as_str())
        {
            return Err(Fault::retryable("the labels were moved, but the change is not visible yet"));
        }
        Ok(())
    }

    async fn restore(&self, path: &str, candidate: &Bundle, current: Option<&Bundle>) -> Result<(), Fault> {
        let token = request_token(candidate);
        let Some(stages) = self.describe(path).await? else { return Ok(()) };
        if let Some(edited) = stages.version_with(CURRENT)?.filter(|version| *version != token)
            && let Some(current) = current
            && !candidate.login.material.is_empty()
        {
            // An edit or a repair may have copied the candidate's login into another version. If so, put the old login
            // back and keep the rest of that version. A candidate without secrets cannot be compared.
            let may_be_staged = candidate.is_in_place() || stages.has_version(&token);
            match self.read_version(path, edited).await {
                Ok(data) if candidate.has_same_login(&data) => {
                    let stored = StoredSecret { data: Some(data), revision: edited.to_owned() };
                    self.replace(path, &stored, current).await?;
                }
                Err(fault) if may_be_staged || fault.class.is_transient() => return Err(fault),
                // If nothing was staged, the error that made `stage` fail must not make the rollback fail too.
                Ok(_) | Err(_) => {}
            }
        } else if stages.version_with(CURRENT)? == Some(token.as_str()) {
            let mut own_version = current.map(request_token).filter(|version| stages.has_version(version));
            // Prefer `AWSPREVIOUS` to the version that Revolve wrote if it has the old login. Another writer may have
            // written it, for example to change the host.
            let previous = stages.version_with(PREVIOUS)?;
            if let (Some(current), Some(previous)) = (current, previous)
                && current.has_same_login(&self.read_version(path, previous).await?)
            {
                own_version = None;
            }
            let rollback_to = own_version.as_deref().or(previous);
            if let Some(rollback_to) = rollback_to.filter(|rollback_to| *rollback_to != token) {
                self.move_label(path, CURRENT, Some(&token), Some(rollback_to)).await?;
            } else if let Some(current) = current {
                // The candidate was the secret's first value, so there is no version to move the label to.
                let data = Some(self.read_version(path, &token).await?);
                self.replace(path, &StoredSecret { data, revision: token.clone() }, current).await?;
            }
        }
        // Read again, because moving `AWSCURRENT` also moves `AWSPREVIOUS`.
        let stages = self.describe_existing(path).await?;
        for label in [PENDING, PREVIOUS] {
            if stages.version_with(label)? == Some(token.as_str()) {
                self.move_label(path, label, Some(&token), None).await?;
            }
        }
        Ok(())
    }
}

/// The staging labels of each version of a secret.
#[derive(Default)]
struct VersionLabels {
    by_version: HashMap<String, Vec<String>>,
    write_conflict: Option<String>,
    is_replicated: bool,
    is_replicating: bool,
    /// Describes each replica that may lack the current version.
    replicas_behind: Vec<String>,
}

impl VersionLabels {
    fn read(described: DescribeSecretOutput) -> Result<Self, Fault> {
        if described.deleted_date.is_some() {
            return Err(Fault::rejected("the secret is scheduled for deletion: restore it (RestoreSecret)"));
        }
        let replicas = described.replication_status();
        let behind =
            replicas.iter().filter(|replica| replica.status() != Some(&StatusType::InSync)).map(|replica| {
                let status = replica.status().map_or("unknown", StatusType::as_str);
                let (region, message) =
                    (replica.region().unwrap_or_default(), replica.status_message().unwrap_or("no message"));
                format!("its replica in `{region}` is not in sync ({status}: {message})")
            });
        Ok(Self {
            is_replicated: !replicas.is_empty(),
            is_replicating: replicas.iter().any(|replica| replica.status() == Some(&StatusType::InProgress)),
            replicas_behind: behind.collect(),
            write_conflict: find_write_conflict(
                described.arn(),
                described.primary_region(),
                described.owning_service(),
                described.rotation_enabled,
            ),
            by_version: described.version_ids_to_stages.unwrap_or_default(),
        })
    }

    fn has_version(&self, version: &str) -> bool {
        self.by_version.contains_key(version)
    }

    /// Returns the version that has `label`. Fails if several have it.
    fn version_with(&self, label: &str) -> Result<Option<&str>, Fault> {
        let has_label = |labels: &Vec<String>| labels.iter().any(|attached| attached == label);
        let mut versions = self
            .by_version
            .iter()
            .filter(|(_, labels)| has_label(labels))
            .map(|(version, _)| version.as_str());
        match (versions.next(), versions.next()) {
            (version, None) => Ok(version),
            (_, Some(_)) => Err(Fault::rejected(format!("two versions have the label {label}"))),
        }
    }
}

/// Says why Revolve must not write a secret. Scans, checks and writes share these conditions.
fn find_write_conflict(
    arn: Option<&str>,
    primary_region: Option<&str>,
    owning_service: Option<&str>,
    rotation_enabled: Option<bool>,
) -> Option<String> {
    if let Some(service) = owning_service.filter(|service| !service.is_empty()) {
        return Some(format!("the AWS service `{service}` manages this secret"));
    }
    if let Some(region) = arn.and_then(|arn| arn.split(':').nth(3))
        && let Some(primary) = primary_region.filter(|primary| !primary.is_empty() && *primary != region)
    {
        return Some(format!("this secret is a read-only replica: use a store with `region: {primary}`"));
    }
    // Both rotations would move the same labels.
    (rotation_enabled == Some(true))
        .then(|| "AWS rotates this secret itself: turn that off (CancelRotateSecret)".to_owned())
}

/// Derives the client request token of a version, formatted as a UUID. It is the same for every attempt. It covers the
/// whole bundle except the password, so a target that has moved gets a new version.
fn request_token(bundle: &Bundle) -> String {
    let address = &bundle.address;
    hash_to_uuid(&[
        "revolve-client-request-token",
        bundle.credential.as_str(),
        &bundle.version.to_string(),
        &address.engine,
        address.host.as_deref().unwrap_or_default(),
        &address.port.map(|port| port.to_string()).unwrap_or_default(),
        address.database.as_deref().unwrap_or_default(),
        &bundle.login.principal,
    ])
}

/// Derives the token for writing the bundle again, after another writer has made the version `replaced` current.
fn replacement_token(bundle: &Bundle, replaced: &str) -> String {
    hash_to_uuid(&["revolve-client-request-token-again", &request_token(bundle), replaced])
}

fn hash_to_uuid(parts: &[&str]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        // Prefix each part with its length, so that different sequences of parts hash differently.
        hash.update(u64::try_from(part.len()).unwrap_or(u64::MAX).to_be_bytes());
        hash.update(part.as_bytes());
    }
    let mut text = String::with_capacity(36);
    for (index, byte) in hash.finalize().iter().take(16).enumerate() {
        if matches!(index, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        write!(text, "{byte:02x}").expect("a string can be written to");
    }
    text
}
