//! The operations on certificates. A certificate is live at the target while it is valid, and live at a place while that
//! address serves it.

use std::{io, sync::Arc};

use async_trait::async_trait;
use futures::future::join_all;
use provider_sdk::{
    ClosedSessions, Fault, Inspector, InstallRequest, IssueRequest, IssuedKey, KeyInfo, KeyIssuer, KeyRights,
    Login, PlaceKind, PreflightIssue, Probe, Provider, Requirements, RetireRequest, TargetPlace, Topology,
    Verification,
    network::Endpoint,
    tls::{KeyFamily, inspection_config, load_trusted_cas},
};
use rustls_pki_types::UnixTime;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::TlsConnector;
use types::{observation::KeyTimes, time::Time};

use crate::{
    authority::RootCa,
    chain::{CertificateChain, CertificateError, PRIVATE_KEY_FIELD},
    kind::CertificateIssuer,
    order::{CertificateOrder, SignedChain},
    path, rights,
    settings::CertificateSettings,
};

pub struct CertificateProvider {
    pub settings: CertificateSettings,
    /// The value of [`provider_sdk::key_ring::CURRENT_CA_PARAM`].
    pub current_ca: Option<String>,
    pub issuer: Box<dyn CertificateIssuer>,
}

impl CertificateProvider {
    /// The root that the credential's `issuedBy` requires.
    fn required_root(&self) -> Result<Option<RootCa>, Fault> {
        match self.current_ca.as_deref() {
            Some("") => Err(Fault::unreachable(
                "the credential in `issuedBy` has no current CA: check that it is a trust bundle, and rotate it",
            )),
            pem => pem.map(RootCa::from_pem).transpose().map_err(Fault::permanent),
        }
    }

    /// Fails if clients may not trust the root of a certificate without `issuedBy`, unless `current` is about to fail
    /// them too. The fault is `Unreachable`, because the step must be retried until then.
    async fn check_root(
        &self,
        current: Option<&CertificateChain>,
        signed: &SignedChain,
        dropped_roots: &[String],
    ) -> Result<(), Fault> {
        // The caller reports a chain that cannot be parsed.
        let Ok(new) = CertificateChain::from_pem(&signed.pem) else { return Ok(()) };
        let is_expiring =
            current.is_some_and(|it| it.is_about_to_expire(Time(UnixTime::now().as_secs() * 1_000)));
        // Clients outside the bundle may still trust that root, and would lose an expiring certificate under it.
        let is_last_resort = is_expiring && current.is_some_and(|it| new.reaches_root_of(it));
        let is_dropped = if signed.root_ids.is_empty() {
            new.root_identifier().is_some_and(|id| dropped_roots.contains(&id))
        } else {
            signed.root_ids.iter().all(|id| dropped_roots.contains(id))
        };
        if is_dropped && !is_last_resort {
            return Err(Fault::unreachable(format!(
                "the new certificate is held back, because its root `{}` has left a trust bundle, whose verifiers \
                 would refuse it: name that bundle in `issuedBy`",
                new.root_name()
            )));
        }
        let Some(current) = current else { return Ok(()) };
        // Public CAs move between roots that systems already trust.
        let are_both_trusted = || {
            load_trusted_cas(None)
                .is_ok_and(|roots| current.reaches_one_of(&roots) && new.reaches_one_of(&roots))
        };
        if new.reaches_root_of(current)
            || is_expiring
            || are_both_trusted()
            || self.issuer.is_revoked(current).await?
        {
            return Ok(());
        }
        Err(Fault::unreachable(format!(
            "the new certificate is held back, because clients may not trust its root `{}`, which is not the current \
             one's: once they do, put that root in a trust bundle and name it in `issuedBy`",
            new.root_name()
        )))
    }

