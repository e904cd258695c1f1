//! Checks that the users and keys which Revolve has ended stay ended.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api::v1;
use document::check::IssueWeight;
use model::{
    State,
    command::RecordRevivedLogins,
    evidence::EndedLogin,
    name::{CredentialName, TargetName},
    resource::credential::{Credential, VersionState},
};
use provider_sdk::ValueOrigin;
use tokio::time::Instant;

use super::{
    context::ServiceContext,
    rewound_target::{follow_signs, test_before_ending, version_to_test},
};
use crate::{cooperative::run_blocking, features::misuse::target_survey::SurveyError, task};

/// A database lists all its users at once. Other targets are asked account by account, and may limit the rate of such
/// requests, so they are asked only once in this many survey intervals.
const INTERVALS_PER_KEY_LISTING: u64 = 20;
/// How many accounts one such listing covers. The accounts take turns.
const ACCOUNTS_PER_KEY_LISTING: usize = 16;
const MAX_LOGINS_PER_COMMAND: usize = 64;

/// Which credentials of a target to check.
pub(crate) enum RevivalScope<'a> {
    /// Those whose turn it is in the survey with this number.
    Survey(u64),
    /// All of them, as far as the timeout allows. Running out of time is an error.
    All,
    Credential(&'a CredentialName),
}

/// What a target's list of enabled logins has shown.
#[derive(Default)]
pub(super) struct LoginListing {
    pub has_new_revival: bool,
    /// The current versions whose user is missing or disabled. Only databases are asked about those.
    pub disabled: BTreeSet<(CredentialName, u32)>,
}

/// Asks the target, and reports the logins that are enabled again. A survey also responds to the signs of a restore.
pub(crate) async fn check_ended_logins(
    context: &ServiceContext,
    name: &TargetName,
    scope: RevivalScope<'_>,
    timeout: Duration,
) -> Result<(), SurveyError> {
    let is_survey = matches!(scope, RevivalScope::Survey(_));
    let listing = list_and_report(context, name, scope, timeout).await;
    if is_survey {
        Box::pin(follow_signs(context, name, &listing, false)).await;
    }
    listing.map(drop)
}

pub(super) async fn list_and_report(
    context: &ServiceContext,
    name: &TargetName,
    scope: RevivalScope<'_>,
    timeout: Duration,
) -> Result<LoginListing, SurveyError> {
    let state = context.consensus.local();
    if !state.keeps_evidence() || state.is_observing() {
        return Ok(LoginListing::default());
    }
    let Some(target) = state.targets().get(name) else { return Ok(LoginListing::default()) };
    let has_keys = context.tools.capabilities(target)?.origin == ValueOrigin::Issued;
    let is_listing_due =
        !matches!(scope, RevivalScope::Survey(number) if number % INTERVALS_PER_KEY_LISTING != 0);
    let is_database = context.tools.lists_sessions(target);
    if !(is_database || is_listing_due) {
        return Ok(LoginListing::default());
    }
    let can_be_shown = |login: &EndedLogin| is_database || has_keys || was_shown_as_disabled(&state, login);
    // A database is asked about the current logins too, in the same request.
    let mut current = BTreeSet::new();
    let credentials: Vec<_> = run_blocking(|| {
        let selected =
            state.credentials_at(name).into_iter().filter_map(|name| state.credentials().get(name));
        let selected =
            selected.filter(|row| !matches!(scope, RevivalScope::Credential(only) if *only != row.name));
        selected
            .map(|row| {
                let mut logins = Vec::from_iter(state.ended_logins_of(row).into_iter().filter(can_be_shown));
                if is_database && let Some(version) = version_to_test(&state, row) {
                    current.insert((row.name.clone(), version.number));
                    logins.push(EndedLogin::from(version));
                }
                (row.strategy.clone(), logins)
            })
            .filter(|(_, logins)| !logins.is_empty())
            .collect()
    });
    let (started, mut has_new_revival) = (Instant::now(), false);
    let listings = split_into_listings(credentials, &scope, is_database);
    for credentials in listings {
        let check = task::build_check(&state, &*context.keys, name, None)?;
        let remaining = timeout.saturating_sub(started.elapsed());
        let enabled =
            workers::steps::find_revived(check, credentials, Arc::clone(&context.tools), remaining).await?;
        // `describe_unwatched_users` names the users of a target that cannot list them.
        let Some(mut revived) = enabled else { return Ok(LoginListing::default()) };
        // Afterwards, `revived` has only ended logins that are enabled, and `current` only current logins that are disabled.
        revived.retain(|login| !current.remove(&(login.credential.clone(), login.version)));
        has_new_revival |= report(context, &context.consensus.local(), revived).await?;
    }
    Ok(LoginListing { has_new_revival, disabled: current })
}

