//! Checks that a rotation can edit the file on every host, and would neither widen access nor lock Revolve out.

use provider_sdk::{Fault, PreflightIssue, Requirements};
use types::strategy::Strategy;

use crate::{
    authorized_keys::find_entries,
    connection::HostError,
    key::SshKey,
    key_file::KeyFile,
    provider::SshProvider,
    settings::{OTHER_SECRET, SshHost},
};

impl SshProvider {
    /// Returns the issues, and separately the hosts that could not be checked.
    pub(crate) async fn find_issues(
        &self,
        requirements: Requirements<'_>,
    ) -> Result<(Vec<PreflightIssue>, Vec<(String, HostError)>), Fault> {
        if !matches!(requirements.strategy, None | Some(Strategy::Overlapping { .. })) {
            return Ok((vec![PreflightIssue::refused(OTHER_SECRET)], Vec::new()));
        }
        let account = requirements.strategy.map(|strategy| strategy.next_username(None));
        let current = requirements.current.map(SshKey::of_login).transpose()?;
        let current = current.as_ref();
        let (mut issues, mut failed) = (Vec::new(), Vec::new());
        let login_user = self.settings.login_user.as_str();
        if requirements.is_own_login && account != Some(login_user) {
            issues.push(PreflightIssue::refused(format!(
                "with `accessFor`, the user must be `{login_user}`, the target's `login_user`"
            )));
        }
        if requirements.is_own_login && self.settings.key_options.to_lowercase().contains("command=") {
            issues.push(PreflightIssue::refused(
                "the `command` in `key_options` would be put on Revolve's own next key, which needs a shell: rotate that key at a target without it",
            ));
        }
        if !requirements.is_own_login
            && account.zip(current).is_some_and(|(account, key)| self.is_own_key(account, key))
        {
            issues.push(PreflightIssue::refused(
                "this key is also the target's `access.private_key`, so rotating it would lock Revolve out: give the target a key of its own",
            ));
        }
        // A check has a candidate only if the current key was adopted.
        let is_adopted = requirements.candidate.is_some() && requirements.verified_age.is_none();
        let results = self.on_each_host(|host| self.check_host(host, account, current, is_adopted)).await;
        for (host, result) in results {
            match result {
                Ok(issue) => issues.extend(issue),
                Err(error) => failed.push((host, error)),
            }
        }
        Ok((issues, failed))
    }

    async fn check_host(
        &self,
        host: &SshHost,
        account: Option<&str>,
        current: Option<&SshKey>,
        is_adopted: bool,
    ) -> Result<Option<PreflightIssue>, HostError> {
        let Some(account) = account else { return self.connect_as_login_user(host).await.map(|_| None) };
        let file = KeyFile::open(self, host, account).await?;
        let Some(current) = current else { return Ok(None) };
        // The options of a key that Revolve wrote are known, even if it is still in the target's former file.
        let is_unlisted = is_adopted && find_entries(&file.content, &current.public).next().is_none();
        if is_unlisted && self.probe_host(host, account, current).await?.is_accepted() {
            return Ok(Some(PreflightIssue::refused(format!(
                "{}: the key works but is not listed in `{}`, so Revolve can neither see its options nor \
                 remove it: move its line there, or set the target's `authorized_keys_file`",
                host.endpoint, self.settings.authorized_keys_file
            ))));
        }
        // A new key cannot copy its options from the old key's line, because a revocation removes that line first.
        let restricted = find_entries(&file.content, &current.public)
            .find(|entry| entry.has_undeclared_options(&self.settings.key_options));
        Ok(restricted.map(|entry| {
            PreflightIssue::refused(format!(
                "{}: the next key would lose the options of the current one: set the target's `key_options` to `{}`, or edit the line",
                host.endpoint,
                String::from_utf8_lossy(entry.options).replace(char::is_control, " ")
            ))
        }))
    }
}
