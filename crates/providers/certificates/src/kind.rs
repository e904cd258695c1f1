//! The kinds of target that issue certificates. They differ only in their [`CertificateIssuer`].

use async_trait::async_trait;
use provider_sdk::{
    Capabilities, Fault, KeyRights, KindDocs, Material, NodeSettings, PreflightIssue, Provider,
    RightsComparison, TargetAddress, ValueOrigin,
    key_ring::{CURRENT_CA_PARAM, InvalidValueError},
    params::{KindDescription, ParamError, Params},
    target::{StrategyError, TargetKind, invalid_target_fault},
};
use secrecy::{ExposeSecret as _, SecretString};
use std::sync::Arc;
use types::{
    strategy::Strategy,
    target::{ProviderProfile, Target},
    time::Time,
};

use crate::{
    authority::RootCa,
    chain::{CERTIFICATE_FIELD, CertificateChain, parse_private_key},
    order::{CertificateOrder, SignedChain},
    provider::CertificateProvider,
    rights,
    settings::CertificateSettings,
};

pub const ACCOUNT_DOCS: &str = "not needed; each version is named by its certificate's serial number";

pub struct CertificateKind {
    pub(crate) description: &'static KindDescription,
    pub(crate) docs: KindDocs,
    pub(crate) requests_common_name: bool,
    pub(crate) check_issuer: fn(Params<'_>) -> Result<(), ParamError>,
    pub(crate) connect_issuer: ConnectIssuer,
}

type ConnectIssuer = fn(Params<'_>, Material, &NodeSettings) -> Result<Box<dyn CertificateIssuer>, Fault>;

#[async_trait]
pub trait CertificateIssuer: Send + Sync {
    async fn check(&self) -> Result<Vec<PreflightIssue>, Fault>;

    /// An issuer that has several CAs uses one under `root`.
    async fn sign(
        &self,
        order: &Arc<CertificateOrder>,
        domains: &[String],
        replaces: Option<&CertificateChain>,
        root: Option<&RootCa>,
    ) -> Result<SignedChain, Fault>;

    /// Succeeds if the issuer confirms that the certificate is revoked, also by an earlier call. A permanent fault means
    /// that it has not issued the certificate.
    async fn revoke(&self, chain: &CertificateChain, key_pem: &str, is_superseded: bool)
    -> Result<(), Fault>;

    /// False if the issuer does not report this.
    async fn is_revoked(&self, chain: &CertificateChain) -> Result<bool, Fault>;

    /// When the issuer wants the certificate to be renewed. It is called daily.
    async fn suggested_renewal(&self, chain: &CertificateChain) -> Result<Option<Time>, Fault>;
}

impl CertificateKind {
    fn read<'a>(&self, target: &'a Target) -> Result<(Params<'a>, CertificateSettings), ParamError> {
        let params = Params::read(&target.params, self.description)?;
        let settings = CertificateSettings::read(params)?;
        Ok((params, CertificateSettings { requests_common_name: self.requests_common_name, ..settings }))
    }
}

impl TargetKind for CertificateKind {
    fn description(&self) -> &'static KindDescription {
        self.description
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::Described(
            "`domains` (all alternative names), `usages`, and the organization and location in the subject of a client certificate",
        )
    }

    fn remaining_access(&self) -> Option<&'static str> {
        Some("clients that check neither CRL nor OCSP accept the certificate until it expires")
    }

    fn documentation(&self) -> KindDocs {
        self.docs
    }

    /// The programs that answer a challenge run on the node, and may have access of their own.
    fn uses_ambient_credentials(&self, target: &Target) -> bool {
        target.params.contains_key("programs")
            || self.description.uses_ambient_credentials(target.admin.is_some())
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        if !target.break_glass_roles.is_empty() {
            return Err(ParamError::invalid("breakGlassRoles", "a certificate has no temporary users"));
        }
        (self.check_issuer)(self.read(target)?.0)
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        if matches!(strategy, Strategy::Overlapping { .. }) {
            return Ok(());
        }
        Err(StrategyError::NeedsOverlapping {
            reason: "a certificate stays valid until its successor is in use",
        })
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile { is_certificate: true, is_identified_by_params: true, ..ProviderProfile::default() }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: ValueOrigin::Issued, distinguishes_sessions: true, expires_users: false }
    }

    fn declared_rights(&self, target: &Target) -> Result<KeyRights, Fault> {
        let mut declared = target.clone();
        declared.params.remove(CURRENT_CA_PARAM);
        Ok(rights::declared(&self.read(&declared).map_err(|error| invalid_target_fault(target, &error))?.1))
    }

    fn import_value(&self, target: &Target, text: &SecretString) -> Result<Material, InvalidValueError> {
        let (_, settings) = self.read(target).map_err(InvalidValueError::new)?;
        let text = text.expose_secret();
        parse_private_key(text)
            .and_then(|key| CertificateChain::from_pem(text)?.to_material(&key, &settings.domains))
            .map_err(InvalidValueError::new)
    }

    fn public_fields(&self) -> &'static [&'static str] {
        &[CERTIFICATE_FIELD]
    }

    fn address(&self, _: &Target) -> Result<TargetAddress, ParamError> {
        Ok(TargetAddress { engine: "tls".to_owned(), ..TargetAddress::default() })
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        node: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let mut declared = target.clone();
        let current_ca = declared.params.remove(CURRENT_CA_PARAM);
        let (params, settings) =
            self.read(&declared).map_err(|error| invalid_target_fault(target, &error))?;
        Ok(Box::new(CertificateProvider {
            settings,
            current_ca,
            issuer: (self.connect_issuer)(params, access, node)?,
        }))
    }
}
