//! Rebuilds the state from the continuous backup, and from the data directories that have survived.
//!
//! These functions block. Call them on a blocking thread of the Tokio runtime.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use archive::{
    Archive, HistoryError,
    backup::{BackupListing, Replay, find_clusters},
};
use cluster::SurvivingNode;
use history::ChainEntry;
use model::{
    State,
    command::StampedCommand,
    ledger::{LedgerEntry, LedgerHead},
    name::CredentialName,
    restore::{BackupPoint, ResealRequest, UndoParams, UndoSummary},
    time::Time,
};
use node::{config::NodeConfig, keys::Keyring};
use workers::RootKey;

use super::RestoreError;
use crate::node::{ServerError, read_root_key};

/// An archive, and the root keys that may decrypt its files. The configured key comes first.
pub struct ArchiveAccess {
    pub archive: Arc<Archive>,
    pub roots: Vec<Arc<RootKey>>,
}

impl ArchiveAccess {
    /// Returns `None` if the configuration names no archive. Former root keys are read from `root.key.ID`.
    pub async fn open(config: &NodeConfig) -> Result<Option<Self>, ServerError> {
        config.check()?;
        config.load_outbound()?.install();
        let Some(archive) = Archive::from_config(&config.history)? else { return Ok(None) };
        let mut roots = vec![Arc::new(read_root_key(config).await?)];
        for path in config.root_key_file.as_deref().map(former_key_files).unwrap_or_default() {
            match RootKey::load(&path).await {
                Ok(root) => roots.push(Arc::new(root)),
                Err(error) => tracing::warn!(%error, "skipping a former root key"),
            }
        }
        Ok(Some(Self { archive: Arc::new(archive), roots }))
    }

    /// Replays what a restore would use up to the entry `index`, and checks that the state has this digest.
    pub fn drill(&self, cluster: String, index: u64, digest: [u8; 32]) -> Result<Replay, RestoreError> {
        Ok(self.list(Some(cluster))?.verify(&BackupPoint { index, digest, ..BackupPoint::default() })?)
    }

    fn list(&self, cluster: Option<String>) -> Result<BackupListing, RestoreError> {
        let cluster = match cluster {
            Some(cluster) => cluster,
            None => match <[_; 1]>::try_from(find_clusters(&self.archive, &self.roots)?) {
                Ok([(cluster, _)]) => cluster,
                Err(several) => {
                    let described =
                        several.iter().map(|(cluster, at)| format!("{cluster} (full backup of {at})"));
                    return Err(RestoreError::SeveralClusters(Vec::from_iter(described).join(", ")));
                }
            },
        };
        Ok(BackupListing::read(Arc::clone(&self.archive), cluster, None, self.roots.clone())?)
    }
}

fn former_key_files(current: &Path) -> Vec<PathBuf> {
    let is_id = |text: &str| text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let dir = current.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // The directory of a key need not be listable. A restore that needs a former key then names it.
    let names = history::files::list_names(dir).unwrap_or_default();
    let ids = names.iter().filter_map(|name| name.rsplit_once('.')).map(|(_, id)| id).filter(|id| is_id(id));
    ids.map(|id| current.with_added_extension(id)).filter(|path| path.is_file()).collect()
}

pub struct ArchiveSource {
    pub access: ArchiveAccess,
    /// Needed only if the same root key decrypts several.
    pub cluster: Option<String>,
    /// The moment whose declarations are put back.
    pub until: Option<Time>,
}

pub(super) struct RebuiltState {
    pub(super) replay: Replay,
    /// Why later entries of the archive could not be used.
    pub(super) damage: Option<HistoryError>,
    /// The data directory that had more than the archive.
    pub(super) survivor: Option<PathBuf>,
    pub(super) earlier: Option<EarlierMoment>,
}

pub(super) struct EarlierMoment {
    state: State,
    before_removal: BTreeMap<CredentialName, State>,
}

impl ArchiveSource {
    pub(super) fn rebuild(&self, directories: &[PathBuf]) -> Result<RebuiltState, RestoreError> {
        let listing = self.access.list(self.cluster.clone())?;
        let mut replay = listing.begin(Time::MAX)?;
        let mut damage = listing.advance(&mut replay, None, |_| {})?;
        let mut nodes = Vec::new();
        for path in directories {
            let unreadable = |source| RestoreError::UnreadableNode { path: path.clone(), source };
            nodes.extend(cluster::read_surviving_node(path).map_err(unreadable)?.map(|node| (node, path)));
        }
        nodes.sort_by_key(|(node, _)| std::cmp::Reverse(node.last));
        let mut survivor = None;
        for (node, path) in nodes {
            if continue_from(&mut replay, node, path)? {
                damage.take_if(|_| replay.index >= listing.last_index());
                survivor = Some(path.clone());
                break;
            }
        }
        let earlier = self.until.map(|until| rebuild_earlier(&listing, until)).transpose()?;
        Ok(RebuiltState { replay, damage, survivor, earlier })
    }
}

