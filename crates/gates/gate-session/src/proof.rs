//! The proof of identity that a caller presents.

use std::fmt;

use gate_policy::{Refusal, RefusalCause};
use rustls_pki_types::CertificateDer;
use secrecy::{ExposeSecret as _, SecretString};
use sha2::{Digest as _, Sha256};

const MAX_PROOF_BYTES: usize = 32 << 10;
/// A shorter secret is not a token, and could well be part of an ordinary name.
const MIN_SECRET_BYTES: usize = 16;

#[derive(Clone)]
pub enum CallerProof {
    /// The listener's fixed password, which the protocol has already checked.
    Password,
    Token(SecretString),
    /// A certificate chain, leaf first. The TLS handshake has proven possession of its key.
    Certificate(Vec<CertificateDer<'static>>),
}

pub(super) type ProofDigest = [u8; 32];

impl CallerProof {
    /// Refuses a name that contains a token, because names are stored and logged. `label` describes the name in the
    /// error, for example `the user name`.
    pub fn check_name(&self, label: &str, name: &str) -> Result<(), Refusal> {
        if types::token_text::contains_token(name) && !matches!(self, Self::Password) {
            return Err(leaked_token_refusal(label));
        }
        self.check_absent_from(label, name)
    }

    /// Refuses a text that contains the secret part of this token.
    pub fn check_absent_from(&self, label: &str, text: &str) -> Result<(), Refusal> {
        let Self::Token(token) = self else { return Ok(()) };
        let secret = token.expose_secret().trim().rsplit('.').next().unwrap_or_default();
        if secret.len() >= MIN_SECRET_BYTES && text.contains(secret) {
            Err(leaked_token_refusal(label))
        } else {
            Ok(())
        }
    }

    pub(super) fn check_size(&self) -> Result<(), Refusal> {
        let bytes = match self {
            Self::Password => return Ok(()),
            Self::Token(token) => token.expose_secret().len(),
            Self::Certificate(chain) => chain.iter().map(|certificate| certificate.len()).sum(),
        };
        if (1..=MAX_PROOF_BYTES).contains(&bytes) {
            return Ok(());
        }
        let message = format!("the proof is empty, or longer than {MAX_PROOF_BYTES} bytes");
        Err(Refusal::new(RefusalCause::Unauthenticated, message, "provide a token or a client certificate"))
    }

    pub(super) fn digest(&self) -> ProofDigest {
        let mut hash = Sha256::new();
        match self {
            Self::Password => {}
            Self::Token(token) => {
                hash.update("token ");
                hash.update(token.expose_secret());
            }
            Self::Certificate(chain) => {
                for certificate in chain {
                    hash.update(format!("certificate {} ", certificate.len()));
                    hash.update(certificate);
                }
            }
        }
        hash.finalize().into()
    }
}

fn leaked_token_refusal(label: &str) -> Refusal {
    let message = format!("{label} contains a token, which would be stored in logs and records");
    Refusal::new(RefusalCause::Malformed, message, "send the token only as the password or bearer token")
}

impl fmt::Debug for CallerProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Password => "a password",
            Self::Token(_) => "a token",
            Self::Certificate(_) => "a certificate",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_must_not_contain_a_token_or_the_callers_secret() {
        let secret = "q83vEjRWeJA_q83vEjRWeJA-q83vEjRWeJAq83vEjRW";
        let token = format!("rvlt_agent.{secret}");
        let (matching_proof, other_proof) =
            (CallerProof::Token(token.as_str().into()), CallerProof::Token("nightly".into()));
        for (proof, name) in [
            (&matching_proof, &*token),
            (&matching_proof, secret),
            (&other_proof, &token),
            (&CallerProof::Certificate(vec![]), &token),
        ] {
            let refusal = proof.check_name("the name", name).unwrap_err();
            assert!(!refusal.message_with_remedy().contains(secret), "{refusal}");
        }
        for proof in [matching_proof, other_proof] {
            proof.check_name("the name", "nightly").unwrap();
        }
    }
}
