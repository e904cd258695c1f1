//! The operations of an `ssh` target. Each one runs on all hosts concurrently.

use std::collections::BTreeSet;

use async_trait::async_trait;
use futures::future::join_all;
use provider_sdk::{
    AccountControl, ClosedSessions, Fault, FaultCause, Inspector, InstallRequest, KeyRights, Login,
    PlaceKind, PreflightIssue, Probe, Provider, Requirements, RetireRequest, TargetPlace, Topology,
    Verification, preflight::fail_if_blocking, provider::unknown_password_fault, rights::describe,
};
use types::{observation::FailureClass, strategy::Strategy};

use crate::{
    authorized_keys::{find_by_fingerprint, find_entries, with_key, without_key},
    connection::{HostError, SshConnection},
    key::{SshKey, split_key_name},
    key_file::KeyFile,
    settings::{SshHost, SshSettings},
};

pub(crate) type HostResults<T> = Vec<(String, Result<T, HostError>)>;

pub(crate) struct SshProvider {
    pub(crate) settings: SshSettings,
    pub(crate) login_key: SshKey,
}

#[async_trait]
impl Provider for SshProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let (issues, failed) = self.find_issues(requirements).await?;
        with_failed_hosts(issues, failed)
    }

    /// Ignores hosts that fail: the install decides whether to wait for them.
    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        fail_if_blocking(&self.find_issues(requirements).await?.0)
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let key = &SshKey::of_login(request.login)?;
        let files = self.on_each_host(|host| KeyFile::open(self, host, &request.login.principal)).await;
        summarize(&files, request.is_urgent)?;
        let edits = files
            .into_iter()
            .map(|(host, file)| async move { (host, async { self.add_key(file?, key).await }.await) });
        let hosts = summarize_install(&join_all(edits).await, request.is_urgent)?;
        Ok(format!("added key {} on {hosts}", key.fingerprint()))
    }

    async fn probe(&self, login: &Login) -> Probe {
        worst_probe(self.probe_everywhere(login).await)
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let (account, key) = (&login.principal, SshKey::of_login(login)?);
        let wrong_key = SshKey::generate(self.settings.algorithm.clone()).map_err(Fault::permanent)?;
        let results = self.on_each_host(|host| self.verify_host(host, account, &key, &wrong_key)).await;
        let note =
            format!("`{account}` logged in, and a wrong key was refused, on {}", summarize(&results, true)?);
        Ok(Verification { note, places: to_probes(results) })
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        let hosts = summarize(&self.remove_key(request).await?, true)?;
        Ok(format!("removed key {} on {hosts}", SshKey::of_login(request.login)?.fingerprint()))
    }

    /// Closes no connections, but reports the hosts that may still list the key. A refused login alone would not prove
    /// that it is gone, because a `from` option may refuse only Revolve.
    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        if split_key_name(&request.login.principal).is_some() {
            return Ok(ClosedSessions::default());
        }
        Ok(missed_hosts(self.remove_key(request).await?))
    }

    fn accounts(&self) -> &dyn AccountControl {
        self
    }

    fn inspector(&self) -> &dyn Inspector {
        self
    }

    fn topology(&self) -> Option<&dyn Topology> {
        Some(self)
    }
}

#[async_trait]
impl Topology for SshProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let results = self.on_each_host(|host| self.connect_as_login_user(host)).await.into_iter();
        let places = results.map(|(name, result)| TargetPlace {
            name,
            kind: PlaceKind::Server,
            unavailable_reason: result.err().map(|error| error.to_string()),
        });
        Ok(places.collect())
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        match SshKey::of_login(login) {
            Ok(key) => {
                to_probes(self.on_each_host(|host| self.probe_host(host, &login.principal, &key)).await)
            }
            Err(fault) => vec![(String::new(), Probe::Untestable(fault.message))],
        }
    }
}

#[async_trait]
impl AccountControl for SshProvider {
    /// Removes a key that is known only by its name.
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        let (account, fingerprint) =
            split_key_name(&stand_in.principal).ok_or_else(unknown_password_fault)?;
        let change = &|content: &[u8]| match find_by_fingerprint(content, fingerprint) {
            Some(key) => without_key(content, &key),
            None => content.to_vec(),
        };
        let results = self
            .on_each_host(|host| async move { KeyFile::open(self, host, account).await?.edit(change).await });
        Ok(format!("removed key {fingerprint} on {}", summarize(&results.await, true)?))
    }
}

