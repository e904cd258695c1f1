//! Reads a login from its secrets again, tests it within the account's limit of failures, and adopts it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use adopt::stored_secret::{SecretLogin, find_logins, key_pair_keys, placement_keys};
use api::v1::{self, resource::Kind as Message};
use model::{
    State,
    access::store_scan::ScanLoginStage,
    caps,
    command::RecordScanLogin,
    level::Level,
    process::attempt::FailureClass,
    resource::{
        credential::{ConsumerAddress, Strategy},
        target::Target,
    },
};
use provider_sdk::{
    Effect, Fault, Login, Material, Probe, TargetAddress,
    bundle::{IN_PLACE_AT, server_name},
    connection_string::parse_host,
    secret_document::SecretDocument,
    store::find_store_kind,
    target::kind_of,
};
use secrecy::{ExposeSecret as _, SecretString};
use workers::task::{LoginProbeRequest, TargetCheck};

use super::StoreScan;
use crate::{
    error::CallError,
    service::admin::apply,
    task::{self, consumer_address::apply_consumer_address},
};

/// Time limit for one call to a target.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) enum LoginError {
    /// Affects only this login.
    Problem(String),
    /// Ends the whole call.
    Call(CallError),
}

impl From<Fault> for LoginError {
    fn from(fault: Fault) -> Self {
        Self::Problem(fault.message)
    }
}

impl From<CallError> for LoginError {
    fn from(error: CallError) -> Self {
        if let CallError::Refused(refusal) | CallError::RefusedByModel(refusal) = error {
            Self::Problem(refusal.message)
        } else {
            Self::Call(error)
        }
    }
}

/// A login with the current content of its secrets.
pub(super) struct OpenedLogin {
    pub login: Login,
    /// Set if the login is a key that works only together with its id.
    pub key_pair: Option<KeyPair>,
    /// The check of the target, which connects to `database` if that is set.
    pub check: TargetCheck,
    /// Empty unless the secrets agree on a database other than the target's.
    pub database: String,
    pub copies: Vec<LoginCopy>,
}

pub(super) struct KeyPair {
    /// The key as the target knows it, with its id as the principal.
    pub login: Login,
    /// The name of the secret in `login`.
    field: &'static str,
}

/// One secret that contains the login.
pub(super) struct LoginCopy {
    pub path: String,
    pub data: SecretString,
    pub logins: Vec<SecretLogin>,
}

pub(super) async fn adopt(
    scan: Arc<StoreScan>,
    adoption: v1::StoredLoginAdoption,
    max_failures: u32,
) -> Result<v1::AdoptStoredLoginsResponse, CallError> {
    let wanted = adoption.login.unwrap_or_default();
    // The adoptions of an interrupted command may still be running when the command is repeated.
    let locks = &scan.call.context.adoption_locks;
    let _guard = locks[usize::from(wanted.value_id.to_le_bytes()[0]) % locks.len()].lock().await;
    if let Some(managed_by) = managing_credential(&scan, &*scan.call.current_state().await?, &wanted) {
        return Ok(v1::AdoptStoredLoginsResponse { managed_by, ..Default::default() });
    }
    match try_adopt(&scan, wanted, adoption.resources, max_failures).await {
        Ok(()) => Ok(v1::AdoptStoredLoginsResponse::default()),
        Err(LoginError::Problem(error)) => Ok(v1::AdoptStoredLoginsResponse { error, ..Default::default() }),
        Err(LoginError::Call(error)) => Err(error),
    }
}

/// The credential that rotates the login and writes all of its secrets.
fn managing_credential(scan: &StoreScan, state: &State, login: &v1::StoredLogin) -> Option<String> {
    let target = state.targets().get(&login.target.parse().ok()?)?;
    let credential = state.credential_of_user(target, &login.username)?;
    let is_written =
        |path: &String| state.credential_in_store(&scan.placement.store.name, path) == Some(credential);
    login.paths.iter().all(is_written).then(|| credential.to_string())
}

async fn try_adopt(
    scan: &StoreScan,
    wanted: v1::StoredLogin,
    mut resources: Vec<v1::Resource>,
    max_failures: u32,
) -> Result<(), LoginError> {
    let credential = match &mut resources[..] {
        [identity, v1::Resource { kind: Some(Message::Credential(credential)), .. }, schedules @ ..]
            if matches!(identity.kind, Some(Message::Identity(_)))
                && schedules.iter().all(|resource| matches!(resource.kind, Some(Message::Schedule(_))))
                && credential.target == wanted.target
                && credential.usernames.first() == Some(&wanted.username) =>
        {
            credential
        }
        _ => {
            return Err(problem(
                "expected an identity, a credential for this login and its schedule, in this order",
            ));
        }
    };
    let opened = OpenedLogin::read(scan, &scan.call.local_state(), &wanted).await?;
    if opened.placements(scan)? != credential.stores {
        return Err(problem("its secrets have changed since they were checked: scan again"));
    }
    // `apply` also tests the password, but without a limit, and it accepts one that it could not test.
    if let Some(reason) = opened.find_refusal(scan, max_failures).await? {
        return Err(problem(reason));
    }
    opened.login.password().clone_into(&mut credential.adopt_password);
    let unclaimed_user = find_unclaimed_user(scan, &opened, credential.usernames.get(1).cloned()).await?;
    let request = v1::ApplyRequest { resources, brief: true, ..Default::default() };
    apply::apply_adoption(&scan.call, request, unclaimed_user).await?;
    // The preflight check of `apply` ends with a deliberately wrong password, so log in again to reset the server's count
    // of failed logins.
    if !matches!(opened.find_refusal(scan, max_failures).await, Ok(None)) {
        tracing::warn!(target = %wanted.target, "failed to log in again after an adoption");
    }
    Ok(())
}

