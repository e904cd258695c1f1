//! The client's side of a SCRAM login.

use std::{fmt::Display, num::NonZeroU32};

use aws_lc_rs::{digest, pbkdf2};
use provider_sdk::Fault;
use rsasl::{
    callback::{Context, Request, SessionCallback, SessionData},
    mechanisms::scram::properties::{Iterations, Salt, SaltedPassword},
    prelude::{Mechname, SASLClient, SASLConfig, Session, SessionError},
    property::AuthId,
};
use zeroize::Zeroizing;

/// The server chooses the iteration count, and hashing cannot be interrupted by a deadline.
const MAX_ITERATIONS: u32 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScramMechanism {
    Sha1,
    Sha256,
    Sha512,
}

impl ScramMechanism {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha1 => "SCRAM-SHA-1",
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    pub fn salt_password(
        self,
        password: &str,
        salt: &[u8],
        iterations: u32,
    ) -> Result<Zeroizing<Vec<u8>>, Fault> {
        let count =
            NonZeroU32::new(iterations).filter(|count| count.get() <= MAX_ITERATIONS).ok_or_else(|| {
                Fault::permanent(format!(
                    "the server requests {iterations} iterations: use 1 to {MAX_ITERATIONS}"
                ))
            })?;
        let (algorithm, length) = match self {
            Self::Sha1 => (pbkdf2::PBKDF2_HMAC_SHA1, digest::SHA1_OUTPUT_LEN),
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, digest::SHA256_OUTPUT_LEN),
            Self::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, digest::SHA512_OUTPUT_LEN),
        };
        let mut salted = Zeroizing::new(vec![0; length]);
        pbkdf2::derive(algorithm, count, salt, password.as_bytes(), &mut salted);
        Ok(salted)
    }
}

pub struct ScramExchange(Session);

impl ScramExchange {
    pub fn new(mechanism: ScramMechanism, user: &str, password: &str) -> Result<Self, Fault> {
        let login = ScramLogin { mechanism, user: user.to_owned(), password: password.to_owned().into() };
        let config = SASLConfig::builder().with_defaults().with_callback(login).map_err(exchange_fault)?;
        let name = Mechname::parse(mechanism.name().as_bytes()).map_err(exchange_fault)?;
        SASLClient::new(config).start_suggested(&[name]).map(Self).map_err(exchange_fault)
    }

    /// Takes the server's last message, if any, and returns the next one to send. Returns `None` once the server has
    /// proven that it knows the password too.
    pub fn next_message(&mut self, challenge: Option<&[u8]>) -> Result<Option<Vec<u8>>, Fault> {
        let mut message = Vec::new();
        let state = self.0.step(challenge, &mut message).map_err(exchange_fault)?;
        Ok(state.is_running().then_some(message))
    }
}

struct ScramLogin {
    mechanism: ScramMechanism,
    user: String,
    password: Zeroizing<String>,
}

impl SessionCallback for ScramLogin {
    fn callback(
        &self,
        _: &SessionData,
        context: &Context,
        request: &mut Request,
    ) -> Result<(), SessionError> {
        request.satisfy::<AuthId>(&self.user)?;
        if request.is::<SaltedPassword>()
            && let (Some(salt), Some(iterations)) =
                (context.get_ref::<Salt>(), context.get_ref::<Iterations>())
        {
            let salted = self.mechanism.salt_password(&self.password, salt, *iterations);
            request.satisfy::<SaltedPassword>(&salted.map_err(|fault| SessionError::Boxed(fault.into()))?)?;
        }
        Ok(())
    }
}

fn exchange_fault(error: impl Display) -> Fault {
    Fault::rejected(format!("the SCRAM exchange failed: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn respond_to_challenge(iterations: u32) -> Result<ScramExchange, Fault> {
        let mut exchange = ScramExchange::new(ScramMechanism::Sha256, "orders", "password")?;
        let first = String::from_utf8(exchange.next_message(None)?.unwrap()).unwrap();
        let nonce = first.strip_prefix("n,,n=orders,").unwrap();
        exchange.next_message(Some(format!("{nonce}server,s=c2FsdA==,i={iterations}").as_bytes()))?;
        Ok(exchange)
    }

    #[test]
    fn a_server_that_does_not_know_the_password_is_rejected() {
        let signature = format!("v={}=", "A".repeat(43));
        respond_to_challenge(4096).unwrap().next_message(Some(signature.as_bytes())).unwrap_err();
    }

    #[test]
    fn an_excessive_iteration_count_is_rejected() {
        let fault = respond_to_challenge(u32::MAX).err().unwrap();
        assert!(fault.message.contains("iterations"), "{fault}");
    }
}
