//! Switches to a credential's newest version once it has worked at the upstream. Until then the previous version stays
//! in use.

use std::time::Duration;

use api::v1;
use futures::future::BoxFuture;
use tokio::time::sleep;

use crate::{
    GateContext, UpstreamLogin, VerifyLoginError,
    credential::{TrackedCredential, UNKNOWN_FAILURE},
};

/// Initial and maximum delay before a login is verified again.
const MIN_VERIFY_DELAY: Duration = Duration::from_millis(250);
const MAX_VERIFY_DELAY: Duration = Duration::from_secs(5);

/// Tries a login of the named credential wherever callers will need it.
pub type VerifyLogin =
    Box<dyn Fn(&str, UpstreamLogin) -> BoxFuture<'static, Result<(), VerifyLoginError>> + Send + Sync>;

/// Verifies `newest` until it works, then switches to it. The caller must drop the future once the credential has been
/// invalidated, which makes `generation` stale.
pub(super) async fn switch_when_verified(
    gate: &GateContext,
    credential: &TrackedCredential,
    verify: &VerifyLogin,
    generation: u64,
    newest: v1::GetSecretResponse,
) {
    let name = credential.name.as_str();
    let try_login =
        |secret: &v1::GetSecretResponse| verify(name, UpstreamLogin::for_verification(secret.clone()));
    let (mut retry_delay, mut previous) = (MIN_VERIFY_DELAY, None);
    while !credential.is_verified(&newest) {
        let mut failure = match try_login(&newest).await {
            Ok(()) if credential.may_fail_at_unknown_database(newest.version) => {
                VerifyLoginError { message: UNKNOWN_FAILURE.to_owned(), works_elsewhere: true }
            }
            Ok(()) => break,
            Err(failure) => {
                credential.set_lacks_databases(false);
                failure
            }
        };
        let (mut switch_to, mut has_fallback) = (None, credential.has_fallback_for(&newest));
        if !has_fallback {
            // A gate that has restarted during a rotation no longer holds the previous version.
            if previous.is_none() {
                previous = fetch_previous_version(gate, name, &newest).await;
            }
            let previous = previous.as_ref().filter(|secret| secret.version != 0);
            if let Some(previous) = previous {
                has_fallback = try_login(previous).await.is_ok();
            }
            switch_to = match previous {
                Some(previous) if has_fallback => Some(previous.clone()),
                Some(_) | None => Some(newest.clone()),
            };
        }
        if credential.failure_message().as_ref() != Some(&failure.message) {
            let outcome = if has_fallback { "the previous one stays in use" } else { "there is no other" };
            let version = newest.version;
            tracing::error!(
                credential = name,
                version,
                "the newest version does not work, and {outcome}: {failure}"
            );
        }
        failure.works_elsewhere |= has_fallback;
        credential.reject_version(generation, failure, switch_to);
        sleep(retry_delay).await;
        retry_delay = (retry_delay * 2).min(MAX_VERIFY_DELAY);
    }
    credential.accept_version(generation, newest);
}

