//! SVIDs go by the bundle that their trust domain publishes now.

use std::fs;

use harness::{Cluster, eventually};
use provider_sdk::http::OutboundHttpClient;
use serde_json::{Value, json};

use super::{
    WITHIN, Web, assert_says, declare, exchange, explain, from_guide, http, post,
    publisher::{Authority, Publisher, Signer},
    text,
};

const ENDPOINT: &str = "https://spire.corp.example:8443";
const SERVER: &str = "spiffe://corp/spire/server";
const WORKLOAD: &str = "spiffe://corp/reports";
const CREDENTIALS: &str = "grant_type=client_credentials";

#[tokio::test]
async fn a_jwt_svid_needs_no_issuer_and_ends_with_its_key() {
    let (web, signer) = (Web::start().await, Signer::ec("one"));
    let cluster = Cluster::start_with(web.setup()).await;
    web.site.publish("/", bundle(&[Authority::new("corp").jwk(), signer.jwk("jwt-svid")]));
    declare(&cluster, "reports", &from_guide("SPIFFE", 0, &[(ENDPOINT, &web.site.url)])).await;
    let svid =
        |signer: &Signer, id: &str, audience: &str| signer.sign(&json!({ "sub": id, "aud": [audience] }));
    let own = svid(&signer, WORKLOAD, "revolve");
    assert_says(&exchange(&cluster, &own).await, 200, "access_token");
    assert_eq!(explain(&cluster, &own).0, 0);
    let with_issuer =
        signer.sign(&json!({ "sub": WORKLOAD, "aud": "revolve", "iss": "https://oidc.corp.example" }));
    assert_says(&exchange(&cluster, &with_issuer).await, 200, "access_token");
    for (proof, said) in [
        (svid(&signer, "spiffe://corp/billing", "revolve"), "spiffe://corp/billing"),
        (svid(&signer, "spiffe://other/reports", "revolve"), "spiffe://other/reports"),
        (svid(&signer, WORKLOAD, "database"), "its audience must be `revolve`"),
        (svid(&Signer::ec("one"), WORKLOAD, "revolve"), "its signature"),
    ] {
        assert_says(&exchange(&cluster, &proof).await, 400, said);
    }

    web.site.publish("/", bundle(&[]));
    eventually("the withdrawn key to end", WITHIN, async || exchange(&cluster, &own).await.status == 400)
        .await;
    assert!(!offers_certificates(&http(), "http", &cluster).await);
}

#[tokio::test]
async fn x509_svids_of_the_next_authority_need_no_new_declaration_even_after_a_restart() {
    let web = Web::start().await;
    let mut cluster = Cluster::start_with(harness::Setup { mutual_tls: true, ..web.setup() }).await;
    let (first, next, foreign) = (Authority::new("corp"), Authority::new("corp"), Authority::new("other"));
    let spire = Publisher::start(first.issue(SERVER)).await;
    spire.publish("/", bundle(&[first.jwk()]));
    let file = web.folder.path().join("corp.pem");
    fs::write(&file, first.root.pem()).unwrap();
    let declaration =
        from_guide("SPIFFE", 1, &[(ENDPOINT, &spire.url), ("/etc/revolve/corp.pem", text(&file))]);
    declare(&cluster, "reports", &declaration).await;
    let fixed = json!({ "certificate": "spiffe://other/app", "authorities": foreign.root.pem() });
    declare(&cluster, "other", &format!("authentication: {fixed}")).await;

    let old = showing(&cluster, &first, WORKLOAD);
    until_it_gets_in(&cluster, &old).await;
    until_it_gets_in(&cluster, &showing(&cluster, &foreign, "spiffe://other/app")).await;
    for (authority, id) in [(&first, "spiffe://corp/billing"), (&foreign, WORKLOAD)] {
        let reply = post(&showing(&cluster, authority, id), "https", &cluster, CREDENTIALS).await.unwrap();
        assert_says(&reply, 400, id);
    }
    assert!(offers_certificates(&old, "https", &cluster).await);

    spire.publish("/", bundle(&[first.jwk(), next.jwk()]));
    until_it_gets_in(&cluster, &showing(&cluster, &next, WORKLOAD)).await;
    spire.show_certificate(next.issue(SERVER));
    spire.publish("/", bundle(&[next.jwk()]));
    eventually("the former authority to end", WITHIN, async || !gets_in(&cluster, &old).await).await;

    cluster.kill_node(1);
    cluster.start_node(1);
    until_it_gets_in(&cluster, &showing(&cluster, &next, WORKLOAD)).await;
    assert!(!gets_in(&cluster, &old).await, "the authority of `caFile` came back");
}

