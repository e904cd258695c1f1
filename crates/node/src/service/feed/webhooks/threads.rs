//! A separate runtime for webhook delivery. On the runtime that serves Raft and API calls, each step of a revocation
//! would queue behind a request to every receiver.

use std::{io, num::NonZero, sync::LazyLock, thread::available_parallelism};

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio_util::task::AbortOnDropHandle;

const MAX_THREADS: usize = 8;

/// One thread per core, started with the first sender.
static WEBHOOK_RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let count = available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS);
    let threads =
        Builder::new_multi_thread().worker_threads(count).thread_name("webhooks").enable_all().build();
    threads.inspect_err(
        |error| tracing::warn!(%error, "failed to start the webhook runtime; using the main runtime"),
    )
});

/// On a single-threaded runtime the task stays on that runtime, so that it shares its clock and task order.
pub(super) fn spawn_on_webhook_runtime(
    work: impl Future<Output = ()> + Send + 'static,
) -> AbortOnDropHandle<()> {
    let current = Handle::current();
    let is_multi_thread = current.runtime_flavor() == RuntimeFlavor::MultiThread;
    let dedicated = if is_multi_thread { WEBHOOK_RUNTIME.as_ref().ok() } else { None };
    AbortOnDropHandle::new(dedicated.map_or(&current, Runtime::handle).spawn(work))
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_task_runs_on_the_webhook_runtime_until_its_handle_is_dropped() {
        let (name_sender, name_receiver) = oneshot::channel();
        let (drop_guard, dropped) = oneshot::channel::<()>();
        let task = spawn_on_webhook_runtime(async move {
            let _drop_guard = drop_guard;
            name_sender.send(std::thread::current().name().map(str::to_owned)).unwrap();
            std::future::pending::<()>().await;
        });
        assert_eq!(name_receiver.await.unwrap().as_deref(), Some("webhooks"));
        drop(task);
        assert!(dropped.await.is_err());
    }
}
