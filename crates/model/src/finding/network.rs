//! Findings about private networks whose targets cannot be reached.

use std::collections::BTreeMap;

use super::{Finding, Kind, derive::FindingSearch};
use crate::{apply::join_with_spaces, name::NetworkName};

impl<'a> FindingSearch<'a> {
    /// Every node needs a worker of each network, because every node takes a share of the steps.
    pub(super) fn workers_missing(self) -> impl Iterator<Item = Finding> + 'a {
        let mut owners = BTreeMap::<&NetworkName, Vec<String>>::new();
        for target in self.state.targets.values() {
            if let Some(network) = &target.network
                && let Some(target_owners) = self.selected_owners_at(&target.name)
            {
                owners.entry(network).or_default().extend(target_owners);
            }
        }
        owners.into_iter().filter_map(move |(name, owners)| {
            let worker_network = self.state.networks.get(name)?;
            let nodes = self.state.nodes.values().filter(|node| node.reachable).map(|node| node.id);
            let (served, unserved): (Vec<_>, Vec<_>) =
                nodes.partition(|node| worker_network.workers.contains_key(node));
            let text = match (served.is_empty(), unserved.is_empty()) {
                (true, _) => format!("network `{name}` has no worker"),
                (false, false) => {
                    format!("no worker of network `{name}` reaches {}", join_with_spaces(unserved.iter()))
                }
                (false, true) => return None,
            };
            let (object, next_step) = (format!("network/{name}"), "revolve worker list".to_owned());
            let alert_group = Some(object.clone());
            let finding = Finding::new(Kind::WorkerMissing, object, worker_network.changed, text, next_step);
            Some(Finding { alert_group, ..finding }.with_owners(owners))
        })
    }
}
