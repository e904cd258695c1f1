//! Parses and validates a certificate with its chain and private key.

use std::{collections::BTreeMap, net::IpAddr};

use aws_lc_rs::{
    encoding::AsDer as _,
    signature::{
        ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, ECDSA_P521_SHA512_ASN1_SIGNING,
        RsaKeyPair,
    },
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use provider_sdk::{Fault, Login, Material, key_ring::read_ecdsa, tls::KeyFamily};
use rcgen::{KeyPair, PublicKeyData as _};
use rustls_pki_types::{
    CertificateDer, PrivateKeyDer, UnixTime,
    pem::{self, PemObject as _},
};
use types::time::{Span, Time};
use x509_parser::{
    error::X509Error,
    extensions::ParsedExtension,
    parse_x509_certificate,
    prelude::{ASN1Time, GeneralName, X509Certificate},
    public_key::PublicKey,
};

pub const CERTIFICATE_FIELD: &str = "certificate";
pub const PRIVATE_KEY_FIELD: &str = "private_key";
/// How far an issuer's clock may be ahead of ours.
const CLOCK_SKEW: Span = Span::minutes(1);
/// The least time before an expiry that leaves room for a retry and a rollout.
const MIN_RENEWAL_TIME: Span = Span::minutes(10);
/// A key identifier is a hash. It is stored, so a longer one is ignored.
const MAX_KEY_ID_BYTES: usize = 64;

/// The messages never quote the input, because it may contain a private key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("the PEM text is truncated or damaged")]
    DamagedPem,
    #[error("there is no `BEGIN CERTIFICATE` section")]
    NoCertificate,
    #[error("certificate {0} is not a valid X.509 certificate")]
    Malformed(usize),
    #[error(
        "certificate {0} is not signed by the next one: put the server's certificate first, followed by its issuers"
    )]
    BrokenChain(usize),
    #[error("there is no `BEGIN PRIVATE KEY` section")]
    NoKey,
    #[error("the private key is encrypted: decrypt it with `openssl pkey`")]
    EncryptedKey,
    #[error(
        "the private key is damaged, or is not an ECDSA key, an Ed25519 key or an RSA key of at least 2048 bits"
    )]
    UnusableKey,
    #[error("the private key does not belong to the certificate")]
    KeyMismatch,
    #[error("the certificate does not list `{0}` among its subject alternative names")]
    MissingName(String),
    #[error("the certificate expired at {0}")]
    Expired(Time),
    #[error("the certificate is not valid before {0}")]
    NotYetValid(Time),
}

