//! Scans a store, and takes over the logins in it. The node reads the secrets itself, and no response holds a value.

mod login;
mod plan;

use std::{collections::BTreeMap, pin::pin, sync::Arc};

use adopt::stored_secret::{TargetIndex, find_logins};
use api::v1;
use aws_lc_rs::hmac;
use document::kind::Kind;
use futures::{StreamExt as _, stream};
use model::{
    State, command::RecordStoreScan, name::CredentialName, refusal::Code,
    resource::credential::SecretPlacement,
};
use provider_sdk::{
    Fault, TargetAddress,
    secret_document::{PasswordSearch, SecretDocument},
    store::{ListedSecret, SecretPage, Store, StoreLister},
};
use secrecy::{ExposeSecret as _, SecretString};

use super::resource::unknown_resource;
use crate::{
    error::CallError,
    service::{
        call::ApiCall,
        stream::{StreamEnd, StreamSender},
    },
    task,
};

pub(super) const IN_PLACE_NEEDS_UPGRADE: &str =
    "a secret can keep its shape only from feature level 5 on: finish upgrading the cluster first";
/// The cursor of a scan that has returned no secret yet. An empty one would mark the last page.
const START_CURSOR: &str = "\n";
/// How much of a store is kept in memory between the two passes of a scan. The rest is read again.
const MAX_CACHED_BYTES: usize = 64 << 20;
const MAX_CONCURRENT_LOGINS: usize = 4;
/// The maximum length of a path in the audit log, so that a record that quotes two paths stays within the size limit.
const MAX_AUDITED_BYTES: usize = 400;

pub(super) async fn scan_store(
    call: Arc<ApiCall>,
    request: v1::ScanStoreRequest,
    sender: Arc<StreamSender<v1::ScanStoreResponse>>,
) -> Result<(), StreamEnd> {
    let summary = format!("lists the secrets that begin with `{}`", audit_text(&request.prefix));
    let scan = StoreScan::open(call, &request.store, summary).await?;
    let mut cursor = if request.cursor == START_CURSOR { String::new() } else { request.cursor };
    let (passwords, mut cache) = collect_passwords(&scan, &request.prefix, &cursor, &sender).await?;
    let build = move || {
        let search = PasswordSearch::new(passwords.values().map(|password| password.expose_secret()));
        Arc::new((search, Vec::from_iter(passwords.into_keys())))
    };
    let search = tokio::task::spawn_blocking(build).await.map_err(task_error)?;
    loop {
        let page = match cache.remove(&cursor) {
            Some(page) => page,
            None => scan.read_page(&request.prefix, &cursor).await?,
        };
        cursor = page.next_cursor;
        let (scan, state, search) = (Arc::clone(&scan), scan.call.local_state(), Arc::clone(&search));
        let describe =
            move || page.secrets.into_iter().map(|secret| scan.describe(&state, secret, &search)).collect();
        let secrets = tokio::task::spawn_blocking(describe).await.map_err(task_error)?;
        sender.send(v1::ScanStoreResponse { secrets, next_cursor: cursor.clone(), read_count: 0 }).await?;
        if cursor.is_empty() {
            return Ok(());
        }
    }
}

/// The first pass of a scan, which reads the whole store so that the second pass can find the copies of every password.
/// Returns the passwords by their value ids, and the pages that fit in the cache by their cursors.
async fn collect_passwords(
    scan: &Arc<StoreScan>,
    prefix: &str,
    resume_at: &str,
    sender: &StreamSender<v1::ScanStoreResponse>,
) -> Result<(BTreeMap<u64, SecretString>, BTreeMap<String, SecretPage>), StreamEnd> {
    let (mut passwords, mut cache, mut cursor) = (BTreeMap::new(), BTreeMap::new(), String::new());
    let (mut read_count, mut read_bytes) = (0, 0);
    loop {
        let page = scan.read_page(prefix, &cursor).await?;
        let parse = move || {
            let texts = page.secrets.iter().filter_map(|secret| secret.data.as_ref().ok());
            let logins: Vec<_> =
                texts.flat_map(|text| find_logins(&SecretDocument::parse(text.expose_secret()))).collect();
            (page, logins)
        };
        let (page, logins) = tokio::task::spawn_blocking(parse).await.map_err(task_error)?;
        passwords.extend(
            logins.into_iter().map(|login| (scan.value_id(login.password.expose_secret()), login.password)),
        );
        for secret in &page.secrets {
            read_count += 1;
            read_bytes += secret.data.as_ref().map_or(0, |text| text.expose_secret().len());
        }
        let page_cursor = std::mem::replace(&mut cursor, page.next_cursor.clone());
        if read_bytes <= MAX_CACHED_BYTES {
            cache.insert(page_cursor, page);
        }
        if cursor.is_empty() {
            return Ok((passwords, cache));
        }
        // A progress message repeats the cursor at which the scan began, because no secret has been returned since.
        let next_cursor = if resume_at.is_empty() { START_CURSOR } else { resume_at }.to_owned();
        sender.send(v1::ScanStoreResponse { secrets: Vec::new(), next_cursor, read_count }).await?;
    }
}

