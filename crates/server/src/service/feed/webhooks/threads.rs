//! The threads that post. On those that serve Raft and calls, each step of a revocation would wait for a request to every receiver.

use std::{io, num::NonZero, sync::LazyLock, thread::available_parallelism};

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio_util::task::AbortOnDropHandle;

const MAX_THREADS: usize = 8;

/// One for each core, started with the first sender.
static THREADS: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let count = available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS);
    let threads =
        Builder::new_multi_thread().worker_threads(count).thread_name("webhooks").enable_all().build();
    threads.inspect_err(|error| tracing::warn!(%error, "webhooks share the threads that serve calls"))
});

/// A caller whose runtime is a single thread keeps the work there, with its clock and its order of tasks.
pub(super) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> AbortOnDropHandle<()> {
    let current = Handle::current();
    let has_threads = current.runtime_flavor() == RuntimeFlavor::MultiThread;
    let own = if has_threads { THREADS.as_ref().ok() } else { None };
    AbortOnDropHandle::new(own.map_or(&current, Runtime::handle).spawn(work))
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn work_runs_beside_the_calls_and_ends_with_its_handle() {
        let (tell, told) = oneshot::channel();
        let (held, dropped) = oneshot::channel::<()>();
        let task = spawn(async move {
            let _held = held;
            tell.send(std::thread::current().name().map(str::to_owned)).unwrap();
            std::future::pending::<()>().await;
        });
        assert_eq!(told.await.unwrap().as_deref(), Some("webhooks"));
        drop(task);
        assert!(dropped.await.is_err());
    }
}
