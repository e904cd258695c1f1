//! Read-only checks of the admin's rights and of the users to rotate or copy. Reports all problems at once.

use std::collections::BTreeSet;

use ::redis::RedisError;
use model::resource::credential::Strategy;
use provider_sdk::{Fault, IssueSeverity, PreflightIssue, Requirements, network::MANAGE_SECOND_USER_HINT};

use crate::{
    answer, clients,
    servers::Server,
    session::{Keeps, Session},
    settings::Settings,
    user::User,
};

/// Commands that every change takes, each with the rule that allows it.
const NEEDED: [(&[&str], &str); 6] = [
    (&["acl", "list"], "+acl|list"),
    (&["acl", "setuser", "x"], "+acl|setuser"),
    (&["acl", "deluser", "x"], "+acl|deluser"),
    (&["acl", "save"], "+acl|save"),
    (&["client", "kill", "user", "x"], "+client|kill"),
    (&["info", "server"], "+info"),
];
/// The same for commands that some servers do not have.
const NEEDED_IF_THERE: [(&[&str], &str); 2] =
    [(&["config", "get", "aclfile"], "+config|get"), (&["config", "rewrite"], "+config|rewrite")];
/// Commands with which one can make logins.
const POWERS: [&[&str]; 2] = [&["acl", "setuser", "x"], &["config", "set", "requirepass", "x"]];
/// With which a cluster tells its members.
const CLUSTER: (&[&str], &str) = (&["cluster", "nodes"], "+cluster|nodes");
/// With which a server tells who is connected.
const CLIENTS: (&[&str], &str) = (&["client", "list"], "+client|list");

const IN_USE: &str = "`manage_second_user` does not change a user that may be in use";

#[derive(Default)]
pub struct PreflightResult {
    pub obstacles: Vec<PreflightIssue>,
    /// The users that can log in with passwords at present.
    pub live: Vec<String>,
    /// What `manage_second_user` has to do at this server.
    pub repair: Option<UserRepair>,
}

/// The rules that make a user equal to the one that it alternates with. They create a missing user, disabled.
pub struct UserRepair {
    pub user: String,
    pub rules: Vec<String>,
}

/// Finds the obstacles at a server; they are only notices if it is not needed.
pub async fn at(
    server: &Server,
    settings: &Settings,
    wanted: &Requirements<'_>,
) -> Result<PreflightResult, Fault> {
    let (admin, is_alone) = (settings.admin_user.as_str(), settings.network.servers.len() == 1);
    let session = server.session()?;
    let mut found =
        PreflightResult { obstacles: of_admin(session, admin).await?, ..PreflightResult::default() };
    let is_able = found.obstacles.is_empty();
    if is_able {
        found.obstacles.extend(of_server(session, admin, is_alone).await?);
        if let Some(strategy) = wanted.strategy {
            let users = of_users(session, strategy, wanted, settings.manages_second_user).await?;
            found.obstacles.extend(users.obstacles);
            (found.live, found.repair) = (users.live, users.repair);
        }
    }
    if !server.is_needed {
        found.obstacles.iter_mut().for_each(|one| one.severity = IssueSeverity::Notice);
    }
    // Overly broad rules are refused at every server.
    for role in wanted.break_glass_roles.iter().filter(|_| is_able) {
        let lent = of_lent(session, role).await?;
        found.obstacles.extend(
            lent.into_iter().filter(|one| server.is_needed || one.severity == IssueSeverity::Refused),
        );
    }
    Ok(found)
}

/// What the administrative user lacks at a server; all of it where it cannot even be asked.
async fn of_admin(session: &Session, admin: &str) -> Result<Vec<PreflightIssue>, Fault> {
    let mut lacking = Vec::new();
    let place = &session.place;
    for (index, (words, rule)) in NEEDED.into_iter().chain(NEEDED_IF_THERE).enumerate() {
        match may(session, admin, words).await {
            Ok(true) => {}
            Ok(false) => lacking.push(rule),
            Err(error) if error.code() == Some(answer::NO_SUCH) => {
                if index < NEEDED.len() {
                    let what = format!(
                        "{place} has no command `{}`: its users are changed by other means",
                        words.join(" ")
                    );
                    return Ok(vec![PreflightIssue::refused(what)]);
                }
            }
            Err(error) if error.code() == Some(answer::DENIED) => {
                lacking = vec!["+acl|dryrun"];
                lacking.extend(NEEDED.into_iter().chain(NEEDED_IF_THERE).map(|(_, rule)| rule));
                break;
            }
            Err(error) => return Err(answer::unsent(&error).within(place)),
        }
    }
    if lacking.is_empty() {
        return Ok(Vec::new());
    }
    let rules = lacking.join(" ");
    let what = format!("`{admin}` lacks {rules} at {place}");
    Ok(vec![PreflightIssue::missing(what, format!("ACL SETUSER {admin} {rules}"))])
}

