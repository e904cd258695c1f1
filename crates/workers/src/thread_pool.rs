//! A thread pool for calls to targets and stores. A PostgreSQL login hashes the password thousands of times, which
//! would delay heartbeats and writes on the threads that serve Raft and the API. A panic in a library fails only its
//! call.

use std::{any::Any, future::Future, num::NonZero, sync::LazyLock, thread::available_parallelism};

use provider_sdk::{Effect, Fault, Material, secret::redact_secrets};
use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

/// Uses half of the cores, so that Raft and the API keep the rest. Its threads have normal priority, because revocations
/// and renewals must not wait for other programs on a busy host.
static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
    let cores = available_parallelism().map_or(1, NonZero::get);
    Builder::new_multi_thread()
        .worker_threads((cores / 2).max(1))
        .thread_name("targets")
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
