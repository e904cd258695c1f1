//! The operations of a target with `secret: password`.
//!
//! - An install changes nothing unless every host is ready for it, except after a revocation.
//! - A host that has missed a password gets it when it is verified, or when its predecessor is retired there.
//! - Only a password that a host has asked for and then rejected counts as refused.

use std::collections::BTreeSet;

use async_trait::async_trait;
use futures::future::{join, join_all};
use provider_sdk::{
    AccountControl, ClosedSessions, Fault, Inspector, InstallRequest, KeyRights, Login, Password,
    PreflightIssue, Probe, Provider, Requirements, RetireRequest, TargetPlace, Topology, Verification,
    key_ring::InvalidValueError, preflight::fail_if_blocking, rights::account_differences,
};
use types::{strategy::Strategy, target::SecretPolicy, time::Span};

use crate::{
    account::{AccountAction, AccountFacts, combined_rights},
    connection::{HostError, SshConnection},
    key::split_key_name,
    provider::{
        HostResults, SshProvider, enabled_or_unknown, missed_hosts, require_read_unless_down, summarize,
        summarize_install, to_probes, with_failed_hosts, worst_probe,
    },
    settings::{OTHER_SECRET, SshHost},
};

/// The longest password that PAM accepts.
const MAX_PASSWORD_BYTES: usize = 511;

pub(crate) struct PasswordProvider(pub(crate) SshProvider);

#[async_trait]
impl Provider for PasswordProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let (issues, failed) = self.find_issues(requirements).await;
        with_failed_hosts(issues, failed)
    }

    /// Ignores hosts that fail: the install decides whether to wait for them.
    async fn preflight(&self, requirements: Requirements<'_>) -> Result<(), Fault> {
        fail_if_blocking(&self.find_issues(requirements).await.0)
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let (login, account) = (request.login, request.login.principal.as_str());
        check_login(login)?;
        let ready = self.0.on_each_host(|host| self.check_account(host, account)).await;
        summarize(&ready, request.is_urgent)?;
        let changes = ready.into_iter().map(|(host, ready)| async move {
            (host, async { ready?.0.manage_account(AccountAction::Set(login)).await }.await)
        });
        let mut hosts = summarize_install(&join_all(changes).await, request.is_urgent);
        if hosts.is_err()
            && let Some(current) = request.current.filter(|current| current.principal == account)
        {
            // Restore the current password, which consumers keep using until every host has the new one.
            let restored = self.manage_everywhere(AccountAction::Set(current)).await;
            if let Err(cause) = summarize(&restored, false) {
                let warning =
                    format!("failed to restore the current password, so it may be refused at {cause}");
                hosts = hosts.map_err(|fault| fault.with_advice(&warning));
            }
        }
        Ok(format!("set the password of `{account}` on {}", hosts?))
    }

    async fn probe(&self, login: &Login) -> Probe {
        worst_probe(self.probe_everywhere(login).await)
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        check_login(login)?;
        let results = self.0.on_each_host(|host| self.verify_host(host, login)).await;
        let hosts = summarize(&results, true)?;
        let note = format!("`{}` logged in, and a wrong password was refused, on {hosts}", login.principal);
        Ok(Verification { note, places: to_probes(results) })
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        let hosts = summarize(&self.remove_password(request).await?, true)?;
        Ok(format!("`{}` no longer has this password on {hosts}", request.login.principal))
    }

    /// Closes no connections, but reports the hosts that may still have the password. A refused login alone would not
    /// prove that it is gone, because the account may be locked for a while.
    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(missed_hosts(self.remove_password(request).await?))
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
impl Topology for PasswordProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        Topology::places(&self.0).await
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        match check_login(login) {
            Ok(()) => to_probes(self.0.on_each_host(|host| self.probe_host(host, login)).await),
            Err(fault) => vec![(String::new(), Probe::Untestable(fault.message))],
        }
    }
}

#[async_trait]
impl AccountControl for PasswordProvider {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        let results = self.remove_password(&RetireRequest { login: stand_in, survivor: None }).await?;
        // The caller reports the hosts that are down, but would not notice one that has rejected the change.
        let may_skip_hosts =
            results.iter().filter_map(|(_, result)| result.as_ref().err()).all(HostError::is_unreachable);
        let hosts = summarize(&results, may_skip_hosts)
            .map_err(|fault| if may_skip_hosts { fault } else { fault.into_retryable() })?;
        Ok(format!("removed the password of `{}` on {hosts}", stand_in.principal))
    }

    async fn clear_failures(&self, survivor: &Login) {
        self.probe_everywhere(survivor).await;
    }
}

