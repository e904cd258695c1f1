//! Reads the keys of a signing key or a trust bundle.

use crate::{
    Client, Error,
    proto::{GetSecretRequest, GetSecretResponse},
};

/// The keys that verifiers accept, and the one that signers use. Its `Debug` shows no secret.
#[derive(Clone, Debug)]
pub struct KeyRing(GetSecretResponse);

impl Client {
    /// Reads a key ring. Read it at startup, and again before acknowledging a snapshot or any event of the credential:
    /// the acknowledgement tells the cluster that the application uses the ring.
    ///
    /// # Errors
    /// As [`Client::get_secret`], and [`Error::Failed`] if the credential is not a key ring.
    pub async fn key_ring(&self, credential: &str) -> Result<KeyRing, Error> {
        let response = self.get_secret(GetSecretRequest { credential: credential.to_owned() }).await?;
        if !response.connection.contains_key("ring") {
            let message = format!("credential `{credential}` is not a key ring; read it with `get_secret`");
            return Err(Error::Failed { message });
        }
        Ok(KeyRing(response))
    }
}

impl KeyRing {
    /// Returns the version of the current key. There is none before the first rotation, or just after a revocation.
    #[must_use]
    pub fn version(&self) -> Option<u32> {
        Some(self.0.version).filter(|version| *version != 0)
    }

    /// Returns the shared secret or PKCS#8 PEM to sign with. It is `None` without a current key, and for a consumer that
    /// only verifies a key pair.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        self.field("key")
    }

    /// Returns the shared secrets to accept, with the current one first.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.field("keys").unwrap_or_default().split_terminator(',')
    }

    /// Returns a field such as `kid`, `alg`, `jwks`, `public_keys` or `ca_bundle`.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&str> {
        self.0.connection.get(name).or_else(|| self.0.secrets.get(name)).map(String::as_str)
    }
}
