//! Reports what a RabbitMQ user may read and write, and the message counts of its open channels.

use std::collections::BTreeSet;

use model::{
    process::attempt::FailureClass,
    usage::{Action, Coverage, Right, Usage, counted},
};
use provider_sdk::Fault;

use crate::api::{Api, Permission};

const OPEN_ONLY: &str =
    "RabbitMQ counts messages only while their channel is open; its tracing plugin would log them all";

pub async fn granted(api: &Api, user: &str) -> Result<BTreeSet<Right>, Fault> {
    let permissions = api.permissions(user).await?;
    let all = [Action::Read, Action::Write, Action::Other];
    Ok(permissions.iter().flat_map(|it| all.map(|action| right(it, action))).flatten().collect())
}

/// A user has one pattern per action in a virtual host, so each message counts as a use of that pattern.
pub async fn used(api: &Api, user: &str) -> Result<Usage, Fault> {
    let mut channels = match api.channels().await {
        Err(fault) if fault.class == FailureClass::RejectedByTarget => {
            return Ok(Usage::unmeasured(format!("{fault}; turn the broker's management statistics on")));
        }
        channels => channels?,
    };
    channels.retain(|channel| channel.user == user);
    if channels.is_empty() {
        return Ok(Usage::unmeasured(OPEN_ONLY));
    }
    let mut used = Vec::new();
    for permission in api.permissions(user).await? {
        for channel in channels.iter().filter(|channel| channel.vhost == permission.vhost) {
            for (action, counter) in [(Action::Read, "deliver_get"), (Action::Write, "publish")] {
                let count = channel.message_stats[counter].as_u64().filter(|count| *count > 0);
                used.extend(right(&permission, action).zip(count));
            }
        }
    }
    Ok(Usage {
        coverage: Coverage::Partial,
        source: "channel statistics".to_owned(),
        gap: OPEN_ONLY.to_owned(),
        used: counted(used),
        refused: Vec::new(),
    })
}

fn right(permission: &Permission, action: Action) -> Option<Right> {
    let (verb, pattern) = match action {
        Action::Read => ("", &permission.read),
        Action::Write => ("", &permission.write),
        Action::Other => ("configure ", &permission.configure),
    };
    let gives = !matches!(pattern.as_str(), "" | "^$");
    gives.then(|| Right::new(action, format!("{verb}{pattern} in {}", permission.vhost)))
}