pub(super) async fn check_stored_logins(
    call: Arc<ApiCall>,
    mut request: v1::CheckStoredLoginsRequest,
    sender: Arc<StreamSender<v1::CheckStoredLoginsResponse>>,
) -> Result<(), StreamEnd> {
    let logins = std::mem::take(&mut request.logins);
    let scan = StoreScan::open(call, &request.store, format!("tests {} logins", logins.len())).await?;
    let checks = logins.into_iter().map(|login| plan::check(Arc::clone(&scan), login, request.clone()));
    send_in_order(checks.collect(), &sender).await
}

pub(super) async fn adopt_stored_logins(
    call: Arc<ApiCall>,
    request: v1::AdoptStoredLoginsRequest,
    sender: Arc<StreamSender<v1::AdoptStoredLoginsResponse>>,
) -> Result<(), StreamEnd> {
    let v1::AdoptStoredLoginsRequest { store, adoptions, max_failed_logins } = request;
    let scan = StoreScan::open(call, &store, format!("adopts {} logins", adoptions.len())).await?;
    let adoptions =
        adoptions.into_iter().map(|adoption| login::adopt(Arc::clone(&scan), adoption, max_failed_logins));
    send_in_order(adoptions.collect(), &sender).await
}

pub(super) async fn list_static_roles(
    call: Arc<ApiCall>,
    request: v1::ListStaticRolesRequest,
    sender: Arc<StreamSender<v1::ListStaticRolesResponse>>,
) -> Result<(), StreamEnd> {
    let summary = format!("lists the static roles at `{}`", audit_text(&request.mount));
    let scan = StoreScan::open(call, &request.store, summary).await?;
    let roles = scan.lister()?.list_static_roles(&request.mount).await;
    let state = scan.call.local_state();
    for role in roles.map_err(|fault| scan.store_error(&fault))? {
        let target = scan.targets.find(&TargetAddress {
            engine: role.provider.clone(),
            host: role.params.get("host").cloned(),
            port: role.params.get("port").and_then(|port| port.parse().ok()),
            database: role.params.get("database").cloned(),
        });
        let managed_by = target.and_then(|target| state.credential_of_user(target, &role.username));
        let response = v1::ListStaticRolesResponse {
            target: target.map(|target| target.name.to_string()).unwrap_or_default(),
            managed_by: managed_by.map(ToString::to_string).unwrap_or_default(),
            name: role.name,
            username: role.username,
            connection: role.connection,
            provider: role.provider,
            params: role.params,
            period_ms: role.period.0,
            cron: role.cron,
            notes: role.notes,
        };
        sender.send(response).await?;
    }
    Ok(())
}

/// A store that one call reads.
struct StoreScan {
    call: Arc<ApiCall>,
    placement: workers::placement::StorePlacement,
    client: Box<dyn Store>,
    targets: TargetIndex,
    value_key: hmac::Key,
}