/// Replaces the state with that of a surviving node, if that has more of the same log. Returns whether it did.
fn continue_from(archived: &mut Replay, node: SurvivingNode, path: &Path) -> Result<bool, RestoreError> {
    let unreadable = |source| RestoreError::UnreadableNode { path: path.to_owned(), source };
    if node.last.1 <= archived.index {
        return Ok(false);
    }
    let mut replay = Replay::from_state(node.state, node.applied, archived.backup.clone());
    let (shared, later) =
        node.commands.split_at(node.commands.partition_point(|(index, _)| *index <= archived.index));
    let apply = |replay: &mut Replay, commands: &[cluster::LoggedCommand]| {
        commands.iter().try_for_each(|(index, command)| {
            replay.apply(*index, &StampedCommand::decode(command).map_err(HistoryError::NewerCommand)?);
            Ok::<_, RestoreError>(())
        })
    };
    apply(&mut replay, shared)?;
    let identity = |state: &State| (state.cluster_hash(), state.timeline());
    if identity(&replay.state) != identity(&archived.state) {
        return Err(RestoreError::OtherCluster(path.to_owned()));
    }
    // A former leader may have entries that the others have replaced.
    if node.applied <= archived.index && replay.state.digest() != archived.state.digest() {
        return Ok(false);
    }
    // A node whose disk was rolled back may have more entries than the archive, and still lack its revocations.
    let head = archived.state.ledger_head();
    if replay.state.ledger_head().sequence < head.sequence
        || has_other_entry(path, head).map_err(unreadable)?
    {
        return Err(RestoreError::Forked(path.to_owned(), head.sequence));
    }
    apply(&mut replay, later)?;
    extend_history(&mut archived.audit, replay.audit, path).map_err(unreadable)?;
    extend_history(&mut archived.ledger, replay.ledger, path).map_err(unreadable)?;
    let heads = (replay.state.audit_head().sequence, replay.state.ledger_head().sequence);
    archived.audit.retain(|record| record.sequence <= heads.0);
    archived.ledger.retain(|entry| entry.sequence <= heads.1);
    (archived.state, archived.index) = (replay.state, node.last.1);
    Ok(true)
}

/// Whether the node's ledger has another entry in the place of `head`.
fn has_other_entry(data: &Path, head: LedgerHead) -> io::Result<bool> {
    let dir = data.join(LedgerEntry::KIND.as_str());
    let stored = dir.is_dir().then(|| history::read_dir::<LedgerEntry>(&dir)).transpose()?;
    for entry in stored.into_iter().flatten() {
        match entry {
            Ok(entry) if entry.sequence == head.sequence => return Ok(entry.head() != head),
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(false)
}

/// Appends what the node's files have between the archive's entries and the replayed ones. A gap becomes a finding later.
fn extend_history<E: ChainEntry>(entries: &mut Vec<E>, replayed: Vec<E>, data: &Path) -> io::Result<()> {
    let (dir, first_replayed) = (data.join(E::KIND.as_str()), replayed.first().map_or(u64::MAX, E::sequence));
    let stored = dir.is_dir().then(|| history::read_dir::<E>(&dir)).transpose()?.into_iter().flatten();
    let stored = stored
        .filter(|entry| entry.as_ref().err().is_none_or(|error| error.kind() != io::ErrorKind::InvalidData));
    let earlier =
        stored.take_while(|entry| entry.as_ref().ok().is_none_or(|entry| entry.sequence() < first_replayed));
    for entry in earlier.chain(replayed.into_iter().map(Ok)) {
        let entry = entry?;
        if entries.last().is_none_or(|last| last.sequence() < entry.sequence()) {
            entries.push(entry);
        }
    }
    Ok(())
}

fn rebuild_earlier(listing: &BackupListing, until: Time) -> Result<EarlierMoment, RestoreError> {
    let mut replay = listing.begin(until)?;
    let (mut state, mut previous) = (replay.state.clone(), replay.state.clone());
    let (mut before_removal, mut has_passed) = (BTreeMap::new(), false);
    loop {
        let damage = listing.advance(&mut replay, None, |current| {
            has_passed |= current.now() > until;
            if has_passed {
                for name in current.credentials().changed_keys(previous.credentials()) {
                    if current.credentials().contains(name) {
                        before_removal.remove(name);
                    } else {
                        before_removal.insert(name.clone(), previous.clone());
                    }
                }
            } else {
                state = current.clone();
            }
            previous = current.clone();
        })?;
        let Some(damage) = damage else { break };
        if !has_passed {
            return Err(damage.into());
        }
        // What was removed before the gap may have come back and been revoked in it.
        before_removal.clear();
        let Some(later) = listing.begin_after(replay.index)? else { break };
        (previous, replay) = (later.state.clone(), later);
    }
    Ok(EarlierMoment { state, before_removal })
}

impl EarlierMoment {
    pub(super) fn put_back(&self, state: &mut State, roots: &[Arc<RootKey>], by: &str) -> UndoSummary {
        let keyring = || Keyring::new(roots.iter().map(|root| RootKey::clone(root)).collect());
        // The two states may have different root keys around the same data key.
        let (opening, sealing) = (keyring(), keyring());
        let reseal = |state: &State, request: ResealRequest<'_>| {
            let value = opening.open(request.source, request.sealed, &request.from);
            value
                .and_then(|value| sealing.seal(state, &value, &request.to))
                .map_err(|error| error.to_string())
        };
        let (earlier, before_removal) = (&self.state, &self.before_removal);
        state.undo_declarations(&UndoParams { earlier, before_removal, reseal: &reseal, by })
    }
}