/// Returns the second user if it cannot log in. One that can, or that the target cannot list, has passed the scan only
/// with `--reuse-second-users`.
async fn find_unclaimed_user(
    scan: &StoreScan,
    opened: &OpenedLogin,
    second: Option<String>,
) -> Result<Option<String>, Fault> {
    let Some(second) = second else { return Ok(None) };
    if scan.call.local_state().level() < Level::SIXTH {
        return Ok(None);
    }
    match workers::list_logins(opened.check.clone(), Arc::clone(&scan.call.context.tools), TIMEOUT).await {
        Ok(logins) => Ok((!logins.contains(&second)).then_some(second)),
        Err(fault) if fault.class.is_transient() => Err(fault),
        Err(_) => Ok(None),
    }
}

impl OpenedLogin {
    pub async fn read(scan: &StoreScan, state: &State, wanted: &v1::StoredLogin) -> Result<Self, LoginError> {
        if wanted.paths.len() > caps::MAX_LIST_ENTRIES {
            return Err(problem(format!("it has more than {} copies", caps::MAX_LIST_ENTRIES)));
        }
        let target = document::parse("target", &wanted.target).map_err(problem)?;
        let mut check = task::build_check(state, &*scan.call.context.keys, &target, None).map_err(problem)?;
        // Break-glass roles play no part in a rotation, so the preflight check should not report problems with them.
        check.target.break_glass_roles.clear();
        let mut copies = Vec::new();
        for path in &wanted.paths {
            copies.push(read_copy(scan, wanted, &check.target, path).await?);
        }
        let logins = || copies.iter().flat_map(|copy| &copy.logins);
        let password = logins().next().ok_or_else(|| problem("no secret is named"))?.password.clone();
        let databases: BTreeSet<_> = logins().filter_map(|login| login.address.database.clone()).collect();
        let kind = kind_of(&check.target)?;
        let target_database = kind.address(&check.target).map_err(problem)?.database;
        let mut database = String::new();
        if let Some(name) =
            databases.first().filter(|name| databases.len() == 1 && Some(*name) != target_database.as_ref())
            && name.chars().all(|c| c.is_alphanumeric() || "._-".contains(c))
        {
            let address = ConsumerAddress { database: name.clone(), host: String::new(), port: 0 };
            // Some kinds of target have no databases.
            if let Ok(target) = apply_consumer_address(&check.target, Some(&address)) {
                (check.target, database) = (target, address.database);
            }
        }
        let key_pair = find_key_pair(scan, &check, &wanted.username, &password).await?;
        Ok(Self { login: Login::new(&wanted.username, password), key_pair, check, database, copies })
    }

    pub fn placements(&self, scan: &StoreScan) -> Result<Vec<v1::Placement>, LoginError> {
        let level = scan.call.local_state().level();
        if level < Level::FIFTH {
            return Err(problem(super::IN_PLACE_NEEDS_UPGRADE));
        }
        let placements = self.copies.iter().map(|LoginCopy { path, data, logins }| {
            let keys = match &self.key_pair {
                Some(KeyPair { login, field }) => key_pair_keys(data, login, field),
                None => placement_keys(data, logins, &self.check.target, &self.login),
            };
            let mut keys = keys.map_err(|error| problem(format!("secret `{path}`: {error}")))?;
            if level >= Level::SIXTH && self.key_pair.is_none() {
                record_servers(&mut keys, data, &self.check.target);
            }
            Ok(v1::Placement { store: scan.placement.store.name.to_string(), path: path.clone(), keys })
        });
        placements.collect()
    }