#[async_trait]
impl Inspector for SshProvider {
    async fn find_lost_rights(&self, _: &Strategy, old: &Login, new: &Login) -> Result<Vec<String>, Fault> {
        let (old_key, new_key) = (SshKey::of_login(old)?, SshKey::of_login(new)?);
        let files = self.on_each_host(|host| KeyFile::open(self, host, &new.principal)).await;
        require_read_unless_down(&files)?;
        let mut lost = Vec::new();
        for (host, file) in &files {
            let Ok(file) = file else { continue };
            let had = Vec::from_iter(find_entries(&file.content, &old_key.public).map(|entry| entry.options));
            // Declared options are intended, and a host without the old key has nothing to lose.
            for entry in find_entries(&file.content, &new_key.public) {
                if entry.has_undeclared_options(&self.settings.key_options)
                    && !had.is_empty()
                    && !had.contains(&entry.options)
                {
                    lost.push(format!(
                        "{host}: it has the options `{}`",
                        String::from_utf8_lossy(entry.options)
                    ));
                }
            }
        }
        Ok(lost)
    }

    async fn test_access(&self, _: &str) -> Result<bool, Fault> {
        let results = self.on_each_host(|host| self.connect_as_login_user(host)).await;
        let reached = results.iter().filter(|(_, result)| result.is_ok()).count();
        let faults = results.into_iter().filter_map(|(host, result)| Some(result.err()?.to_fault(&host)));
        // A host that is down must not hide one that refuses the login.
        let Some(fault) = faults.min_by_key(|fault| fault.class.is_transient()) else { return Ok(true) };
        Err(if reached > 0 { fault.with_cause(FaultCause::PartlyObserved) } else { fault })
    }

    async fn describe_rights(&self, login: &Login) -> Result<Option<KeyRights>, Fault> {
        let key = SshKey::of_login(login)?;
        let files = self.on_each_host(|host| KeyFile::open(self, host, &login.principal)).await;
        summarize(&files, false)?;
        let entries = files
            .iter()
            .filter_map(|(_, file)| file.as_ref().ok())
            .flat_map(|file| find_entries(&file.content, &key.public));
        let (mut all, mut undeclared) = (BTreeSet::new(), BTreeSet::new());
        for entry in entries {
            let options = String::from_utf8_lossy(entry.options).into_owned();
            undeclared
                .extend(entry.has_undeclared_options(&self.settings.key_options).then(|| options.clone()));
            all.insert(options);
        }
        // The comparison accepts a declared change of `key_options`, so options that were added by hand are listed apart.
        let aspects = [("key_options", all), ("options_added_by_hand", undeclared)].into_iter();
        let aspects = aspects.filter(|(_, options)| !options.is_empty());
        let rights =
            describe(aspects.map(|(name, options)| (name, Vec::from_iter(options).join(" or ").into())));
        Ok((!rights.0.is_empty()).then_some(rights))
    }

    async fn enabled_users(&self, names: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>, Fault> {
        // The names are those of accounts if the target had `secret: password` before.
        if !names.is_empty() && names.iter().all(|name| split_key_name(name).is_none()) {
            return Ok(None);
        }
        let own_key = self.login_key.name_at(&self.settings.login_user);
        let keys: Vec<_> = names
            .iter()
            .filter(|name| **name != own_key)
            .filter_map(|name| Some((name, split_key_name(name)?)))
            .collect();
        let (mut enabled, mut unread) = (BTreeSet::new(), None);
        for account in BTreeSet::from_iter(keys.iter().map(|(_, (account, _))| *account)) {
            let files = self.on_each_host(|host| KeyFile::open(self, host, account)).await;
            summarize(&files, true)?;
            unread = unread.or(summarize(&files, false).err());
            for file in files.iter().filter_map(|(_, file)| file.as_ref().ok()) {
                let listed = keys.iter().filter(|(_, (key_account, fingerprint))| {
                    *key_account == account && find_by_fingerprint(&file.content, fingerprint).is_some()
                });
                enabled.extend(listed.map(|(name, _)| (*name).clone()));
            }
        }
        enabled_or_unknown(enabled, unread)
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        Ok(Some(
            "SSH connections that were opened with the key stay open: close them on the hosts, and remove \
             the key from any other account that has it"
                .to_owned(),
        ))
    }
}

impl SshProvider {
    pub(crate) async fn on_each_host<'a, T, F>(
        &'a self,
        operation: impl Fn(&'a SshHost) -> F,
    ) -> HostResults<T>
    where
        F: Future<Output = Result<T, HostError>>,
    {
        let results = join_all(self.settings.hosts.iter().map(operation).collect::<Vec<_>>()).await;
        self.settings.hosts.iter().map(|host| host.endpoint.to_string()).zip(results).collect()
    }

