//! Runs work outside the async runtime's threads. Long-running work gets a lower priority. Otherwise, on a host with
//! few cores, the state and snapshot writers would compete with the log, which callers are waiting for.

use std::{io, thread};

#[cfg(target_os = "linux")]
use rustix::{process::setpriority_process, thread::gettid};
use tokio::sync::oneshot;

/// Nice value of a background thread. Against a busy thread of normal priority it gets about a quarter of a core.
#[cfg(target_os = "linux")]
const BACKGROUND_NICE: i32 = 5;

/// Runs file operations outside the runtime's threads.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Runs long work on a dedicated low-priority thread.
pub(crate) async fn run_in_background<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new().name(name.into()).spawn(move || {
        lower_priority();
        drop(sender.send(work()));
    })?;
    receiver.await.map_err(|_| io::Error::other("the background thread exited without a result"))?
}

/// Lowers the priority of the calling thread. This is permanent, because an unprivileged process cannot raise it again.
/// Linux keeps a priority per thread, addressed by the thread id.
#[cfg(target_os = "linux")]
pub(crate) fn lower_priority() {
    static LOGGED: std::sync::Once = std::sync::Once::new();
    if let Err(error) = setpriority_process(Some(gettid()), BACKGROUND_NICE) {
        LOGGED.call_once(|| {
            tracing::warn!(
                %error,
                "failed to lower the priority of background work, which may delay requests on a small host: allow \
                 this process to use the `setpriority` system call",
            );
        });
    }
}

/// Other systems have one nice value for the whole process.
#[cfg(not(target_os = "linux"))]
pub(crate) const fn lower_priority() {}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::process::getpriority_process;

    use super::*;

    #[tokio::test]
    async fn long_work_returns_its_result_or_an_error_after_a_panic() {
        assert_eq!(run_in_background("test", || Ok(7)).await.unwrap(), 7);
        let broken = run_in_background("test", || -> io::Result<()> { panic!("on purpose") }).await;
        assert!(broken.is_err());
    }

    #[test]
    fn one_thread_gets_a_lower_priority_and_the_others_keep_theirs() {
        let before = getpriority_process(Some(gettid())).unwrap();
        let background = std::thread::spawn(|| {
            lower_priority();
            getpriority_process(Some(gettid())).unwrap()
        });
        assert_eq!(background.join().unwrap(), before.max(BACKGROUND_NICE));
        assert_eq!(getpriority_process(Some(gettid())).unwrap(), before);
    }
}
