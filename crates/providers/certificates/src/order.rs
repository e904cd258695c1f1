//! The state that all attempts to get one certificate share, so that a retry resumes the order and respects the issuer's
//! `Retry-After`. It contains a private key, so it is kept only in memory, and another node starts a new order.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use provider_sdk::Fault;
use rcgen::{CertificateSigningRequest, KeyPair};
use tokio::task::spawn_blocking;

use crate::settings::CertificateSettings;

/// How long an order is remembered, and the longest pause that an issuer can ask for.
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);
/// The longest pause that an attempt waits out. A longer one fails the attempt.
const MAX_SLEEP: Duration = Duration::from_secs(5);
/// How long retries judge a certificate that is held back, before they ask the issuer for another one.
const MAX_HELD_AGE: Duration = Duration::from_secs(15 * 60);

static ORDERS: Mutex<BTreeMap<String, Arc<CertificateOrder>>> = Mutex::new(BTreeMap::new());

/// The issuer's response to an order.
#[derive(Clone)]
pub struct SignedChain {
    /// The certificate and its chain.
    pub pem: String,
    /// The key ids of the roots to which the chain leads. Empty if the issuer does not name them.
    pub root_ids: Vec<String>,
}

pub struct CertificateOrder {
    name: String,
    created: Instant,
    pub key: KeyPair,
    pub request: CertificateSigningRequest,
    /// The order's URL at the ACME server, once it has been created there.
    pub url: OnceLock<String>,
    /// The end of the pause that the issuer has asked for, and its reason.
    pause: Mutex<Option<(Instant, String)>>,
    /// When a certificate was last held back, and its chain.
    held: Mutex<Option<(Instant, SignedChain)>>,
}

impl CertificateOrder {
    /// Returns the order of an earlier attempt with this idempotency key, or a new one.
    pub async fn resume_or_create(
        idempotency_key: &str,
        settings: &CertificateSettings,
    ) -> Result<Arc<Self>, Fault> {
        let name = format!("{idempotency_key} {} {}", settings.key_type, settings.domains.join(" "));
        lock(&ORDERS).retain(|_, order| order.created.elapsed() < MAX_AGE);
        if let Some(order) = lock(&ORDERS).get(&name) {
            return Ok(Arc::clone(order));
        }
        let settings = settings.clone();
        let generated =
            spawn_blocking(move || settings.generate_request()).await.map_err(Fault::retryable)?;
        let (key, request) =
            generated.map_err(|error| Fault::permanent(format!("failed to generate a key: {error}")))?;
        let (url, pause, held) = Default::default();
        let order =
            Arc::new(Self { name: name.clone(), created: Instant::now(), key, request, url, pause, held });
        lock(&ORDERS).insert(name, Arc::clone(&order));
        Ok(order)
    }

    pub fn forget(&self) {
        lock(&ORDERS).remove(&self.name);
    }

    pub fn hold(&self, signed: &SignedChain) {
        *lock(&self.held) = Some((Instant::now(), signed.clone()));
    }

    pub fn recently_held(&self) -> Option<SignedChain> {
        lock(&self.held).clone().filter(|(since, _)| since.elapsed() < MAX_HELD_AGE).map(|(_, held)| held)
    }

    pub fn pause_for(&self, seconds: u64, reason: String) {
        *lock(&self.pause) = Some((Instant::now() + Duration::from_secs(seconds).min(MAX_AGE), reason));
    }

    /// Sleeps until a short pause ends. A longer one fails as `Unreachable`, which a rotation retries without a limit.
    pub async fn wait_out_pause(&self) -> Result<(), Fault> {
        let Some((end, reason)) = lock(&self.pause).clone() else { return Ok(()) };
        let remaining = end.saturating_duration_since(Instant::now());
        if remaining > MAX_SLEEP {
            let remaining = humantime::format_duration(Duration::from_secs(remaining.as_secs()));
            return Err(Fault::unreachable(format!(
                "the issuer has asked to wait for another {remaining}: {reason}"
            )));
        }
        tokio::time::sleep(remaining).await;
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
