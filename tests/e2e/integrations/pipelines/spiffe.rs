//! SVIDs are verified against the bundle that their trust domain currently publishes.

use std::fs;

use harness::{Cluster, eventually};
use provider_sdk::http::OutboundHttpClient;
use serde_json::{Value, json};

use super::{
    TrustedServer, WITHIN, assert_response, declare_identity, exchange, explain, http_client, path_str,
    post_token_request,
    publisher::{Authority, Publisher, Signer},
    yaml_from_guide,
};

const ENDPOINT: &str = "https://spire.corp.example:8443";
const SERVER: &str = "spiffe://corp/spire/server";
const WORKLOAD: &str = "spiffe://corp/reports";
const CREDENTIALS: &str = "grant_type=client_credentials";

#[tokio::test]
async fn a_jwt_svid_needs_no_issuer_and_fails_once_its_key_is_withdrawn() {
    let (web, signer) = (TrustedServer::start().await, Signer::ec("one"));
    let cluster = Cluster::start_with(web.setup()).await;
    web.site.publish("/", bundle(&[Authority::new("corp").jwk(), signer.jwk("jwt-svid")]));
    declare_identity(&cluster, "reports", &yaml_from_guide("SPIFFE", 0, &[(ENDPOINT, &web.site.url)])).await;
    let svid =
        |signer: &Signer, id: &str, audience: &str| signer.sign(&json!({ "sub": id, "aud": [audience] }));
    let valid_svid = svid(&signer, WORKLOAD, "revolve");
    assert_response(&exchange(&cluster, &valid_svid).await, 200, "access_token");
    assert_eq!(explain(&cluster, &valid_svid).0, 0);
    let with_issuer =
        signer.sign(&json!({ "sub": WORKLOAD, "aud": "revolve", "iss": "https://oidc.corp.example" }));
    assert_response(&exchange(&cluster, &with_issuer).await, 200, "access_token");
    for (proof, expected_text) in [
        (svid(&signer, "spiffe://corp/billing", "revolve"), "spiffe://corp/billing"),
        (svid(&signer, "spiffe://other/reports", "revolve"), "spiffe://other/reports"),
        (svid(&signer, WORKLOAD, "database"), "its audience must be `revolve`"),
        (svid(&Signer::ec("one"), WORKLOAD, "revolve"), "its signature"),
    ] {
        assert_response(&exchange(&cluster, &proof).await, 400, expected_text);
    }

    web.site.publish("/", bundle(&[]));
    eventually("the withdrawn key to be rejected", WITHIN, async || {
        exchange(&cluster, &valid_svid).await.status == 400
    })
    .await;
    assert!(!offers_certificates(&http_client(), "http", &cluster).await);
}

#[tokio::test]
async fn x509_svids_follow_ca_rotation_without_redeclaring_even_after_restart() {
    let web = TrustedServer::start().await;
    let mut cluster = Cluster::start_with(harness::Setup { mutual_tls: true, ..web.setup() }).await;
    let (first, next, foreign) = (Authority::new("corp"), Authority::new("corp"), Authority::new("other"));
    let spire = Publisher::start(first.issue(SERVER)).await;
    spire.publish("/", bundle(&[first.jwk()]));
    let file = web.folder.path().join("corp.pem");
    fs::write(&file, first.root.pem()).unwrap();
    let declaration =
        yaml_from_guide("SPIFFE", 1, &[(ENDPOINT, &spire.url), ("/etc/revolve/corp.pem", path_str(&file))]);
    declare_identity(&cluster, "reports", &declaration).await;
    let fixed = json!({ "certificate": "spiffe://other/app", "authorities": foreign.root.pem() });
    declare_identity(&cluster, "other", &format!("authentication: {fixed}")).await;

    let old = svid_client(&cluster, &first, WORKLOAD);
    wait_until_authenticated(&cluster, &old).await;
    wait_until_authenticated(&cluster, &svid_client(&cluster, &foreign, "spiffe://other/app")).await;
    for (authority, id) in [(&first, "spiffe://corp/billing"), (&foreign, WORKLOAD)] {
        let reply = post_token_request(&svid_client(&cluster, authority, id), "https", &cluster, CREDENTIALS)
            .await
            .unwrap();
        assert_response(&reply, 400, id);
    }
    assert!(offers_certificates(&old, "https", &cluster).await);

    spire.publish("/", bundle(&[first.jwk(), next.jwk()]));
    wait_until_authenticated(&cluster, &svid_client(&cluster, &next, WORKLOAD)).await;
    spire.set_certificate(next.issue(SERVER));
    spire.publish("/", bundle(&[next.jwk()]));
    eventually("the old CA to be rejected", WITHIN, async || !can_authenticate(&cluster, &old).await).await;

    cluster.kill_node(1);
    cluster.start_node(1);
    wait_until_authenticated(&cluster, &svid_client(&cluster, &next, WORKLOAD)).await;
    assert!(!can_authenticate(&cluster, &old).await, "the CA in `caFile` is trusted again");
}

