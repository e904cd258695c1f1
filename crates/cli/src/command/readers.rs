//! Explains what keeps applications working during a rotation if they do not acknowledge it, such as the readers of a store.

use api::v1::{self, resource::Kind as Message};
use document::{
    FromRequest as _,
    kind::{Kind, ResourceMessage as _},
};
use model::{command::PutTarget, level::Level, resource::target::Target};
use provider_sdk::{ValueOrigin, target::find_target_kind};
use revolve_client::Client;

use crate::{app::App, exit::CommandError, output::escape_line, query};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReaderProtection {
    /// The target lists the sessions of the old login.
    Sessions,
    /// The target may report when a value was last used. Also the fallback when its capabilities are unknown.
    ReportedUse,
    /// The target shows no use, so the old value works only for the duration of the overlap.
    TimerOnly,
    TimerUntilUpgrade,
    NoOverlap,
}

impl ReaderProtection {
    /// Never fails, because a token may be allowed to rotate a credential but not to read its target.
    pub async fn fetch(client: &Client, credential: &v1::Credential) -> Self {
        if credential.strategy == "single-user" {
            return Self::NoOverlap;
        }
        let cluster = client.get_cluster(v1::GetClusterRequest {}).await;
        match (cluster, fetch_target(client, &credential.target).await) {
            (Ok(cluster), _) if Level(cluster.feature_level) < Level::SIXTH => Self::TimerUntilUpgrade,
            (Ok(_), Some(target)) => Self::at_target(&target, &credential.strategy),
            _ => Self::ReportedUse,
        }
    }

    /// `on_overlap_end` is the schedule's policy, or empty for the default.
    pub fn describe(self, on_overlap_end: &str) -> String {
        let action = match on_overlap_end {
            "retire" => "ends the old login at the deadline anyway (`onOverlapEnd: retire`)",
            "abort" => "rolls back if one remains at the deadline (`onOverlapEnd: abort`)",
            _ => "keeps the old login working for them beyond the deadline",
        };
        match self {
            Self::Sessions => format!("Revolve reports the clients that have a session with the old login, and {action}."),
            Self::ReportedUse => format!(
                "If Revolve can see clients use the old login at this target, it reports them, and {action}. \
                 Otherwise only the timer protects them."
            ),
            Self::TimerOnly => "The target cannot show who uses the old value, so only the timer protects its readers.".to_owned(),
            Self::TimerUntilUpgrade => "Until the cluster runs at feature level 6, only the timer protects the readers of the old value.".to_owned(),
            Self::NoOverlap => "There is no overlap, so not even a timer protects the readers of the old value.".to_owned(),
        }
    }

    fn at_target(target: &Target, strategy: &str) -> Self {
        let Ok(kind) = find_target_kind(&target.provider) else { return Self::ReportedUse };
        // The old and the new value can be told apart only if they have different user names or key ids.
        let has_distinct_names =
            strategy == "alternating-users" || kind.capabilities(target).origin == ValueOrigin::Issued;
        if !has_distinct_names || kind.profile().is_manual || kind.profile().is_certificate {
            Self::TimerOnly
        } else if kind.can_list_sessions() {
            Self::Sessions
        } else if kind.may_report_last_use(target) {
            Self::ReportedUse
        } else {
            Self::TimerOnly
        }
    }
}

pub async fn has_required_consumer(
    client: &Client,
    credential: &v1::Credential,
) -> Result<bool, CommandError> {
    let consumers = query::fetch_all_resources(client, Kind::Consumer).await?;
    Ok(consumers.iter().any(|resource| {
        matches!(&resource.kind, Some(Message::Consumer(consumer)) if consumer.required && consumer.concerns(credential))
    }))
}

/// Says who still uses the old value during a full overlap, and what protects them.
pub async fn print_protection(
    app: &App,
    client: &Client,
    rotation: &v1::Rotation,
    credential: &v1::Credential,
    on_overlap_end: &str,
) {
    if !rotation.used_by.is_empty() {
        let users = escape_line(&rotation.used_by);
        app.output.print_note(&format!(
            "A client still uses the old login ({users}). Restart it, or make it read the secret again."
        ));
    }
    // With `access_for`, it is Revolve's own login, which no application reads.
    if credential.access_for.is_empty() {
        let protection = ReaderProtection::fetch(client, credential).await;
        app.output.print_note(&protection.describe(on_overlap_end));
    }
}

pub async fn fetch_target(client: &Client, name: &str) -> Option<Target> {
    let request = v1::GetResourceRequest { kind: v1::ResourceKind::Target.into(), name: name.to_owned() };
    let resource = client.resource(request).await.ok()?.resource?;
    let Some(Message::Target(target)) = resource.kind else { return None };
    PutTarget::from_request(target).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watching_is_promised_only_where_the_target_can_tell_the_versions_apart() {
        for (provider, strategy, expected) in [
            ("postgres", "alternating-users", ReaderProtection::Sessions),
            ("redis", "alternating-users", ReaderProtection::Sessions),
            ("redis", "overlapping", ReaderProtection::TimerOnly),
            ("demo", "alternating-users", ReaderProtection::TimerOnly),
            ("of-a-later-release", "overlapping", ReaderProtection::ReportedUse),
        ] {
            let message = v1::Target { name: "main".into(), provider: provider.into(), ..Default::default() };
            let target = PutTarget::from_request(message).unwrap();
            assert_eq!(ReaderProtection::at_target(&target, strategy), expected, "{provider}, {strategy}");
        }
    }
}
