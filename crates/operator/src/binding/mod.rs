//! The controller of `CredentialBinding`, which makes the workloads that use a Secret a consumer of its credential.

mod consumer;
mod delivery;
mod freshness;
mod history;
mod index;
mod keys;
mod preview;
mod reconcile;
mod recreation;
mod references;
mod repair;
mod report;
mod restart;
mod rollout;
mod secret;
mod spec;
mod users;

use std::{
    collections::HashMap,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use futures::{StreamExt as _, future::join_all, stream};
use kube::{
    Api, ResourceExt as _,
    runtime::{
        Controller, WatchStreamExt as _,
        controller::{Action, Config, Error as ControllerError},
        reflector::{self, ObjectRef, Store},
    },
};
pub use spec::CredentialBinding;

use self::{
    index::SecretUserIndex,
    reconcile::{BindingMemory, BindingPass},
    rollout::RolloutState,
};
use crate::{
    context::{ObservedChange, OperatorContext},
    controllers::watch_objects,
    error::ReconcileError,
    metrics::METRICS,
};

const CONCURRENT_BINDINGS: u16 = 8;
/// For changes that no watch reports, such as a consumer that was removed in Revolve.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);
/// For the waits and deadlines of a rollout. Changes of pods are noticed at once.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const HALTED_INTERVAL: Duration = Duration::from_secs(30);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

struct BindingController {
    context: Arc<OperatorContext>,
    index: Arc<SecretUserIndex>,
    bindings: Store<CredentialBinding>,
    memories: Mutex<HashMap<ObjectRef<CredentialBinding>, BindingMemory>>,
}

pub async fn run(context: Arc<OperatorContext>) {
    let index = Arc::new(SecretUserIndex::new(&context));
    let controllers = async {
        // With an incomplete index, a Secret would look unused.
        index.wait_until_loaded().await;
        join_all(context.apis().into_iter().map(|api| run_controller(&context, &index, api))).await;
    };
    tokio::join!(controllers, index.keep_current(&context));
}

async fn run_controller(
    context: &Arc<OperatorContext>,
    index: &Arc<SecretUserIndex>,
    api: Api<CredentialBinding>,
) {
    let (bindings, writer) = reflector::store();
    let controller = Arc::new(BindingController {
        context: Arc::clone(context),
        index: Arc::clone(index),
        bindings: bindings.clone(),
        memories: Mutex::default(),
    });
    let events = watch_objects(api).map(Ok).modify(|binding| binding.metadata.managed_fields = None);
    let changes = context.changes().flat_map({
        let controller = Arc::clone(&controller);
        move |change| stream::iter(controller.bindings_affected_by(&change))
    });
    Controller::for_stream(events.reflect(writer).touched_objects(), bindings)
        .with_config(Config::default().concurrency(CONCURRENT_BINDINGS))
        .reconcile_on(changes)
        .run(
            |binding, controller| async move { Ok(controller.reconcile(&binding).await) },
            |_, never: &Infallible, _| match *never {},
            Arc::clone(&controller),
        )
        .for_each(|result| {
            match result {
                Ok(_) => {}
                Err(ControllerError::ObjectNotFound(deleted)) => {
                    METRICS.remove_binding(deleted.namespace.as_deref().unwrap_or_default(), &deleted.name);
                    controller.memories().remove(&deleted.into_kind_unchecked(()));
                }
                Err(error) => tracing::warn!(%error, "failed to reconcile the bindings"),
            }
            std::future::ready(())
        })
        .await;
}

impl BindingController {
    fn bindings_affected_by(&self, change: &ObservedChange) -> Vec<ObjectRef<CredentialBinding>> {
        let affected = self.bindings.state_filter(|binding| match change {
            // The name in Revolve may begin with the namespace.
            ObservedChange::Credential(name) => {
                name.strip_suffix(&binding.spec.credential).is_some_and(|prefix| {
                    prefix.is_empty() || prefix.strip_suffix('.') == Some(binding.namespace_name())
                })
            }
            ObservedChange::Secret { namespace, name } | ObservedChange::SecretUsers { namespace, name } => {
                binding.binds_secret(namespace, name)
            }
            ObservedChange::Everything => true,
        });
        affected.iter().map(|binding| ObjectRef::from_obj(&**binding)).collect()
    }

    async fn reconcile(&self, binding: &CredentialBinding) -> Action {
        let (key, namespace) = (ObjectRef::from_obj(binding), binding.namespace_name());
        let (mut memory, started) = (self.memories().remove(&key).unwrap_or_default(), Instant::now());
        if memory.uid != binding.uid() {
            memory = BindingMemory::default();
            memory.uid = binding.uid();
        }
        let is_other =
            |it: &CredentialBinding| it.uid() != binding.uid() && !it.is_deleted() && !it.is_dry_run();
        let siblings = self
            .bindings
            .state_filter(|other| other.binds_secret(namespace, binding.secret_name()) && is_other(other));
        let bindings_of_credential = self.bindings.state_filter(|other| {
            other.namespace_name() == namespace
                && other.spec.credential == binding.spec.credential
                && is_other(other)
        });
        let status = memory.status.clone().or_else(|| binding.status.clone()).unwrap_or_default();
        let pass = BindingPass {
            context: &self.context,
            index: &self.index,
            binding,
            siblings,
            bindings_of_credential,
            memory: &mut memory,
            status,
            has_locked_out_pods: false,
            has_tried_delivery: false,
            has_switched: false,
        };
        let outcome = pass.run().await;
        let failures = memory.failures;
        METRICS.count_pass(
            outcome.as_ref().map_or_else(ReconcileError::reason, |_| "Success"),
            started.elapsed(),
        );
        let delay = match &outcome {
            Ok(None) => return Action::await_change(),
            Ok(Some(RolloutState::Complete)) if !binding.is_deleted() => RESYNC_INTERVAL,
            Ok(Some(RolloutState::Progressing(_))) => PROGRESS_INTERVAL,
            Ok(Some(_)) => HALTED_INTERVAL,
            Err(error) => {
                if failures == 0 {
                    tracing::warn!(namespace, name = binding.name_any(), "the binding is not ready: {error}");
                }
                Duration::from_secs(u64::from(failures) + 1).min(MAX_RETRY_DELAY)
            }
        };
        // An idle binding keeps no client, and after an error from Revolve the next pass signs in again.
        if matches!(outcome, Ok(Some(RolloutState::Complete)) | Err(ReconcileError::Revolve(_))) {
            memory.session.disconnect();
        }
        memory.failures = if outcome.is_ok() { 0 } else { failures.saturating_add(1) };
        self.memories().insert(key, memory);
        Action::requeue(delay)
    }

    fn memories(&self) -> MutexGuard<'_, HashMap<ObjectRef<CredentialBinding>, BindingMemory>> {
        self.memories.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
