//! Keeps a node of the slim build away from a cluster that has targets or stores which it cannot serve.

use cluster::{Cluster, RaftProgress};
use model::State;
use provider_sdk::{FULL_BUILD_ADVICE, is_omitted_kind, is_slim_build};

/// Fails with the reason why this node must not run on `state`.
pub(super) fn check_kinds(state: &State) -> Result<(), String> {
    if !is_slim_build() {
        return Ok(());
    }
    let targets = state.targets().values().map(|target| ("target", target.name.as_str(), &target.provider));
    let stores = state.stores().values().map(|store| ("store", store.name.as_str(), &store.kind));
    match targets.chain(stores).find(|(.., kind)| is_omitted_kind(kind)) {
        Some((noun, name, kind)) => Err(format!(
            "{noun} `{name}` has the kind `{kind}`, which this slim build leaves out; {FULL_BUILD_ADVICE}"
        )),
        None => Ok(()),
    }
}

/// Returns once a node of the full build has declared a resource that fails [`check_kinds`].
pub(super) async fn wait_for_omitted_kind(cluster: &Cluster) -> String {
    let mut changes = cluster.watch();
    while is_slim_build() {
        changes.borrow_and_update();
        if let Err(reason) = check_kinds(&cluster.local_state()) {
            return reason;
        }
        if RaftProgress::wait_for_change(&mut changes, super::key_watch::MIN_PAUSE).await.is_err() {
            break;
        }
    }
    std::future::pending().await
}
