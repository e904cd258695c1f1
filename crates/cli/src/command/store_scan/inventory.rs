//! Collects the pages of a scan, groups the copies of each login, and has the cluster check each group once.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
};

use api::v1::{self, resource::Kind as Message};
use document::{FromRequest, kind::Kind};
use model::{command::PutTarget, resource::target::ServerKey};
use revolve_client::Client;

use super::{
    BATCH_SIZE, ProgressReporter, ScanRequest, next_message,
    report::format_paths,
    resume_file::{ResumeEntry, ResumeFile},
    scan_error,
    selection::format_address,
};
use crate::{app::App, exit::CommandError, query};

/// The index of a secret in `StoreInventory::secrets`, and the index of a login in that secret.
type LoginPosition = (usize, usize);

#[derive(Default)]
pub struct StoreInventory {
    pub secrets: Vec<v1::ScannedSecret>,
    pub accounts: Vec<LoginGroup>,
    /// The selected logins and their copies, each with its index in `accounts` if it belongs to one.
    pub(super) selected: BTreeMap<LoginPosition, Option<usize>>,
    /// For the value id of each password, the indexes of the secrets that contain it.
    pub(super) holders: HashMap<u64, Vec<usize>>,
    resume_file: ResumeFile,
    earlier_checks: HashMap<v1::StoredLogin, v1::CheckStoredLoginsResponse>,
}

/// One password of one user at one server.
#[derive(Default)]
pub struct LoginGroup {
    pub login: v1::StoredLogin,
    pub check: v1::CheckStoredLoginsResponse,
    /// What prevents its adoption, apart from the problems in `check`.
    pub problems: Vec<String>,
    /// Secrets that hold the password, and that a rotation would not write.
    pub left_copies: Vec<String>,
    pub adopted_as: Option<String>,
    /// How many newer passwords the store has for the same user.
    rank: usize,
}

impl LoginGroup {
    /// The credential to declare, if nothing prevents that.
    pub fn plan(&self) -> Option<&v1::Credential> {
        let has_problems = !self.problems.is_empty() || !self.check.problems.is_empty();
        if has_problems { None } else { self.check.plan.as_ref() }
    }
}

impl StoreInventory {
    pub async fn read(app: &App, client: &Client, request: &ScanRequest<'_>) -> Result<Self, CommandError> {
        let servers = fetch_servers(client, request).await?;
        let mut inventory = Self::default();
        if let Some(cursor) = inventory.resume(app, client, request).await? {
            let (store, prefix) =
                (request.store.to_owned(), request.options.prefix.clone().unwrap_or_default());
            let mut pages = client
                .scan_store(v1::ScanStoreRequest { store, prefix, cursor })
                .await
                .map_err(scan_error)?;
            let (mut progress, mut is_last) = (ProgressReporter::new(app), false);
            while !is_last {
                let page = next_message(&mut pages).await?;
                inventory
                    .resume_file
                    .append(&ResumeEntry { page: Some(page.clone()), ..Default::default() })?;
                is_last = page.next_cursor.is_empty();
                inventory.secrets.extend(page.secrets);
                progress.show(match page.read_count {
                    0 => format!("Searched {} secrets for copies", inventory.secrets.len()),
                    count => format!("Read {count} secrets"),
                });
            }
        }
        inventory.secrets.sort_by(|one, other| one.path.cmp(&other.path));
        inventory.secrets.dedup_by(|one, other| one.path == other.path);
        inventory.secrets.iter_mut().for_each(|secret| request.complete_logins(secret));
        request.check_patterns(&inventory.secrets)?;
        inventory.select_and_index(request);
        inventory.group_copies(&servers, request.options.leave_copies);
        Ok(inventory)
    }

