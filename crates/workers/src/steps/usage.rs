//! Queries a target for a user's rights and their use.

use std::{sync::Arc, time::Duration};

use model::features::usage::{GateEvidence, UsageMeasurement};
use provider_sdk::Fault;

use super::StepTools;
use crate::{deadline::respond_within, task::TargetCheck, thread_pool};

/// Read-only, with `within` as the timeout.
pub async fn measure_usage(
    check: TargetCheck,
    user: String,
    gate: Option<GateEvidence>,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<UsageMeasurement, Fault> {
    let secrets = check.secrets();
    let query = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        let usage = match &gate {
            Some(evidence) => match provider.inspector().access_stats_with_gate(&user, evidence).await {
                // A worker of release 0.3 does not know the call.
                Err(fault) if check.target.network.is_some() => {
                    tracing::debug!(%fault, "measuring without the gate's records");
                    provider.inspector().access_stats(&user).await?
                }
                usage => usage?,
            },
            None => provider.inspector().access_stats(&user).await?,
        };
        let mut measured =
            UsageMeasurement { usage: usage.downgrade_legacy_coverage(), ..UsageMeasurement::default() };
        match provider.inspector().granted_rights(&user).await {
            Ok(granted) => measured.granted = granted,
            Err(fault) => {
                measured.usage.record_gap(&format!("its rights were not listed: {}", fault.message))
            }
        }
        Ok(measured.truncated())
    };
    thread_pool::run(secrets, async move { respond_within(within, query).await? }).await?
}
