//! Tells the caller who can read a new or moved credential, and which consumers do not receive what they seem to subscribe to.

use api::note::NoteCode;
use model::{
    State,
    command::Command,
    resource::{consumer::Consumer, credential::Credential, teams::is_same_name},
};
use text::truncate::join_truncated;

use super::{PlannedChange, notes::ChangeNotes};

/// The number of credentials or consumers that a warning names.
const MAX_NAMED: usize = 3;

pub(super) fn add_notes(
    [before, after]: [&State; 2],
    planned: &[(PlannedChange, Command)],
    dry_run: bool,
    notes: &mut [ChangeNotes],
) {
    for ((change, command), notes) in planned.iter().zip(notes) {
        if let Command::PutCredential(put) = command
            && change.is_new
            && let Some(credential) = after.credentials().get(&put.name)
        {
            if dry_run {
                notes.add(NoteCode::Readers, describe_readers(before, after, credential));
            }
            notes.extend(unreceived_warning(after, credential));
        } else if let Command::PutConsumer(put) = command
            && let Some(consumer) = after.consumers().get(&put.name)
            && before.consumers().get(&put.name) != Some(consumer)
        {
            notes.extend(narrow_subscription_warning(after, consumer));
            notes.extend(moved_consumer_warning(before, after, consumer));
            let credentials = before.credentials().values();
            notes.extend(credentials.filter_map(|it| stopped_pool_warning(before, after, consumer, it)));
        } else if let Command::PutIdentity(put) = command
            && before.identities().get(&put.name).is_some_and(|old| !old.has_same_team(put))
        {
            let credentials = after.credentials().values().filter(|row| row.identity == put.name);
            for credential in credentials {
                notes.extend(lost_reader_warning(before, after, credential));
                let consumers = after.consumers().values();
                notes.extend(consumers.filter_map(|it| stopped_pool_warning(before, after, it, credential)));
                notes.extend(moved_credential_warnings(before, after, credential, &put.owner));
                notes.extend(kept_store_warnings(before, credential));
            }
        }
    }
}

fn describe_readers(before: &State, after: &State, credential: &Credential) -> String {
    let consumers = after.consumers().values().filter(|consumer| after.is_readable_by(credential, consumer));
    let consumers = consumers.map(|consumer| format!("consumer `{}` of {}", consumer.name, consumer.owner));
    let stores =
        credential.stores.iter().map(|it| format!("the readers of `{}` in store `{}`", it.path, it.store));
    let readers = Vec::from_iter(["admins".to_owned()].into_iter().chain(consumers).chain(stores));
    let age = if before.targets().contains(&credential.target) { "existing" } else { "new" };
    format!("it uses the {age} target `{}`, and can be read by {}", credential.target, readers.join(", "))
}

/// Another team's subscription to the same target is normal, as long as some consumer does receive the credential.
fn unreceived_warning(state: &State, credential: &Credential) -> Option<String> {
    let mut consumers = state.consumers().values();
    if credential.settings.access_for.is_some()
        || consumers.clone().any(|it| state.is_readable_by(credential, it))
    {
        return None;
    }
    let consumer = consumers.find(|consumer| state.is_kept_from(consumer, credential))?;
    Some(format!(
        "consumer `{}` of {} does not receive it, because their owners or environments differ: if it should, an admin \
         has to add the credential's owner to its `otherOwners`",
        consumer.name, consumer.owner
    ))
}

fn narrow_subscription_warning(state: &State, consumer: &Consumer) -> Option<String> {
    let mut names =
        Vec::from_iter(state.credentials_kept_from(consumer).map(|row| format!("`{}`", row.name)));
    names.sort();
    names.dedup();
    (!names.is_empty()).then(|| {
        format!(
            "it does not receive {}, of another owner or environment, unless an admin names that owner in its \
             `otherOwners`",
            join_truncated(&names, MAX_NAMED)
        )
    })
}

fn lost_reader_warning(before: &State, after: &State, credential: &Credential) -> Option<String> {
    let covers =
        |consumer: &Consumer| consumer.subscription.covers_credential(&credential.name, &credential.target);
    let has_lost = |new: &&Consumer| !covers(new) && before.consumers().get(&new.name).is_some_and(covers);
    let names =
        Vec::from_iter(after.consumers().values().filter(has_lost).map(|row| format!("`{}`", row.name)));
    (!names.is_empty()).then(|| {
        format!(
            "credential `{}` is no longer delivered to consumer {}: move that too, or name the new owner in its \
             `otherOwners`",
            credential.name,
            join_truncated(&names, MAX_NAMED)
        )
    })
}

fn stopped_pool_warning(
    before: &State,
    after: &State,
    consumer: &Consumer,
    credential: &Credential,
) -> Option<String> {
    let instance = before.instance_with_pool(before.consumers().get(&consumer.name)?, credential)?;
    after.instance_with_pool(consumer, credential).is_none().then(|| {
        format!(
            "this stops a running application: the connection pools of consumer `{}`, such as those of instance \
             `{instance}`, lose the login of `{}` at once",
            consumer.name, credential.name
        )
    })
}

/// Names the consumers that gain a credential by its move, and those of other owners that keep it.
fn moved_credential_warnings(
    before: &State,
    after: &State,
    credential: &Credential,
    owner: &str,
) -> Vec<String> {
    let could_read = |consumer: &Consumer| {
        let old = before.credentials().get(&credential.name).zip(before.consumers().get(&consumer.name));
        old.is_some_and(|(credential, consumer)| before.is_readable_by(credential, consumer))
    };
    let readers = after.consumers().values().filter(|consumer| after.is_readable_by(credential, consumer));
    let warnings = readers.filter_map(|consumer| {
        let reader = format!("consumer `{}` of {}", consumer.name, consumer.owner);
        if !could_read(consumer) {
            return Some(format!("{reader} can now read credential `{}`", credential.name));
        }
        (!is_same_name(&consumer.owner, owner)).then(|| {
            format!(
                "{reader} can still read credential `{}`: if it should not, change its `subscription` and rotate the \
                 credential",
                credential.name
            )
        })
    });
    warnings.collect()
}

/// Names the secrets that a moved credential is still written to. Revolve does not know who may read them.
fn kept_store_warnings(before: &State, credential: &Credential) -> Vec<String> {
    let old = before.credentials().get(&credential.name);
    let kept = credential.stores.iter().filter(|it| old.is_some_and(|old| old.has_placement(it)));
    let warnings = kept.map(|it| {
        format!(
            "the readers of `{}` in store `{}` can still read credential `{}`: if they should not, change that \
             `path` and rotate the credential",
            it.path, it.store, credential.name
        )
    });
    warnings.collect()
}

/// Names the credentials that a consumer can read after it has moved to another owner.
fn moved_consumer_warning(before: &State, after: &State, consumer: &Consumer) -> Option<String> {
    before.consumers().get(&consumer.name).filter(|old| !is_same_name(&old.owner, &consumer.owner))?;
    let readable = after.credentials().values().filter(|row| after.is_readable_by(row, consumer));
    let names = Vec::from_iter(readable.map(|row| format!("`{}`", row.name)));
    (!names.is_empty()).then(|| {
        format!(
            "it moves to {}, and its tokens can read {}",
            consumer.owner,
            join_truncated(&names, MAX_NAMED)
        )
    })
}