#[async_trait]
impl Inspector for PasswordProvider {
    async fn find_lost_rights(&self, _: &Strategy, old: &Login, new: &Login) -> Result<Vec<String>, Fault> {
        check_login(old)?;
        check_login(new)?;
        let (old, new) = (old.principal.as_str(), new.principal.as_str());
        let (had, has) = join(
            self.manage_everywhere(AccountAction::Describe(old)),
            self.manage_everywhere(AccountAction::Describe(new)),
        )
        .await;
        require_read_unless_down(&had)?;
        require_read_unless_down(&has)?;
        let mut lost = Vec::new();
        for ((host, had), (_, has)) in had.iter().zip(&has) {
            let (Ok(had), Ok(has)) = (had, has) else { continue };
            let differences = if had.has("unreadable") || has.has("unreadable") {
                vec!["the rights cannot be read".to_owned()]
            } else {
                account_differences(old, &combined_rights(&[had]), new, &combined_rights(&[has]))
            };
            lost.extend(differences.into_iter().map(|difference| format!("{host}: {difference}")));
        }
        Ok(lost)
    }

    async fn test_access(&self, account: &str) -> Result<bool, Fault> {
        Inspector::test_access(&self.0, account).await
    }

    async fn describe_rights(&self, login: &Login) -> Result<Option<KeyRights>, Fault> {
        check_login(login)?;
        let results = self.manage_everywhere(AccountAction::Describe(&login.principal)).await;
        summarize(&results, false)?;
        let hosts: Vec<_> = results.iter().filter_map(|(_, facts)| facts.as_ref().ok()).collect();
        // The preflight check names each command that fails, and decides whether that stops a rotation.
        let is_complete = !hosts.iter().any(|facts| facts.has("unreadable"));
        Ok(is_complete.then(|| combined_rights(&hosts)))
    }

    async fn enabled_users(&self, names: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>, Fault> {
        let (mut enabled, mut unread) = (BTreeSet::new(), None);
        for name in names {
            // The names are those of keys if the target had `secret: key` before.
            if split_key_name(name).is_some() {
                return Ok(None);
            }
            let results = self.manage_everywhere(AccountAction::Status(name)).await;
            summarize(&results, true)?;
            unread = unread.or(summarize(&results, false).err());
            if results.iter().any(|(_, facts)| facts.as_ref().is_ok_and(|facts| facts.has("enabled"))) {
                enabled.insert(name.clone());
            }
        }
        enabled_or_unknown(enabled, unread)
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        Ok(Some("sessions that were opened with the password stay open: close them on the hosts".to_owned()))
    }
}

impl PasswordProvider {
    /// Returns the issues, and separately the hosts that are not ready.
    async fn find_issues(
        &self,
        requirements: Requirements<'_>,
    ) -> (Vec<PreflightIssue>, Vec<(String, HostError)>) {
        let (mut issues, mut failed) = (Vec::new(), Vec::new());
        if matches!(requirements.strategy, Some(Strategy::Overlapping { .. })) {
            return (vec![PreflightIssue::refused(OTHER_SECRET)], failed);
        }
        for (host, result) in self.0.on_each_host(|host| self.check_host(host, requirements)).await {
            match result {
                Ok(found) => {
                    issues.extend(found.into_iter().map(|issue| PreflightIssue {
                        message: format!("{host}: {}", issue.message),
                        ..issue
                    }))
                }
                Err(error) => failed.push((host, error)),
            }
        }
        (issues, failed)
    }

    async fn check_host(
        &self,
        host: &SshHost,
        requirements: Requirements<'_>,
    ) -> Result<Vec<PreflightIssue>, HostError> {
        let (mut issues, mut rights) = (Vec::new(), Vec::new());
        let Some(strategy) = requirements.strategy else {
            return self.manage(host, AccountAction::Status("root")).await.map(|_| issues);
        };
        // Rights can only change in a switch between two accounts. After a revocation there is no current password, and
        // one with other rights is better than none.
        let must_compare = strategy.usernames().len() > 1 && requirements.current.is_some();
        let rights_issue = |message: String| {
            if must_compare { PreflightIssue::blocking(message) } else { PreflightIssue::notice(message) }
        };
        for account in strategy.usernames() {
            let (_, facts) = self.check_account(host, account).await?;
            issues.extend(ageing_notice(account, &facts, requirements.lifetime));
            for cause in facts.values("unreadable") {
                issues.push(rights_issue(format!("cannot read the rights of `{account}`: {cause}")));
            }
            if !facts.has("unreadable") {
                rights.push((account, combined_rights(&[&facts])));
            }
        }
        if let [(first, old), (second, new)] = &rights[..] {
            issues.extend(account_differences(first, old, second, new).into_iter().map(rights_issue));
        }
        Ok(issues)
    }

