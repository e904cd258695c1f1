//! The services of the features around the core. Each has the same name as its half in `model::features`.

mod breakglass;
pub mod gates;
pub(crate) mod leaks;
pub mod leases;
pub(crate) mod misuse;
pub mod people;
pub(crate) mod usage;

use std::sync::Arc;

use crate::service::{context::ServiceContext, standstill};

/// The modules that `admin.proto` can name as the `module` of an RPC.
pub(crate) mod handlers {
    pub(crate) use super::{
        breakglass::{envelope, grant},
        gates::approval,
        leaks::leak_incident,
        leases::{lease, task, task_receipt},
        usage,
    };
}

/// Runs the features' background tasks until the node shuts down.
pub(crate) async fn run_background_tasks(context: &Arc<ServiceContext>) {
    let shutdown = &context.shutdown;
    tokio::join!(
        leases::reevaluation::run(context),
        shutdown.run_until_cancelled(standstill::run(context)),
        shutdown.run_until_cancelled(misuse::target_survey::run(context)),
        shutdown.run_until_cancelled(usage::measurement::run(context)),
        shutdown.run_until_cancelled(breakglass::envelope_watch::run(context)),
    );
}
