//! A local account on one host.

use std::collections::BTreeSet;

use provider_sdk::{KeyRights, Login, rights::describe};

use crate::connection::{HostError, SshConnection};

const SCRIPT: &str = include_str!("account.sh");
/// The facts that decide what an account may do.
const RIGHTS: [&str; 5] = ["groups", "shell", "sshd", "sudo", "superuser"];

/// The output of the script: lines that each have a name and a value.
pub(crate) struct AccountFacts(String);

impl AccountFacts {
    pub(crate) fn values(&self, name: &str) -> Vec<&str> {
        self.0.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).collect()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        !self.values(name).is_empty()
    }
}

/// The rights that an account has on any of these hosts.
pub(crate) fn combined_rights(hosts: &[&AccountFacts]) -> KeyRights {
    describe(RIGHTS.map(|name| {
        let values: BTreeSet<&str> = hosts.iter().flat_map(|facts| facts.values(name)).collect();
        (name, Vec::from_iter(values).into())
    }))
}

#[derive(Clone, Copy)]
pub(crate) enum AccountAction<'a> {
    /// Reports `enabled` if the account has a password.
    Status(&'a str),
    /// Reports the [`RIGHTS`], and `unreadable` for each command that failed to list some of them.
    Describe(&'a str),
    /// Also reports `max_days` and `expired`, and fails if a new password could not log in.
    Check(&'a str),
    Set(&'a Login),
    Disable(&'a str),
}

impl SshConnection<'_> {
    pub(crate) async fn manage_account(&self, action: AccountAction<'_>) -> Result<AccountFacts, HostError> {
        let (action, account, password) = match action {
            AccountAction::Status(account) => ("status", account, ""),
            AccountAction::Describe(account) => ("describe", account, ""),
            AccountAction::Check(account) => ("check", account, ""),
            AccountAction::Set(login) => ("set", login.principal.as_str(), login.password()),
            AccountAction::Disable(account) => ("disable", account, ""),
        };
        let input = format!("{action}\n{account}\n{password}\n");
        let purpose = format!("manage the password of `{account}`");
        let output = self.run_script(SCRIPT, "root", input.as_bytes(), &purpose).await?;
        Ok(AccountFacts(String::from_utf8_lossy(&output).into_owned()))
    }
}
