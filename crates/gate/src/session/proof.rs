//! What a caller shows.

use std::fmt;

use rustls_pki_types::CertificateDer;
use secrecy::{ExposeSecret as _, SecretString};
use sha2::{Digest as _, Sha256};

use crate::{Cause, Refusal};

const PROOF_BYTES: usize = 32 << 10;

#[derive(Clone)]
pub enum Proof {
    /// The listener's fixed one, which the protocol has checked.
    Password,
    Token(SecretString),
    /// The leaf first; the handshake has proven its key.
    Certificate(Vec<CertificateDer<'static>>),
}

pub(super) type Digest = [u8; 32];

impl Proof {
    pub(super) fn check_size(&self) -> Result<(), Refusal> {
        let bytes = match self {
            Self::Password => return Ok(()),
            Self::Token(token) => token.expose_secret().len(),
            Self::Certificate(chain) => chain.iter().map(|certificate| certificate.len()).sum(),
        };
        if (1..=PROOF_BYTES).contains(&bytes) {
            return Ok(());
        }
        let message = format!("the proof is empty, or longer than {PROOF_BYTES} bytes");
        Err(Refusal::new(Cause::Unproven, message, "show a token or a client certificate"))
    }

    pub(super) fn digest(&self) -> Digest {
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

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Password => "a password",
            Self::Token(_) => "a token",
            Self::Certificate(_) => "a certificate",
        })
    }
}
