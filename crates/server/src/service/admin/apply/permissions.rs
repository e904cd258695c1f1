//! Permission checks beyond the role: the token's scope must cover the resources, and a caller who may not read secrets must not expose
//! them through a consumer, credential or store.

use model::{
    State,
    command::{Command, PutConsumer, PutCredential},
    name::CredentialName,
    outcome::CommandEffect,
    refusal::Code,
};

use super::{DryRun, PlannedChange};
use crate::{auth::permission::Action, error::CallError, service::call::Call};

pub(super) fn check(
    call: &Call,
    before: &State,
    planned: &[(PlannedChange, Command)],
    rehearsed: &DryRun,
) -> Result<(), CallError> {
    let may_read = Action::ReadSecret.roles().contains(&call.caller.role);
    let changed =
        planned.iter().zip(rehearsed.wholes()).filter(|(_, outcome)| *outcome != CommandEffect::Unchanged);
    for ((one, command), _) in changed {
        let about = || call.note_object(one.kind.as_str(), &one.name);
        // A resource may belong to one that the same request declares.
        for state in [before, &*rehearsed.after] {
            call.check_token_scope(state, command).inspect_err(|_| about())?;
        }
        if let Command::PutCredential(put) = command
            && let Some(why) = takes_login(call, before, one.logged_in.as_deref(), put)
        {
            about();
            return Err(CallError::refused(Code::PermissionDenied, why));
        }
        if !may_read && let Some(why) = why_it_shares_secrets(before, command) {
            about();
            let message = format!("{why}: an admin has to declare it");
            return Err(CallError::refused(Code::PermissionDenied, message));
        }
    }
    if !may_read && let Some(why) = selects_more(before, &rehearsed.after) {
        let message = format!("{why}: an admin has to declare it");
        return Err(CallError::refused(Code::PermissionDenied, message));
    }
    Ok(())
}

/// A limited token may not take a login over that could be somebody else's: no credential says yet whose it is.
fn takes_login(call: &Call, before: &State, logged_in: Option<&str>, put: &PutCredential) -> Option<String> {
    let token = before.tokens().get(&call.caller.token)?;
    let old = before.credentials().get(&put.name).filter(|old| old.target == put.target);
    let is_its_own = |user: &str| {
        logged_in == Some(user) || old.is_some_and(|old| old.strategy.usernames().contains(&user))
    };
    let user = put.strategy.usernames().into_iter().find(|user| !is_its_own(user))?;
    (!before.reaches_target(token, &put.target)).then(|| {
        format!(
            "token `{}` is limited, and `{user}` at target `{}` may be the login of others: give its password as `adoptPassword`, \
             or let an unlimited operator declare it",
            token.name, put.target
        )
    })
}

/// A consumer that subscribes by labels would read a credential that it did not read before.
fn selects_more(before: &State, after: &State) -> Option<String> {
    let by_label = after.consumers().values().filter(|row| !row.by_label.labels.is_empty());
    by_label.filter(|row| is_in_use(before, &row.name)).find_map(|row| {
        let old = &before.consumers().get(&row.name)?.subscription;
        let is_new = |name: &&CredentialName| {
            let known = before.credentials().get(*name);
            known.is_some_and(|known| !old.covers_credential(name, &known.target))
        };
        let credential = row.subscription.credentials.iter().find(is_new)?;
        Some(format!("consumer `{}` would read credential `{credential}` by its labels", row.name))
    })
}

/// Why the command would give existing secrets, or logins, to more readers.
fn why_it_shares_secrets(before: &State, command: &Command) -> Option<String> {
    if let Command::PutLeaseTemplate(put) = command {
        return Some(format!("template `{}` lends logins at target `{}`", put.name, put.target));
    }
    if let Command::PutPolicy(put) = command {
        return Some(format!("policy `{}` says what others may do", put.name));
    }
    if let Command::PutSignIn(put) = command {
        return Some(format!("sign-in `{}` gives people their roles", put.name));
    }
    if let Command::PutIdentity(put) = command {
        if before.identities().get(&put.name).is_some_and(|old| put.has_more_task_authors_than(old)) {
            return Some(format!("others could write the tasks of identity `{}`", put.name));
        }
        let old = before.identities().get(&put.name).map(|row| (&row.authentication, &row.keys_from));
        let proves_more = put.authentication.is_some() && old != Some((&put.authentication, &put.keys_from));
        return proves_more.then(|| format!("other tokens would open the leases of identity `{}`", put.name));
    }
    if let Command::PutConsumer(put) = command {
        if put.gate && !before.consumers().get(&put.name).is_some_and(|old| old.gate) {
            return Some(format!("as a gate, consumer `{}` would speak for workloads", put.name));
        }
        return widens_consumer(before, put);
    }
    if let Command::PutCredential(put) = command {
        return moves_credential(before, put);
    }
    None
}

/// The consumer would read more, and somebody holds a token for it.
fn widens_consumer(before: &State, put: &PutConsumer) -> Option<String> {
    let row = before.consumers().get(&put.name)?;
    let (old, new) = (&row.subscription, &put.subscription);
    let is_freed = (row.listen_only && !put.listen_only)
        || (!row.environment.is_empty() && row.environment != put.environment);
    let target_of = |name| before.credentials().get(name).map(|row| &row.target);
    let is_new = |name| !target_of(name).is_some_and(|target| old.covers_credential(name, target));
    let more = !old.all
        && (new.all
            || new.credentials.iter().any(is_new)
            || new.targets.iter().any(|target| !old.targets.contains(target)));
    ((more || is_freed) && is_in_use(before, &put.name))
        .then(|| format!("consumer `{}` would read more secrets", put.name))
}

/// The credential would reach further consumers or stores.
fn moves_credential(before: &State, put: &PutCredential) -> Option<String> {
    let old = before.credentials().get(&put.name);
    if put.access_for.as_ref() != old.and_then(|old| old.access_for.as_ref()) {
        return Some(format!("`accessFor` of credential `{}` decides how Revolve logs in", put.name));
    }
    let old = old?;
    if put.stores.iter().any(|place| !old.stores.contains(place)) {
        return Some(format!("credential `{}` would be kept in another place", put.name));
    }
    let reader = before.consumers().values().find(|consumer| {
        let covers = |target| consumer.subscription.covers_credential(&put.name, target);
        covers(&put.target) && !covers(&old.target) && is_in_use(before, &consumer.name)
    })?;
    Some(format!("consumer `{}` would read credential `{}`", reader.name, put.name))
}

fn is_in_use(state: &State, consumer: &model::name::ConsumerName) -> bool {
    let speaks = |token: &model::access::token::Token| token.consumer.as_ref() == Some(consumer);
    state.tokens().values().any(|token| speaks(token) && token.is_live(state.now()))
}
