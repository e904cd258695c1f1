//! Reports what a RabbitMQ user may read and write, and the message counts of its open channels.

use std::collections::BTreeSet;

use provider_sdk::Fault;
use types::{
    observation::FailureClass,
    usage::{AccessAction, AccessRight, ObservedUsage, UsageCoverage, sum_by_right},
};

use crate::api::{ManagementApi, VhostPermission};

const OPEN_CHANNELS_GAP: &str =
    "RabbitMQ counts messages only while their channel is open; its tracing plugin would log them all";

pub async fn granted_rights(api: &ManagementApi, user: &str) -> Result<BTreeSet<AccessRight>, Fault> {
    let permissions = api.permissions(user).await?;
    let actions = [AccessAction::Read, AccessAction::Write, AccessAction::Other];
    Ok(permissions
        .iter()
        .flat_map(|permission| actions.map(|action| to_right(permission, action)))
        .flatten()
        .collect())
}

/// A user has one pattern per action in a virtual host, so each message counts as a use of that pattern.
pub async fn measure_usage(api: &ManagementApi, user: &str) -> Result<ObservedUsage, Fault> {
    let mut channels = match api.channels().await {
        Err(fault) if fault.class == FailureClass::RejectedByTarget => {
            return Ok(ObservedUsage::unmeasured(format!(
                "{fault}; turn the broker's management statistics on"
            )));
        }
        channels => channels?,
    };
    channels.retain(|channel| channel.user == user);
    if channels.is_empty() {
        return Ok(ObservedUsage::unmeasured(OPEN_CHANNELS_GAP));
    }
    let mut used = Vec::new();
    for permission in api.permissions(user).await? {
        for channel in channels.iter().filter(|channel| channel.vhost == permission.vhost) {
            for (action, counter) in [(AccessAction::Read, "deliver_get"), (AccessAction::Write, "publish")] {
                let count = channel.message_stats[counter].as_u64().filter(|count| *count > 0);
                used.extend(to_right(&permission, action).zip(count));
            }
        }
    }
    Ok(ObservedUsage {
        coverage: UsageCoverage::Partial,
        source: "channel statistics".to_owned(),
        gap: OPEN_CHANNELS_GAP.to_owned(),
        used: sum_by_right(used),
        refused: Vec::new(),
    })
}

fn to_right(permission: &VhostPermission, action: AccessAction) -> Option<AccessRight> {
    let (verb, pattern) = match action {
        AccessAction::Read => ("", &permission.read),
        AccessAction::Write => ("", &permission.write),
        AccessAction::Other => ("configure ", &permission.configure),
    };
    let is_granted = !matches!(pattern.as_str(), "" | "^$");
    is_granted.then(|| AccessRight::new(action, format!("{verb}{pattern} in {}", permission.vhost)))
}