    /// Tests each user's passwords one at a time, newest first, so that old ones do not use up the limit on failed logins.
    pub async fn check_logins(
        &mut self,
        app: &App,
        client: &Client,
        request: &ScanRequest<'_>,
    ) -> Result<(), CommandError> {
        let (total, mut pending) = (self.accounts.len(), Vec::new());
        for account in &mut self.accounts {
            match self.earlier_checks.remove(&account.login) {
                Some(check) => account.check = check,
                None => pending.push(account),
            }
        }
        pending.sort_by_key(|account| account.rank);
        let (mut progress, mut done) = (ProgressReporter::new(app), total - pending.len());
        for batch in pending
            .chunk_by_mut(|one, other| one.rank == other.rank)
            .flat_map(|round| round.chunks_mut(BATCH_SIZE))
        {
            let message = v1::CheckStoredLoginsRequest {
                store: request.store.to_owned(),
                logins: batch.iter().map(|account| account.login.clone()).collect(),
                max_failed_logins: request.options.max_failed_logins,
                strategy: request.options.strategy.clone().unwrap_or_default(),
                reuse_second_users: request.options.reuse_second_users,
            };
            let mut checks = client.check_stored_logins(message).await?;
            for account in batch {
                account.check = next_message(&mut checks).await?;
                // Save only successful checks, because a problem may be fixed before the next run.
                if account.plan().is_some() {
                    let (login, check) = (Some(account.login.clone()), Some(account.check.clone()));
                    self.resume_file.append(&ResumeEntry { login, check, ..Default::default() })?;
                }
                done += 1;
                progress.show(format!("Checked {done} of {total} logins"));
            }
        }
        Ok(())
    }

    /// Removes the resume file, so that the next run reads the store again.
    pub fn finish(self) -> Result<(), CommandError> {
        self.resume_file.remove()
    }

    /// Loads the resume file. Returns the cursor at which the scan continues, or `None` if the file has all pages.
    async fn resume(
        &mut self,
        app: &App,
        client: &Client,
        request: &ScanRequest<'_>,
    ) -> Result<Option<String>, CommandError> {
        let (options, mut cursor) = (request.options, Some(String::new()));
        let Some(path) = &options.resume else { return Ok(cursor) };
        let scope =
            serde_json::json!([request.store, options.prefix, options.strategy, options.reuse_second_users]);
        let (resume_file, entries) = ResumeFile::open(path, &scope.to_string(), app.output.now())?;
        self.resume_file = resume_file;
        for ResumeEntry { page, login, check, .. } in entries {
            self.earlier_checks.extend(login.zip(check));
            if let Some(page) = page {
                cursor = Some(page.next_cursor).filter(|cursor| !cursor.is_empty());
                self.secrets.extend(page.secrets);
            }
        }
        if self.secrets.is_empty() {
            return Ok(cursor);
        }
        app.output.print_note(&format!(
            "Resuming after {} secrets and {} logins.",
            self.secrets.len(),
            self.earlier_checks.len()
        ));
        // The earlier run may have adopted some of the checked logins, which makes their saved checks outdated.
        let mut managed = BTreeSet::new();
        for resource in query::fetch_all_resources(client, Kind::Credential).await? {
            if let Some(Message::Credential(credential)) = resource.kind {
                let placements =
                    credential.stores.into_iter().filter(|placement| placement.store == request.store);
                managed.extend(placements.map(|placement| placement.path));
            }
        }
        self.earlier_checks.retain(|login, _| !login.paths.iter().any(|path| managed.contains(path)));
        Ok(cursor)
    }

    fn select_and_index(&mut self, request: &ScanRequest<'_>) {
        let logins = self.secrets.iter().flat_map(|secret| &secret.logins);
        self.holders = logins.map(|login| (login.value_id, Vec::new())).collect();
        for (index, secret) in self.secrets.iter().enumerate() {
            let ids = secret.value_ids.iter().chain(secret.logins.iter().map(|login| &login.value_id));
            for id in ids.collect::<BTreeSet<_>>() {
                self.holders.entry(*id).and_modify(|holders| holders.push(index));
            }
            // A secret without a login also gets a row.
            for position in 0..secret.logins.len().max(1) {
                if request.selects(&secret.path, secret.logins.get(position).map_or(&[], |login| &login.keys))
                {
                    self.selected.insert((index, position), None);
                }
            }
        }
    }