    pub(crate) fn is_own_key(&self, account: &str, key: &SshKey) -> bool {
        account == self.settings.login_user && key.public == self.login_key.public
    }

    async fn add_key(&self, file: KeyFile<'_>, key: &SshKey) -> Result<(), HostError> {
        file.edit(|content| with_key(content, &key.public, &self.settings.key_options)).await
    }

    /// Removes a key. A host that was down while the key was replaced gets the replacement in the same edit.
    async fn remove_key(&self, request: &RetireRequest<'_>) -> Result<HostResults<()>, Fault> {
        let (account, key) = (&request.login.principal, SshKey::of_login(request.login)?);
        let survivor = request
            .survivor
            .map(SshKey::of_login)
            .transpose()?
            .filter(|survivor| survivor.public != key.public);
        if survivor.is_none() && self.is_own_key(account, &key) {
            return Err(Fault::permanent(
                "this key is the target's own `access.private_key`: give the target another one first",
            ));
        }
        let change = &|content: &[u8]| {
            let rest = without_key(content, &key.public);
            let was_present = rest != content;
            match &survivor {
                Some(survivor) if was_present => {
                    with_key(&rest, &survivor.public, &self.settings.key_options)
                }
                Some(_) | None => rest,
            }
        };
        Ok(self
            .on_each_host(|host| async move { KeyFile::open(self, host, account).await?.edit(change).await })
            .await)
    }

    pub(crate) async fn probe_host(
        &self,
        host: &SshHost,
        account: &str,
        key: &SshKey,
    ) -> Result<Probe, HostError> {
        SshConnection::open(&self.settings, host).await?.log_in(account, key).await
    }

