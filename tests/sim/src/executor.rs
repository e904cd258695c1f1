//! Runs the product's steps against the simulated target and store.

use std::{sync::Arc, time::Duration};

use cluster::sim::{SimNode, time};
use futures::future::BoxFuture;
use model::{
    State, WorkItem,
    cluster::key::RootKeyId,
    command::{AddDataKey, Command},
    process::attempt::StepOutcome,
    resource::target::Target,
};
use node::task;
use reconcile::StepExecutor;
use workers::{remote::RemoteTools, steps};

use crate::{
    provider::SimTools,
    remote::{SimRelay, Workers},
    secrets::PlaintextSeal,
    target::{Caller, SimTarget},
};

/// Executes the steps of one run of a node.
pub(crate) struct SimExecutor {
    pub(crate) node: SimNode,
    pub(crate) target: SimTarget,
    pub(crate) workers: Workers,
}

impl SimExecutor {
    fn tools(&self, work: &WorkItem, fence: u64, timeout: Duration) -> SimTools {
        let caller =
            Caller { node: self.node.clone(), job: work.job, fence, deadline: time::elapsed() + timeout };
        SimTools { target: self.target.clone(), caller: Arc::new(caller) }
    }
}

impl StepExecutor for SimExecutor {
    fn bootstrap_commands(&self, state: &State) -> Vec<Command> {
        if state.active_data_key().is_some() {
            return Vec::new();
        }
        let (root, reason) = (RootKeyId([1; 8]), "the cluster is formed".to_owned());
        vec![AddDataKey { id: 1, wrapped: vec![1; 8], root, reason }.into()]
    }

    /// The logins of a batch are ended with one request each, but share their log entries.
    fn ends_many_at_once(&self, _: &Target) -> bool {
        true
    }

    fn perform_if_internal<'a>(
        &'a self,
        state: &'a State,
        work: &'a WorkItem,
    ) -> BoxFuture<'a, Option<StepOutcome>> {
        Box::pin(async move {
            let task = task::build_task(state, &PlaintextSeal, work).ok()?;
            if !steps::is_internal(&task, &self.tools(work, 0, Duration::ZERO)) {
                return None;
            }
            Some(self.perform(state, work, 0, Duration::from_millis(work.timeout.0)).await)
        })
    }

    fn perform<'a>(
        &'a self,
        state: &'a State,
        work: &'a WorkItem,
        fence: u64,
        timeout: Duration,
    ) -> BoxFuture<'a, StepOutcome> {
        Box::pin(async move {
            let task = match task::build_task(state, &PlaintextSeal, work) {
                Ok(task) => task,
                Err(error) => return error.to_outcome(),
            };
            let tools = self.tools(work, fence, timeout);
            let relay = Arc::new(SimRelay { workers: self.workers.clone(), tools: tools.clone() });
            let tools = RemoteTools { local: Arc::new(tools), relay };
            let outcome = time::with_timeout(timeout, steps::step(&task, &tools)).await;
            outcome.unwrap_or_else(|| steps::timeout_outcome(&task, &tools, timeout))
        })
    }
}
