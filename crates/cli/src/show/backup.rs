//! Renders backups and restore results.

use std::path::Path;

use document::{Backup, ContinuousBackup, Hex, RestoreDrill, RestoreSummary, Timestamp};
use model::{
    name::CredentialName,
    time::{Span, Time},
};
use server::{backup::BackupInfo, restore::RestoreReport};

use crate::output::{Output, TextView, escape_line, time_format};

/// The leader reads the archive's files back only every few hours. The status points that out after this
/// long.
const RECENT_VERIFICATION: Span = Span::minutes(30);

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
        node: report.node.0,
        unused_sources: report.unused_sources.clone(),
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
        archive: report.archive.clone(),
        surviving_node: report.survivor.as_ref().map(|path| path.display().to_string()),
        complete_until: Timestamp(report.complete_until.unwrap_or_default().0),
        may_be_missing: describe_possible_losses(report),
        lost_declarations: report.summary.declarations.iter().cloned().collect(),
        lost_incidents: report.summary.leaks.iter().cloned().collect(),
        undone: report.undo.iter().flat_map(|undo| undo.undone.clone()).collect(),
        not_undone: (report.undo.iter().flat_map(|undo| &undo.kept))
            .map(|(resource, reason)| format!("{resource}: {reason}"))
            .collect(),
    }
}

/// Describes the changes that the restored state may be missing. The result is never empty, because the
/// original cluster may have committed changes that none of the restore's sources contains.
fn describe_possible_losses(report: &RestoreReport) -> Vec<String> {
    let mut missing = match (report.complete_until, report.summary.last_entry_at) {
        (None, _) => vec![
            "Any change since a clock was wrong, including revocations. The backup has timestamps that are \
             ahead of this host's clock, so they do not tell when it ends."
                .to_owned(),
        ],
        (Some(until), Some(at)) if at > until => vec![
            format!(
                "New values, tokens, declarations, leak incidents, findings and audit records since {}.",
                time_format::format_utc(until)
            ),
            format!(
                "Any change since {}, where the ledger ends, including revocations.",
                time_format::format_utc(at)
            ),
        ],
        (Some(until), _) => {
            vec![format!("Any change since {}, including revocations.", time_format::format_utc(until))]
        }
    };
    if !report.unchecked_pipelines.is_empty() {
        let names = report.unchecked_pipelines.join(", ");
        missing.push(format!(
            "The withdrawal of access. These identities can manage the cluster, as in the backup: {names}."
        ));
    }
    missing
}

pub fn describe_progress(backup: &ContinuousBackup, output: &Output) -> String {
    let relative = |at: Timestamp| time_format::format_with_relative(at.0, output.now());
    let position = match (backup.complete_until.0, backup.records_behind) {
        (0, _) => "no full backup yet".to_owned(),
        (_, 0) => "up to date".to_owned(),
        (_, behind) => {
            format!("{behind} audit records behind, complete until {}", relative(backup.complete_until))
        }
    };
    match backup.verified.0 {
        0 => format!("{position}; not verified yet"),
        at if output.now().since(Time(at)) < RECENT_VERIFICATION => {
            format!("{position}; verified {}", relative(backup.verified))
        }
        _ => format!("{position}; verified {}, so later damage may be undetected", relative(backup.verified)),
    }
}

impl TextView for RestoreDrill {
    fn render_text(&self, output: &Output) -> String {
        format!(
            "archive   {}\nreplayed  from the full backup of {} until {}\nresult    the same state as the cluster had then, \
             with {} credentials\nbackup    {}\n",
            self.archive,
            time_format::format_utc(Time(self.backup_at.0)),
            time_format::format_utc(Time(self.backup.complete_until.0)),
            self.credentials,
            describe_progress(&self.backup, output),
        )
    }
}

impl TextView for Backup {
    fn render_text(&self, _output: &Output) -> String {
        let root_key = self.root_key.as_ref().map(|id| format!("root key  {id}\n")).unwrap_or_default();
        let checked = if self.opened {
            "opened; complete, and matches its header"
        } else {
            "checksum valid; not opened"
        };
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
        let mut text = format!(
            "data      {}\nbackup of {}\n",
            self.data,
            time_format::format_utc(Time(self.backup_at.0))
        );
        for (label, source) in [("archive ", &self.archive), ("node    ", &self.surviving_node)] {
            text.extend(source.iter().map(|source| format!("{label}  {source}\n")));
        }
        let until = match self.complete_until.0 {
            0 => "an UNKNOWN moment".to_owned(),
            until => time_format::format_utc(Time(until)),
        };
        text.push_str(&format!("complete  until {until}\n"));
        let depends_on_ledger = self.archive.is_none() && self.surviving_node.is_none();
        if depends_on_ledger || self.entries > 0 {
            let ledger = self.ledger.as_deref().unwrap_or("NONE: revocations since the backup may be lost");
            text.push_str(&format!("ledger    {ledger}\nentries   {} replayed\n", self.entries));
        }
        text.push_str(&format!("revision  {}\n", self.revision));
        if self.told_by_consumers > 0 {
            text.push_str(&format!(
                "consumers {} events after the ledger's end replayed; they do not cover tokens or removed resources\n",
                self.told_by_consumers
            ));
        }
        let lists = [
            ("secret not in the backup, to be rotated", &self.lost_secrets),
            ("retired again once confirmed", &self.to_retire),
            ("ended, not proven refused, and not in the backup", &self.unproven),
            ("temporary users to be removed once confirmed", &self.temporary_users),
            ("changed after the backup, to be applied again", &self.lost_declarations),
            ("reported as leaked after the backup", &self.lost_incidents),
            ("put back or removed", &self.undone),
        ];
        for (heading, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
            let shown = list.iter().take(20).cloned().collect::<Vec<_>>().join(", ");
            let more = if list.len() > 20 { ", …" } else { "" };
            text.push_str(&format!("\n{heading} ({}): {shown}{more}\n", list.len()));
        }
        for (heading, lines) in [
            ("not used", &self.unused_sources),
            ("still different", &self.not_undone),
            ("may be missing", &self.may_be_missing),
        ] {
            if !lines.is_empty() {
                text.push_str(&format!("\n{heading}:\n"));
                text.extend(lines.iter().map(|line| format!("  {}\n", escape_line(line))));
            }
        }
        text
    }
}