/// A certificate followed by its issuers. It is never empty, and every entry can be parsed.
pub struct CertificateChain(Vec<CertificateDer<'static>>);

impl CertificateChain {
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, CertificateError> {
        match certificates.iter().position(|der| parse_x509_certificate(der).is_err()) {
            Some(index) => Err(CertificateError::Malformed(index + 1)),
            None if certificates.is_empty() => Err(CertificateError::NoCertificate),
            None => Ok(Self(certificates)),
        }
    }

    pub fn from_pem(text: &str) -> Result<Self, CertificateError> {
        let certificates: Result<_, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        Self::new(certificates.map_err(|_| CertificateError::DamagedPem)?)
    }

    pub fn from_login(login: &Login) -> Result<Self, Fault> {
        Self::from_pem(login.material.get(CERTIFICATE_FIELD)).map_err(Fault::permanent)
    }

    /// Checks that the chain can serve `domains` with `key`, and returns the fields that consumers receive.
    pub fn to_material(&self, key: &KeyPair, domains: &[String]) -> Result<Material, CertificateError> {
        let parsed: Vec<_> = self.0.iter().map(parse_checked).collect();
        if let Some(index) = parsed.windows(2).position(|pair| !is_signed_by(&pair[0], &pair[1])) {
            return Err(CertificateError::BrokenChain(index + 1));
        }
        if *parsed[0].public_key().subject_public_key.data != *key.der_bytes() {
            return Err(CertificateError::KeyMismatch);
        }
        if let Some(missing) = domains.iter().find(|domain| !has_name(&parsed[0], domain)) {
            return Err(CertificateError::MissingName(missing.clone()));
        }
        self.check_validity()?;
        let chain: String = self.0.iter().map(encode_pem).collect();
        let fields = [(CERTIFICATE_FIELD, chain), (PRIVATE_KEY_FIELD, key.serialize_pem())];
        Ok(Material::new(fields.map(|(name, text)| (name.to_owned(), text.into()))))
    }

    pub fn check_validity(&self) -> Result<(), CertificateError> {
        let now = Time(UnixTime::now().as_secs() * 1_000);
        if self.expires() < now {
            return Err(CertificateError::Expired(self.expires()));
        }
        if self.starts() > now.plus(CLOCK_SKEW) {
            return Err(CertificateError::NotYetValid(self.starts()));
        }
        Ok(())
    }

    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.0
    }

    pub fn leaf(&self) -> &CertificateDer<'static> {
        &self.0[0]
    }

    pub fn key_family(&self) -> KeyFamily {
        let is_rsa = matches!(parse_checked(self.leaf()).public_key().parsed(), Ok(PublicKey::RSA(_)));
        if is_rsa { KeyFamily::Rsa } else { KeyFamily::EllipticCurve }
    }

    pub fn serial_bytes(&self) -> Vec<u8> {
        parse_checked(self.leaf()).serial.to_bytes_be()
    }

    pub fn serial(&self) -> String {
        hex::encode(self.serial_bytes())
    }

    pub fn starts(&self) -> Time {
        to_time(parse_checked(self.leaf()).validity().not_before)
    }

    pub fn expires(&self) -> Time {
        to_time(parse_checked(self.leaf()).validity().not_after)
    }

    /// When the certificate or one of its CAs expires. Of several copies of a CA, the one that expires last counts. A CA
    /// that had expired before the certificate was issued is not on the path that clients use.
    pub fn usable_until(&self) -> Time {
        let mut expiries: BTreeMap<Vec<u8>, Time> = BTreeMap::new();
        for ca in self.0[1..].iter().map(parse_checked) {
            let latest = expiries.entry(ca.subject().as_raw().to_vec()).or_default();
            *latest = to_time(ca.validity().not_after).max(*latest);
        }
        expiries.into_values().filter(|expiry| *expiry > self.starts()).fold(self.expires(), Ord::min)
    }

    /// Whether the renewal can wait no longer: a tenth of the lifetime is left, or too little for another attempt.
    pub fn is_about_to_expire(&self, now: Time) -> bool {
        let end = self.usable_until();
        now.plus(Span(end.since(self.starts()).0 / 10).max(MIN_RENEWAL_TIME)) >= end
    }

    /// The name of the CA that has signed the last certificate. It is the root, as far as the chain shows.
    pub fn root_name(&self) -> String {
        self.top().issuer().to_string()
    }

    /// The subject key identifier of the root in hex, whether the chain contains that root or only names it.
    pub fn root_identifier(&self) -> Option<String> {
        let top = self.top();
        let own = subject_key_id(&top).filter(|_| top.issuer() == top.subject());
        authority_key_id(&top).or(own).filter(|id| id.len() <= MAX_KEY_ID_BYTES).map(hex::encode)
    }

    /// Whether this chain leads to the root of `other`. Chains usually omit their root, so its name and key id are compared.
    pub fn reaches_root_of(&self, other: &Self) -> bool {
        let top = other.top();
        let is_root = top.issuer() == top.subject() && is_signed_by(&top, &top);
        self.0.iter().map(parse_checked).filter(|signed| signed.issuer() == top.issuer()).any(|signed| {
            if is_root {
                is_signed_by(&signed, &top)
            } else {
                authority_key_id(&signed) == authority_key_id(&top)
            }
        })
    }

    pub fn reaches_one_of(&self, roots: &[CertificateDer<'_>]) -> bool {
        let chain = Vec::from_iter(self.0.iter().map(parse_checked));
        roots.iter().filter_map(|der| parse_x509_certificate(der).ok()).any(|(_, root)| {
            chain.iter().any(|signed| signed.issuer() == root.subject() && is_signed_by(signed, &root))
        })
    }

    fn top(&self) -> X509Certificate<'_> {
        parse_checked(&self.0[self.0.len() - 1])
    }
}

