//! Read-only checks of the users to rotate or to copy for break-glass. Reports all problems at once.

use std::collections::BTreeSet;

use provider_sdk::{Fault, IssueSeverity, PreflightIssue, shell::quoted};

use crate::api::{Api, PROTECTED, Permission, TopicPermission, User, limits};

/// The tag that makes users.
const ADMINISTRATOR: &str = "administrator";

pub struct Account {
    user: User,
    permissions: Vec<Permission>,
    topics: Vec<TopicPermission>,
}

pub async fn account(api: &Api, name: &str) -> Result<Option<Account>, Fault> {
    let Some(user) = api.user(name).await? else { return Ok(None) };
    let (permissions, topics) = (api.permissions(name).await?, api.topic_permissions(name).await?);
    Ok(Some(Account { user, permissions, topics }))
}

/// What keeps a user from logging in to the virtual host of the target.
pub fn of_user(name: &str, account: Option<&Account>, vhost: &str) -> Option<PreflightIssue> {
    let Some(account) = account else {
        let what = format!("user `{name}` does not exist: create it with its permissions first");
        return Some(PreflightIssue::missing(what, format!("rabbitmqctl add_user {}", quoted(name))));
    };
    let may_enter = account.permissions.iter().any(|one| one.vhost == vhost);
    (!may_enter).then(|| {
        let what = format!("`{name}` may not open the virtual host `{vhost}`: give it the patterns it needs");
        let none = Permission {
            vhost: vhost.to_owned(),
            configure: String::new(),
            write: String::new(),
            read: String::new(),
        };
        PreflightIssue::missing(what, none.command(name))
    })
}

/// Reports a user whose password the management API refuses to change.
pub async fn of_protection(api: &Api, user: &User) -> Result<Option<PreflightIssue>, Fault> {
    if !user.tags().contains(&PROTECTED) {
        return Ok(None);
    }
    let name = &user.name;
    let unprotected = user.unprotected();
    let arguments: Vec<String> = [name.as_str()].into_iter().chain(unprotected.tags()).map(quoted).collect();
    Ok(Some(PreflightIssue {
        severity: if api.ignores_protection().await? {
            IssueSeverity::Notice
        } else {
            IssueSeverity::Missing
        },
        message: format!(
            "`{name}` has the tag `{PROTECTED}`, so the management API of RabbitMQ 4 refuses to change its password"
        ),
        fix: Some(format!("rabbitmqctl set_user_tags {}", arguments.join(" "))),
    }))
}

/// Whether two users that alternate are alike: what works with one has to work with the other. Where both have something and
/// differ in it, the second is to follow the first.
pub fn alike(first: &Account, second: &Account) -> Vec<PreflightIssue> {
    let mut found = lacking(first, second, false);
    found.extend(lacking(second, first, true));
    let tags = |account: &Account| {
        let tags = account.user.tags().into_iter().filter(|tag| *tag != PROTECTED).map(str::to_owned);
        tags.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
    };
    let tagged = tags(first);
    if tagged != tags(second) {
        let (one, other) = (&first.user.name, &second.user.name);
        let what = format!("`{one}` has the tags ({}), `{other}` has others", tagged.join(", "));
        let command = format!("rabbitmqctl set_user_tags {} {}", quoted(other), tagged.join(" "));
        found.push(differs(&what, command.trim_end().to_owned()));
    }
    found
}

/// What one user has and the other has not, or has differently; `only_new` leaves the latter out.
fn lacking(has: &Account, lacks: &Account, only_new: bool) -> Vec<PreflightIssue> {
    let (one, other) = (&has.user.name, &lacks.user.name);
    let mut found = Vec::new();
    let mut lacking = |words: String, command: String| {
        found.push(differs(&format!("`{one}` has {words}, `{other}` has not"), command));
    };
    for permission in &has.permissions {
        let there = lacks.permissions.iter().find(|it| it.vhost == permission.vhost);
        if there.is_none() || (!only_new && there != Some(permission)) {
            lacking(permission.words(), permission.command(other));
        }
    }
    for topic in &has.topics {
        let there =
            lacks.topics.iter().find(|it| (&it.vhost, &it.exchange) == (&topic.vhost, &topic.exchange));
        if there.is_none() || (!only_new && there != Some(topic)) {
            lacking(topic.words(), topic.command(other));
        }
    }
    let limits_there = limits(&lacks.user);
    for (name, value) in limits(&has.user) {
        let there = limits_there.get(name);
        if there.is_none() || (!only_new && there != Some(&value)) {
            let limit = quoted(&format!("{{\"{name}\": {value}}}"));
            let command = format!("rabbitmqctl set_user_limits {} {limit}", quoted(other));
            lacking(format!("the limit {name} = {value}"), command);
        }
    }
    found
}

fn differs(what: &str, command: String) -> PreflightIssue {
    PreflightIssue::refused(format!("users that take turns must be alike: {what}")).with_fix(command)
}

/// What keeps a user from being the pattern for a temporary one.
pub fn of_lent(name: &str, account: Option<&Account>) -> Option<PreflightIssue> {
    match account {
        None => of_user(name, None, ""),
        Some(account) if account.user.tags().contains(&ADMINISTRATOR) => Some(PreflightIssue::refused(
            format!("`{name}` may make logins that outlive a grant: break-glass does not hand it out"),
        )),
        Some(_) => None,
    }
}

impl Account {
    pub const fn user(&self) -> &User {
        &self.user
    }

    /// Gives another user the same permissions.
    pub async fn copy_to(&self, api: &Api, name: &str) -> Result<(), Fault> {
        for permission in &self.permissions {
            api.permit(name, permission).await?;
        }
        for topic in &self.topics {
            api.permit_topics(name, topic).await?;
        }
        Ok(())
    }
}

impl Permission {
    fn words(&self) -> String {
        let Self { vhost, configure, write, read } = self;
        format!("the permissions (`{configure}`, `{write}`, `{read}`) in `{vhost}`")
    }

    fn command(&self, user: &str) -> String {
        let arguments = [&self.vhost, user, &self.configure, &self.write, &self.read].map(quoted);
        format!("rabbitmqctl set_permissions -p {}", arguments.join(" "))
    }
}

impl TopicPermission {
    fn words(&self) -> String {
        let Self { vhost, exchange, write, read } = self;
        format!("the permissions (`{write}`, `{read}`) for topics of `{exchange}` in `{vhost}`")
    }

    fn command(&self, user: &str) -> String {
        let arguments = [&self.vhost, user, &self.exchange, &self.write, &self.read].map(quoted);
        format!("rabbitmqctl set_topic_permissions -p {}", arguments.join(" "))
    }
}
