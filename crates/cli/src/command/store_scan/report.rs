//! The result of a scan, with one row for each login of each selected secret.

use std::collections::BTreeMap;

use api::v1;
use document::Timestamp;
use model::time::Time;
use serde::Serialize;

use super::{
    inventory::{LoginGroup, StoreInventory},
    selection::format_address,
};
use crate::{
    app::App,
    output::{TableCell, TableRow, escape_line, time_format::format_relative},
};

/// How many paths a row or a message lists.
const MAX_LISTED_PATHS: usize = 10;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ScanRow {
    secret: String,
    keys: Vec<String>,
    changed: Timestamp,
    username: Option<String>,
    host: Option<String>,
    target: Option<String>,
    copy_count: usize,
    copies: Vec<String>,
    works: Option<bool>,
    status: &'static str,
    strategy: Option<String>,
    credential: Option<String>,
    problems: Vec<String>,
    notes: Vec<String>,
}

pub fn rows(inventory: &StoreInventory) -> Vec<ScanRow> {
    let (no_login, no_account) = (v1::FoundLogin::default(), LoginGroup::default());
    let optional = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let rows = inventory.selected.iter().map(|(&(index, position), account)| {
        let secret = &inventory.secrets[index];
        let login = secret.logins.get(position).unwrap_or(&no_login);
        let account = account.map(|index| &inventory.accounts[index]);
        let (status, problems) = account.map_or_else(|| unmatched_status(secret, login), account_status);
        let LoginGroup { check, adopted_as, .. } = account.unwrap_or(&no_account);
        let holders = inventory.holders.get(&login.value_id).map_or(&[][..], Vec::as_slice);
        let copies = holders.iter().filter(|other| **other != index).take(MAX_LISTED_PATHS);
        ScanRow {
            secret: secret.path.clone(),
            keys: login.keys.clone(),
            changed: Timestamp(secret.changed_at_ms),
            username: optional(&login.username),
            host: optional(&format_address(login)),
            target: optional(&login.target),
            copy_count: holders.len().saturating_sub(1),
            copies: copies.map(|other| inventory.secrets[*other].path.clone()).collect(),
            works: check.works,
            status,
            strategy: check.plan.as_ref().map(|plan| plan.strategy.clone()),
            credential: adopted_as
                .clone()
                .or_else(|| optional(&check.managed_by))
                .or_else(|| optional(&secret.credential)),
            problems,
            notes: check.notes.clone(),
        }
    });
    rows.collect()
}

pub fn print_summary(app: &App, inventory: &StoreInventory, rows: &[ScanRow]) {
    let mut counts = BTreeMap::<_, usize>::new();
    rows.iter().for_each(|row| *counts.entry(row.status).or_default() += 1);
    let counts: Vec<_> = counts.iter().map(|(status, count)| format!("{count} {status}")).collect();
    let counts = if counts.is_empty() { String::new() } else { format!(": {}", counts.join(", ")) };
    app.output.print_note(&format!("Scanned {} secrets{counts}.", inventory.secrets.len()));
    if inventory.secrets.is_empty() {
        app.output.print_note(
            "If you expected some, check `--prefix`. A path in Vault does not include the mount.",
        );
    }
    let mut ready_counts = BTreeMap::<_, usize>::new();
    let ready = inventory.accounts.iter().filter(|group| group.plan().is_some());
    ready.flat_map(|group| &group.login.paths).for_each(|path| *ready_counts.entry(path).or_default() += 1);
    ready_counts.retain(|_, count| *count > 1);
    if !ready_counts.is_empty() {
        app.output.print_note(&format!(
            "warning: only one login per secret can be adopted: split {}, or choose with `--secret PATH#KEY`",
            format_paths(&Vec::from_iter(ready_counts.into_keys().cloned()))
        ));
    }
}

/// Returns whether every secret was read.
pub fn warn_of_unread_secrets(app: &App, inventory: &StoreInventory) -> bool {
    let unread = inventory.secrets.iter().filter(|secret| !secret.read_error.is_empty());
    let paths: Vec<_> = unread.map(|secret| secret.path.clone()).collect();
    if !paths.is_empty() {
        app.output.print_note(&format!(
            "warning: copies may have been missed in what could not be read: {}",
            format_paths(&paths)
        ));
    }
    paths.is_empty()
}

pub fn format_paths(paths: &[String]) -> String {
    let listed = paths.iter().take(MAX_LISTED_PATHS).map(|path| format!("`{}`", escape_line(path)));
    let more =
        (paths.len() > MAX_LISTED_PATHS).then(|| format!("and {} more", paths.len() - MAX_LISTED_PATHS));
    listed.chain(more).collect::<Vec<_>>().join(", ")
}

fn account_status(account: &LoginGroup) -> (&'static str, Vec<String>) {
    let problems = [account.check.problems.as_slice(), &account.problems].concat();
    let status = if account.adopted_as.is_some() {
        "adopted"
    } else if !problems.is_empty() {
        "blocked"
    } else if !account.check.managed_by.is_empty() {
        "managed"
    } else if account.plan().is_some() {
        "ready"
    } else {
        "untested"
    };
    (status, problems)
}

fn unmatched_status(secret: &v1::ScannedSecret, login: &v1::FoundLogin) -> (&'static str, Vec<String>) {
    let problem = if !secret.read_error.is_empty() {
        return ("unreadable", vec![secret.read_error.clone()]);
    } else if !secret.credential.is_empty()
        && (secret.logins.len() == 1 || login.keys.iter().any(|key| key == "password"))
    {
        return ("managed", Vec::new());
    } else if login.keys.is_empty() {
        "no password or key was recognized".to_owned()
    } else if login.username.is_empty() {
        format!("{} has no user: if it is a login, add `--account` and `--target`", format_paths(&login.keys))
    } else if login.host.is_empty() {
        "it names no host: add `--target`".to_owned()
    } else {
        format!("no single target is at `{}`: declare one, or add `--map-host`", format_address(login))
    };
    ("unmatched", vec![problem])
}

impl ScanRow {
    /// Whether the row is a login that Revolve does not rotate. A value without a user does not count.
    pub fn is_unmanaged_login(&self) -> bool {
        self.username.is_some() && !["adopted", "managed", "ready"].contains(&self.status)
    }
}

impl TableRow for ScanRow {
    const HEADERS: &'static [&'static str] =
        &["secret", "changed", "user", "target", "copies", "login", "status", "detail"];
    const WIDE_HEADERS: &'static [&'static str] = &["keys", "copied in", "notes"];

    fn name(&self) -> String {
        self.secret.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let changed = (self.changed.0 > 0).then(|| format_relative(Time(self.changed.0), now));
        let (copies, problems) = (self.copy_count.to_string(), self.problems.join("; "));
        let detail = Some(&problems)
            .filter(|text| !text.is_empty())
            .or(self.credential.as_ref())
            .or(self.strategy.as_ref());
        let cells = [
            Some(self.secret.as_str()),
            changed.as_deref(),
            self.username.as_deref(),
            self.target.as_deref(),
            Some(&copies),
            self.works.map(|works| if works { "works" } else { "refused" }),
            Some(self.status),
            detail.map(String::as_str),
        ];
        cells.map(|text| text.unwrap_or("-").into()).into()
    }

    fn wide_cells(&self, _: Time) -> Vec<TableCell> {
        [&self.keys, &self.copies, &self.notes].map(|list| list.join(", ").into()).into()
    }
}