async fn may(session: &Session, user: &str, words: &[&str]) -> Result<bool, RedisError> {
    let dry_run = [&["ACL", "DRYRUN", user], words].concat();
    session.try_ask::<String>(&dry_run).await.map(|answer| answer == "OK")
}

/// What gives a user the right to a command that it may not run.
async fn lacks(
    session: &Session,
    user: &str,
    (words, rule): (&[&str], &str),
) -> Result<Option<String>, Fault> {
    let may = may(session, user, words).await;
    let may = may.map_err(|error| answer::unsent(&error).within(&session.place))?;
    Ok((!may).then(|| format!("ACL SETUSER {user} {rule}")))
}

/// What is worth knowing of a server, and whether it tells which others there are.
async fn of_server(session: &Session, admin: &str, is_alone: bool) -> Result<Vec<PreflightIssue>, Fault> {
    let mut found = Vec::new();
    let place = &session.place;
    match session.keeps().await? {
        Keeps::InAclFile | Keeps::InConfigFile => {}
        Keeps::Nowhere => found.push(PreflightIssue::notice(format!(
            "{place} has neither an ACL file nor a configuration file: after a restart its users are as they were at its start"
        ))),
        Keeps::Untold => found.push(PreflightIssue::notice(format!(
            "{place} has no command `CONFIG`: without an ACL file its users are after a restart as they were at its start"
        ))),
    }
    if session.about.is_clustered
        && let Some(mend) = lacks(session, admin, CLUSTER).await?
    {
        let what = format!(
            "`{admin}` may not ask {place} which other members its cluster has: each keeps its own users"
        );
        // Discovery is unnecessary if all servers are declared.
        found.push(if is_alone {
            PreflightIssue::missing(what, mend)
        } else {
            PreflightIssue::notice(what).with_fix(mend)
        });
    }
    if let Some(mend) = lacks(session, admin, CLIENTS).await? {
        let what = format!(
            "`{admin}` may not see who is connected to {place}: who still uses an old login stays unknown"
        );
        found.push(PreflightIssue::notice(what).with_fix(mend));
    }
    Ok(found)
}

/// What keeps users from being rotated, and those that can log in with passwords at present.
async fn of_users(
    session: &Session,
    strategy: &Strategy,
    wanted: &Requirements<'_>,
    is_managed: bool,
) -> Result<PreflightResult, Fault> {
    let (mut obstacles, mut users, mut repair) = (Vec::new(), Vec::<User>::new(), None);
    for name in strategy.usernames() {
        let user = session.user(name).await?;
        if let Some(first) = users.first() {
            if let Some((obstacle, fix)) = difference(first, name, user.as_ref(), &session.place) {
                // New rules replace the old ones, which could take rights away from a running application.
                let is_idle = user.as_ref().is_none_or(|second| !second.is_on)
                    || wanted.current.is_some_and(|current| current.principal == first.name);
                let PreflightIssue { message: what, fix: mend, .. } = &obstacle;
                obstacles.push(match (is_managed, is_idle) {
                    (true, true) => {
                        repair = Some(fix);
                        PreflightIssue::notice(format!(
                            "{what}; the next rotation will run: {}",
                            mend.as_deref().unwrap_or_default()
                        ))
                    }
                    (true, false) => PreflightIssue { message: format!("{what} ({IN_USE})"), ..obstacle },
                    (false, _) => {
                        PreflightIssue { message: format!("{what} ({MANAGE_SECOND_USER_HINT})"), ..obstacle }
                    }
                });
            }
        } else if user.is_none() {
            obstacles.push(missing(name, &session.place));
        }
        users.extend(user);
    }
    for user in users.iter().filter(|user| user.is_on && user.takes_any) {
        obstacles
            .push(PreflightIssue::notice(format!("`{}` takes any password until it is rotated", user.name)));
    }
    let live = users.into_iter().filter(|user| user.is_on && !user.takes_any).map(|user| user.name).collect();
    Ok(PreflightResult { obstacles, live, repair })
}

fn missing(name: &str, place: &str) -> PreflightIssue {
    let what = format!("there is no user `{name}` at {place}: create it with its rules first");
    PreflightIssue::missing(what, format!("ACL SETUSER {name} off"))
}

/// How the second of two alternating users differs from the first, and what makes it equal.
fn difference(
    first: &User,
    name: &str,
    second: Option<&User>,
    place: &str,
) -> Option<(PreflightIssue, UserRepair)> {
    let reset = ["resetkeys", "clearselectors"].map(str::to_owned);
    let repair = UserRepair { user: name.to_owned(), rules: [&reset[..], &first.rules].concat() };
    let command = format!("ACL SETUSER {name} {}", repair.rules.join(" "));
    let obstacle = match second {
        None => PreflightIssue::missing(
            format!("there is no user `{name}` at {place} to alternate with `{}`", first.name),
            command,
        ),
        Some(second) if rights(first).eq(rights(second)) => return None,
        Some(second) => PreflightIssue::refused(format!(
            "users that take turns must have the same rules: `{}` has ({}), `{name}` has ({})",
            first.name,
            first.rules.join(" "),
            second.rules.join(" ")
        ))
        .with_fix(command),
    };
    Some((obstacle, repair))
}

