//! Read-only checks of the users to rotate or to copy for break-glass. Reports all problems at once.

use std::collections::BTreeSet;

use provider_sdk::{Fault, IssueSeverity, PreflightIssue, shell::shell_quote};

use crate::api::{BrokerUser, ManagementApi, PROTECTED_TAG, TopicPermission, VhostPermission, user_limits};

/// The tag that allows creating users.
const ADMINISTRATOR_TAG: &str = "administrator";

pub struct BrokerAccount {
    user: BrokerUser,
    permissions: Vec<VhostPermission>,
    topics: Vec<TopicPermission>,
}

pub async fn read_account(api: &ManagementApi, name: &str) -> Result<Option<BrokerAccount>, Fault> {
    let Some(user) = api.user(name).await? else { return Ok(None) };
    let (permissions, topics) = (api.permissions(name).await?, api.topic_permissions(name).await?);
    Ok(Some(BrokerAccount { user, permissions, topics }))
}

/// Checks that a user exists and may open the target's virtual host.
pub fn check_user(name: &str, account: Option<&BrokerAccount>, vhost: &str) -> Option<PreflightIssue> {
    let Some(account) = account else {
        let message = format!("user `{name}` does not exist: create it with its permissions first");
        return Some(PreflightIssue::missing(message, format!("rabbitmqctl add_user {}", shell_quote(name))));
    };
    let may_open = account.permissions.iter().any(|permission| permission.vhost == vhost);
    (!may_open).then(|| {
        let message =
            format!("`{name}` may not open the virtual host `{vhost}`: give it the patterns it needs");
        let empty_permission = VhostPermission {
            vhost: vhost.to_owned(),
            configure: String::new(),
            write: String::new(),
            read: String::new(),
        };
        PreflightIssue::missing(message, empty_permission.set_command(name))
    })
}

/// Reports a user whose password the management API refuses to change.
pub async fn check_protection(
    api: &ManagementApi,
    user: &BrokerUser,
) -> Result<Option<PreflightIssue>, Fault> {
    if !user.tags().contains(&PROTECTED_TAG) {
        return Ok(None);
    }
    let name = &user.name;
    let unprotected = user.unprotected();
    let arguments: Vec<String> =
        [name.as_str()].into_iter().chain(unprotected.tags()).map(shell_quote).collect();
    Ok(Some(PreflightIssue {
        severity: if api.ignores_protection().await? {
            IssueSeverity::Notice
        } else {
            IssueSeverity::Missing
        },
        message: format!(
            "`{name}` has the tag `{PROTECTED_TAG}`, so the management API of RabbitMQ 4 refuses to change its password"
        ),
        fix: Some(format!("rabbitmqctl set_user_tags {}", arguments.join(" "))),
    }))
}

/// Checks that two alternating users are equivalent, so that whatever works with one works with the other. If both have
/// a setting with different values, the fix changes the second user.
pub fn compare_accounts(first: &BrokerAccount, second: &BrokerAccount) -> Vec<PreflightIssue> {
    let mut issues = find_differences(first, second, false);
    issues.extend(find_differences(second, first, true));
    let tags = |account: &BrokerAccount| {
        let tags = account.user.tags().into_iter().filter(|tag| *tag != PROTECTED_TAG).map(str::to_owned);
        tags.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
    };
    let first_tags = tags(first);
    if first_tags != tags(second) {
        let (first_name, second_name) = (&first.user.name, &second.user.name);
        let message =
            format!("`{first_name}` has the tags ({}), `{second_name}` has others", first_tags.join(", "));
        let command =
            format!("rabbitmqctl set_user_tags {} {}", shell_quote(second_name), first_tags.join(" "));
        issues.push(difference_issue(&message, command.trim_end().to_owned()));
    }
    issues
}

