//! Stops a node that cannot safely continue: after a failed fsync, an unknown command, or a panic in the Raft core.

use tokio::sync::watch;

/// Advice that is appended to every fatal disk error.
pub(crate) const DISK_FAILURE_ADVICE: &str = "later writes cannot be trusted; fix the disk, then start this node again: its peers \
                                      also have everything it acknowledged and will send it what is missing";

/// Signals a fatal error. Once it is raised, the process must exit.
#[derive(Debug)]
pub(crate) struct FatalSignal(watch::Sender<Option<String>>);

impl FatalSignal {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    /// Raises the signal. Only the first reason is kept.
    pub(crate) fn raise(&self, reason: String) {
        self.0.send_if_modified(|raised| {
            let is_first = raised.is_none();
            if is_first {
                tracing::error!(reason, "this node must stop");
                *raised = Some(reason);
            }
            is_first
        });
    }

    pub(crate) fn reason(&self) -> Option<String> {
        self.0.borrow().clone()
    }

    /// Waits until the signal is raised, and returns the reason.
    pub(crate) async fn wait(&self) -> String {
        let mut watch = self.0.subscribe();
        match watch.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            // Unreachable, because `self` owns the sender.
            Err(_) => String::new(),
        }
    }
}
