//! Certificates and their CA at OpenBao. The places are two nginx servers, and curl is the client.

use std::fs;

use harness::{Openbao, Proxy, port, stage::SingleNode};

use super::{
    api_key::proxy_for,
    site::{APPLICATIONS, Mishap, SecretKind, declare, set_delivery_failing, set_unreachable},
};
use crate::certificates::servers::Nginx;

const POLICY: &str = r#"path "pki/*" { capabilities = ["read", "update"] }"#;
const CERTIFICATE: Option<&str> = Some("{{certificate}}{{private_key}}");

pub type Certificate = PkiSite<false>;
pub type TrustBundle = PkiSite<true>;

/// `shop` is the certificate of the servers, or else the bundle with its CA.
pub struct PkiSite<const IS_BUNDLE: bool> {
    ports: [u16; 2],
    servers: [Option<Nginx>; 2],
    bao: Openbao,
    proxy: Proxy,
}

impl<const IS_BUNDLE: bool> PkiSite<IS_BUNDLE> {
    async fn start_server(&mut self, node: &SingleNode, application: usize) {
        let (name, port) = (APPLICATIONS[application], self.ports[application]);
        let file = format!("{name}.{}", if IS_BUNDLE { "leaf" } else { "value" });
        let server = format!(
            "listen 127.0.0.1:{port} ssl; ssl_certificate {file}; ssl_certificate_key {file}; return 200;"
        );
        self.servers[application] = Some(Nginx::start(node, name, port, &server).await);
    }

    /// A request to the server of an application, if that is running.
    fn request(&self, application: usize, options: &str) -> String {
        let port = self.ports[if self.servers[application].is_some() { application } else { 0 }];
        format!("curl -fsS {options} --resolve shop.test:{port}:127.0.0.1 https://shop.test:{port}")
    }

    fn fetch_revocation_list(&self) -> String {
        format!("curl -fsS -o crl.pem {}/v1/pki/crl/pem", self.bao.url())
    }
}

impl<const IS_BUNDLE: bool> SecretKind for PkiSite<IS_BUNDLE> {
    const HAS_KEY_RING: bool = IS_BUNDLE;
    const FILES: &[(&str, &str, Option<&str>)] = if IS_BUNDLE {
        &[("shop", "value", Some("{{ca_bundle}}")), ("leaf", "leaf", CERTIFICATE)]
    } else {
        &[("shop", "value", CERTIFICATE)]
    };

    async fn start(node: &SingleNode) -> Self {
        let (bao, ports) = (Openbao::start().await, [port::free(), port::free()]);
        for command in [
            "secrets enable -max-lease-ttl=87600h pki",
            "write pki/root/generate/internal common_name=root key_type=ec ttl=365d",
            "write pki/roles/web allowed_domains=shop.test allow_bare_domains=true key_type=ec",
        ] {
            bao.run(&Vec::from_iter(command.split(' ')), "").await.unwrap();
        }
        fs::write(node.path("bao.token"), bao.token("revolve", POLICY).await).unwrap();
        node.run(&format!("chmod 600 bao.token; curl -fsS -o root.pem {}/v1/pki/ca/pem", bao.url()));
        let proxy = proxy_for(&bao.url()).await;
        let target = |kind: &str, params: &str| {
            let url = format!("http://{}", proxy.address());
            format!(
                "provider: {kind}, access: {{token: {{file: bao.token}}}}, params: {{url: '{url}', {params}}}"
            )
        };
        let [first, second] = ports.map(port::loopback);
        let params = format!("pki_role: web, domains: shop.test, ttl: 1d, addresses: '{first}, {second}'");
        if IS_BUNDLE {
            declare(node, "shop", &target("trust-bundle", "permitted_domains: shop.test"), "");
            declare(node, "leaf", &target("vault-pki", &params), "issuedBy: shop");
        } else {
            declare(node, "shop", &target("vault-pki", &params), "");
        }
        Self { ports, servers: [None, None], bao, proxy }
    }

    async fn start_applications(&mut self, node: &SingleNode) {
        for application in 0..2 {
            self.start_server(node, application).await;
        }
    }

    /// With a bundle, the application and the first one call each other.
    fn use_value(&self, application: &str) -> String {
        let index = APPLICATIONS.iter().position(|name| *name == application).unwrap();
        if IS_BUNDLE {
            let trusting = |name: &str| format!("--cacert {name}.value");
            format!("{}; {}", self.request(index, &trusting("web1")), self.request(0, &trusting(application)))
        } else {
            format!(
                "{}; {}",
                self.fetch_revocation_list(),
                self.request(index, "--cacert root.pem --crlfile crl.pem")
            )
        }
    }

    fn use_copy(&self) -> String {
        if IS_BUNDLE {
            "openssl verify -CAfile web1.value copy.leaf || openssl verify -CAfile web2.value copy.leaf"
                .to_owned()
        } else {
            format!(
                "{}; openssl verify -CAfile root.pem -crl_check -CRLfile crl.pem copy.value",
                self.fetch_revocation_list()
            )
        }
    }

    async fn set_mishap(&mut self, node: &SingleNode, mishap: Mishap, is_on: bool) -> String {
        match mishap {
            Mishap::PlaceDown if is_on => self.servers[1] = None,
            Mishap::PlaceDown => self.start_server(node, 1).await,
            Mishap::PlaceRejects => return set_delivery_failing(node, is_on),
            Mishap::IssuerFails | Mishap::ConsumerDead => {
                set_unreachable(&self.proxy, is_on);
                return "the connection was lost".to_owned();
            }
        }
        port::loopback(self.ports[1]).to_string()
    }
}
