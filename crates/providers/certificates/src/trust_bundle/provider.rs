//! Obtains the next root of a trust bundle. A root is trusted only through the key ring, so an abort or a revocation
//! changes nothing at Vault, and works even while Vault is down.

use async_trait::async_trait;
use provider_sdk::{
    ClosedSessions, Fault, InstallRequest, IssueRequest, IssuedKey, KeyInfo, KeyIssuer, Login,
    PreflightIssue, Probe, Provider, Requirements, RetireRequest, TargetPlace, Topology, Verification,
};
use provider_vault::VaultClient;
use serde_json::Value;
use types::observation::KeyTimes;

use crate::authority::RootCa;

const ROTATE_PATH: &str = "root/rotate/internal";
const SUPPLY_ADVICE: &str = "set the target's `next_ca` to a root with a new key";

pub struct BundleProvider {
    pub source: RootSource,
    /// The key ids of the bundle's present and former CAs, separated by commas.
    pub used_keys: String,
    pub has_check_urls: bool,
}

pub enum RootSource {
    Vault { client: Box<VaultClient>, mount: String, request: Value },
    Supplied(Option<String>),
}

impl BundleProvider {
    /// Refuses a CA whose key the bundle has already used, so that a revoked CA cannot become its own replacement.
    fn supplied_root(&self, pem: Option<&str>) -> Result<RootCa, Fault> {
        let refuse = |problem: &str| Fault::rejected(format!("{problem}: {SUPPLY_ADVICE}"));
        let pem = pem.ok_or_else(|| refuse("a rotation needs the next CA"))?;
        let root = RootCa::import(pem).map_err(|error| refuse(&error.to_string()))?;
        let key_id = root.key_id();
        if self.used_keys.split(',').any(|used| used == key_id) {
            return Err(refuse(&format!("the bundle has already used the key of `{}`", root.subject())));
        }
        Ok(root)
    }
}

#[async_trait]
impl provider_sdk::Inspector for BundleProvider {
    async fn test_access(&self, _: &str) -> Result<bool, Fault> {
        self.check(Requirements::default()).await?;
        Ok(matches!(self.source, RootSource::Vault { .. }))
    }
}

#[async_trait]
impl Provider for BundleProvider {
    fn inspector(&self) -> &dyn provider_sdk::Inspector {
        self
    }

    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = Vec::new();
        if self.has_check_urls {
            issues
                .push(PreflightIssue::notice("a trust bundle does not use the `checkUrl` of its consumers"));
        }
        match &self.source {
            RootSource::Supplied(pem) => {
                let fault = self.supplied_root(pem.as_deref()).err();
                issues.extend(fault.map(|fault| PreflightIssue::notice(fault.message)));
            }
            RootSource::Vault { client, mount, .. } => {
                issues.extend(client.check_token().await?.map(PreflightIssue::notice));
                let path = format!("{mount}/{ROTATE_PATH}");
                if !client.may_update(&path).await? {
                    issues.push(PreflightIssue::missing(
                        format!("the token's policy does not allow `{path}`"),
                        format!(r#"path "{path}" {{ capabilities = ["update"] }}"#),
                    ));
                }
            }
        }
        Ok(issues)
    }

    async fn install(&self, _: &InstallRequest<'_>) -> Result<String, Fault> {
        Err(Fault::permanent("Revolve does not generate a CA itself"))
    }

    async fn probe(&self, login: &Login) -> Probe {
        match RootCa::from_login(login).map(|root| root.certificate().check_validity()) {
            Ok(Ok(())) => Probe::Live,
            Ok(Err(error)) => Probe::Refused(error.to_string()),
            Err(fault) => Probe::Unknown(fault),
        }
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let root = RootCa::from_login(login)?;
        root.certificate().check_validity().map_err(Fault::permanent)?;
        Ok(format!("`{}` is valid until {}", root.subject(), root.certificate().expires()).into())
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        Ok(format!("CA `{}` leaves the bundle", request.login.principal))
    }

    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(ClosedSessions::default())
    }

    fn issuer(&self) -> &dyn KeyIssuer {
        self
    }

    fn topology(&self) -> Option<&dyn Topology> {
        Some(self)
    }
}

/// A CA stays valid after it has left the bundle, and its verifiers cannot be tested.
#[async_trait]
impl Topology for BundleProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        Ok(Vec::new())
    }

    async fn probe_everywhere(&self, _: &Login) -> Vec<(String, Probe)> {
        let reason = "only acknowledgements show which CAs the verifiers trust";
        vec![(String::new(), Probe::Untestable(reason.to_owned()))]
    }
}

#[async_trait]
impl KeyIssuer for BundleProvider {
    async fn issue_key(&self, issue: &IssueRequest<'_>) -> Result<IssuedKey, Fault> {
        let root = match &self.source {
            RootSource::Supplied(pem) => self.supplied_root(pem.as_deref())?,
            RootSource::Vault { client, request, .. } => {
                generate_root(client, request.clone(), issue.idempotency_key).await?
            }
        };
        let expires = Some(root.certificate().expires());
        Ok(IssuedKey { login: Login::new(root.key_id(), root.to_material()), expires })
    }

    /// The root of an interrupted request needs no cleanup, because no verifier ever trusts it.
    async fn list_keys(&self, _: &str) -> Result<Vec<KeyInfo>, Fault> {
        Ok(Vec::new())
    }

    async fn identify_key(&self, _: &str, login: &Login) -> Result<Option<KeyInfo>, Fault> {
        // This call is made daily, and keeps the token alive during the years between two rotations.
        if let RootSource::Vault { client, mount, .. } = &self.source
            && let Some(warning) = client.renew_token().await?
        {
            tracing::warn!(mount, warning, "the token of a trust bundle expires soon");
        }
        let root = RootCa::from_login(login)?;
        let expires = root.certificate().expires();
        let renew_at = Some(KeyTimes::default_renewal(root.certificate().starts(), expires));
        Ok(Some(KeyInfo { expires: Some(expires), renew_at, ..root.key_id().into() }))
    }
}

/// Every root gets its own name, also after a retry or a restore, because some clients choose a root by its name alone.
async fn generate_root(client: &VaultClient, mut request: Value, label: &str) -> Result<RootCa, Fault> {
    let mut suffix = [0; 4];
    aws_lc_rs::rand::fill(&mut suffix).map_err(Fault::retryable)?;
    // A common name has at most 64 characters, and the hyphen and the suffix take 9.
    let name = format!("{label:.55}-{}", hex::encode(suffix));
    request["common_name"] = name.as_str().into();
    request["issuer_name"] = name.into();
    let response: Value = client.update(ROTATE_PATH, &request.to_string()).await?;
    RootCa::import(response["certificate"].as_str().unwrap_or_default())
        .map_err(|error| Fault::permanent(format!("the generated root cannot be used: {error}")))
}