    async fn verify_host(
        &self,
        host: &SshHost,
        account: &str,
        key: &SshKey,
        wrong_key: &SshKey,
    ) -> Result<Probe, HostError> {
        // Both keys are tried on one connection, because hosts may penalize connections that never authenticate.
        let mut connection = SshConnection::open(&self.settings, host).await?;
        if !matches!(connection.log_in(account, wrong_key).await?, Probe::Refused(_)) {
            return Err(HostError::Rejected(format!(
                "it accepts any key for `{account}`, so a rotation would prove nothing"
            )));
        }
        let mut probe = connection.log_in(account, key).await?;
        if matches!(probe, Probe::Refused(_)) {
            // The host may have come back, or been added to the target, since the install.
            self.add_key(KeyFile::open(self, host, account).await?, key).await?;
            probe = self.probe_host(host, account, key).await?;
        }
        if matches!(probe, Probe::Refused(_)) {
            return Err(HostError::Rejected(format!(
                "`{account}` is refused although the key is in `{}`: see the log of sshd, and check its `AuthorizedKeysFile`, \
                 the permissions of the path, and the target's `key_options`",
                self.settings.authorized_keys_file
            )));
        }
        Ok(probe)
    }
}

/// Describes where an operation succeeded, or returns its failures. With `may_skip_hosts`, it fails only if it
/// has failed on all hosts.
pub(crate) fn summarize<T>(results: &HostResults<T>, may_skip_hosts: bool) -> Result<String, Fault> {
    let mut errors: Vec<_> =
        results.iter().filter_map(|(host, result)| Some((host, result.as_ref().err()?))).collect();
    errors.sort_by_key(|(_, error)| error.is_unreachable());
    let succeeded = results.len() - errors.len();
    let summary = format!("{succeeded} of {} hosts", results.len());
    let Some((host, worst)) = errors.first() else { return Ok(summary) };
    let message =
        errors.iter().map(|(host, error)| format!("{host}: {error}")).collect::<Vec<_>>().join("; ");
    if may_skip_hosts && succeeded > 0 {
        return Ok(format!("{summary}; not on {message}"));
    }
    let fault = worst.to_fault(host);
    // One of several hosts that rejects a change is retried like one that is down.
    let is_retried = succeeded > 0 && fault.class == FailureClass::RejectedByTarget;
    Err(if is_retried { Fault::unreachable(message) } else { Fault { message, ..fault } })
}

/// Fails unless every host that is up was read. A host that is down does not hold up the others.
pub(crate) fn require_read_unless_down<T>(results: &HostResults<T>) -> Result<(), Fault> {
    let mut errors = results.iter().filter_map(|(_, result)| result.as_ref().err());
    summarize(results, errors.all(HostError::is_unreachable)).map(drop)
}

/// Returns the logins that are enabled on any host, so that they can be disabled there. An empty set proves nothing
/// unless every host was read, so it is replaced by the fault in `unread`.
pub(crate) fn enabled_or_unknown(
    enabled: BTreeSet<String>,
    unread: Option<Fault>,
) -> Result<Option<BTreeSet<String>>, Fault> {
    match unread {
        Some(fault) if enabled.is_empty() => Err(fault.with_cause(FaultCause::PartlyObserved)),
        Some(_) | None => Ok(Some(enabled)),
    }
}

/// Like [`summarize`], but reports an unreachable host as a lost response, because it may have applied the change.
pub(crate) fn summarize_install<T>(results: &HostResults<T>, is_urgent: bool) -> Result<String, Fault> {
    summarize(results, is_urgent).map_err(|fault| {
        if fault.class == FailureClass::Unreachable { Fault::response_lost(fault) } else { fault }
    })
}

pub(crate) fn with_failed_hosts(
    mut issues: Vec<PreflightIssue>,
    failed: Vec<(String, HostError)>,
) -> Result<Vec<PreflightIssue>, Fault> {
    for (host, error) in failed {
        if matches!(error, HostError::LoginRefused(_) | HostError::Contended) {
            return Err(error.to_fault(&host));
        }
        issues.push(PreflightIssue::blocking(format!("{host}: {error}")));
    }
    Ok(issues)
}

pub(crate) fn missed_hosts(results: HostResults<()>) -> ClosedSessions {
    let missed = results.into_iter().filter_map(|(host, result)| Some((host, result.err()?.to_string())));
    ClosedSessions { missed: missed.collect(), ..ClosedSessions::default() }
}

/// A value is live only if every host accepts it, so that an interrupted install is repeated.
pub(crate) fn worst_probe(probes: Vec<(String, Probe)>) -> Probe {
    let worst = probes.into_iter().min_by_key(|(_, probe)| match probe {
        Probe::Unknown(_) | Probe::Untestable(_) => 0,
        Probe::Refused(_) => 1,
        Probe::Admitted(_) => 2,
        Probe::Live => 3,
    });
    match worst.expect("a target has at least one host") {
        (host, Probe::Refused(reason)) => Probe::Refused(format!("{host}: {reason}")),
        (_, probe) => probe,
    }
}

pub(crate) fn to_probes(results: HostResults<Probe>) -> Vec<(String, Probe)> {
    let probes = results.into_iter().map(|(host, result)| {
        let probe = result.unwrap_or_else(|error| Probe::Unknown(error.to_fault(&host)));
        (host, probe)
    });
    probes.collect()
}

pub(crate) fn options_as_rights(options: &str) -> KeyRights {
    describe([("key_options", options.into())])
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_host_that_is_down_may_be_left_out_of_a_comparison() {
        let beside_a_healthy_host = |error: HostError| {
            require_read_unless_down(&vec![("web-1".to_owned(), Ok(())), ("web-2".to_owned(), Err(error))])
        };
        assert_eq!(beside_a_healthy_host(HostError::Timeout(Duration::ZERO)), Ok(()));
        let fault = beside_a_healthy_host(HostError::Rejected("permission denied".into())).unwrap_err();
        assert_eq!(fault.message, "web-2: permission denied");
    }
}
