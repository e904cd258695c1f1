//! Certificates from the PKI engine of HashiCorp Vault or OpenBao.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use provider_sdk::{
    Fault, KindDocs, Material, PreflightIssue, Tested,
    params::{KindDescription, Param, ParamError, ParamType, Params},
    tls::{CA_CERT, CA_FILE},
};
use provider_vault::{
    VaultClient,
    settings::{ACCESS, AUTH_MOUNT, NAMESPACE, URL, VaultSettings, parse_path_param},
};
use serde::Deserialize;
use serde_json::json;
use types::time::Time;

use crate::{
    authority::RootCa,
    chain::{CertificateChain, encode_pem},
    kind::{ACCOUNT_DOCS, CertificateIssuer, CertificateKind},
    order::{CertificateOrder, SignedChain},
    settings::{
        ADDRESSES, DOMAINS, HANDSHAKE_TIMEOUT, KEY_TYPE, SERVER_NAME, TIMEOUT, USAGES, choose_common_name,
    },
};

pub static VAULT_PKI: CertificateKind = CertificateKind {
    description: &KindDescription {
        name: "vault-pki",
        about: "a TLS certificate from the PKI engine of HashiCorp Vault or OpenBao",
        params: &[
            URL,
            Param::default("mount", ParamType::Text, "pki", "where the engine is mounted"),
            Param::required(
                "pki_role",
                ParamType::Text,
                "the role that signs; it must allow `domains` and `key_type`",
            ),
            Param::optional(
                "issuer",
                ParamType::Text,
                "name or id of the CA in the mount; defaults to the role's",
            ),
            Param::optional(
                "ttl",
                ParamType::Text,
                "lifetime of a certificate, such as `30d`; defaults to the role's",
            ),
            DOMAINS,
            USAGES,
            ADDRESSES,
            SERVER_NAME,
            KEY_TYPE,
            NAMESPACE,
            Param::default("auth", ParamType::OneOf(&["token", "approle"]), "token", "how the node logs in"),
            AUTH_MOUNT,
            CA_FILE,
            CA_CERT,
            TIMEOUT,
            HANDSHAKE_TIMEOUT,
        ],
        access: ACCESS,
        accepts_unlisted: false,
    },
    docs: KindDocs {
        account: ACCOUNT_DOCS,
        rights: &[
            "`update` on `MOUNT/sign/ROLE`, or on `MOUNT/issuer/ISSUER/sign/ROLE` if `issuer` is set",
            "with `issuedBy`, also `update` on `MOUNT/issuer/+/sign/ROLE` and `read` on `MOUNT/issuer/+`",
            "`update` on `MOUNT/revoke`",
        ],
        notes: &["Only clients that check the CRL or OCSP refuse a revoked certificate."],
        tested: Some(Tested::server("OpenBao")),
    },
    requests_common_name: true,
    check_issuer: |params| PkiSettings::read(params).map(drop),
    connect_issuer: |params, access, _| Ok(Box::new(PkiIssuer::new(params, access)?)),
};

struct PkiSettings {
    vault: VaultSettings,
    /// Relative to the mount.
    sign_path: String,
    /// Zero selects the role's lifetime.
    ttl: Duration,
}

impl PkiSettings {
    fn read(params: Params<'_>) -> Result<Self, ParamError> {
        let role = parse_path_param("pki_role", params.required("pki_role")?)?;
        let sign_path = match params.text("issuer")? {
            Some(issuer) => format!("issuer/{}/sign/{role}", parse_path_param("issuer", issuer)?),
            None => format!("sign/{role}"),
        };
        let ttl = params.text("ttl")?.map(humantime::parse_duration).transpose();
        let ttl = ttl.map_err(|error| ParamError::invalid("ttl", error))?.unwrap_or_default();
        Ok(Self { vault: VaultSettings::read(params)?, sign_path, ttl })
    }
}

struct PkiIssuer {
    client: VaultClient,
    settings: PkiSettings,
}

#[derive(Deserialize)]
struct SignedCertificate {
    certificate: String,
    ca_chain: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct IssuerEntry {
    ca_chain: Vec<String>,
    /// Empty if the mount has only the issuer's certificate.
    key_id: String,
    usage: String,
}

#[derive(Deserialize)]
struct RevocationStatus {
    #[serde(default)]
    revocation_time: u64,
}

impl PkiIssuer {
    fn new(params: Params<'_>, access: Material) -> Result<Self, Fault> {
        let settings = PkiSettings::read(params).map_err(Fault::permanent)?;
        Ok(Self { client: VaultClient::new(settings.vault.clone(), access)?, settings })
    }