#[tokio::test]
async fn no_other_server_is_believed_to_be_the_bundle_endpoint() {
    let (web, signer, authority) = (Web::start().await, Signer::ec("one"), Authority::new("corp"));
    let cluster = Cluster::start_with(web.setup()).await;
    let file = web.folder.path().join("corp.pem");
    fs::write(&file, authority.root.pem()).unwrap();
    let proof = signer.sign(&json!({ "sub": WORKLOAD, "aud": "revolve" }));
    for (own, status, said) in [
        (authority.issue(WORKLOAD), 503, "SPIFFE ID is not"),
        (Authority::new("other").issue(SERVER), 503, "certificate"),
        (authority.issue(SERVER), 200, "access_token"),
    ] {
        let spire = Publisher::start(own).await;
        spire.publish("/", bundle(&[authority.jwk(), signer.jwk("jwt-svid")]));
        let from = json!({ "url": spire.url, "spiffeId": SERVER, "caFile": file });
        let by = json!({ "issuer": "spiffe://corp", "audience": "revolve", "claims": { "sub": WORKLOAD }, "keysFrom": from });
        declare(&cluster, "reports", &format!("authentication: {by}")).await;
        assert_says(&exchange(&cluster, &proof).await, status, said);
    }
}

#[tokio::test]
async fn a_bundle_endpoint_may_redirect_and_an_older_bundle_does_not_replace_a_newer_one() {
    let (web, old, new) = (Web::start().await, Signer::ec("old"), Signer::ec("new"));
    let cluster = Cluster::start_with(web.setup()).await;
    let publish = |signer: &Signer, sequence: u64| {
        web.site.publish("/cdn", json!({ "keys": [signer.jwk("jwt-svid")], "spiffe_sequence": sequence }));
    };
    let present = async |signer: &Signer| {
        exchange(&cluster, &signer.sign(&json!({ "sub": WORKLOAD, "aud": "revolve" }))).await
    };
    publish(&new, 2);
    web.site.site().redirects.insert("/", "/cdn".to_owned());
    declare(&cluster, "reports", &from_guide("SPIFFE", 0, &[(ENDPOINT, &web.site.url)])).await;
    assert_says(&present(&new).await, 200, "access_token");

    // A token with an unknown key makes the node read the bundle again.
    publish(&old, 1);
    assert_says(&present(&old).await, 503, "outdated bundle");
    assert_says(&present(&new).await, 200, "access_token");

    web.site.site().redirects.insert("/", web.site.url.replace("https", "http"));
    assert_says(&present(&old).await, 400, "not `https`");
    web.site.site().redirects.insert("/", "/".to_owned());
    assert_says(&present(&old).await, 400, "status 307");
}

fn bundle(keys: &[Value]) -> Value {
    json!({ "keys": keys, "spiffe_refresh_hint": 1 })
}

/// A client with an X.509-SVID.
fn showing(cluster: &Cluster, authority: &Authority, id: &str) -> OutboundHttpClient {
    let (certificate, key) = authority.issue(id);
    let own = (certificate.pem(), key.serialize_pem());
    OutboundHttpClient::with_certificate(
        Some(&cluster.folder().join("ca.pem")),
        Some((&own.0, &own.1)),
        WITHIN,
    )
    .unwrap()
}

async fn gets_in(cluster: &Cluster, workload: &OutboundHttpClient) -> bool {
    post(workload, "https", cluster, CREDENTIALS).await.is_ok_and(|reply| reply.status == 200)
}

async fn until_it_gets_in(cluster: &Cluster, workload: &OutboundHttpClient) {
    eventually("an SVID to get a token", WITHIN, async || gets_in(cluster, workload).await).await;
}

/// What the metadata of RFC 8414 says.
async fn offers_certificates(http: &OutboundHttpClient, scheme: &str, cluster: &Cluster) -> bool {
    let url = format!("{scheme}://{}/.well-known/oauth-authorization-server", cluster.client_address(1));
    let metadata: Value =
        http.send(http.request("GET".parse().unwrap(), &url)).await.unwrap().json().unwrap();
    metadata["token_endpoint_auth_methods_supported"].as_array().unwrap().contains(&"tls_client_auth".into())
}
