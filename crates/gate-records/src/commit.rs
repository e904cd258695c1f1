//! Commits sealed segments to the cluster. The cluster reports the head of each chain, so no progress is stored here,
//! and a restored cluster receives the segments it lost again.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use api::v1;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    Shared, chain,
    chain::Chain,
    lock, millis, now_ms,
    segment::{Damage, NO_HASH, Segment},
    summary::summaries,
};

/// How often old segments are removed and the chains of exited processes are committed.
const SWEEP_EVERY: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(2);
const LAST_COMMIT_WITHIN: Duration = Duration::from_secs(4);

pub(super) trait Cluster: Sync {
    fn head(&self, chain: &str) -> impl Future<Output = Result<v1::GetChainResponse, client::Error>> + Send;
    fn commit(
        &self,
        segment: v1::CommitSegmentRequest,
    ) -> impl Future<Output = Result<v1::CommitSegmentResponse, client::Error>> + Send;
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CommitError {
    #[error(transparent)]
    Cluster(#[from] client::Error),
    #[error("disk error: {0}")]
    Disk(#[from] io::Error),
    #[error(
        "the cluster has different segments for this chain, so the directory was copied, restored or damaged"
    )]
    Forked,
    #[error("the cluster did not respond in time")]
    Late,
}

pub(super) struct Committer<'a> {
    shared: &'a Arc<Shared>,
    /// The last segment of this process's chain that a cluster may have. Later segments were never committed.
    known: u64,
}

/// A snapshot of a chain's sealed segments.
struct Sealed {
    folder: PathBuf,
    id: String,
    last: u64,
    hash: String,
    /// The summaries of the last segment, if the writer still had them.
    summaries: Option<Vec<v1::CallSummary>>,
}

pub(super) async fn run(
    shared: &Arc<Shared>,
    client: impl Fn() -> Option<client::Client> + Send + Sync,
    stop: CancellationToken,
) {
    let mut committer = Committer::new(shared);
    stop.run_until_cancelled(committer.go_on(&client)).await;
    let last = async {
        let writing = Arc::clone(shared);
        blocking(move || {
            writing.write(Instant::now(), true);
            Ok(())
        })
        .await?;
        let Some(client) = client() else { return Ok(()) };
        timeout(LAST_COMMIT_WITHIN, committer.commit_own(&client))
            .await
            .unwrap_or(Err(CommitError::Late))
            .map(drop)
    };
    if let Err::<(), CommitError>(error) = last.await {
        tracing::warn!("failed to commit the last records; retrying at the next start: {error}");
    }
}

impl<'a> Committer<'a> {
    pub(super) fn new(shared: &'a Arc<Shared>) -> Self {
        Self { shared, known: shared.inherited }
    }

    async fn go_on(&mut self, client: &(impl Fn() -> Option<client::Client> + Sync)) {
        let (mut sweep_at, mut has_failed) = (Instant::now(), false);
        loop {
            let Some(client) = client() else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            let committed = match self.commit_own(&client).await {
                Ok(committed) => committed,
                Err(error) => {
                    if !std::mem::replace(&mut has_failed, true) {
                        tracing::warn!(
                            "failed to commit records; keeping them on disk and retrying: {error}"
                        );
                    }
                    sleep(RETRY_AFTER).await;
                    continue;
                }
            };
            if std::mem::take(&mut has_failed) {
                tracing::info!("records are committed again");
            }
            if sweep_at <= Instant::now() {
                if let Err(error) = self.sweep(&client, committed).await {
                    tracing::warn!(
                        "failed to clean up the records in `{}`: {error}",
                        self.shared.folder.display()
                    );
                }
                sweep_at = Instant::now() + SWEEP_EVERY;
            }
            tokio::select! {
                () = self.shared.sealed.notified() => {}
                () = tokio::time::sleep_until(sweep_at.into()) => {}
            }
        }
    }

    /// Commits this process's chain, and returns the number of the last committed segment.
    pub(super) async fn commit_own(&mut self, cluster: &impl Cluster) -> Result<u64, CommitError> {
        let mut own = self.own().await?;
        match own.commit(cluster, &mut self.known).await {
            Err(error @ CommitError::Forked) => {
                tracing::error!(
                    "starting a new chain of records to replace `{}`: {error}",
                    own.folder.display()
                );
                let (shared, last_committed) = (Arc::clone(self.shared), self.known);
                blocking(move || lock(&shared.writer).begin_anew(&shared.folder, last_committed)).await?;
                self.known = 0;
                self.own().await?.commit(cluster, &mut self.known).await
            }
            outcome => outcome,
        }
    }

    /// Removes old segments, and commits the segments that other processes left behind.
    pub(super) async fn sweep(&self, cluster: &impl Cluster, committed: u64) -> Result<(), CommitError> {
        let (own, records, keep) = (self.own().await?.folder, self.shared.folder.clone(), self.shared.keep);
        let mut outcome = Ok(());
        for folder in blocking(move || chain::folders(&records)).await? {
            let swept = if folder == own {
                blocking(move || chain::expire(&folder, committed, keep).map(drop))
                    .await
                    .map_err(CommitError::from)
            } else {
                sweep_other(cluster, folder, keep).await
            };
            if matches!(swept, Err(CommitError::Cluster(_))) {
                return swept;
            }
            outcome = outcome.and(swept);
        }
        outcome
    }

