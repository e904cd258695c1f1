//! Steady traffic from every signer to every verifier. Each application has the routes `/issue` and `/verify`.

use std::{
    cell::Cell,
    io,
    time::{Duration, Instant},
};

use harness::{eventually, port, stage::WITHIN};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::site::{Service, Site, TOKEN_LIFETIME};

const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// The proofs of one in this many rounds are presented again until they expire.
const KEEP_EVERY_ROUNDS: u32 = 10;

/// How long verifiers must accept a proof.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Validity {
    TokenLifetime,
    /// For the sessions of active users, and for stored data.
    Unlimited,
}

pub struct Traffic<'a> {
    site: &'a Site,
    validity: Validity,
    rounds: Cell<u32>,
}

/// The request headers that carry a token, a session cookie or a signature.
pub struct Proof {
    headers: String,
    signer: &'static str,
    requested_at: Instant,
}

impl<'a> Traffic<'a> {
    pub const fn new(site: &'a Site, validity: Validity) -> Self {
        Self { site, validity, rounds: Cell::new(0) }
    }

    /// Sends traffic before, during and after `scenario`. Panics at the first failed request.
    pub async fn run_during(&self, scenario: impl Future<Output = ()>) {
        let is_finished = Cell::new(false);
        let scenario = Box::pin(async {
            self.wait_for_rounds().await;
            scenario.await;
            self.wait_for_rounds().await;
            is_finished.set(true);
        });
        let traffic = async {
            let mut kept = Vec::new();
            while !is_finished.get() {
                self.send_round(&mut kept).await;
                tokio::time::sleep(ROUND_PAUSE).await;
            }
        };
        tokio::join!(scenario, traffic);
    }

    /// Waits for enough rounds that the proofs of one are kept.
    pub async fn wait_for_rounds(&self) {
        let goal = self.rounds.get() + KEEP_EVERY_ROUNDS;
        eventually("more traffic", WITHIN, async || self.rounds.get() > goal).await;
    }

    async fn send_round(&self, kept: &mut Vec<Proof>) {
        let round = self.rounds.get();
        let mut fresh = Proof::from_each_signer(self.site).await;
        for proof in fresh.iter_mut().chain(kept.iter_mut()) {
            for verifier in self.site.verifiers() {
                let status = proof.present_to(verifier).await;
                assert!(
                    status == 200 || status == 401 && self.is_expired(proof),
                    "{} responded with {status} to what {} signed {:?} ago; its ring is {}",
                    verifier.name,
                    proof.signer,
                    proof.requested_at.elapsed(),
                    verifier.ring()["ring"],
                );
            }
        }
        kept.retain(|proof| !self.is_expired(proof));
        if round == 0 || self.validity == Validity::TokenLifetime && round.is_multiple_of(KEEP_EVERY_ROUNDS) {
            kept.extend(fresh);
        }
        self.rounds.set(round + 1);
    }

    fn is_expired(&self, proof: &Proof) -> bool {
        self.validity == Validity::TokenLifetime && proof.requested_at.elapsed() >= TOKEN_LIFETIME
    }
}

impl Proof {
    pub async fn from_each_signer(site: &Site) -> Vec<Self> {
        let mut proofs = Vec::new();
        for signer in site.signers() {
            let requested_at = Instant::now();
            let (status, response) = post(signer, "/issue", "").await.unwrap();
            assert_eq!(status, 200, "{} failed to sign: {response}", signer.name);
            let body = response.split_once("\r\n\r\n").unwrap().1;
            let headers = cookie_header(&response).unwrap_or_else(|| body.to_owned());
            proofs.push(Self { headers, signer: signer.name, requested_at });
        }
        proofs
    }

    /// Returns the verifier's HTTP status. Like a browser, it keeps a renewed session cookie.
    pub async fn present_to(&mut self, verifier: &Service) -> u16 {
        let (status, response) = post(verifier, "/verify", &self.headers).await.unwrap();
        if status == 200
            && let Some(cookie) = cookie_header(&response)
        {
            self.headers = cookie;
        }
        status
    }
}

/// Returns the status and the whole response.
pub async fn post(service: &Service, path: &str, headers: &str) -> io::Result<(u16, String)> {
    let request =
        format!("POST {path} HTTP/1.0\r\nHost: localhost\r\nContent-Length: 2\r\n{headers}\r\n{{}}");
    let mut stream = TcpStream::connect(port::loopback(service.port)).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    tokio::time::timeout(WITHIN, stream.read_to_string(&mut response)).await??;
    let status = response.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok((status.ok_or_else(|| io::Error::other(format!("{} sent no status", service.name)))?, response))
}

fn cookie_header(response: &str) -> Option<String> {
    let (id, _) = response.split_once(" sessionid=")?.1.split_once(';')?;
    Some(format!("Cookie: sessionid={id}\r\n"))
}