    /// Returns the id of an issuer under `root`: the intermediate CA that expires last, or else the root itself.
    async fn find_issuer(&self, root: &RootCa) -> Result<String, Fault> {
        let (mount, mut usable) = (&self.settings.vault.mount, Vec::new());
        for id in self.client.list(&format!("{mount}/issuers/")).await? {
            let entry: IssuerEntry = self.client.get(&format!("{mount}/issuer/{id}")).await?;
            let chain = CertificateChain::from_pem(&entry.ca_chain.join("\n")).map_err(Fault::permanent)?;
            let can_sign = !entry.key_id.is_empty() && entry.usage.contains("issuing-certificates");
            if can_sign && root.has_signed(&chain) && chain.check_validity().is_ok() {
                let is_intermediate = chain.leaf() != root.certificate().leaf();
                usable.push((is_intermediate, chain.expires(), id));
            }
        }
        usable.into_iter().max().map(|(_, _, id)| id).ok_or_else(|| {
            Fault::rejected(format!(
                "`{mount}` has no usable issuer under `{}`, the current CA of `issuedBy`: add one",
                root.subject()
            ))
        })
    }
}

#[async_trait]
impl CertificateIssuer for PkiIssuer {
    async fn check(&self) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = Vec::from_iter(self.client.check_token().await?.map(PreflightIssue::notice));
        for path in [&self.settings.sign_path, "revoke"] {
            let path = format!("{}/{path}", self.settings.vault.mount);
            if !self.client.may_update(&path).await? {
                let policy = format!(r#"path "{path}" {{ capabilities = ["update"] }}"#);
                issues.push(PreflightIssue::missing(
                    format!("the token's policy does not allow `{path}`"),
                    policy,
                ));
            }
        }
        Ok(issues)
    }

    async fn sign(
        &self,
        order: &Arc<CertificateOrder>,
        domains: &[String],
        _: Option<&CertificateChain>,
        root: Option<&RootCa>,
    ) -> Result<SignedChain, Fault> {
        self.client.renew_token().await?;
        let body = json!({
            "csr": order.request.pem().map_err(Fault::permanent)?,
            "common_name": choose_common_name(domains),
            "ttl": self.settings.ttl.as_secs(),
        });
        let mut path = self.settings.sign_path.clone();
        if let Some(root) = root
            && !path.starts_with("issuer/")
        {
            path = format!("issuer/{}/{path}", self.find_issuer(root).await?);
        }
        let signed: SignedCertificate = self.client.update(&path, &body.to_string()).await?;
        let mut chain = SignedChain { pem: format!("{}\n", signed.certificate), root_ids: Vec::new() };
        // Servers do not send a root.
        for pem in signed.ca_chain.unwrap_or_default() {
            match RootCa::from_pem(&pem) {
                Ok(root) => chain.root_ids.push(root.key_id()),
                Err(_) => chain.pem.extend([pem.as_str(), "\n"]),
            }
        }
        Ok(chain)
    }

    async fn revoke(&self, chain: &CertificateChain, _: &str, _: bool) -> Result<(), Fault> {
        // Unlike a serial number, the certificate itself also works for a role with `no_store`.
        let body = json!({ "certificate": encode_pem(chain.leaf()) }).to_string();
        match self.client.update::<RevocationStatus>("revoke", &body).await {
            Ok(status) if status.revocation_time > 0 => Ok(()),
            Ok(_) => Err(Fault::retryable("the revocation is still pending")),
            // Vault has no code for this error, so only its text identifies it.
            Err(fault) if fault.message.contains("unable to verify signature") => {
                Err(Fault::permanent(format!("no CA in `{}` has issued it", self.settings.vault.mount)))
            }
            Err(fault) => Err(fault),
        }
    }

    async fn is_revoked(&self, chain: &CertificateChain) -> Result<bool, Fault> {
        let serial: Vec<_> = chain.serial_bytes().chunks(1).map(hex::encode).collect();
        let path = format!("{}/cert/{}", self.settings.vault.mount, serial.join("-"));
        Ok(self
            .client
            .find::<RevocationStatus>(&path)
            .await?
            .is_some_and(|status| status.revocation_time > 0))
    }

    async fn suggested_renewal(&self, chain: &CertificateChain) -> Result<Option<Time>, Fault> {
        // The token may have a shorter lifetime than the certificate.
        if let Some(warning) = self.client.renew_token().await? {
            tracing::warn!(url = self.settings.vault.url, warning, "the token of a PKI target expires soon");
        }
        // A time in the past has a revoked certificate renewed at once.
        Ok(self.is_revoked(chain).await?.then(|| chain.starts()))
    }
}
