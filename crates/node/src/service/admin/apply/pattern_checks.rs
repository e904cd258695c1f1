//! Keeps a team from taking over an administrator whose name happens to match its `users` pattern. Only the target knows
//! a user's rights, so the request is also refused if the target does not respond.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use model::{
    State,
    access::scope::{ChangeScope, TargetUse},
    command::Command,
    name::TargetName,
    refusal::Code,
};
use provider_sdk::target::kind_of;

use super::{PlannedChange, adoption_checks::users_taken_over};
use crate::{error::CallError, service::call::ApiCall, task::access::target_access};

const TIMEOUT: Duration = Duration::from_secs(3);

/// A user that the caller may take over only if it is no administrator.
struct MatchedUser<'a> {
    name: &'a str,
    change: &'a PlannedChange,
    /// The refusal for an administrator.
    reason: String,
}

pub(super) async fn check_matched_users(
    call: &ApiCall,
    [before, after]: [&State; 2],
    planned: &[(PlannedChange, Command)],
) -> Result<(), CallError> {
    for (name, users) in find_matched_users(call, [before, after], planned) {
        let Some(target) = after.targets().get(name) else { continue };
        let Ok(Some(is_administrative)) = kind_of(target).map(|kind| kind.administrative_rights()) else {
            continue;
        };
        let access = target_access(after, &*call.context.keys, target)
            .map_err(|error| CallError::Keys(error.to_string_with_causes()))?;
        let names = users.iter().map(|user| user.name.to_owned()).collect();
        let tools = Arc::clone(&call.context.tools);
        let rights = workers::steps::list_user_rights(target.clone(), access, names, tools, TIMEOUT).await;
        for user in users {
            let message = match &rights {
                Ok(rights) => {
                    let mut held = rights.get(user.name).into_iter().flatten();
                    let found = held.find(|right| is_administrative(right.as_str()));
                    let Some(right) = found else { continue };
                    format!("`{}` has the right {right}; {}", user.name, user.reason)
                }
                Err(fault) => format!(
                    "failed to check that `{}` is no administrator at target `{name}`: {fault}; try again when \
                     the target responds, or an admin has to add that exact name to the team's `users`",
                    user.name
                ),
            };
            call.record_object(user.change.kind.as_str(), &user.change.name);
            return Err(CallError::refused(Code::PermissionDenied, message));
        }
    }
    Ok(())
}

fn find_matched_users<'a>(
    call: &ApiCall,
    [before, after]: [&State; 2],
    planned: &'a [(PlannedChange, Command)],
) -> BTreeMap<&'a TargetName, Vec<MatchedUser<'a>>> {
    let mut matched = BTreeMap::<_, Vec<_>>::new();
    let Some(token) = before.tokens().get(&call.caller.token) else { return matched };
    for (change, command) in planned {
        let Command::PutCredential(put) = command else { continue };
        let identity = after.identities().get(&put.identity);
        for name in users_taken_over([before, after], change, put) {
            let scope = ChangeScope::Target(&put.target, TargetUse::Administrator(identity, name));
            if let Some(reason) = before.find_violation(token, call.permitted_roles(), &[scope]) {
                matched.entry(&put.target).or_default().push(MatchedUser { name, change, reason });
            }
        }
    }
    matched
}