/// Whether the server lists the default flag `sanitize-payload` depends on how the user was created.
fn rights(user: &User) -> impl Iterator<Item = &String> {
    user.rules.iter().filter(|rule| *rule != "sanitize-payload")
}

/// Checks that the user to copy for break-glass exists and is not too privileged.
async fn of_lent(session: &Session, name: &str) -> Result<Vec<PreflightIssue>, Fault> {
    if session.user(name).await?.is_none() {
        return Ok(vec![missing(name, &session.place)]);
    }
    for power in POWERS {
        let may = match may(session, name, power).await {
            Err(error) if error.code() == Some(answer::NO_SUCH) => false,
            may => may.map_err(|error| answer::unsent(&error).within(&session.place))?,
        };
        if may {
            let what = format!(
                "`{name}` may make logins that outlive a grant (`{}`): break-glass does not hand it out",
                power[..2].join(" ")
            );
            return Ok(vec![PreflightIssue::refused(what).with_fix(format!("ACL SETUSER {name} -@admin"))]);
        }
    }
    Ok(Vec::new())
}

/// Where `default` takes any password, a login need not keep to its own rules.
pub async fn of_default_user(servers: &[Server]) -> Result<Vec<PreflightIssue>, Fault> {
    let mut found = Vec::new();
    for session in servers.iter().filter_map(|server| server.session().ok()) {
        if session.user("default").await?.is_some_and(|user| user.is_on && user.takes_any) {
            let what = format!("everybody may work as `default` at {}, whatever `may` says", session.place);
            found.push(PreflightIssue::notice(what).with_fix("ACL SETUSER default off"));
        }
    }
    Ok(found)
}

/// A replica that is down is unknown to its primary: what is ended meanwhile lives on there.
pub fn of_replicas(servers: &[Server]) -> Option<PreflightIssue> {
    let found: Vec<String> = servers
        .iter()
        .filter(|server| server.is_forgotten_when_away())
        .map(|server| server.endpoint.to_string())
        .collect();
    (!found.is_empty()).then(|| {
        PreflightIssue::notice(format!(
            "replicas that are not in `endpoints` are known while they follow alone; a login that ends while they are away works there \
             afterwards: {}",
            found.join(", ")
        ))
    })
}

/// The servers themselves that log in as one of these users: a replica keeps the password of its primary in its own configuration, and
/// would lose its data's source with it.
pub async fn of_followers(servers: &[Server], strategy: &Strategy) -> Result<Vec<PreflightIssue>, Fault> {
    let is_shared = |user: &str| strategy.usernames().contains(&user);
    let sessions: Vec<&Session> = servers.iter().filter_map(|server| server.session().ok()).collect();
    let (mut found, mut all_told) = (Vec::new(), sessions.len() == servers.len());
    for session in sessions.iter().filter(|session| session.about.is_replica) {
        match session.follows_as().await? {
            Some(user) if is_shared(&user) => {
                found.push(own_login(&format!("{} copies its primary as `{user}`", session.place)));
            }
            Some(_) => {}
            None => all_told = false,
        }
    }
    for session in sessions {
        for client in
            clients::list(session).await?.unwrap_or_default().iter().filter(|it| is_shared(&it.user))
        {
            // What a replica says of its configuration counts more than a connection that may be older.
            let duty = client.duty().filter(|_| !client.is_replica || !all_told);
            found.extend(
                duty.map(|duty| own_login(&format!("{duty} {} as `{}`", session.place, client.user))),
            );
        }
    }
    let mut reported = BTreeSet::new();
    found.retain(|one| reported.insert(one.message.clone()));
    Ok(found)
}

fn own_login(what: &str) -> PreflightIssue {
    PreflightIssue::missing(
        format!("{what}, and would be refused after a rotation: give the servers a user of their own"),
        "ACL SETUSER replication on >… +psync +replconf +ping; then at each server CONFIG SET masterauth … and CONFIG SET masteruser \
         replication, or `sentinel auth-user` at each Sentinel",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_that_take_turns_may_differ_in_passwords_alone() {
        let [first, second, third] = ["user a on #11 ~x* +get", "user b off ~x* +get", "user c on ~x* +set"]
            .map(|line| User::read(line).unwrap());
        assert!(difference(&first, "b", Some(&second), "here").is_none());
        assert!(difference(&first, "c", Some(&third), "here").unwrap().0.fix.unwrap().ends_with("~x* +get"));
    }
}