#[tokio::test]
async fn a_bundle_endpoint_with_the_wrong_id_or_ca_is_rejected() {
    let (web, signer, authority) = (TrustedServer::start().await, Signer::ec("one"), Authority::new("corp"));
    let cluster = Cluster::start_with(web.setup()).await;
    let file = web.folder.path().join("corp.pem");
    fs::write(&file, authority.root.pem()).unwrap();
    let proof = signer.sign(&json!({ "sub": WORKLOAD, "aud": "revolve" }));
    for (certified_key, status, expected_text) in [
        (authority.issue(WORKLOAD), 503, "SPIFFE ID is not"),
        (Authority::new("other").issue(SERVER), 503, "certificate"),
        (authority.issue(SERVER), 200, "access_token"),
    ] {
        let spire = Publisher::start(certified_key).await;
        spire.publish("/", bundle(&[authority.jwk(), signer.jwk("jwt-svid")]));
        let keys_from = json!({ "url": spire.url, "spiffeId": SERVER, "caFile": file });
        let authentication = json!({
            "issuer": "spiffe://corp", "audience": "revolve", "claims": { "sub": WORKLOAD }, "keysFrom": keys_from,
        });
        declare_identity(&cluster, "reports", &format!("authentication: {authentication}")).await;
        assert_response(&exchange(&cluster, &proof).await, status, expected_text);
    }
}

#[tokio::test]
async fn bundle_redirects_are_followed_and_outdated_bundles_are_rejected() {
    let (web, old, new) = (TrustedServer::start().await, Signer::ec("old"), Signer::ec("new"));
    let cluster = Cluster::start_with(web.setup()).await;
    let publish = |signer: &Signer, sequence: u64| {
        web.site.publish("/cdn", json!({ "keys": [signer.jwk("jwt-svid")], "spiffe_sequence": sequence }));
    };
    let present = async |signer: &Signer| {
        exchange(&cluster, &signer.sign(&json!({ "sub": WORKLOAD, "aud": "revolve" }))).await
    };
    publish(&new, 2);
    web.site.site().redirects.insert("/", "/cdn".to_owned());
    declare_identity(&cluster, "reports", &yaml_from_guide("SPIFFE", 0, &[(ENDPOINT, &web.site.url)])).await;
    assert_response(&present(&new).await, 200, "access_token");

    // A token with an unknown key makes the node read the bundle again.
    publish(&old, 1);
    assert_response(&present(&old).await, 503, "outdated bundle");
    assert_response(&present(&new).await, 200, "access_token");

    web.site.site().redirects.insert("/", web.site.url.replace("https", "http"));
    assert_response(&present(&old).await, 400, "not `https`");
    web.site.site().redirects.insert("/", "/".to_owned());
    assert_response(&present(&old).await, 400, "status 307");
}

fn bundle(keys: &[Value]) -> Value {
    json!({ "keys": keys, "spiffe_refresh_hint": 1 })
}

/// Returns a client that presents an X.509-SVID.
fn svid_client(cluster: &Cluster, authority: &Authority, id: &str) -> OutboundHttpClient {
    let (certificate, key) = authority.issue(id);
    let certified_key = (certificate.pem(), key.serialize_pem());
    OutboundHttpClient::with_certificate(
        Some(&cluster.folder().join("ca.pem")),
        Some((&certified_key.0, &certified_key.1)),
        WITHIN,
    )
    .unwrap()
}

async fn can_authenticate(cluster: &Cluster, workload: &OutboundHttpClient) -> bool {
    post_token_request(workload, "https", cluster, CREDENTIALS).await.is_ok_and(|reply| reply.status == 200)
}

async fn wait_until_authenticated(cluster: &Cluster, workload: &OutboundHttpClient) {
    eventually("an SVID to get a token", WITHIN, async || can_authenticate(cluster, workload).await).await;
}

/// Returns whether the RFC 8414 metadata advertises authentication by client certificate.
async fn offers_certificates(http: &OutboundHttpClient, scheme: &str, cluster: &Cluster) -> bool {
    let url = format!("{scheme}://{}/.well-known/oauth-authorization-server", cluster.client_address(1));
    let metadata: Value =
        http.send(http.request("GET".parse().unwrap(), &url)).await.unwrap().json().unwrap();
    metadata["token_endpoint_auth_methods_supported"].as_array().unwrap().contains(&"tls_client_auth".into())
}