    async fn own(&self) -> io::Result<Sealed> {
        let shared = Arc::clone(self.shared);
        blocking(move || {
            let mut writer = lock(&shared.writer);
            Ok(Sealed { summaries: writer.take_summaries(), ..Sealed::of(writer.chain()) })
        })
        .await
    }
}

async fn sweep_other(cluster: &impl Cluster, folder: PathBuf, keep: Duration) -> Result<(), CommitError> {
    let claimed = blocking(move || {
        if chain::is_retired(&folder) && chain::expire(&folder, u64::MAX, keep)? {
            chain::remove_if_empty(&folder)?;
        }
        Chain::claim(&folder)
    });
    let Some(chain) = claimed.await? else { return Ok(()) };
    let committed = match Sealed::of(&chain).commit(cluster, &mut 0).await {
        Ok(committed) => committed,
        Err(error @ CommitError::Forked) => {
            if chain.last() > 0 {
                tracing::error!("stopped committing the records in `{}`: {error}", chain.folder().display());
            }
            return Ok(blocking(move || chain.retire()).await?);
        }
        Err(error) => return Err(error),
    };
    Ok(blocking(
        move || if chain::expire(chain.folder(), committed, keep)? { chain.remove() } else { Ok(()) },
    )
    .await?)
}

impl Sealed {
    fn of(chain: &Chain) -> Self {
        let (id, hash) = (chain.id().to_owned(), chain.hash().to_owned());
        Self { folder: chain.folder().to_owned(), id, last: chain.last(), hash, summaries: None }
    }

    /// Returns the number of the last committed segment. Advances `last_committed` after each one.
    async fn commit(&mut self, cluster: &impl Cluster, last_committed: &mut u64) -> Result<u64, CommitError> {
        let v1::GetChainResponse { mut number, mut hash } = cluster.head(&self.id).await?;
        if number == 0 {
            NO_HASH.clone_into(&mut hash);
        }
        if number > self.last || number == self.last && hash != self.hash {
            return Err(CommitError::Forked);
        }
        let folder = self.folder.clone();
        let numbers = match self.last - number {
            0 => Vec::new(),
            1 => vec![self.last],
            _ => blocking(move || chain::sealed_numbers(&folder)).await?,
        };
        let uncommitted = number + 1..=self.last;
        for next in numbers.into_iter().filter(|it| uncommitted.contains(it)) {
            let (folder, id) = (self.folder.clone(), self.id.clone());
            let cached = self.summaries.take_if(|_| next == self.last).map(|it| (self.hash.clone(), it));
            let Some(mut request) = blocking(move || request_for(&folder, &id, next, cached)).await? else {
                continue;
            };
            (request.after_loss, request.sent_ms) = (next > number + 1, now_ms());
            if !request.after_loss && request.previous != hash {
                return Err(CommitError::Forked);
            }
            hash.clone_from(&request.hash);
            for identity in cluster.commit(request).await?.foreign {
                tracing::warn!(
                    identity,
                    "the cluster does not know this caller at this gate, and ignores its calls"
                );
            }
            (number, *last_committed) = (next, next.max(*last_committed));
        }
        *last_committed = number.max(*last_committed);
        Ok(number)
    }
}

/// Builds the commit request, or returns `None` if the segment is missing or damaged. `cached` holds the summaries
/// computed while writing, with the hash of their segment.
fn request_for(
    folder: &Path,
    id: &str,
    number: u64,
    cached: Option<(String, Vec<v1::CallSummary>)>,
) -> io::Result<Option<v1::CommitSegmentRequest>> {
    let path = chain::path_of(folder, number);
    let Some(bytes) = chain::found(chain::read(folder, number))? else { return Ok(None) };
    let sealed = path.metadata()?.modified()?.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let read = || {
        let Segment { header, seal, body } = Segment::verify(&bytes, id, number)?;
        let cached = cached.filter(|(hash, _)| *hash == seal.hash);
        Ok::<_, Damage>(v1::CommitSegmentRequest {
            chain: header.chain,
            number,
            previous: header.previous,
            hash: seal.hash,
            signature: seal.signature,
            sealed_ms: millis(sealed),
            summaries: cached.map_or_else(|| summaries(body), |(_, summaries)| Ok(summaries))?,
            ..Default::default()
        })
    };
    Ok(read().inspect_err(|damage| tracing::error!("cannot commit `{}`: {damage}", path.display())).ok())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

impl Cluster for client::Client {
    async fn head(&self, chain: &str) -> Result<v1::GetChainResponse, client::Error> {
        self.get_chain(v1::GetChainRequest { chain: chain.to_owned() }).await
    }

    async fn commit(
        &self,
        segment: v1::CommitSegmentRequest,
    ) -> Result<v1::CommitSegmentResponse, client::Error> {
        self.commit_segment(segment).await
    }
}
