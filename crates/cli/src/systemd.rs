//! Reports the state of this process to systemd (sd_notify(3)). Does nothing outside a unit.

use sd_notify::NotifyState;

pub fn notify_ready(status: &str) {
    // A newline would start another assignment.
    notify(&[NotifyState::Ready, NotifyState::Status(&status.replace('\n', " "))]);
}

pub fn notify_stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Pings the watchdog from the threads that serve requests, so that systemd restarts a node whose threads hang.
/// It keeps pinging without a quorum, because that is no reason to restart.
pub async fn feed_watchdog() {
    let Some(timeout) = sd_notify::watchdog_enabled() else { return };
    loop {
        notify(&[NotifyState::Watchdog]);
        tokio::time::sleep(timeout / 3).await;
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