    /// Returns why the target refuses the password, or `None` if it accepts it. Fails if that stays unknown.
    pub async fn find_refusal(
        &self,
        scan: &StoreScan,
        max_failures: u32,
    ) -> Result<Option<String>, LoginError> {
        let (call, TargetCheck { target, access, .. }) = (&scan.call, self.check.clone());
        let account = account_name(&target, &self.login.principal);
        // The id includes the exact user name, because names that differ only in case share an `account` but may be
        // different users.
        let value_id =
            scan.value_id(self.login.password()) ^ scan.value_id(&self.login.principal).rotate_left(1);
        if let Some(at) = call.local_state().scan_refusal(&account, value_id, call.now()) {
            return Ok(Some(format!("the target refused the password at {at}, so it was not tried again")));
        }
        let record = |stage| call.propose(RecordScanLogin { account: account.clone(), value_id, stage });
        record(ScanLoginStage::Started { max_failures }).await?;
        let login = self.key_pair.as_ref().map_or(&self.login, |key| &key.login).clone();
        let request = LoginProbeRequest { target, access, login };
        let untested = |reason| Err(problem(format!("failed to test the password: {reason}")));
        let (stage, result) =
            match workers::steps::probe_login(request, Arc::clone(&call.context.tools), TIMEOUT).await {
                Probe::Live | Probe::Admitted(_) => (ScanLoginStage::Accepted, Ok(None)),
                Probe::Refused(reason) => {
                    (ScanLoginStage::Refused, Ok(Some(format!("the target refuses the password: {reason}"))))
                }
                Probe::Unknown(Fault {
                    class: FailureClass::Unreachable,
                    effect: Effect::None,
                    message,
                    ..
                }) => (ScanLoginStage::Cleared, untested(message)),
                // The server may have counted a failure, so leave the attempt open, which counts against the limit.
                Probe::Unknown(Fault { message, .. }) | Probe::Untestable(message) => {
                    return untested(message);
                }
            };
        record(stage).await?;
        result
    }
}

/// Looks up the id of the account's key, if the target needs it for a login.
async fn find_key_pair(
    scan: &StoreScan,
    check: &TargetCheck,
    account: &str,
    secret: &SecretString,
) -> Result<Option<KeyPair>, LoginError> {
    let Some(variables) = kind_of(&check.target)?.key_variables() else { return Ok(None) };
    let material = Material::new([(variables.field.to_owned(), secret.clone())]);
    let request = LoginProbeRequest {
        target: check.target.clone(),
        access: check.access.clone(),
        login: Login::new(account, material.clone()),
    };
    let (strategy, tools) =
        (Strategy::Overlapping { username: account.to_owned() }, Arc::clone(&scan.call.context.tools));
    let key = workers::steps::find_adopted_key(request, strategy, tools, TIMEOUT).await.map_err(problem)?.key;
    Ok(Some(KeyPair { login: Login::new(key.id, material), field: variables.field }))
}

/// Adds to each key the server that it names, or else the target's, so that a later change is noticed.
fn record_servers(keys: &mut BTreeMap<String, String>, data: &SecretString, target: &Target) {
    let own = kind_of(target).ok().and_then(|kind| kind.address(target).ok()).unwrap_or_default();
    let document = SecretDocument::parse(data.expose_secret());
    for site in document.logins() {
        if let Some(source) = keys.get_mut(&site.key)
            && let Some(server) = server_name(&site.address).or_else(|| server_name(&own))
        {
            *source = format!("{IN_PLACE_AT}{server}");
        }
    }
}

async fn read_copy(
    scan: &StoreScan,
    wanted: &v1::StoredLogin,
    target: &Target,
    path: &str,
) -> Result<LoginCopy, LoginError> {
    find_store_kind(&scan.placement.store.kind).map_err(problem)?.check_path(path).map_err(problem)?;
    let stored =
        scan.client.read(path).await.map_err(|fault| fault.with_context(&format!("secret `{path}`")))?;
    let data = stored.and_then(|stored| stored.data).unwrap_or_default();
    let mut logins = find_logins(&SecretDocument::parse(data.expose_secret()));
    logins.retain(|login| scan.value_id(login.password.expose_secret()) == wanted.value_id);
    // A login without a user name counts only if the secret names no user for this password.
    let has_user = logins.iter().any(|login| login.username.is_some());
    logins.retain(|login| login.username.as_ref().map_or(!has_user, |name| *name == wanted.username));
    // Of several hosts in one secret, only those that lead to the target are known to be the same account.
    if logins.len() > 1 {
        logins.retain(|login| {
            let is_mapped = |text: &String| {
                let TargetAddress { host, port, .. } = parse_host(text);
                (host, port) == (login.address.host.clone(), login.address.port)
            };
            wanted.addresses.iter().any(is_mapped)
                || scan
                    .targets
                    .find(&login.address)
                    .is_some_and(|other| other.server_key() == target.server_key())
        });
    }
    if logins.is_empty() {
        return Err(problem(format!(
            "secret `{path}` has changed since the scan, or names several unknown hosts"
        )));
    }
    Ok(LoginCopy { path: path.to_owned(), data, logins })
}

/// The name under which failed logins are counted. It is the same for all targets of one server.
fn account_name(target: &Target, user: &str) -> String {
    let (_, host, port) = target.server_key();
    let has_host = target.params.contains_key("host") && !target.profile().is_identified_by_params;
    let server = if has_host { format!("{host}:{port}") } else { target.name.to_string() };
    format!("{}@{server}", user.to_lowercase())
}

pub(super) fn problem(message: impl ToString) -> LoginError {
    LoginError::Problem(message.to_string())
}
