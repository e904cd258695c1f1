//! Certificates from an ACME server (RFC 8555), with its renewal information (RFC 9773).

mod challenge;
mod key_revocation;
mod kind;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use challenge::ChallengeSolver;
use http::{Method, StatusCode};
use instant_acme::{
    Account, AccountBuilder, CertificateIdentifier, Error, Identifier, Key, NewOrder, Order, OrderStatus,
    RetryPolicy, RevocationReason, RevocationRequest,
};
pub use kind::ACME;
use provider_sdk::{Fault, PreflightIssue, http::OutboundHttpClient, parse_timestamp};
use rustls_pki_types::PrivatePkcs8KeyDer;
use serde_json::Value;
use transport::{AcmeTransport, problem_type, to_fault};
use types::{
    caps,
    time::{Span, Time},
};

use crate::{
    authority::RootCa,
    chain::CertificateChain,
    kind::CertificateIssuer,
    order::{CertificateOrder, SignedChain},
};

/// Polls for as long as an attempt may take, so that only the step's own timeout ends it.
const POLLING: RetryPolicy =
    RetryPolicy::new().backoff(1.3).timeout(Duration::from_millis(caps::ATTEMPT_MAX.0));

struct AcmeIssuer {
    http: OutboundHttpClient,
    directory_url: String,
    account_key: PrivatePkcs8KeyDer<'static>,
    profile: Option<String>,
    solver: ChallengeSolver,
}

impl AcmeIssuer {
    fn account_builder(&self, order: Option<&Arc<CertificateOrder>>) -> AccountBuilder {
        Account::builder_with_http(Box::new(AcmeTransport { http: self.http.clone(), order: order.cloned() }))
    }

    /// Finds the account of the key, or registers one.
    async fn account(&self, order: Option<&Arc<CertificateOrder>>) -> Result<Account, Fault> {
        let key = Key::from_pkcs8_der(self.account_key.clone_key()).map_err(to_fault)?;
        let key = (key, self.account_key.clone_key().into());
        Ok(self
            .account_builder(order)
            .create_from_key(key, self.directory_url.clone())
            .await
            .map_err(to_fault)?
            .0)
    }

    async fn create_order(
        &self,
        account: &Account,
        domains: &[String],
        replaces: Option<&CertificateChain>,
    ) -> Result<Order, Error> {
        let identify =
            |domain: &String| domain.parse().map_or_else(|_| Identifier::Dns(domain.clone()), Identifier::Ip);
        let identifiers: Vec<_> = domains.iter().map(identify).collect();
        let order = || match &self.profile {
            Some(profile) => NewOrder::new(&identifiers).profile(profile),
            None => NewOrder::new(&identifiers),
        };
        // Naming the predecessor can exempt the order from rate limits. A server refuses that if it has not issued the
        // predecessor, or if an earlier attempt has already named it.
        if let Some(id) = replaces.and_then(|chain| CertificateIdentifier::try_from(chain.leaf()).ok()) {
            match account.new_order(&order().replaces(id)).await {
                Ok(order) => return Ok(order),
                Err(error) => {
                    tracing::debug!(%error, "ordering the certificate without naming its predecessor")
                }
            }
        }
        account.new_order(&order()).await
    }

    /// Returns null if the server does not know the resource.
    async fn get_json(&self, url: &str) -> Result<Value, Fault> {
        let response = self.http.send(self.http.request(Method::GET, url)).await?;
        match response.status {
            StatusCode::OK => response.json(),
            StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST => Ok(Value::Null),
            _ => Err(response.to_fault(&response.readable_text())),
        }
    }
}

#[async_trait]
impl CertificateIssuer for AcmeIssuer {
    async fn check(&self) -> Result<Vec<PreflightIssue>, Fault> {
        // This reads the directory without registering the account.
        let (key, url) = (self.account_key.clone_key(), self.directory_url.clone());
        let account =
            self.account_builder(None).from_parts(String::new(), key, url).await.map_err(to_fault)?;
        Ok(self.solver.check(&account).into_iter().collect())
    }

    async fn sign(
        &self,
        order: &Arc<CertificateOrder>,
        domains: &[String],
        replaces: Option<&CertificateChain>,
        _: Option<&RootCa>,
    ) -> Result<SignedChain, Fault> {
        let account = self.account(Some(order)).await?;
        let mut remote = match order.url.get() {
            Some(url) => account.order(url.clone()).await,
            None => self.create_order(&account, domains, replaces).await,
        }
        .map_err(to_fault)?;
        order.url.get_or_init(|| remote.url().to_owned());
        // An earlier attempt may have finalized the order already.
        if !matches!(remote.state().status, OrderStatus::Processing | OrderStatus::Valid) {
            self.solver.authorize(&account, &mut remote, domains).await?;
            remote.finalize_csr(order.request.der()).await.map_err(to_fault)?;
        }
        let pem = remote.poll_certificate(&POLLING).await.map_err(to_fault)?;
        Ok(SignedChain { pem, root_ids: Vec::new() })
    }

    async fn revoke(
        &self,
        chain: &CertificateChain,
        key_pem: &str,
        is_superseded: bool,
    ) -> Result<(), Fault> {
        let reason = is_superseded.then_some(RevocationReason::Superseded);
        let request = RevocationRequest { certificate: chain.leaf(), reason };
        let result = match self.account(None).await?.revoke(&request).await {
            // Another account has ordered the certificate.
            Err(Error::Api(problem)) if problem_type(&problem) == "unauthorized" => {
                let directory = self.get_json(&self.directory_url).await?;
                key_revocation::revoke(&self.http, &directory, &request, key_pem).await?.map_err(Error::Api)
            }
            result => result,
        };
        match result {
            Err(Error::Api(problem)) if problem_type(&problem) == "alreadyRevoked" => Ok(()),
            Err(Error::Api(problem)) if problem_type(&problem) == "malformed" => {
                Err(Fault::permanent(problem))
            }
            result => result.map_err(to_fault),
        }
    }

    /// ACME has no request for this. A revocation shows in `suggested_renewal` instead, as a request to renew at once.
    async fn is_revoked(&self, _: &CertificateChain) -> Result<bool, Fault> {
        Ok(false)
    }

    async fn suggested_renewal(&self, chain: &CertificateChain) -> Result<Option<Time>, Fault> {
        let directory = self.get_json(&self.directory_url).await?;
        let (Some(url), Ok(id)) =
            (directory["renewalInfo"].as_str(), CertificateIdentifier::try_from(chain.leaf()))
        else {
            return Ok(None);
        };
        let information = self.get_json(&format!("{}/{id}", url.trim_end_matches('/'))).await?;
        let bound = |name: &str| parse_timestamp(information["suggestedWindow"][name].as_str()?);
        // The last byte of the serial number picks one of 256 points in the window. That spreads renewals, and gives the
        // same time on every check.
        let position = chain.serial_bytes().pop().map_or(0, u64::from);
        Ok(bound("start")
            .zip(bound("end"))
            .map(|(start, end)| start.plus(Span(end.since(start).0 / 256 * position))))
    }
}
