use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use async_trait::async_trait;
use model::{
    resource::credential::Strategy,
    time::{Span, Time},
};
use provider_sdk::{
    ClosedSessions, InstallRequest, Login, Material, PreflightIssue, Requirements, RetireRequest,
};

use super::*;
use crate::task::{InstallProgress, ProofContext};

#[derive(Default)]
struct FakeIssuer {
    has_revoked: AtomicBool,
}

#[async_trait]
impl Provider for FakeIssuer {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(Vec::new())
    }

    async fn install(&self, _: &InstallRequest<'_>) -> Result<String, Fault> {
        Err(Fault::permanent("a certificate cannot be installed"))
    }

    async fn probe(&self, _: &Login) -> Probe {
        Probe::Live
    }

    async fn retire(&self, _: &RetireRequest<'_>) -> Result<String, Fault> {
        self.has_revoked.store(true, Ordering::Relaxed);
        Ok("revoked".to_owned())
    }

    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(ClosedSessions::default())
    }
}

#[tokio::test]
async fn only_a_revocation_ends_a_certificate_that_another_credential_holds() {
    for (is_shared, is_revocation) in [(false, false), (false, true), (true, false), (true, true)] {
        let rotation = retiring_version_one(ProofContext {
            other_holders: is_shared.then(|| (1, "api".parse().unwrap())).into_iter().collect(),
            revoked: Vec::from_iter(is_revocation.then_some(1)),
            ..ProofContext::default()
        });
        let issuer = FakeIssuer::default();
        let result = revoke(&rotation, &rotation.retiring[0], &issuer).await.unwrap();
        let must_revoke = is_revocation || !is_shared;
        assert_eq!(issuer.has_revoked.load(Ordering::Relaxed), must_revoke);
        assert_eq!(matches!(result, Probe::Refused(_)), must_revoke, "{result:?}");
        assert_eq!(format!("{result:?}").contains("`api` holds it too"), is_shared, "{result:?}");
    }
}

fn retiring_version_one(proof: ProofContext) -> RotationContext {
    RotationContext {
        credential: "web".parse().unwrap(),
        strategy: Strategy::Overlapping { username: "web".into() },
        former_user: None,
        next_version: 3,
        candidate: None,
        install: InstallProgress::Installed,
        is_reverting: false,
        current: None,
        retiring: vec![OpenedVersion { number: 1, login: Login::new("01", Material::default()) }],
        inherited: Vec::new(),
        is_own_login: false,
        survivor: None,
        placements: Vec::new(),
        ring: None,
        recorded_principals: Vec::new(),
        placeholder: None,
        waited: Span(0),
        needed_until: Time(0),
        watched_since: Time(0),
        last_used: None,
        lifetime: None,
        places: BTreeMap::new(),
        proof,
    }
}