impl StoreScan {
    /// Commits the audit record first. That also refuses a limited token, and a cluster below feature level 4.
    async fn open(call: Arc<ApiCall>, store: &str, summary: String) -> Result<Arc<Self>, CallError> {
        call.record_object(Kind::Store.as_str(), store);
        let root =
            SecretPlacement { store: document::parse("store", store)?, path: String::new(), keys: [].into() };
        call.propose(RecordStoreScan { store: root.store.clone(), summary, copied: None }).await?;
        let (state, keys) = (call.current_state().await?, &*call.context.keys);
        let placements = task::open_placements(&state, keys, &[root]);
        let placement = placements.map_err(|error| CallError::Keys(error.to_string()))?.pop();
        let placement = placement.ok_or_else(|| unknown_resource(Kind::Store, store))?;
        let key = keys.fingerprint_key(&state)?;
        let key = key.ok_or_else(|| CallError::Keys("the cluster has no fingerprint key yet".to_owned()))?;
        // A separate key, so that the ids in a resume file cannot be matched with the fingerprints in a backup.
        let value_key = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, b"revolve/store-scan").as_ref());
        let client = call.context.tools.store(&placement).await;
        let client = client.map_err(|fault| CallError::refused(refusal_code(&fault), fault.message))?;
        let targets = TargetIndex::new(state.targets().values());
        Ok(Arc::new(Self { call, placement, client, targets, value_key }))
    }

    async fn audit(&self, summary: String) -> Result<(), CallError> {
        self.call
            .propose(RecordStoreScan { store: self.placement.store.name.clone(), summary, copied: None })
            .await
            .map(drop)
    }

    /// Raises a finding about secrets that have the user of `credential`, and that its rotations do not write.
    async fn report_copies(&self, credential: &CredentialName, paths: &[&str]) -> Result<(), CallError> {
        let summary = format!("found the user of `{credential}` in `{}`", audit_text(&paths.join("`, `")));
        let (store, copied) = (self.placement.store.name.clone(), Some(credential.clone()));
        self.call.propose(RecordStoreScan { store, summary, copied }).await.map(drop)
    }

    async fn read_page(&self, prefix: &str, cursor: &str) -> Result<SecretPage, CallError> {
        let page =
            self.lister()?.list_secrets(prefix, cursor).await.map_err(|fault| self.store_error(&fault))?;
        if let (Some(first), Some(last)) = (page.secrets.first(), page.secrets.last()) {
            let [first, last] = [first, last].map(|secret| audit_text(&secret.path));
            self.audit(format!("read {} secrets, from `{first}` to `{last}`", page.secrets.len())).await?;
        }
        Ok(page)
    }

    fn lister(&self) -> Result<&dyn StoreLister, CallError> {
        let unsupported =
            || Fault::rejected(format!("the kind `{}` cannot be listed", self.placement.store.kind));
        self.client.lister().ok_or_else(|| self.store_error(&unsupported()))
    }

    fn store_error(&self, fault: &Fault) -> CallError {
        CallError::refused(
            refusal_code(fault),
            format!("failed to list store `{}`: {fault}", self.placement.store.name),
        )
    }

    /// A keyed hash that lets a client recognize equal values without learning them.
    fn value_id(&self, value: &str) -> u64 {
        let hash = hmac::sign(&self.value_key, value.as_bytes());
        u64::from_le_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }

    fn describe(
        &self,
        state: &State,
        listed: ListedSecret,
        (search, value_ids): &(PasswordSearch, Vec<u64>),
    ) -> v1::ScannedSecret {
        let credential = state.credential_in_store(&self.placement.store.name, &listed.path);
        let mut secret = v1::ScannedSecret {
            credential: credential.map(ToString::to_string).unwrap_or_default(),
            path: listed.path,
            changed_at_ms: listed.changed.map_or(0, |time| time.0),
            write_conflict: listed.write_conflict.unwrap_or_default(),
            ..Default::default()
        };
        let data = match listed.data {
            Ok(data) => data,
            Err(fault) => return v1::ScannedSecret { read_error: fault.message, ..secret },
        };
        let document = SecretDocument::parse(data.expose_secret());
        secret.value_ids = search.find(&document).into_iter().map(|(_, index)| value_ids[index]).collect();
        secret.value_ids.sort_unstable();
        secret.value_ids.dedup();
        let logins = find_logins(&document).into_iter().map(|login| v1::FoundLogin {
            value_id: self.value_id(login.password.expose_secret()),
            target: self
                .targets
                .find(&login.address)
                .map(|target| target.name.to_string())
                .unwrap_or_default(),
            keys: login.password_keys,
            username: login.username.unwrap_or_default(),
            host: login.address.host.unwrap_or_default(),
            port: login.address.port.unwrap_or_default().into(),
        });
        v1::ScannedSecret { logins: logins.collect(), ..secret }
    }
}

/// Runs the jobs concurrently, and sends their results in order. Each job is a task of its own, which finishes even if the
/// caller disconnects, so that no adoption is left half done.
async fn send_in_order<M, F>(jobs: Vec<F>, sender: &StreamSender<M>) -> Result<(), StreamEnd>
where
    M: Send + 'static,
    F: Future<Output = Result<M, CallError>> + Send + 'static,
{
    let mut results = pin!(stream::iter(jobs).map(tokio::spawn).buffered(MAX_CONCURRENT_LOGINS));
    while let Some(result) = results.next().await {
        sender.send(result.map_err(task_error)??).await?;
    }
    Ok(())
}

/// A request that may succeed later is not an invalid one.
const fn refusal_code(fault: &Fault) -> Code {
    if fault.class.is_transient() { Code::TargetUnready } else { Code::InvalidRequest }
}

/// The message of a panic is left out, because it could quote a secret.
fn task_error(_: tokio::task::JoinError) -> CallError {
    CallError::Internal("a task of the scan failed".to_owned())
}

fn audit_text(text: &str) -> String {
    text.escape_default().take(MAX_AUDITED_BYTES).collect()
}