    /// Fails unless a new password of `account` could be set and tested.
    async fn check_account(
        &self,
        host: &SshHost,
        account: &str,
    ) -> Result<(SshConnection<'_>, AccountFacts), HostError> {
        let connection = self.0.connect_as_login_user(host).await?;
        let facts = connection.manage_account(AccountAction::Check(account)).await?;
        SshConnection::open(&self.0.settings, host).await?.password_method(account).await?;
        Ok((connection, facts))
    }

    async fn manage(&self, host: &SshHost, action: AccountAction<'_>) -> Result<AccountFacts, HostError> {
        self.0.connect_as_login_user(host).await?.manage_account(action).await
    }

    async fn manage_everywhere(&self, action: AccountAction<'_>) -> HostResults<AccountFacts> {
        self.0.on_each_host(|host| self.manage(host, action)).await
    }

    async fn remove_password(&self, request: &RetireRequest<'_>) -> Result<HostResults<()>, Fault> {
        check_login(request.login)?;
        request.survivor.map_or(Ok(()), check_login)?;
        Ok(self.0.on_each_host(|host| self.retire_at(host, request)).await)
    }

    /// Disables the old account's password unless the survivor has that account, and sets the survivor's if it is missing.
    async fn retire_at(&self, host: &SshHost, request: &RetireRequest<'_>) -> Result<(), HostError> {
        let account = &request.login.principal;
        if request.survivor.is_none_or(|survivor| survivor.principal != *account) {
            self.manage(host, AccountAction::Disable(account)).await?;
        }
        let Some(survivor) = request.survivor else { return Ok(()) };
        match self.probe_host(host, survivor).await {
            Ok(probe) if probe.is_accepted() => Ok(()),
            Err(error) if error.is_unreachable() => Err(error),
            Ok(_) | Err(_) => self.manage(host, AccountAction::Set(survivor)).await.map(drop),
        }
    }

    async fn probe_host(&self, host: &SshHost, login: &Login) -> Result<Probe, HostError> {
        SshConnection::open(&self.0.settings, host).await?.log_in_with_password(login).await
    }

    async fn verify_host(&self, host: &SshHost, login: &Login) -> Result<Probe, HostError> {
        let account = &login.principal;
        // The wrong password comes first, so that the right one resets the host's count of failures.
        let wrong = Login::new(account, Password::generate(&SecretPolicy::default()));
        if self.probe_host(host, &wrong).await?.is_accepted() {
            return Err(HostError::Rejected(format!(
                "it accepts any password for `{account}`, so a rotation would prove nothing"
            )));
        }
        let mut probe = self.probe_host(host, login).await?;
        if !probe.is_accepted() {
            self.manage(host, AccountAction::Set(login)).await?;
            probe = self.probe_host(host, login).await?;
        }
        if !probe.is_accepted() {
            return Err(HostError::Rejected(format!(
                "`{account}` is refused although its password is set: see the log of sshd, and check its PAM rules"
            )));
        }
        Ok(probe)
    }
}

/// Accepts only what `chpasswd` reads as one whole password.
pub(crate) fn check_password(password: &str) -> Result<(), InvalidValueError> {
    if password.len() > MAX_PASSWORD_BYTES || password.contains(['\n', '\r', '\0']) {
        return Err(InvalidValueError::new(format!(
            "the password of a Unix account is one line of at most {MAX_PASSWORD_BYTES} bytes"
        )));
    }
    Ok(())
}

fn check_login(login: &Login) -> Result<(), Fault> {
    if login.password().is_empty() || split_key_name(&login.principal).is_some() {
        return Err(Fault::permanent(OTHER_SECRET));
    }
    check_password(login.password()).map_err(Fault::permanent)
}

/// Password ageing is only a notice, because a rotation resets the password's age.
fn ageing_notice(account: &str, facts: &AccountFacts, lifetime: Option<Span>) -> Option<PreflightIssue> {
    if facts.has("expired") {
        return Some(PreflightIssue::notice(format!(
            "the password of `{account}` has expired, so the account gets no session until it is rotated"
        )));
    }
    let days: u32 = facts.values("max_days").first()?.parse().ok()?;
    (Span::days(days.into()) < lifetime?).then(|| {
        let message =
            format!("passwords of `{account}` expire after {days} days, before the schedule replaces them");
        PreflightIssue::notice(message).with_fix(format!("chage -M -1 {account}"))
    })
}
