//! A thread pool for calls to targets and stores. A PostgreSQL login hashes the password thousands of times, which
//! would delay heartbeats and writes on the threads that serve Raft and the API. A panic in a library fails only its
//! call.

use std::{any::Any, future::Future, num::NonZero, sync::LazyLock, thread::available_parallelism};

use provider_sdk::{Effect, Fault, Material, secret::redact_secrets};
use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
    let cores = available_parallelism().map_or(1, NonZero::get);
    Builder::new_multi_thread()
        .worker_threads((cores / 2).max(1))
        .thread_name("targets")
        .on_thread_start(lower_priority)
        .enable_all()
        .build()
        .expect("a process that runs can start threads")
});

/// Runs `work` on the pool and cancels it if the caller stops waiting. A panic becomes an error with `secrets` redacted.
pub async fn run<T: Send + 'static>(
    secrets: Vec<Material>,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Fault> {
    AbortOnDropHandle::new(THREADS.spawn(work)).await.map_err(|error| {
        let cause = error
            .try_into_panic()
            .map_or_else(|_| "the task was cancelled".to_owned(), |panic| panic_message(&*panic));
        let message = format!("internal error, please report it: {}", redact_secrets(&cause, &secrets));
        Fault { effect: Effect::Unknown, ..Fault::permanent(message) }
    })
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message").to_owned()
}

/// Lets Raft and API calls go first when processors are scarce. Only Linux has a nice value for each thread.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10) {
        tracing::debug!(%error, "failed to lower the priority of the target thread pool");
    }
}

#[cfg(test)]
mod tests {
    use provider_sdk::Password;

    use super::*;

    #[tokio::test]
    async fn work_runs_on_another_thread_and_is_cancelled_with_its_caller() {
        let name = run(Vec::new(), async { std::thread::current().name().map(str::to_owned) }).await;
        assert_eq!(name.unwrap().as_deref(), Some("targets"));

        let (sender, dropped) = tokio::sync::oneshot::channel::<()>();
        let waiting = run(Vec::new(), async move {
            let _sender = sender;
            std::future::pending::<()>().await;
        });
        let result = tokio::time::timeout(std::time::Duration::from_millis(20), waiting).await;
        assert!(result.is_err());
        assert!(dropped.await.is_err(), "the work was cancelled");
    }

    #[tokio::test]
    async fn a_panic_becomes_a_fault_with_secrets_redacted() {
        let secrets = vec![Material::from(Password::from(secrecy::SecretString::from("hunter22")))];
        let fault = run(secrets, async { panic!("cannot encode hunter22") }).await.unwrap_err();
        assert_eq!(fault.effect, Effect::Unknown);
        assert!(fault.message.contains("cannot encode") && !fault.message.contains("hunter22"), "{fault}");
    }
}