/// Fetches the version that a rotation is replacing with `newest`. Its number is 0 if there is none. Returns `None` if
/// the call fails.
async fn fetch_previous_version(
    gate: &GateContext,
    name: &str,
    newest: &v1::GetSecretResponse,
) -> Option<v1::GetSecretResponse> {
    let request = || v1::GetPreviousLoginRequest { credential: name.to_owned() };
    match gate.link.call(|client| async move { client.get_previous_login(request()).await }).await {
        Ok(v1::GetPreviousLoginResponse { version, username, password }) => {
            let connection = newest.connection.clone();
            Some(v1::GetSecretResponse { version, username, password, connection, ..Default::default() })
        }
        Err(error) => {
            tracing::debug!(credential = name, %error, "failed to read the previous version");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    };

    use api::v1::EventKind::{CredentialRestored, CredentialRevoked, CredentialRotated};
    use futures::FutureExt as _;
    use tokio::time::Instant;

    use super::*;
    use crate::{
        feed::PendingAcks,
        testing::{CREDENTIAL, TestGate, event, listener, review, secret},
    };

    #[tokio::test]
    async fn a_failing_login_is_reported_once_and_not_used_until_it_works() {
        let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
        let (session, credential) = (fixture.admit().await.unwrap(), fixture.gate.credential(CREDENTIAL));
        let works = Arc::new(AtomicBool::new(false));
        let verify: VerifyLogin = Box::new({
            let works = Arc::clone(&works);
            move |_, _| {
                let failure = VerifyLoginError { message: "no\nentry".into(), works_elsewhere: false };
                std::future::ready(works.load(Ordering::Relaxed).then_some(()).ok_or(failure)).boxed()
            }
        });
        pending.apply_event(&fixture.gate, &event(1, CredentialRotated, 2));
        let generation = credential.wait_until_stale().await;
        let mut switching =
            Box::pin(switch_when_verified(&fixture.gate, credential, &verify, generation, secret(2)));
        assert!((&mut switching).now_or_never().is_none());
        assert_eq!(session.login().await.unwrap().unwrap().username(), "app_1");
        assert_eq!(
            (pending.next_enforced_range(&fixture.gate), fixture.listener.check_ready()),
            (None, Ok(()))
        );

        let later = Instant::now() + Duration::from_secs(1);
        let (revisions, detail) = pending.unreported_failure(&fixture.gate, later).unwrap();
        assert_eq!(detail, "no entry");
        pending.mark_reported(&revisions, detail);
        assert_eq!(pending.unreported_failure(&fixture.gate, later), None);

        works.store(true, Ordering::Relaxed);
        switching.await;
        assert_eq!(session.login().await.unwrap().unwrap().username(), "app_2");
        assert_eq!(pending.next_enforced_range(&fixture.gate), Some(1..=1));
    }

    #[tokio::test]
    async fn a_new_gate_acknowledges_only_after_its_first_login_has_worked() {
        let (fixture, mut pending) = (TestGate::new(listener()), PendingAcks::default());
        let (gate, credential) = (&fixture.gate, fixture.gate.credential(CREDENTIAL));
        pending.apply_snapshot(gate, &v1::Snapshot { revision: 1, ..Default::default() });
        pending.apply_event(gate, &event(2, CredentialRotated, 2));
        let generation = credential.wait_until_stale().await;
        let hangs: VerifyLogin = Box::new(|_, _| std::future::pending().boxed());
        assert!(
            switch_when_verified(gate, credential, &hangs, generation, secret(2)).now_or_never().is_none()
        );
        assert_eq!(pending.next_enforced_range(gate), None);

        // Without a previous version, the gate uses the failing one.
        let failure = VerifyLoginError { message: "no entry".into(), works_elsewhere: false };
        credential.reject_version(generation, failure, Some(secret(2)));
        assert_eq!(pending.next_enforced_range(gate), None);

        let works: VerifyLogin = Box::new(|_, _| std::future::ready(Ok(())).boxed());
        switch_when_verified(gate, credential, &works, generation, secret(2)).await;
        assert_eq!(pending.next_enforced_range(gate), Some(1..=2));
    }

    #[tokio::test]
    async fn a_key_that_an_http_upstream_refuses_is_not_acknowledged_until_it_works() {
        let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
        let (gate, session) = (&fixture.gate, fixture.admit().await.unwrap());
        session.login().await.unwrap().unwrap().record_response(200);
        pending.apply_event(gate, &event(1, CredentialRotated, 2));
        fixture.complete_fetch(2).await;
        assert_eq!(pending.next_enforced_range(gate), None, "no request has tested the key");

        let (login, later) =
            (session.login().await.unwrap().unwrap(), Instant::now() + Duration::from_secs(1));
        for status in [401, 404, 500] {
            login.record_response(status);
            assert_eq!(pending.next_enforced_range(gate), None);
            assert!(pending.unreported_failure(gate, later).unwrap().1.contains("401"));
        }
        login.record_response(200);
        assert_eq!(
            (pending.next_enforced_range(gate), pending.basis_of(&(1..=1))),
            (Some(1..=1), "pool-closed")
        );
    }

    #[tokio::test]
    async fn a_public_path_does_not_hide_a_refusal_of_the_new_key() {
        for (status, has_public_path) in [(401, false), (401, true), (403, false), (403, true)] {
            let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
            let (gate, session) = (&fixture.gate, fixture.admit().await.unwrap());
            let old = session.login().await.unwrap().unwrap();
            for (path, status) in [("/health", 200), ("/invoices/1", 200), ("/admin", status)] {
                old.record_response_to("GET", path, status);
            }
            drop(old);
            pending.apply_event(gate, &event(1, CredentialRotated, 2));
            fixture.complete_fetch(2).await;
            let (new, later) =
                (session.login().await.unwrap().unwrap(), Instant::now() + Duration::from_secs(1));
            if has_public_path {
                new.record_response_to("GET", "/health", 200);
                assert_eq!(pending.next_enforced_range(gate), None);
            }
            new.record_response_to("GET", "/invoices/2", status);
            assert_eq!(pending.next_enforced_range(gate), None);
            assert!(pending.unreported_failure(gate, later).unwrap().1.contains(&status.to_string()));

            // The old key did not work at `/admin` either.
            for (path, status) in [("/health", 200), ("/invoices/3", 200), ("/admin", status)] {
                new.record_response_to("GET", path, status);
            }
            assert_eq!(pending.next_enforced_range(gate), Some(1..=1));
        }
    }

    #[tokio::test]
    async fn a_refusal_after_the_acknowledgement_is_reported_while_the_old_key_works() {
        for is_old_key_retired in [false, true] {
            let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
            let (gate, session) = (&fixture.gate, fixture.admit().await.unwrap());
            session.login().await.unwrap().unwrap().record_response(200);
            pending.apply_event(gate, &event(1, CredentialRotated, 2));
            fixture.complete_fetch(2).await;
            let new = session.login().await.unwrap().unwrap();
            new.record_response(200);
            if is_old_key_retired {
                pending.apply_event(gate, &event(2, CredentialRevoked, 1));
            }
            let enforced = pending.next_enforced_range(gate).unwrap();
            pending.mark_acknowledged(&enforced);

            new.record_response(401);
            assert_eq!(pending.next_enforced_range(gate), None);
            let failure = pending.unreported_failure(gate, Instant::now() + Duration::from_secs(1));
            let expected = (!is_old_key_retired).then_some(1..=1);
            assert_eq!(failure.map(|(revisions, _)| revisions), expected);
            new.record_response(200);
            assert_eq!(pending.next_enforced_range(gate), expected);
        }
    }

    /// A gate that starts while version 2 has halted the rollout, and learns of it from an event or a snapshot.
    async fn started_during_halt(has_snapshot: bool) -> (TestGate, PendingAcks) {
        let (fixture, mut pending, mut halted) =
            (TestGate::new(listener()), PendingAcks::default(), review());
        halted.credentials[0].halted_version = 2;
        fixture.apply_review(halted).await;
        if has_snapshot {
            pending.apply_snapshot(&fixture.gate, &v1::Snapshot { revision: 1, ..Default::default() });
        } else {
            pending.apply_event(&fixture.gate, &event(1, CredentialRotated, 2));
        }
        (fixture, pending)
    }

    #[tokio::test]
    async fn a_restarted_http_gate_ends_a_halt_only_when_a_refused_path_works() {
        for has_snapshot in [false, true] {
            let (fixture, mut pending) = started_during_halt(has_snapshot).await;
            fixture.gate.mark_tested_only_by_callers(CREDENTIAL);
            fixture.complete_fetch(2).await;
            let session = fixture.admit().await.unwrap();
            let login = session.login().await.unwrap().unwrap();
            for (path, status) in [("/health", 200), ("/invoices", 401), ("/invoices", 200)] {
                assert_eq!(pending.next_enforced_range(&fixture.gate), None, "before {status} at {path}");
                login.record_response_to("GET", path, status);
            }
            assert_eq!(pending.next_enforced_range(&fixture.gate), Some(1..=1));
        }
    }

    #[tokio::test]
    async fn a_gate_without_its_databases_ends_a_halt_only_after_it_has_seen_the_failure() {
        let (fixture, mut pending) = started_during_halt(false).await;
        let (gate, credential) = (&fixture.gate, fixture.gate.credential(CREDENTIAL));
        gate.mark_databases_unknown(CREDENTIAL);
        let generation = credential.wait_until_stale().await;
        // This stands in for the previous version, which the cluster would provide.
        let failure = VerifyLoginError { message: UNKNOWN_FAILURE.into(), works_elsewhere: true };
        credential.reject_version(generation, failure, Some(secret(1)));
        let later = Instant::now() + Duration::from_secs(1);
        for (works, is_acknowledged) in [(true, false), (false, false), (true, true)] {
            let verify: VerifyLogin = Box::new(move |_, _| {
                let failure = VerifyLoginError { message: "no entry".into(), works_elsewhere: true };
                std::future::ready(works.then_some(()).ok_or(failure)).boxed()
            });
            let switching = switch_when_verified(gate, credential, &verify, generation, secret(2));
            assert_eq!(switching.now_or_never().is_some(), is_acknowledged);
            assert_eq!(pending.next_enforced_range(gate).is_some(), is_acknowledged);
            assert_eq!(pending.unreported_failure(gate, later).is_none(), works);
        }
    }

    #[tokio::test]
    async fn an_idle_http_gate_says_that_it_has_not_tested_the_new_key() {
        let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
        let (gate, session) = (&fixture.gate, fixture.admit().await.unwrap());
        session.login().await.unwrap().unwrap().record_response(200);
        pending.apply_event(gate, &event(1, CredentialRotated, 2));
        fixture.complete_fetch(2).await;
        let enforced = async {
            while pending.next_enforced_range(gate).is_none() {
                sleep(MIN_VERIFY_DELAY).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), enforced).await.unwrap();
        assert_eq!(pending.basis_of(&(1..=1)), "process-alive");
    }

    #[tokio::test]
    async fn a_gate_that_has_never_had_a_request_claims_no_test() {
        let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
        fixture.gate.mark_tested_only_by_callers(CREDENTIAL);
        pending.apply_event(&fixture.gate, &event(1, CredentialRotated, 2));
        fixture.complete_fetch(2).await;
        assert_eq!(pending.next_enforced_range(&fixture.gate), Some(1..=1));
        assert_eq!(pending.basis_of(&(1..=1)), "process-alive");
    }

    #[tokio::test]
    async fn what_keeps_a_connection_on_the_old_login_is_reported_but_is_no_failure() {
        let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
        let (gate, session) = (&fixture.gate, fixture.admit().await.unwrap());
        let old = session.login().await.unwrap().unwrap();
        pending.apply_event(gate, &event(1, CredentialRotated, 2));
        fixture.complete_fetch(2).await;
        old.set_blocker("it has an advisory lock");
        let later = Instant::now() + Duration::from_secs(3);
        assert!(pending.unreported_blocker(gate, later).unwrap().1.contains("it has an advisory lock"));
        assert_eq!(pending.unreported_failure(gate, later), None);
        drop(old);
        assert_eq!(pending.unreported_blocker(gate, later), None);
    }

    #[tokio::test]
    async fn only_a_replaced_login_ends_at_overlap_max() {
        let fixture = TestGate::ready(listener()).await;
        let session = fixture.admit().await.unwrap();
        let old = session.login().await.unwrap().unwrap();
        let mut overdue = review();
        overdue.credentials[0].overdue_versions = vec![1];
        fixture.apply_review(overdue).await;
        fixture.gate.sweep();
        assert!(old.ended().now_or_never().is_none(), "the only login must stay valid");

        fixture.complete_fetch(2).await;
        let new = session.login().await.unwrap().unwrap();
        fixture.gate.sweep();
        assert!(old.ended().now_or_never().unwrap().message.contains("`overlapMax` has passed"));
        assert!(new.ended().now_or_never().is_none());
    }

    #[tokio::test]
    async fn an_abort_is_acknowledged_once_the_aborted_version_is_unused() {
        let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
        let session = fixture.admit().await.unwrap();
        let _unmoved = session.login().await.unwrap();
        pending.apply_event(&fixture.gate, &event(1, CredentialRotated, 2));
        fixture.complete_fetch(2).await;
        let aborted = session.login().await.unwrap();
        pending.apply_event(&fixture.gate, &event(2, CredentialRestored, 1));
        fixture.complete_fetch(1).await;
        assert_eq!(pending.next_enforced_range(&fixture.gate), Some(1..=1));
        drop(aborted);
        assert_eq!(pending.next_enforced_range(&fixture.gate), Some(1..=2));
    }
}