/// Reads the first private key of a PEM text, in the format PKCS #8, PKCS #1 or SEC 1.
pub fn parse_private_key(text: &str) -> Result<KeyPair, CertificateError> {
    match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
        Ok(der) => {
            to_pkcs8(&der).and_then(|der| KeyPair::try_from(der).ok()).ok_or(CertificateError::UnusableKey)
        }
        Err(_) if text.contains("ENCRYPTED") => Err(CertificateError::EncryptedKey),
        Err(pem::Error::NoItemsFound) => Err(CertificateError::NoKey),
        Err(_) => Err(CertificateError::DamagedPem),
    }
}

pub fn encode_pem(der: &CertificateDer<'_>) -> String {
    // 48 bytes make a PEM line of 64 characters.
    let lines: Vec<_> = der.chunks(48).map(|line| BASE64_STANDARD.encode(line)).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

/// rcgen also reads the older formats, but would write them unchanged under the PEM label of PKCS #8.
fn to_pkcs8(key: &PrivateKeyDer<'_>) -> Option<Vec<u8>> {
    let der = key.secret_der();
    if let PrivateKeyDer::Pkcs1(_) = key {
        return Some(RsaKeyPair::from_der(der).ok()?.as_der().ok()?.as_ref().to_vec());
    }
    let curves =
        [&ECDSA_P256_SHA256_ASN1_SIGNING, &ECDSA_P384_SHA384_ASN1_SIGNING, &ECDSA_P521_SHA512_ASN1_SIGNING];
    match curves.into_iter().find_map(|curve| read_ecdsa(curve, der).ok()) {
        Some(pair) => Some(pair.to_pkcs8v1().ok()?.as_ref().to_vec()),
        None => matches!(key, PrivateKeyDer::Pkcs8(_)).then(|| der.to_vec()),
    }
}

/// Parses a certificate of a [`CertificateChain`]. Panics on one that is malformed, which a chain cannot contain.
pub fn parse_checked<'a>(der: &'a CertificateDer<'_>) -> X509Certificate<'a> {
    parse_x509_certificate(der).expect("the chain was parsed when it was created").1
}

/// Clients may support a signature algorithm that we do not, so in that case only the names are compared.
pub fn is_signed_by(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    match certificate.verify_signature(Some(issuer.public_key())) {
        Err(X509Error::SignatureUnsupportedAlgorithm) => certificate.issuer() == issuer.subject(),
        result => result.is_ok(),
    }
}

fn authority_key_id(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    certificate.extensions().iter().find_map(|extension| {
        let ParsedExtension::AuthorityKeyIdentifier(id) = extension.parsed_extension() else { return None };
        Some(id.key_identifier.as_ref()?.0.to_vec())
    })
}

fn subject_key_id(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    certificate.extensions().iter().find_map(|extension| {
        let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() else { return None };
        Some(id.0.to_vec())
    })
}

fn has_name(certificate: &X509Certificate<'_>, domain: &str) -> bool {
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return false };
    extension.value.general_names.iter().any(|name| match (name, domain.parse()) {
        (GeneralName::DNSName(name), Err(_)) => name.eq_ignore_ascii_case(domain),
        (GeneralName::IPAddress(octets), Ok(IpAddr::V4(address))) => *octets == address.octets(),
        (GeneralName::IPAddress(octets), Ok(IpAddr::V6(address))) => *octets == address.octets(),
        _ => false,
    })
}

