//! Tests the new login before an instance gets a turn to restart with it. Only failures are recorded.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::future::join_all;
use model::{
    State,
    command::{LoginCheckResult, RecordLoginChecks, StoreCheckResult},
    name::CredentialName,
    process::attempt::Liveness,
    resource::credential::{KeyTimes, Version},
};
use provider_sdk::{Fault, Probe};
use tokio::{sync::OnceCell, time::Instant};

use crate::{error::CallError, service::call::ApiCall, task};

/// Less than the ten seconds for which an agent waits for a response.
const TEST_LOGIN_TIMEOUT: Duration = Duration::from_secs(8);
/// How long after its end a test also counts for other requests.
const SHARED_FOR: Duration = Duration::from_secs(2);

/// Holds the time at which the test has ended.
type SharedTest = Arc<OnceCell<Instant>>;

/// All instances ask for a free turn at once. They share one test, because a login for each of them could exceed the
/// target's rate limit or lock the account.
#[derive(Default)]
pub(crate) struct NewLoginTests(Mutex<BTreeMap<(CredentialName, u32), SharedTest>>);

impl NewLoginTests {
    fn shared_test_of(&self, version: &Version) -> SharedTest {
        let mut tests = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tests.retain(|_, test| match test.get() {
            Some(ended) => ended.elapsed() < SHARED_FOR,
            None => Arc::strong_count(test) > 1,
        });
        Arc::clone(tests.entry((version.credential.clone(), version.number)).or_default())
    }
}

/// Returns whether there was anything to test, in which case the state may have changed.
pub(super) async fn test_new_logins(
    call: &ApiCall,
    state: &State,
    versions: Vec<&Version>,
) -> Result<bool, CallError> {
    let mut tests = Vec::new();
    for version in versions {
        tests.push(join_or_start_test(call, state, version));
    }
    let has_tests = !tests.is_empty();
    for result in join_all(tests).await {
        result?;
    }
    Ok(has_tests)
}

async fn join_or_start_test(call: &ApiCall, state: &State, version: &Version) -> Result<(), CallError> {
    let test = call.context.new_login_tests.shared_test_of(version);
    test.get_or_try_init(|| Box::pin(test_and_record(call, state, version))).await?;
    Ok(())
}

/// Returns the time at which it has finished.
async fn test_and_record(call: &ApiCall, state: &State, version: &Version) -> Result<Instant, CallError> {
    let Some((found, note)) = find_failure(call, state, version).await else { return Ok(Instant::now()) };
    let (credential, version) = (version.credential.clone(), version.number);
    // The stores were not checked, so their problems stay.
    let stores = state.login_checks().get(&(credential.clone(), version)).map(|last| StoreCheckResult {
        credential: credential.clone(),
        version,
        problems: last.stores.clone(),
        repairs: String::new(),
        first_servers: Vec::new(),
    });
    let result =
        LoginCheckResult { credential, version, found, note, times: KeyTimes::default(), rights: None };
    let command = RecordLoginChecks { login_checks: vec![result], stores: Vec::from_iter(stores) };
    call.context.consensus.propose("system".into(), command.into()).await??;
    Ok(Instant::now())
}

async fn find_failure(call: &ApiCall, state: &State, version: &Version) -> Option<(Liveness, String)> {
    let (name, tools) = (&version.credential, &call.context.tools);
    let target = state.targets().get(&state.credentials().get(name)?.target)?;
    let has_independent_places = tools.key_rules(target).has_independent_places;
    let request = task::build_login_probe(state, &*call.context.keys, name, version.number);
    let probe = match request {
        Ok(request) => workers::steps::probe_login(request, Arc::clone(tools), TEST_LOGIN_TIMEOUT).await,
        Err(error) => Probe::Unknown(Fault::retryable(error.to_string())),
    };
    match probe {
        // A host that is down, or has yet to get the value, must not delay the others.
        Probe::Refused(reason) if !has_independent_places || version.is_verified_everywhere() => {
            Some((Liveness::Refused, reason))
        }
        Probe::Unknown(fault) if !has_independent_places && version.is_verified_everywhere() => {
            Some((Liveness::Unknown, fault.message))
        }
        Probe::Live | Probe::Admitted(_) | Probe::Refused(_) | Probe::Unknown(_) | Probe::Untestable(_) => {
            None
        }
    }
}
