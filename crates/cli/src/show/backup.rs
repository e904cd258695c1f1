//! Renders backups and restore results.

use std::path::Path;

use api::document::{Backup, Hex, RestoreSummary, Timestamp};
use model::{name::CredentialName, time::Time};
use server::{backup::BackupInfo, restore::RestoreReport};

use crate::output::Output;
use crate::output::TextView;
use crate::output::time_format;

pub fn describe_backup(file: &Path, info: &BackupInfo, opened: bool) -> Backup {
    Backup {
        file: file.display().to_string(),
        cluster: info.cluster.clone(),
        created_at: Timestamp(info.created_at.0),
        applied: info.applied,
        revision: info.revision,
        ledger_entry: info.ledger.sequence,
        ledger_hash: Hex(info.ledger.hash.to_vec()),
        data_key: info.data_key,
        root_key: None,
        digest: Hex(info.digest.to_vec()),
        records: info.records,
        opened,
    }
}

pub fn describe_restore(report: &RestoreReport, data: &Path) -> RestoreSummary {
    let versions = |list: &[(CredentialName, u32)]| {
        list.iter().map(|(name, version)| format!("{name}@{version}")).collect()
    };
    RestoreSummary {
        data: data.display().to_string(),
        backup_at: Timestamp(report.backup_info.created_at.0),
        ledger: report.ledger.as_ref().map(|path| path.display().to_string()),
        entries: report.summary.entries,
        told_by_consumers: report.summary.from_consumers,
        revision: report.revision,
        loss_accepted: report.loss_accepted,
        lost_secrets: versions(&report.summary.lost),
        to_retire: versions(&report.summary.to_retire),
        unproven: versions(&report.summary.unproven),
        temporary_users: report.summary.temporary_users.clone(),
    }
}

impl TextView for Backup {
    fn render_text(&self, _output: &Output) -> String {
        let root_key = self.root_key.as_ref().map(|id| format!("root key  {id}\n")).unwrap_or_default();
        let checked =
            if self.opened { "opened, whole and as its header says" } else { "checksum right; not opened" };
        format!(
            "backup    {}\ncluster   {}\ncreated   {}\napplied   {}\nrevision  {}\nledger    entry {} {}\ndata key  {}\n{root_key}records   {}\nchecked   {checked}\n",
            self.file,
            self.cluster,
            time_format::format_utc(Time(self.created_at.0)),
            self.applied,
            self.revision,
            self.ledger_entry,
            self.ledger_hash,
            self.data_key.map_or_else(|| "none".to_owned(), |id| id.to_string()),
            self.records,
        )
    }
}

impl TextView for RestoreSummary {
    fn render_text(&self, _output: &Output) -> String {
        let ledger = self.ledger.as_deref().unwrap_or("NONE: what was stated since the backup may be lost");
        let mut text = format!(
            "data      {}\nbackup of {}\nledger    {ledger}\nentries   {} carried out\nrevision  {}\n",
            self.data,
            time_format::format_utc(Time(self.backup_at.0)),
            self.entries,
            self.revision,
        );
        if self.told_by_consumers > 0 {
            text.push_str(&format!(
                "consumers {} events behind the ledger's end carried out; they know nothing of tokens and of what was removed\n",
                self.told_by_consumers
            ));
        }
        let lists = [
            ("secret not in the backup, to be rotated", &self.lost_secrets),
            ("retired again once confirmed", &self.to_retire),
            ("ended, never proven dead, and not in the backup", &self.unproven),
            ("temporary users that end by themselves", &self.temporary_users),
        ];
        for (heading, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
            let shown = list.iter().take(20).cloned().collect::<Vec<_>>().join(", ");
            let more = if list.len() > 20 { ", …" } else { "" };
            text.push_str(&format!("\n{heading} ({}): {shown}{more}\n", list.len()));
        }
        text
    }
}
