//! Webhook delivery per Standard Webhooks 1.0 (github.com/standard-webhooks/standard-webhooks). Each message is one
//! signed request, retried with the same id until the response is 2xx.

use std::time::Duration;

use aws_lc_rs::{digest, hmac, signature::Ed25519KeyPair};
use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use model::{
    feed::receipt::Receipt,
    resource::target::{Alphabet, SecretPolicy},
    time::Time,
};
use provider_sdk::{
    Material,
    http::{OutboundHttpClient, ParsedResponse},
    secret::PASSWORD,
};
use reqwest::{Method, StatusCode};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use zeroize::Zeroizing;

use super::sanitize_text;

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The delays after the first failures. The last one repeats.
const RETRY_DELAYS: [Duration; 5] = [
    Duration::from_millis(200),
    Duration::from_secs(1),
    Duration::from_secs(5),
    Duration::from_secs(15),
    Duration::from_secs(60),
];
/// In a long outage, each delay is this fraction of the outage so far.
const OUTAGE_FRACTION: f64 = 0.2;
const MAX_DELAY: Duration = Duration::from_secs(24 * 3_600);
/// The cap on a receiver's `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(600);
/// Lengthens a delay by up to this fraction, so that retries do not hit a recovering receiver together.
const JITTER: f64 = 0.25;
/// The optional prefix of a secret.
const PREFIX: &str = "whsec_";
const SECRET_BYTES: std::ops::RangeInclusive<usize> = 24..=64;
const GENERATED_BYTES: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookMessage {
    /// Stays the same across retries.
    pub id: String,
    /// JSON.
    pub body: String,
    /// The header `revolve-checkpoint`, freshly signed. It names the revision up to which the receiver has every event.
    pub checkpoint: Option<String>,
}