/// Groups the accounts to ask about. Each group is reported before the next begins, so a timeout loses no earlier result.
fn split_into_listings<T: Clone>(
    mut accounts: Vec<T>,
    scope: &RevivalScope<'_>,
    is_database: bool,
) -> Vec<Vec<T>> {
    if accounts.is_empty() {
        return Vec::new();
    }
    if is_database {
        return vec![accounts];
    }
    if let RevivalScope::Survey(number) = *scope {
        let listing = usize::try_from(number / INTERVALS_PER_KEY_LISTING).unwrap_or_default();
        let first = listing.wrapping_mul(ACCOUNTS_PER_KEY_LISTING) % accounts.len();
        accounts.rotate_left(first);
        accounts.truncate(ACCOUNTS_PER_KEY_LISTING);
    }
    accounts.chunks(ACCOUNTS_PER_KEY_LISTING).map(<[T]>::to_vec).collect()
}

/// Describes the retired users of a credential that [`check_ended_logins`] has to skip.
pub(crate) fn describe_unwatched_users(
    context: &ServiceContext,
    state: &State,
    credential: &Credential,
) -> Vec<v1::Obstacle> {
    let target = state.targets().get(&credential.target);
    let Some(target) = target.filter(|target| !context.tools.lists_sessions(target)) else {
        return Vec::new();
    };
    let has_keys = context.tools.capabilities(target).is_ok_and(|it| it.origin == ValueOrigin::Issued);
    let has_logins = !target.profile().has_key_ring && !target.profile().is_certificate;
    let (users, mut ended) = (credential.strategy.usernames(), state.ended_logins_of(credential));
    ended.retain(|login| users.contains(&login.principal.as_str()) && !was_shown_as_disabled(state, login));
    let (name, target) = (&credential.name, &credential.target);
    let issue = |weight: IssueWeight, what: String| v1::Obstacle {
        weight: weight.as_str().to_owned(),
        what,
        mend: String::new(),
    };
    if has_keys && has_logins && ended.is_empty() {
        // A key that is recorded under its account, as an adopted one can be, has no id to look for in a list.
        let mut erased = state.versions_of(name).filter(|version| version.state == VersionState::Destroyed);
        ended
            .extend(erased.find(|version| users.contains(&version.principal.as_str())).map(EndedLogin::from));
    }
    let describe = |login: &EndedLogin| {
        let (version, user) = (login.version, &login.principal);
        // A revived key is less serious, because the check reports unrecorded keys. No check can see a revived password.
        if has_keys {
            return issue(
                IssueWeight::Notice,
                format!(
                    "Revolve cannot see whether a former key of `{user}` works again: after a restore of `{target}`, delete it there"
                ),
            );
        }
        issue(
            IssueWeight::Unproven,
            format!(
                "it is not proven that `{name}@{version}` is still refused, because Revolve cannot see whether a former password of \
                 `{user}` works again: after a restore of `{target}`, run `revolve rotate {name}`"
            ),
        )
    };
    ended.iter().map(describe).collect()
}

/// Sums up [`describe_unwatched_users`] for a target, which may have thousands of credentials.
pub(crate) fn describe_unwatched_credentials(
    context: &ServiceContext,
    state: &State,
    target: &TargetName,
) -> Option<String> {
    let credentials =
        state.credentials_at(target).into_iter().filter_map(|name| state.credentials().get(name));
    let mut unwatched = credentials.filter(|row| !describe_unwatched_users(context, state, row).is_empty());
    let first = &unwatched.next()?.name;
    let others = match unwatched.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "Revolve cannot see whether a former password or key of credential `{first}`{others} works again, for example \
         after a restore of `{target}`: see `revolve credential check {first}`"
    ))
}

fn was_shown_as_disabled(state: &State, login: &EndedLogin) -> bool {
    let version = state.versions().get(&(login.credential.clone(), login.version));
    version.is_some_and(|version| version.listed_as().is_some())
}

/// Returns whether any of the logins was not known to be enabled.
async fn report(
    context: &ServiceContext,
    state: &State,
    mut logins: Vec<EndedLogin>,
) -> Result<bool, SurveyError> {
    logins.retain(|login| state.is_revival_news(login));
    for part in logins.chunks(MAX_LOGINS_PER_COMMAND) {
        Box::pin(test_before_ending(context, state, part)).await?;
        context
            .consensus
            .propose("system".into(), RecordRevivedLogins { logins: part.to_vec() }.into())
            .await??;
    }
    Ok(!logins.is_empty())
}

#[cfg(test)]
mod tests {
    use super::{INTERVALS_PER_KEY_LISTING, RevivalScope, split_into_listings};

    #[test]
    fn a_check_covers_every_account_and_surveys_take_turns() {
        let accounts: Vec<u32> = (0..40).collect();
        let split = |scope, is_database| split_into_listings(accounts.clone(), &scope, is_database);
        assert_eq!(split(RevivalScope::All, false).concat(), accounts);
        let second = || RevivalScope::Survey(INTERVALS_PER_KEY_LISTING);
        assert_eq!(split(second(), false).concat(), accounts[16..32]);
        assert_eq!(split(second(), true).concat(), accounts);
    }
}
