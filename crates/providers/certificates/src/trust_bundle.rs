//! The `trust-bundle` target: a key ring of root CA certificates. Their private keys never reach Revolve.

mod provider;

use std::sync::LazyLock;

use provider_sdk::{
    Capabilities, Fault, KindDocs, Login, Material, NodeSettings, Provider, RightsComparison, TargetAddress,
    Tested, ValueOrigin,
    key_ring::{CA_CERTIFICATE, CHECK_URL_PREFIX, InvalidValueError, KeyRing, RenderedRing, USED_KEYS_PARAM},
    params::{KindDescription, Param, ParamError, ParamType, Params},
    target::{StrategyError, TargetKind, invalid_target_fault},
    tls::{CA_CERT, CA_FILE},
};
use provider_vault::{
    VaultClient,
    settings::{ACCESS, AUTH_MOUNT, NAMESPACE, VaultSettings},
};
use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::{Value, json};
use types::{
    strategy::Strategy,
    target::{ProviderProfile, Target},
};

use self::provider::{BundleProvider, RootSource};
use crate::{authority::RootCa, chain::CertificateChain, settings::TIMEOUT};

static DESCRIPTION: KindDescription = KindDescription {
    name: "trust-bundle",
    about: "the root CAs that clients and servers trust; new ones come from Vault, OpenBao or an operator",
    params: &[
        Param::optional(
            "url",
            ParamType::Text,
            "URL of the Vault or OpenBao server that generates each root",
        ),
        Param::optional(
            "next_ca",
            ParamType::Text,
            "instead of `url`: the certificate of the next root, as PEM",
        ),
        Param::default("mount", ParamType::Text, "pki", "where the PKI engine is mounted"),
        Param::default(
            "ttl",
            ParamType::Text,
            "3650d",
            "lifetime of a generated root, up to the mount's maximum",
        ),
        Param::default(
            "key_type",
            ParamType::OneOf(&["ecdsa-p256", "ecdsa-p384", "rsa-2048", "rsa-4096"]),
            "ecdsa-p256",
            "the key of a generated root",
        ),
        Param::optional(
            "permitted_domains",
            ParamType::Text,
            "name constraints of a generated root: DNS domains, separated by commas",
        ),
        NAMESPACE,
        Param::default("auth", ParamType::OneOf(&["token", "approle"]), "token", "how the node logs in"),
        AUTH_MOUNT,
        CA_FILE,
        CA_CERT,
        TIMEOUT,
    ],
    access: ACCESS,
    accepts_unlisted: false,
};

/// Stands in for an empty bundle. nginx refuses to load an empty file and would go on trusting a revoked CA, and some
/// clients would fall back to the system's CAs. The key is discarded, so this certificate verifies nothing.
static PLACEHOLDER: LazyLock<Result<String, rcgen::Error>> = LazyLock::new(|| {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "Revolve: no CA is trusted");
    Ok(params.self_signed(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)?.pem())
});

pub struct TrustBundle;

impl TargetKind for TrustBundle {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    /// Optional secrets usually imply ambient credentials. Here they are optional because `next_ca` needs no server.
    fn uses_ambient_credentials(&self, _: &Target) -> bool {
        false
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::Equal
    }