/// Describes what `old` has and `new` does not.
pub fn find_losses(old: &BrokerAccount, new: &BrokerAccount) -> Vec<String> {
    let kept = new.user.tags();
    let tags = old.user.tags().into_iter().filter(|tag| *tag != PROTECTED_TAG && !kept.contains(tag));
    let others = find_differences(old, new, false).into_iter().map(|issue| issue.message);
    tags.map(|tag| format!("`{}` lacks the tag `{tag}`", new.user.name)).chain(others).collect()
}

/// Reports what `source` has and `destination` does not. Unless `only_missing` is set, also reports values that differ.
fn find_differences(
    source: &BrokerAccount,
    destination: &BrokerAccount,
    only_missing: bool,
) -> Vec<PreflightIssue> {
    let (source_name, destination_name) = (&source.user.name, &destination.user.name);
    let mut issues = Vec::new();
    let mut report_difference = |description: String, command: String| {
        issues.push(difference_issue(
            &format!("`{source_name}` has {description}, `{destination_name}` does not"),
            command,
        ));
    };
    for permission in &source.permissions {
        let existing = destination.permissions.iter().find(|other| other.vhost == permission.vhost);
        if existing.is_none() || (!only_missing && existing != Some(permission)) {
            report_difference(permission.describe(), permission.set_command(destination_name));
        }
    }
    for topic in &source.topics {
        let existing = destination
            .topics
            .iter()
            .find(|other| (&other.vhost, &other.exchange) == (&topic.vhost, &topic.exchange));
        if existing.is_none() || (!only_missing && existing != Some(topic)) {
            report_difference(topic.describe(), topic.set_command(destination_name));
        }
    }
    let other_limits = user_limits(&destination.user);
    for (name, value) in user_limits(&source.user) {
        let existing = other_limits.get(name);
        if existing.is_none() || (!only_missing && existing != Some(&value)) {
            let limit = shell_quote(&format!("{{\"{name}\": {value}}}"));
            let command = format!("rabbitmqctl set_user_limits {} {limit}", shell_quote(destination_name));
            report_difference(format!("the limit {name} = {value}"), command);
        }
    }
    issues
}

fn difference_issue(difference: &str, command: String) -> PreflightIssue {
    PreflightIssue::refused(format!("alternating users must be equivalent: {difference}")).with_fix(command)
}

/// Checks that the user to copy for break-glass exists and is not too privileged.
pub fn check_break_glass_user(name: &str, account: Option<&BrokerAccount>) -> Option<PreflightIssue> {
    match account {
        None => check_user(name, None, ""),
        Some(account) if account.user.tags().contains(&ADMINISTRATOR_TAG) => Some(PreflightIssue::refused(
            format!("`{name}` can create logins that outlive a grant, so it is not allowed for break-glass"),
        )),
        Some(_) => None,
    }
}

impl BrokerAccount {
    pub const fn user(&self) -> &BrokerUser {
        &self.user
    }

    /// Gives another user the same permissions.
    pub async fn copy_to(&self, api: &ManagementApi, name: &str) -> Result<(), Fault> {
        for permission in &self.permissions {
            api.put_permission(name, permission).await?;
        }
        for topic in &self.topics {
            api.put_topic_permission(name, topic).await?;
        }
        Ok(())
    }
}

impl VhostPermission {
    fn describe(&self) -> String {
        let Self { vhost, configure, write, read } = self;
        format!("the permissions (`{configure}`, `{write}`, `{read}`) in `{vhost}`")
    }

    fn set_command(&self, user: &str) -> String {
        let arguments = [&self.vhost, user, &self.configure, &self.write, &self.read].map(shell_quote);
        format!("rabbitmqctl set_permissions -p {}", arguments.join(" "))
    }
}

impl TopicPermission {
    fn describe(&self) -> String {
        let Self { vhost, exchange, write, read } = self;
        format!("the permissions (`{write}`, `{read}`) for topics of `{exchange}` in `{vhost}`")
    }

    fn set_command(&self, user: &str) -> String {
        let arguments = [&self.vhost, user, &self.exchange, &self.write, &self.read].map(shell_quote);
        format!("rabbitmqctl set_topic_permissions -p {}", arguments.join(" "))
    }
}