    /// Returns the certificate that `address` serves, preferring one of `family`. The handshake proves that the server has
    /// its key. The CA is not checked, because callers compare the certificate itself. Each call has a new configuration,
    /// so that no session is resumed.
    async fn served_certificate(
        &self,
        address: &Endpoint,
        family: Option<KeyFamily>,
    ) -> Result<CertificateChain, Fault> {
        let connect = async |config| {
            let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
            Ok::<_, io::Error>(
                TlsConnector::from(Arc::new(config)).connect(self.settings.server_name.clone(), stream).await,
            )
        };
        let (preferred, any) = (inspection_config(family)?, inspection_config(None)?);
        let handshake = async {
            match connect(preferred).await? {
                // The server has sent an alert, because it has no certificate of that family.
                Err(error) if family.is_some() && error.kind() == io::ErrorKind::InvalidData => {
                    connect(any).await?
                }
                result => result,
            }
        };
        let stream = timeout(self.settings.handshake_timeout, handshake)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| Fault::unreachable(format!("the TLS handshake failed: {error}")))?;
        CertificateChain::new(stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec())
            .map_err(Fault::retryable)
    }

    async fn probe_address(&self, address: &Endpoint, login: &Login) -> Result<Probe, Fault> {
        let chain = CertificateChain::from_login(login)?;
        let served = self.served_certificate(address, Some(chain.key_family())).await?;
        if served.leaf() == chain.leaf() {
            return Ok(Probe::Live);
        }
        Ok(Probe::Refused(format!(
            "it serves certificate {}, valid until {}",
            served.serial(),
            served.expires()
        )))
    }

    async fn probe_issuer(&self, login: &Login) -> Result<Probe, Fault> {
        let chain = CertificateChain::from_login(login)?;
        Ok(match chain.check_validity() {
            Err(error) => Probe::Refused(error.to_string()),
            Ok(()) if self.issuer.is_revoked(&chain).await? => {
                Probe::Refused("the issuer has revoked the certificate".to_owned())
            }
            Ok(()) => Probe::Live,
        })
    }
}

#[async_trait]
impl Provider for CertificateProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = self.issuer.check().await?;
        if self.settings.addresses.is_empty() {
            issues.push(PreflightIssue::notice(
                "without `addresses`, no handshake proves that a new certificate is in use",
            ));
        }
        let Some(current) = requirements.current else { return Ok(issues) };
        let chain = CertificateChain::from_login(current)?;
        if let (Ok(()), Err(error)) = (chain.check_validity(), path::validate(&chain, None)) {
            issues.push(PreflightIssue::notice(format!(
                "clients refuse the current certificate, because {error}"
            )));
        } else if chain.usable_until() < chain.expires() {
            issues.push(PreflightIssue::notice(format!(
                "a CA of the current certificate expires at {}, before the certificate does: renew that CA",
                chain.usable_until()
            )));
        }
        for (address, probe) in self.probe_everywhere(current).await {
            issues.push(PreflightIssue::notice(match probe {
                Probe::Live | Probe::Admitted(_) => continue,
                Probe::Refused(reason) => {
                    format!("{address} does not serve the current certificate: {reason}")
                }
                Probe::Unknown(Fault { message: reason, .. }) | Probe::Untestable(reason) => {
                    format!("cannot check which certificate {address} serves: {reason}")
                }
            }));
        }
        Ok(issues)
    }

    /// Checks nothing in advance, because a failed order changes nothing and reports its own cause.
    async fn preflight(&self, _: Requirements<'_>) -> Result<(), Fault> {
        Ok(())
    }

    async fn install(&self, _: &InstallRequest<'_>) -> Result<String, Fault> {
        Err(Fault::permanent("a certificate cannot be installed at its issuer"))
    }

    async fn probe(&self, login: &Login) -> Probe {
        self.probe_issuer(login).await.unwrap_or_else(Probe::Unknown)
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let chain = CertificateChain::from_login(login)?;
        chain.check_validity().map_err(Fault::permanent)?;
        Ok(format!("certificate {} is valid until {}", chain.serial(), chain.usable_until()).into())
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        let chain = CertificateChain::from_login(request.login)?;
        if let Err(expired @ CertificateError::Expired(_)) = chain.check_validity() {
            return Ok(expired.to_string());
        }
        let key = request.login.material.get(PRIVATE_KEY_FIELD);
        let is_superseded = request.survivor.is_some();
        self.issuer.revoke(&chain, key, is_superseded).await.map_err(|fault| {
            fault.with_context(&format!(
                "failed to revoke the certificate, which is valid until {}",
                chain.expires()
            ))
        })?;
        Ok(format!("the issuer confirms that certificate {} is revoked", chain.serial()))
    }

    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(ClosedSessions::default())
    }

    fn inspector(&self) -> &dyn Inspector {
        self
    }

    fn issuer(&self) -> &dyn KeyIssuer {
        self
    }

    fn topology(&self) -> Option<&dyn Topology> {
        Some(self)
    }
}