    fn documentation(&self) -> KindDocs {
        KindDocs {
            account: "not needed; each version is named by a hash of its CA's public key",
            rights: &["`update` on `MOUNT/root/rotate/internal`, if `url` is set"],
            notes: &["Revolve neither changes the mount's default issuer nor deletes an old root there."],
            tested: Some(Tested::server("OpenBao")),
        }
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        if !target.break_glass_roles.is_empty() {
            return Err(ParamError::invalid("breakGlassRoles", "a trust bundle has no temporary users"));
        }
        let params = Params::read(&target.params, &DESCRIPTION)?;
        match (read_vault(params)?, params.text("next_ca")?) {
            (Some(_), Some(_)) => Err(ParamError::invalid("next_ca", "give either it or `url`, not both")),
            (None, Some(pem)) => {
                RootCa::import(pem).map(drop).map_err(|error| ParamError::invalid("next_ca", error))
            }
            (_, None) => Ok(()),
        }
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        if matches!(strategy, Strategy::Overlapping { .. }) {
            return Ok(());
        }
        Err(StrategyError::NeedsOverlapping { reason: "verifiers trust several CAs at a time" })
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile { has_key_ring: true, ..ProviderProfile::default() }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: ValueOrigin::Issued, distinguishes_sessions: true, expires_users: false }
    }

    fn import_value(&self, _: &Target, text: &SecretString) -> Result<Material, InvalidValueError> {
        Ok(RootCa::import(text.expose_secret()).map_err(InvalidValueError::new)?.to_material())
    }

    fn has_issued(&self, root: &Login, certificate: &Login) -> bool {
        let both = RootCa::from_login(root).ok().zip(CertificateChain::from_login(certificate).ok());
        both.is_some_and(|(root, chain)| root.has_signed(&chain) && chain.check_validity().is_ok())
    }

    fn root_identifier(&self, root: &Login) -> Option<String> {
        RootCa::from_login(root).ok()?.certificate().root_identifier()
    }

    fn public_fields(&self) -> &'static [&'static str] {
        &[CA_CERTIFICATE]
    }

    fn render_ring(&self, ring: &KeyRing, _: bool) -> Result<RenderedRing, Fault> {
        let mut bundle: String = ring.logins().map(|login| login.material.get(CA_CERTIFICATE)).collect();
        if bundle.is_empty() {
            bundle.push_str(PLACEHOLDER.as_ref().map_err(Fault::permanent)?);
        }
        Ok(RenderedRing { public: [("ca_bundle".to_owned(), bundle)].into(), ..RenderedRing::default() })
    }

    fn address(&self, _: &Target) -> Result<TargetAddress, ParamError> {
        Ok(TargetAddress { engine: DESCRIPTION.name.to_owned(), ..TargetAddress::default() })
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let mut declared = target.params.clone();
        declared.retain(|name, _| !name.starts_with(CHECK_URL_PREFIX));
        let has_check_urls = declared.len() < target.params.len();
        let used_keys = declared.remove(USED_KEYS_PARAM).unwrap_or_default();
        let vault = Params::read(&declared, &DESCRIPTION).and_then(read_vault);
        let source = match vault.map_err(|error| invalid_target_fault(target, &error))? {
            Some((settings, request)) => RootSource::Vault {
                mount: settings.mount.clone(),
                client: Box::new(VaultClient::new(settings, access)?),
                request,
            },
            None => RootSource::Supplied(declared.remove("next_ca")),
        };
        Ok(Box::new(BundleProvider { source, used_keys, has_check_urls }))
    }
}

/// Returns the connection to Vault and the request for a root, if the target has a `url`.
fn read_vault(params: Params<'_>) -> Result<Option<(VaultSettings, Value)>, ParamError> {
    if params.text("url")?.is_none() {
        return Ok(None);
    }
    let ttl = humantime::parse_duration(params.required("ttl")?);
    let (key_type, key_bits) = match params.choice("key_type")? {
        Some("rsa-4096") => ("rsa", 4096),
        Some("rsa-2048") => ("rsa", 2048),
        Some("ecdsa-p384") => ("ec", 384),
        _ => ("ec", 256),
    };
    let request = json!({
        "ttl": ttl.map_err(|error| ParamError::invalid("ttl", error))?.as_secs(),
        "key_type": key_type,
        "key_bits": key_bits,
        "permitted_dns_domains": params.text("permitted_domains")?.unwrap_or_default(),
        "exclude_cn_from_sans": true,
    });
    Ok(Some((VaultSettings::read(params)?, request)))
}