pub enum SigningKey {
    /// A secret that the receiver knows too.
    Hmac(Box<hmac::Key>),
    Ed25519(Box<Ed25519KeyPair>),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SigningKeyError {
    #[error(
        "it is not base64 text of 24 to 64 bytes, with or without `whsec_` before it; `openssl rand -base64 32` makes one"
    )]
    Text,
    #[error("it has {0} bytes, and a webhook is signed with 24 to 64; `openssl rand -base64 32` makes 32")]
    Length(usize),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveryError {
    /// A human-readable reason. It omits the address, and is the same for the same cause.
    pub reason: String,
    /// The receiver's `Retry-After`.
    pub retry_after: Option<Duration>,
    /// The receiver responded with 410 and wants no more messages.
    pub is_gone: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ResponseBody {
    stage: String,
    detail: Option<String>,
}

impl DeliveryError {
    #[must_use]
    pub const fn new(reason: String) -> Self {
        Self { reason, retry_after: None, is_gone: false }
    }

    /// Converts a response that is not 2xx.
    pub(super) fn from_reply(reply: &ParsedResponse) -> Self {
        let redirects = if reply.status.is_redirection() { ", and redirects are not followed" } else { "" };
        Self {
            reason: format!("HTTP {}{redirects}", reply.status.as_u16()),
            retry_after: reply.retry_after.map(Duration::from_secs),
            is_gone: reply.status == StatusCode::GONE,
        }
    }
}

impl SigningKey {
    /// Reads a secret as the libraries of Standard Webhooks do. Errors never quote the content.
    pub fn read(text: &str) -> Result<Self, SigningKeyError> {
        let text = text.trim();
        let bytes = BASE64.decode(text.strip_prefix(PREFIX).unwrap_or(text));
        let bytes = Zeroizing::new(bytes.map_err(|_| SigningKeyError::Text)?);
        if !SECRET_BYTES.contains(&bytes.len()) {
            return Err(SigningKeyError::Length(bytes.len()));
        }
        Ok(Self::Hmac(Box::new(hmac::Key::new(hmac::HMAC_SHA256, &bytes))))
    }

    /// Takes the secret from a credential version: its password, or else its first secret.
    pub fn from_material(material: &Material) -> Result<Self, SigningKeyError> {
        let first_secret = || material.iter().next().map_or("", |(_, secret)| secret.expose_secret());
        let password = material.get(PASSWORD);
        Self::read(if password.is_empty() { first_secret() } else { password })
    }

    /// Whether secrets generated with `policy` are valid signing keys.
    #[must_use]
    pub fn accepts_policy(policy: &SecretPolicy) -> bool {
        // The secret is decoded as base64, in which four characters are three bytes.
        let (length, rest) = (usize::from(policy.length) / 4 * 3, policy.length % 4);
        policy.alphabet == Alphabet::Alphanumeric && rest == 0 && SECRET_BYTES.contains(&length)
    }

    fn sign(&self, id: &str, seconds: u64, body: &str) -> String {
        let signed = format!("{id}.{seconds}.{body}");
        match self {
            Self::Hmac(key) => format!("v1,{}", BASE64.encode(hmac::sign(key, signed.as_bytes()))),
            Self::Ed25519(key) => format!("v1a,{}", BASE64.encode(key.sign(signed.as_bytes()))),
        }
    }
}

/// Appends a digest of `parts` to `name`, such as `event-7`, to distinguish messages with the same name.
#[must_use]
pub fn message_id(name: &str, parts: &[&[u8]]) -> String {
    let mut context = digest::Context::new(&digest::SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    let first = *context.finish().as_ref().first_chunk().expect("32 bytes begin with 16");
    format!("{name}_{:032x}", u128::from_be_bytes(first))
}

#[must_use]
pub fn generate_secret() -> SecretString {
    let mut bytes = Zeroizing::new([0; GENERATED_BYTES]);
    aws_lc_rs::rand::fill(&mut *bytes).expect("the system's random generator answers");
    format!("{PREFIX}{}", BASE64.encode(*bytes)).into()
}

/// Posts a message, signed with each of the keys, and reads the answer.
pub async fn post(
    http: &OutboundHttpClient,
    url: &str,
    message: &WebhookMessage,
    keys: &[SigningKey],
    now: Time,
) -> Result<Receipt, DeliveryError> {
    if keys.is_empty() {
        return Err(DeliveryError::new("there is no secret to sign with".to_owned()));
    }
    let seconds = now.0 / 1_000;
    let signatures: Vec<String> =
        keys.iter().map(|key| key.sign(&message.id, seconds, &message.body)).collect();
    let mut request = http
        .request(Method::POST, url)
        .header("content-type", "application/json")
        .header("webhook-id", &message.id)
        .header("webhook-timestamp", seconds)
        .header("webhook-signature", signatures.join(" "))
        .body(message.body.clone());
    if let Some(checkpoint) = &message.checkpoint {
        request = request.header("revolve-checkpoint", checkpoint);
    }
    let reply =
        http.send(request).await.map_err(|fault| DeliveryError::new(sanitize_text(&fault.message)))?;
    if reply.status.is_success() {
        Ok(parse_receipt(&reply.body))
    } else {
        let mut error = DeliveryError::from_reply(&reply);
        if let Receipt::Failed { detail } = parse_receipt(&reply.body) {
            error.reason = sanitize_text(&format!("{}: {detail}", error.reason));
        }
        Err(error)
    }
}

/// Returns the retry delay for a failure that follows `count` earlier ones. `random` is between 0 and 1.
#[must_use]
pub fn delay(count: usize, retry_after: Option<Duration>, random: f64) -> Duration {
    let planned = RETRY_DELAYS[count.min(RETRY_DELAYS.len() - 1)];
    let retry_after = retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
    planned.max(retry_after).mul_f64(1.0 + JITTER * random.clamp(0.0, 1.0))
}

/// Returns the minimum delay during an outage. It depends on how long the outage has lasted, because a new leader does
/// not know the failure count.
#[must_use]
pub fn delay_in_outage(outage: Duration, random: f64) -> Duration {
    outage.mul_f64(OUTAGE_FRACTION * (1.0 + JITTER * random.clamp(0.0, 1.0))).min(MAX_DELAY)
}

/// Anything but a known stage counts as delivered.
fn parse_receipt(body: &[u8]) -> Receipt {
    let response: ResponseBody = serde_json::from_slice(body).unwrap_or_default();
    let detail = response.detail.unwrap_or_default();
    match response.stage.as_str() {
        "enforced" => Receipt::Enforced,
        "failed" if detail.trim().is_empty() => Receipt::Failed { detail: "it does not say why".into() },
        "failed" => Receipt::Failed { detail: sanitize_text(&detail) },
        _ => Receipt::Received,
    }
}

#[cfg(test)]
mod tests {
    use model::caps;
    use provider_sdk::http::guard::AddressGuard;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// From the tests of the libraries of Standard Webhooks.
    const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    fn message() -> WebhookMessage {
        let (id, body) = ("msg_p5jXN8AQM9LWM0D4loKWxJek", r#"{"test": 2432232314}"#);
        WebhookMessage { id: id.into(), body: body.into(), checkpoint: None }
    }

    #[test]
    fn the_signature_matches_the_specification() {
        let WebhookMessage { id, body, .. } = message();
        for secret in [SECRET, SECRET.strip_prefix(PREFIX).unwrap()] {
            let signature = SigningKey::read(secret).unwrap().sign(&id, 1_614_265_330, &body);
            assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
        }
    }

    #[test]
    fn a_signing_key_must_be_base64_of_24_to_64_bytes() {
        let read = |text: &str| SigningKey::read(text).map(drop);
        assert_eq!(read(&"a1B2".repeat(10)), Ok(()), "as it is generated for a credential");
        assert_eq!(read(generate_secret().expose_secret()), Ok(()));
        assert_eq!(read(&BASE64.encode([7; 64])), Ok(()));
        assert_eq!(read(&BASE64.encode([7; 65])), Err(SigningKeyError::Length(65)));
        assert_eq!(read("whsec_c2hvcnQ="), Err(SigningKeyError::Length(5)));
        for wrong in ["correct horse battery staple 1234", &"a1B2-".repeat(8), &"a".repeat(41)] {
            assert_eq!(read(wrong), Err(SigningKeyError::Text), "{wrong}");
        }
        let is_accepted =
            |length, alphabet| SigningKey::accepts_policy(&SecretPolicy { length, alphabet, findable: None });
        assert!(SigningKey::accepts_policy(&SecretPolicy::default()) && !is_accepted(40, Alphabet::UrlSafe));
        assert_eq!(
            [28, 32, 42, 84, 88].map(|length| is_accepted(length, Alphabet::Alphanumeric)),
            [false, true, false, true, false]
        );
        let named = Material::new([("secret".to_owned(), SecretString::from(SECRET))]);
        assert!(
            SigningKey::from_material(&named).is_ok()
                && SigningKey::from_material(&Material::default()).is_err()
        );
    }

    #[test]
    fn delays_follow_the_schedule_and_respect_retry_after() {
        let delays =
            |random| [0, 1, 2, 3, 4, 5, usize::MAX].map(|count| delay(count, None, random).as_millis());
        assert_eq!(delays(0.0), [200, 1_000, 5_000, 15_000, 60_000, 60_000, 60_000]);
        assert_eq!(delays(1.0), [250, 1_250, 6_250, 18_750, 75_000, 75_000, 75_000]);
        let with_retry_after = |seconds| delay(1, Some(Duration::from_secs(seconds)), 0.0).as_secs();
        assert_eq!([with_retry_after(0), with_retry_after(30), with_retry_after(1_000_000)], [1, 30, 600]);
    }

    #[test]
    fn delays_grow_with_the_outage_up_to_a_day() {
        let minutes = |hours: u64, random| {
            delay_in_outage(Duration::from_secs(hours * 3_600), random).as_secs_f64() / 60.0
        };
        assert_eq!(
            [0, 1, 24, 120, 1_000].map(|hours| minutes(hours, 0.0).round()),
            [0.0, 12.0, 288.0, 1_440.0, 1_440.0]
        );
        assert_eq!([1, 120].map(|hours| minutes(hours, 1.0).round()), [15.0, 1_440.0]);
    }

    #[test]
    fn the_response_body_determines_the_receipt() {
        let failed = |detail: &str| Receipt::Failed { detail: detail.into() };
        for (body, expected) in [
            ("", Receipt::Received),
            ("thank you", Receipt::Received),
            (r#"{"stage": "received"}"#, Receipt::Received),
            (r#"{"stage": 7}"#, Receipt::Received),
            (r#"{"stage": "enforced", "node": 3}"#, Receipt::Enforced),
            (r#"{"stage": "enforced", "detail": null}"#, Receipt::Enforced),
            (r#"{"stage": "failed", "detail": "cache\u0000 is\nread-only"}"#, failed("cache is read-only")),
            (r#"{"stage": "failed"}"#, failed("it does not say why")),
        ] {
            assert_eq!(parse_receipt(body.as_bytes()), expected, "{body}");
        }
        assert_eq!(sanitize_text(&"ü".repeat(2_000)).len(), caps::TEXT_BYTES);
    }

    /// Posts to a receiver that sends this response once. Also returns the request that it received.
    async fn post_to_mock(response: String) -> (String, Result<Receipt, DeliveryError>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/hook", listener.local_addr().unwrap());
        let http = OutboundHttpClient::guarded(AddressGuard::allow_all(), REQUEST_TIMEOUT).unwrap();
        let keys = [SigningKey::read(SECRET).unwrap(), SigningKey::read(&"a1B2".repeat(10)).unwrap()];
        let receiver = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(message().body.as_bytes()) {
                assert!(stream.read_buf(&mut request).await.unwrap() > 0);
            }
            // A client that has read enough hangs up.
            let _ = stream.write_all(response.as_bytes()).await;
            String::from_utf8(request).unwrap().to_lowercase()
        };
        let message = message();
        tokio::join!(receiver, post(&http, &url, &message, &keys, Time(1_614_265_330_999)))
    }

    #[tokio::test]
    async fn a_request_has_both_signatures_and_any_2xx_counts_as_delivered() {
        let (request, receipt) = post_to_mock("HTTP/1.1 204 No Content\r\n\r\n".into()).await;
        assert_eq!(receipt, Ok(Receipt::Received));
        assert!(request.starts_with("post /hook http/1.1\r\n"), "{request}");
        for header in ["webhook-id: msg_p5jxn8aqm9lwm0d4lokwxjek", "webhook-timestamp: 1614265330"] {
            assert!(request.contains(&format!("\r\n{header}\r\n")), "{request}");
        }
        let signatures = request.split("webhook-signature: ").nth(1).unwrap().lines().next().unwrap();
        assert!(signatures.starts_with("v1,g0hm9sse") && signatures.contains(" v1,"), "{signatures}");

        let long = format!("HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n{}", "x".repeat(1_000_000));
        assert_eq!(post_to_mock(long).await.1, Ok(Receipt::Received), "a long body is not read in full");
    }

    #[tokio::test]
    async fn a_failed_delivery_has_a_reason_and_retry_after() {
        let busy = "HTTP/1.1 503 Busy\r\nRetry-After: 7\r\nContent-Length: 0\r\n\r\n";
        let expected = DeliveryError {
            retry_after: Some(Duration::from_secs(7)),
            ..DeliveryError::new("HTTP 503".into())
        };
        assert_eq!(post_to_mock(busy.into()).await.1, Err(expected));
        let body = r#"{"stage":"failed","detail":"store down"}"#;
        let failed = format!("HTTP/1.1 500 Error\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        assert_eq!(post_to_mock(failed).await.1.unwrap_err().reason, "HTTP 500: store down");
        let moved = "HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n";
        let error = post_to_mock(moved.into()).await.1.unwrap_err();
        assert!(error.reason.contains("redirects are not followed"), "{error:?}");
    }
}