    /// Fills `accounts` with one group for each selected password of each user at each server.
    fn group_copies(&mut self, servers: &BTreeMap<String, ServerKey>, leaves_copies: bool) {
        let mut users = BTreeMap::<_, BTreeMap<u64, Vec<LoginPosition>>>::new();
        for (index, secret) in self.secrets.iter().enumerate() {
            for (position, login) in secret.logins.iter().enumerate() {
                if let Some(server) = servers.get(&login.target)
                    && !login.username.is_empty()
                    && (!leaves_copies || self.selected.contains_key(&(index, position)))
                {
                    let passwords = users.entry((server, login.username.clone())).or_default();
                    passwords.entry(login.value_id).or_default().push((index, position));
                }
            }
        }
        for passwords in users.into_values() {
            let mut groups: Vec<_> = passwords.into_values().collect();
            groups.retain(|members| members.iter().any(|member| self.selected.contains_key(member)));
            groups.sort_by_key(|members| {
                Reverse(members.iter().map(|(index, _)| self.secrets[*index].changed_at_ms).max())
            });
            for (rank, members) in groups.into_iter().enumerate() {
                let account = LoginGroup { rank, ..self.build_account(&members, leaves_copies) };
                self.selected.extend(members.into_iter().map(|member| (member, Some(self.accounts.len()))));
                self.accounts.push(account);
            }
        }
    }

    fn build_account(&self, members: &[LoginPosition], leaves_copies: bool) -> LoginGroup {
        let v1::FoundLogin { value_id, username, target, .. } =
            self.secrets[members[0].0].logins[members[0].1].clone();
        let indexes: BTreeSet<usize> = members.iter().map(|(index, _)| *index).collect();
        let secrets = || indexes.iter().map(|index| &self.secrets[*index]);
        let conflicts = secrets().filter(|secret| !secret.write_conflict.is_empty());
        let mut problems: Vec<_> =
            conflicts.map(|secret| format!("secret `{}`: {}", secret.path, secret.write_conflict)).collect();
        // A rotation does not affect another user that happens to have the same password.
        let is_other_user = |secret: &v1::ScannedSecret| {
            let mut logins = secret.logins.iter().filter(|login| login.value_id == value_id).peekable();
            logins.peek().is_some()
                && logins.all(|login| !login.username.is_empty() && login.username != username)
        };
        let others = self.holders[&value_id]
            .iter()
            .filter(|index| !indexes.contains(index))
            .map(|index| &self.secrets[*index]);
        let left_copies: Vec<_> =
            others.filter(|secret| !is_other_user(secret)).map(|secret| secret.path.clone()).collect();
        if !left_copies.is_empty() && !leaves_copies {
            problems.push(format!(
                "a rotation would not update the password in {}: see `revolve help store-scan`, or add `--leave-copies`",
                format_paths(&left_copies)
            ));
        }
        // The credential is named after the first path, which should be one that the user selected.
        let mut ordered = Vec::from_iter(&indexes);
        ordered.sort_by_key(|index| {
            !members.iter().any(|member| member.0 == **index && self.selected.contains_key(member))
        });
        let login = v1::StoredLogin {
            paths: ordered.into_iter().map(|index| self.secrets[*index].path.clone()).collect(),
            addresses: members
                .iter()
                .map(|(index, position)| format_address(&self.secrets[*index].logins[*position]))
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect(),
            value_id,
            username,
            target,
        };
        LoginGroup { login, problems, left_copies, ..LoginGroup::default() }
    }
}

/// Returns the server of each target, and fails if the user named a target that does not exist.
async fn fetch_servers(
    client: &Client,
    request: &ScanRequest<'_>,
) -> Result<BTreeMap<String, ServerKey>, CommandError> {
    let mut servers = BTreeMap::new();
    for resource in query::fetch_all_resources(client, Kind::Target).await? {
        if let Some(Message::Target(message)) = resource.kind {
            let target = PutTarget::from_request(message).map_err(anyhow::Error::from)?;
            let (provider, host, port) = target.server_key();
            let host = if target.params.contains_key("host") { host } else { target.name.to_string() };
            servers.insert(target.name.to_string(), (provider, host, port));
        }
    }
    let mut named =
        request.options.host_mappings.iter().map(|(_, target)| target.as_str()).chain(request.target);
    match named.find(|name| !servers.contains_key(*name)) {
        Some(name) => {
            Err(CommandError::refused(format!("there is no target `{name}`"), "see `revolve target list`"))
        }
        None => Ok(servers),
    }
}
