//! Locks users and terminates their sessions, one at a time or in bulk.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::Duration,
};

use async_trait::async_trait;
use futures::future::join_all;
use provider_sdk::{AccountControl, Fault, Login};
use tokio::time::timeout;

use crate::{MySqlProvider, accounts, accounts::MySqlAccount, activity, members, quoting::quote_account};

/// How many users one statement locks.
const USERS_PER_STATEMENT: usize = 100;
/// A statement that takes longer is probably waiting for a lock.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

#[async_trait]
impl AccountControl for MySqlProvider {
    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        let closed =
            provider_sdk::provider::close_user(self, stand_in, stand_in.principal == self.admin.principal)
                .await?;
        self.user_manager().await?.check_no_other_account(&stand_in.principal).await.map(|()| closed)
    }

    async fn retire_many(&self, logins: &[Login]) -> Result<BTreeMap<String, String>, Fault> {
        let mut users = self.user_manager().await?;
        let names: Vec<&str> = logins.iter().map(|login| login.principal.as_str()).collect();
        let accounts =
            accounts::read_accounts_of(&mut users.session, users.server_info.dialect, &names).await?;
        let to_lock = self.select_accounts(logins, accounts);
        let mut groups: Vec<_> = to_lock.chunks(USERS_PER_STATEMENT).collect();
        let mut notes = BTreeMap::new();
        while let Some(group) = groups.pop() {
            let accounts: Vec<_> = group
                .iter()
                .flat_map(|(login, accounts)| accounts.iter().map(move |it| (*login, it)))
                .collect();
            match self.close_sessions_on_stall(&names, users.lock_accounts(&accounts)).await {
                Ok(()) => {
                    notes.extend(group.iter().map(|(login, accounts)| describe_locked(login, accounts)))
                }
                // The server or the connection has failed, so the remaining users are left out.
                Err(fault) if fault.class.is_transient() => break,
                // Split the group to isolate the user that fails, and retry the halves after all other groups.
                Err(_) if group.len() > 1 => drop(groups.splice(..0, group.chunks(group.len().div_ceil(2)))),
                Err(fault) => tracing::debug!(%fault, "failed to lock a user"),
            }
        }
        Ok(notes)
    }

    async fn sever_many(&self, users: &BTreeSet<String>) -> Result<BTreeMap<String, u64>, Fault> {
        let names: Vec<&str> =
            users.iter().filter(|name| **name != self.admin.principal).map(String::as_str).collect();
        let (writer, mut session) = self.connect_to_writer().await?;
        let dialect = accounts::read_server_info(&mut session).await?.dialect;
        let discovered = members::discover(&mut session, dialect, self).await?.endpoints;
        let others = self.connector.servers().iter().chain(&discovered).filter(|server| *server != writer);
        let at_others = join_all(others.map(async |server| {
            let mut session = self.connector.open_admin_session(server, &self.admin).await?;
            activity::terminate_sessions(&mut session, &names).await
        }));
        let (at_writer, at_others) =
            tokio::join!(activity::terminate_sessions(&mut session, &names), at_others);
        let mut counts: BTreeMap<String, u64> = names.iter().map(|name| ((*name).to_owned(), 0)).collect();
        for result in at_others.into_iter().chain([at_writer]) {
            // A server that is down must not fail the step. After this error, each user is severed separately.
            let closed = result.map_err(Fault::into_retryable)?;
            closed.into_iter().for_each(|name| *counts.entry(name).or_default() += 1);
        }
        Ok(counts)
    }
}

impl MySqlProvider {
    /// Runs `change`. If it stalls, closes the users' sessions, which may hold a lock such as a dump's global read lock.
    async fn close_sessions_on_stall(
        &self,
        names: &[&str],
        change: impl Future<Output = Result<(), Fault>>,
    ) -> Result<(), Fault> {
        let mut change = pin!(change);
        if let Ok(result) = timeout(STALL_TIMEOUT, &mut change).await {
            return result;
        }
        let users = names.iter().map(|name| (*name).to_owned()).collect();
        // The statement stays queued, so that it runs before a client can reconnect and take the lock again.
        let (result, closed) = tokio::join!(change, self.sever_many(&users));
        if let Err(fault) = closed {
            tracing::info!(%fault, "failed to close the sessions that may block a change");
        }
        result
    }

    /// Pairs one login of each user with the accounts to lock: the declared one, and the others that accept one of its
    /// passwords. A user without the declared account is left out, because it may have been renamed.
    fn select_accounts<'a>(
        &self,
        logins: &'a [Login],
        mut accounts: BTreeMap<String, Vec<MySqlAccount>>,
    ) -> Vec<(&'a Login, Vec<MySqlAccount>)> {
        accounts.remove(&self.admin.principal);
        let select = |login: &'a Login| {
            let (declared, mut others) =
                accounts::split_declared(accounts.remove(&login.principal)?, self.user_host());
            others.retain(|other| {
                let mut of_user = logins.iter().filter(|it| it.principal == login.principal);
                !other.is_locked && of_user.any(|it| other.accepts(it.password()) == Some(true))
            });
            others.insert(0, declared?);
            Some((login, others))
        };
        logins.iter().filter_map(select).collect()
    }
}

fn describe_locked(login: &Login, accounts: &[MySqlAccount]) -> (String, String) {
    let notes = accounts.iter().map(|it| format!("{} is locked", quote_account(&login.principal, &it.host)));
    (login.principal.clone(), Vec::from_iter(notes).join("; "))
}
