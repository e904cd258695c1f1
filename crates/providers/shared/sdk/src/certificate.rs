//! Client certificates for targets that require mutual TLS.

use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};

use crate::{
    Fault, Material,
    params::{Param, ParamType},
};

/// The secrets of a target whose server requires a client certificate.
pub const CLIENT_CERTIFICATE: Param = Param::optional(
    "client_certificate",
    ParamType::Text,
    "PEM client certificate followed by its chain, if the server requires one",
);
pub const CLIENT_KEY: Param =
    Param::optional("client_key", ParamType::Text, "PEM private key of `client_certificate`");

/// A certificate and its key, as PEM that has been validated.
pub struct ClientCertificate<'a> {
    pub certificate: &'a str,
    pub key: &'a str,
}

impl<'a> ClientCertificate<'a> {
    /// Reads the certificate from a target's secrets, if present. Fails if certificate or key is missing or not PEM,
    /// without quoting them.
    pub fn from_access(access: &'a Material) -> Result<Option<Self>, Fault> {
        let [certificate, key] = [&CLIENT_CERTIFICATE, &CLIENT_KEY].map(|param| access.get(param.name));
        match (certificate.is_empty(), key.is_empty()) {
            (true, true) => return Ok(None),
            (false, false) => {}
            (true, false) => {
                return Err(invalid_secret_fault(&CLIENT_CERTIFICATE, "is missing, but `client_key` is set"));
            }
            (false, true) => {
                return Err(invalid_secret_fault(&CLIENT_KEY, "is missing, but `client_certificate` is set"));
            }
        }
        let pair = Self { certificate, key };
        pair.chain_and_key()?;
        Ok(Some(pair))
    }

    pub(crate) fn chain_and_key(
        &self,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), Fault> {
        let parsed =
            CertificateDer::pem_slice_iter(self.certificate.as_bytes()).collect::<Result<Vec<_>, _>>();
        let chain = parsed.ok().filter(|chain| !chain.is_empty());
        let chain =
            chain.ok_or_else(|| invalid_secret_fault(&CLIENT_CERTIFICATE, "holds no PEM certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes());
        Ok((chain, key.map_err(|_| invalid_secret_fault(&CLIENT_KEY, "holds no PEM private key"))?))
    }
}

fn invalid_secret_fault(param: &Param, problem: &str) -> Fault {
    Fault::permanent(format!("the secret `{}` {problem}", param.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(pairs: &[(&str, &str)]) -> Material {
        Material::new(pairs.iter().map(|(name, text)| ((*name).to_owned(), (*text).into())))
    }

    #[test]
    fn a_certificate_needs_its_key_and_errors_quote_neither() {
        assert!(ClientCertificate::from_access(&access(&[("password", "x")])).unwrap().is_none());
        for (secrets, expected) in [
            (&[("client_key", "k3y")][..], "`client_certificate` is missing"),
            (&[("client_certificate", "c3rt")][..], "`client_key` is missing"),
            (&[("client_certificate", "c3rt"), ("client_key", "k3y")][..], "holds no PEM certificate"),
        ] {
            let access = access(secrets);
            let fault = ClientCertificate::from_access(&access).err().expect("it is refused");
            assert!(fault.message.contains(expected), "{fault}");
            assert!(!fault.message.contains("c3rt") && !fault.message.contains("k3y"), "{fault}");
        }
    }
}
