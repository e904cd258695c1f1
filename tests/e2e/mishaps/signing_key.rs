//! A key pair with which two PyJWT services sign and verify. The places are their check URLs.

use std::net::TcpStream;

use harness::{
    Child, eventually, port,
    stage::{SingleNode, WITHIN},
    surroundings,
};

use super::site::{APPLICATIONS, Mishap, SecretKind, declare, set_delivery_failing};

const SERVICE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/mishaps/token_service.py");

pub struct SigningKey {
    ports: [u16; 2],
    services: [Option<Child>; 2],
}

impl SigningKey {
    async fn start_service(&mut self, node: &SingleNode, application: usize) {
        let (name, port) = (APPLICATIONS[application], self.ports[application]);
        let command = format!("{} -B {SERVICE} {port} {name}.value", surroundings::keys_python().display());
        self.services[application] = Some(node.spawn(name, &command));
        eventually("the service", WITHIN, async || TcpStream::connect(port::loopback(port)).is_ok()).await;
    }

    /// The first service signs with the key in `file`.
    fn sign_and_verify(&self, file: &str, verifier: usize) -> String {
        let [signer, verifier] = [0, verifier].map(|index| self.ports[index]);
        format!(
            r#"curl -fsS --oauth2-bearer "$(curl -fsS -d {file}.value 127.0.0.1:{signer})" 127.0.0.1:{verifier}"#
        )
    }
}

impl SecretKind for SigningKey {
    const HAS_KEY_RING: bool = true;
    const FILES: &[(&str, &str, Option<&str>)] = &[("shop", "value", None)];

    async fn start(node: &SingleNode) -> Self {
        declare(
            node,
            "shop",
            "provider: signing-key, params: {algorithm: ES256}",
            "keyRing: {tokenLifetime: 2s}",
        );
        Self { ports: [port::free(), port::free()], services: [None, None] }
    }

    async fn start_applications(&mut self, node: &SingleNode) {
        for application in 0..2 {
            self.start_service(node, application).await;
        }
    }

    fn consumer_fields(&self, application: usize) -> String {
        format!(
            "keys: [{{credential: shop, role: both, checkUrl: 'http://127.0.0.1:{}'}}]",
            self.ports[application]
        )
    }

    /// The first service exchanges tokens with the application.
    fn use_value(&self, application: &str) -> String {
        let index = APPLICATIONS.iter().position(|name| *name == application).unwrap();
        let verifier = if self.services[index].is_some() { index } else { 0 };
        format!("{}; {}", self.sign_and_verify(application, 0), self.sign_and_verify("web1", verifier))
    }

    fn use_copy(&self) -> String {
        format!("{} || {}", self.sign_and_verify("copy", 0), self.sign_and_verify("copy", 1))
    }

    async fn set_mishap(&mut self, node: &SingleNode, mishap: Mishap, is_on: bool) -> String {
        if mishap != Mishap::PlaceDown {
            return set_delivery_failing(node, is_on);
        }
        if is_on {
            self.services[1] = None;
        } else {
            self.start_service(node, 1).await;
        }
        "web2".to_owned()
    }
}