fn to_time(time: ASN1Time) -> Time {
    Time(time.timestamp().max(0).unsigned_abs() * 1_000)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, date_time_ymd};

    use super::*;

    fn certificate(key: &KeyPair, name: &str, years: [i32; 2]) -> String {
        let mut params = CertificateParams::new([name.to_owned(), "::1".to_owned()]).unwrap();
        [params.not_before, params.not_after] = years.map(|year| date_time_ymd(year, 1, 1));
        params.self_signed(key).unwrap().pem()
    }

    fn import(text: &str) -> Result<Material, CertificateError> {
        let key = parse_private_key(text)?;
        CertificateChain::from_pem(text)?.to_material(&key, &["shop.test".into(), "::1".into()])
    }

    #[test]
    fn a_chain_is_usable_until_a_ca_that_it_needs_expires() {
        let key = KeyPair::generate().unwrap();
        // All of these certificates have the same subject.
        let ending_in = |year: &i32| certificate(&key, "ca.test", [1990, *year]);
        let leaf = certificate(&key, "shop.test", [2000, 2010]);
        for (copies, year) in [
            (vec![], 2010),
            (vec![2020], 2010),
            (vec![2005], 2005),
            (vec![2008, 2005], 2008),
            (vec![1999], 2010),
        ] {
            let issuers: String = copies.iter().map(ending_in).collect();
            let chain = CertificateChain::from_pem(&format!("{leaf}{issuers}")).unwrap();
            let expected = CertificateChain::from_pem(&ending_in(&year)).unwrap().expires();
            assert_eq!(chain.usable_until(), expected, "{copies:?}");
        }
    }

    #[test]
    fn a_certificate_is_about_to_expire_in_the_last_tenth_of_its_lifetime() {
        let pem = certificate(&KeyPair::generate().unwrap(), "shop.test", [2000, 2001]);
        let chain = CertificateChain::from_pem(&pem).unwrap();
        let is_urgent = |days| chain.is_about_to_expire(chain.starts().plus(Span::days(days)));
        assert_eq!([0, 329, 330, 400].map(is_urgent), [false, false, true, true]);
    }

    #[test]
    fn an_unusable_key_or_certificate_is_refused_with_its_cause() {
        let pair = KeyPair::generate().unwrap();
        let (key, valid) = (pair.serialize_pem(), certificate(&pair, "shop.test", [2000, 3000]));
        let foreign = certificate(&KeyPair::generate().unwrap(), "shop.test", [2000, 3000]);
        assert_eq!(import(&format!("{valid}{key}")).unwrap().get(CERTIFICATE_FIELD), valid);
        for (key, chain, cause) in [
            (key.as_str(), "", "no `BEGIN CERTIFICATE`"),
            ("", valid.as_str(), "no `BEGIN PRIVATE KEY`"),
            (&key.replace("PRIVATE", "ENCRYPTED PRIVATE"), &valid, "is encrypted"),
            (&valid.replace("CERTIFICATE", "PRIVATE KEY"), &valid, "key is damaged"),
            (&key, &valid[..200], "truncated"),
            (&key, &key.replace("PRIVATE KEY", "CERTIFICATE"), "not a valid X.509"),
            (&key, &foreign, "does not belong"),
            (&key, &format!("{valid}{foreign}"), "1 is not signed by the next"),
            (&key, &certificate(&pair, "other.test", [2000, 3000]), "does not list `shop.test`"),
            (&key, &certificate(&pair, "shop.test", [2000, 2001]), "expired at 2001"),
            (&key, &certificate(&pair, "shop.test", [2999, 3000]), "not valid before 2999"),
        ] {
            let error = import(&format!("{key}{chain}")).unwrap_err().to_string();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