#[async_trait]
impl Inspector for CertificateProvider {
    async fn test_access(&self, _: &str) -> Result<bool, Fault> {
        self.issuer.check().await.map(|_| true)
    }

    async fn describe_rights(&self, login: &Login) -> Result<Option<KeyRights>, Fault> {
        Ok(Some(rights::describe(&CertificateChain::from_login(login)?, &self.settings)))
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        Ok(Some("established TLS connections stay open".to_owned()))
    }
}

#[async_trait]
impl KeyIssuer for CertificateProvider {
    async fn issue_key(&self, request: &IssueRequest<'_>) -> Result<IssuedKey, Fault> {
        let root = self.required_root()?;
        let order = CertificateOrder::resume_or_create(request.idempotency_key, &self.settings).await?;
        let current = request.current.map(CertificateChain::from_login).transpose()?;
        if root.is_none()
            && let Some(held) = order.recently_held()
        {
            self.check_root(current.as_ref(), &held, request.dropped_roots).await?;
        }
        let signed = self.issuer.sign(&order, &self.settings.domains, current.as_ref(), root.as_ref()).await;
        // The order stays open while its certificate is held back, so that retries do not use up an issuer's rate limit.
        if let (None, Ok(signed)) = (&root, &signed) {
            let checked = self.check_root(current.as_ref(), signed, request.dropped_roots).await;
            checked.inspect_err(|_| order.hold(signed))?;
        }
        let will_be_retried = signed.as_ref().is_err_and(|fault| fault.class.is_transient());
        if !will_be_retried {
            order.forget();
        }
        let pem = signed?.pem;
        let unusable = |error| Fault::permanent(format!("the issuer's response cannot be used: {error}"));
        let chain = CertificateChain::from_pem(&pem).map_err(unusable)?;
        let material = chain.to_material(&order.key, &self.settings.domains).map_err(unusable)?;
        if let Some(root) = root.as_ref().filter(|root| !root.has_signed(&chain)) {
            return Err(Fault::rejected(format!(
                "the new certificate does not chain to `{}`, the current CA of `issuedBy`: point the target at an \
                 issuer under that CA",
                root.subject()
            )));
        }
        path::validate(&chain, root.as_ref()).map_err(|error| {
            let names = self.settings.domains.join("`, `");
            Fault::rejected(format!(
                "clients would refuse the new certificate for `{names}`, because {error}"
            ))
        })?;
        Ok(IssuedKey { login: Login::new(chain.serial(), material), expires: Some(chain.usable_until()) })
    }

    /// The certificate of an interrupted order needs no cleanup, because its private key was never stored.
    async fn list_keys(&self, _: &str) -> Result<Vec<KeyInfo>, Fault> {
        Ok(Vec::new())
    }

    async fn identify_key(&self, _: &str, login: &Login) -> Result<Option<KeyInfo>, Fault> {
        let chain = CertificateChain::from_login(login)?;
        let expires = chain.usable_until();
        let suggested = self.issuer.suggested_renewal(&chain).await?.filter(|time| *time < expires);
        let renew_at = suggested.unwrap_or_else(|| KeyTimes::default_renewal(chain.starts(), expires));
        Ok(Some(KeyInfo { expires: Some(expires), renew_at: Some(renew_at), ..chain.serial().into() }))
    }
}

#[async_trait]
impl Topology for CertificateProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let places = self.settings.addresses.iter().map(|address| async move {
            let unavailable_reason =
                self.served_certificate(address, None).await.err().map(|fault| fault.message);
            TargetPlace { name: address.to_string(), kind: PlaceKind::Server, unavailable_reason }
        });
        Ok(join_all(places).await)
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let probes = self.settings.addresses.iter().map(|address| async move {
            (address.to_string(), self.probe_address(address, login).await.unwrap_or_else(Probe::Unknown))
        });
        join_all(probes).await
    }
}
