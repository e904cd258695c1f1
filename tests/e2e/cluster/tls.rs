//! Both ports refuse plaintext, unknown CAs, expired certificates, wrong names and revoked parties, while the cluster keeps
//! accepting writes. Certificates are renewed and files are reloaded at runtime, and a revoked node is disconnected immediately.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api::v1::{self, peer_client::PeerClient};
use harness::certificates::{Authorities, connector, now, send_plaintext};
use harness::{Cluster, Setup, eventually, stage::SingleNode};
use revolve_client::{CertificateProblem, Client, Error, SubscribeOptions};
use tls::{AuthorityKind, CertificateInfo, parse_certificate};
use tonic::Code;
use tonic::transport::Endpoint;

/// The time limit for each step, sized for a busy host.
const WITHIN: Duration = Duration::from_secs(120);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The remaining lifetime of a certificate that expires during a test.
const SHORT_LIFETIME: Duration = Duration::from_secs(15);
/// The same for an idle connection, which would otherwise be closed for inactivity first.
const SHORT_IDLE_LIFETIME: Duration = Duration::from_secs(6);

async fn start_mutual_tls() -> Cluster {
    Cluster::start_with(Setup { mutual_tls: true, ..Setup::default() }).await
}

fn client_port(cluster: &Cluster, id: u64) -> SocketAddr {
    cluster.client_address(id).parse().unwrap()
}

async fn write(client: &Client, name: &str) -> Result<(), Error> {
    let identity = v1::Identity {
        name: name.into(),
        owner: "ann".into(),
        purpose: "to be written".into(),
        workload: "writer".into(),
        environment: "test".into(),
        review_by_ms: 4_000_000_000_000,
        ..Default::default()
    };
    let kind = Some(v1::resource::Kind::Identity(identity));
    let request = v1::ApplyRequest {
        resources: vec![v1::Resource { kind, ..Default::default() }],
        ..Default::default()
    };
    client.apply_resources(request).await.map(drop)
}

/// Returns the refusal codes that the audit log has for `action`.
async fn refusal_codes(cluster: &Cluster, action: &str) -> Result<BTreeSet<String>, String> {
    let audit = cluster.admin().watch_audit(v1::WatchAuditRequest::default()).await;
    let mut audit = audit.map_err(|error| error.to_string())?;
    let mut codes = BTreeSet::new();
    while let Some(message) = audit.message().await.map_err(|status| status.to_string())? {
        let record = message.record.unwrap();
        if record.action == action {
            codes.insert(record.refused);
        }
    }
    Ok(codes)
}

async fn wait_for_audit(cluster: &Cluster, action: &str, codes: &[&str]) {
    eventually(format!("{codes:?} of {action} in the audit log"), WITHIN, async || {
        let found = refusal_codes(cluster, action).await?;
        if codes.iter().all(|code| found.contains(*code)) { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

fn assert_refused(result: Result<CertificateInfo, String>, why: &str) {
    let found = result.expect_err("the connection must be refused");
    assert!(found.contains(why), "`{found}` does not contain `{why}`");
}

#[tokio::test]
async fn the_client_port_requires_a_valid_certificate() {
    let cluster = start_mutual_tls().await;
    let (good, bad) = (Authorities::of(cluster.folder()), Authorities::untrusted());
    let (address, name) = (client_port(&cluster, 1), "node-1.client.revolve");
    good.handshake(AuthorityKind::Client, address, name, &good.client("ci")).await.unwrap();

    let plain = send_plaintext(address).await;
    assert!(plain.is_empty() || plain[0] == 21, "expected at most a TLS alert: {plain:?}");
    let foreign = bad.client("ci");
    assert_refused(good.handshake(AuthorityKind::Client, address, name, &foreign).await, "alert");
    let expired = good.issue(AuthorityKind::Client, "ci", || now() - 2 * DAY);
    assert_refused(
        good.handshake(AuthorityKind::Client, address, name, &expired).await,
        "CertificateExpired",
    );
    assert_refused(good.handshake(AuthorityKind::Client, address, name, &good.node(1)).await, "alert");
    assert_refused(
        good.handshake(AuthorityKind::Client, address, "node-2.client.revolve", &good.client("ci")).await,
        "certificate",
    );
    assert_refused(
        bad.handshake(AuthorityKind::Client, address, name, &bad.client("ci")).await,
        "certificate",
    );

    let bare =
        Client::connect(revolve_client::Options { certificate: None, ..cluster.options_of(1) }).unwrap();
    let error = bare.get_cluster(v1::GetClusterRequest {}).await.unwrap_err();
    assert!(matches!(error, Error::Certificate { problem: CertificateProblem::Wanted, .. }), "{error:?}");
    wait_for_audit(
        &cluster,
        "client.connect",
        &["tls_plaintext", "tls_unknown_authority", "tls_expired", "tls_no_certificate"],
    )
    .await;
    write(&cluster.admin(), "goes-on").await.unwrap();
}

#[tokio::test]
async fn a_client_certificate_is_issued_used_and_revoked_from_the_command_line() {
    let cluster = start_mutual_tls().await;
    let dir = cluster.folder().join("ci");
    let out = dir.to_str().unwrap();
    let issued = cluster.cli(["certificate", "issue", "ci", "--out", out, "--days", "1"]);
    assert!(issued.status.success(), "{}", String::from_utf8_lossy(&issued.stderr));
    let again = cluster.cli(["certificate", "issue", "ci", "--out", out]);
    assert_eq!(again.status.code(), Some(64), "the files must not be overwritten");

    let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap();
    let options = cluster.options_of(1).ca(read("ca.pem")).certificate(read("ci.pem"), read("ci.key").into());
    let client = Client::connect(options).unwrap();
    let mut feed =
        client.watch_audit(v1::WatchAuditRequest { follow: true, ..Default::default() }).await.unwrap();
    assert!(feed.message().await.unwrap().is_some());

    let listed = cluster
        .admin()
        .list_certificates(revolve_client::v1::ListCertificatesRequest {})
        .await
        .unwrap()
        .certificates;
    let row = listed.iter().find(|row| row.name == "ci").unwrap();
    let revoke =
        ["certificate", "revoke", &row.serial, "--reason-code", "key-compromise", "--reason", "stolen"];
    let unconfirmed = cluster.cli(revoke);
    assert_eq!(unconfirmed.status.code(), Some(64), "without a terminal, --yes is required");
    let done = cluster.cli([&revoke[..], &["--yes"]].concat());
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));

    let closed = async { while let Ok(Some(_)) = feed.message().await {} };
    tokio::time::timeout(WITHIN, closed).await.expect("the open connection must be closed");
    let problem = eventually("a refusal for the certificate", WITHIN, async || {
        match client.get_cluster(v1::GetClusterRequest {}).await {
            Err(Error::Certificate { problem, .. }) => Ok(problem),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert_eq!(problem, CertificateProblem::Revoked);
    wait_for_audit(&cluster, "client.connect", &["tls_revoked"]).await;
    write(&cluster.admin(), "goes-on").await.unwrap();
}

#[tokio::test]
async fn a_connection_does_not_outlive_its_certificate() {
    let cluster = Cluster::start_with(Setup { mutual_tls: true, ..Setup::three_nodes() }).await;
    let good = Authorities::of(cluster.folder());
    // A one-day certificate that was issued almost a day ago.
    let brief = good.issue(AuthorityKind::Client, "ci", || now() - DAY + SHORT_LIFETIME);
    let authority = good.authority(AuthorityKind::Client).pem().to_owned();
    let options =
        cluster.options_of(1).ca(authority).certificate(brief.pem.clone(), brief.key_pem.to_string().into());
    let client = Client::connect(options).unwrap();
    let follow = v1::WatchAuditRequest { follow: true, ..Default::default() };
    let mut feed = client.watch_audit(follow).await.unwrap();
    assert!(feed.message().await.unwrap().is_some());

    let closed = async { while let Ok(Some(_)) = feed.message().await {} };
    tokio::time::timeout(WITHIN, closed).await.expect("the open connection must be closed");
    assert!(now() > parse_certificate(&brief.certificate).unwrap().not_after, "closed before the expiry");
    let problem = eventually("a refusal for the certificate", WITHIN, async || {
        match client.get_cluster(v1::GetClusterRequest {}).await {
            Err(Error::Certificate { problem, .. }) => Ok(problem),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert_eq!(problem, CertificateProblem::Expired);
    wait_for_audit(&cluster, "client.connect", &["tls_expired"]).await;

    // The same applies between nodes.
    let (address, name) = (cluster.peer_address(1), "node-1.peer.revolve");
    let expired =
        good.issue(AuthorityKind::Peer, "node-2.peer.revolve", || now() - DAY + SHORT_IDLE_LIFETIME);
    tokio::time::timeout(WITHIN, good.hold_connection(AuthorityKind::Peer, address, name, &expired))
        .await
        .expect("the connection must be closed");
    assert!(now() > parse_certificate(&expired.certificate).unwrap().not_after, "closed before the expiry");
    write(&cluster.admin(), "goes-on").await.unwrap();
}

#[tokio::test]
async fn a_subscriber_renews_its_certificate_and_outlives_the_first() {
    let node = SingleNode::init();
    let _process = node.start("").await;
    node.run("revolve certificate issue app --out app --ttl 12s");
    node.run("cp app/app.pem admin.pem; cp app/app.key admin.key");
    let client = node.admin();
    let options =
        SubscribeOptions { all: true, heartbeat: Duration::from_secs(1), ..SubscribeOptions::default() };
    let mut feed = client.subscribe(options);
    // The node closes the first connection when its certificate expires.
    while feed.progress().connections() < 2 {
        tokio::time::timeout(WITHIN, feed.next()).await.unwrap().unwrap();
    }
    assert!(node.try_run("revolve token list").is_err());
    std::fs::write(node.path("admin.pem"), client.certificate().unwrap().certificate).unwrap();
    node.run("revolve token list");
}

#[tokio::test]
async fn the_peer_port_accepts_only_nodes_under_their_own_names() {
    let cluster = Cluster::start_three_nodes().await;
    let (good, bad) = (Authorities::of(cluster.folder()), Authorities::untrusted());
    let (address, name) = (cluster.peer_address(1), "node-1.peer.revolve");
    good.handshake(AuthorityKind::Peer, address, name, &good.node(2)).await.unwrap();

    let plain = send_plaintext(address).await;
    assert!(plain.is_empty() || plain[0] == 21, "expected at most a TLS alert: {plain:?}");
    assert_refused(good.handshake(AuthorityKind::Peer, address, name, &bad.node(2)).await, "alert");
    let expired = good.issue(AuthorityKind::Peer, "node-2.peer.revolve", || now() - 2 * DAY);
    assert_refused(good.handshake(AuthorityKind::Peer, address, name, &expired).await, "CertificateExpired");
    assert_refused(
        good.handshake(AuthorityKind::Peer, address, name, &good.client("node-2.peer.revolve")).await,
        "alert",
    );
    assert_refused(
        good.handshake(AuthorityKind::Peer, address, "node-2.peer.revolve", &good.node(2)).await,
        "certificate",
    );

    // Send a vote in the name of node 3 with the certificate of node 2.
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let channel = endpoint.connect_with_connector_lazy(connector(&good, 1, &good.node(2)));
    let mut peer = PeerClient::new(channel);
    let storage = peer.describe(v1::PeerDescribeRequest { node: 1 }).await.unwrap().into_inner().storage;
    let ballot = Some(v1::PeerBallot { term: 1_000_000, node: 3, committed: false });
    let vote = v1::PeerVoteRequest { ballot, last: None, leadership_transfer: true, pre_vote: false };
    let mut request = tonic::Request::new(vote);
    request.metadata_mut().insert("revolve-storage", uuid(&storage).parse().unwrap());
    let refused = peer.vote(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");

    wait_for_audit(
        &cluster,
        "peer.connect",
        &["tls_plaintext", "tls_unknown_authority", "tls_expired", "tls_wrong_name"],
    )
    .await;
    write(&cluster.admin(), "goes-on").await.unwrap();
    let cluster = cluster.admin().get_cluster(v1::GetClusterRequest {}).await.unwrap();
    assert!(cluster.term < 1_000_000, "the vote must not change the term");
}

fn uuid(bytes: &[u8]) -> String {
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

#[tokio::test]
async fn a_revoked_node_is_disconnected_and_the_others_continue() {
    let cluster = Cluster::start_three_nodes().await;
    let leader = cluster.leader().await;
    let revoked = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    let good = Authorities::of(cluster.folder());
    let (address, name) = (cluster.peer_address(leader), format!("node-{leader}.peer.revolve"));
    good.handshake(AuthorityKind::Peer, address, &name, &good.node(revoked)).await.unwrap();

    let party = format!("node-{revoked}");
    // This is refused while another node is briefly unreachable, because the majority needs both of the others.
    eventually("the node to be revoked", WITHIN, async || {
        let revoke = ["certificate", "revoke", &party, "--reason", "rack was broken into", "--yes"];
        let done = cluster.cli(revoke);
        if done.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&done.stderr).into_owned()) }
    })
    .await;
    // The revocation takes effect once the leader has applied it, but the response may have come from another node.
    eventually("the revoked node to be refused", WITHIN, async || {
        let result = good.handshake(AuthorityKind::Peer, address, &name, &good.node(revoked)).await;
        if result.as_ref().is_err_and(|error| error.contains("CertificateRevoked")) {
            Ok(())
        } else {
            Err(result)
        }
    })
    .await;

    let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != revoked).collect();
    let client = cluster.client_of(others[0]);
    eventually("the revoked node to be unreachable", WITHIN, async || {
        let seen = client.get_cluster(v1::GetClusterRequest {}).await.map_err(|error| error.to_string())?;
        let member = seen.members.iter().find(|member| member.id == revoked).cloned();
        if member.as_ref().is_some_and(|member| !member.reachable) {
            Ok(())
        } else {
            Err(format!("{member:?}"))
        }
    })
    .await;
    for number in 0..20 {
        let name = format!("without-{number}");
        eventually("a write on the remaining nodes", WITHIN, async || write(&client, &name).await).await;
    }
    let behind = cluster.client_of(revoked).get_cluster(v1::GetClusterRequest {}).await.unwrap();
    let ahead = client.get_cluster(v1::GetClusterRequest {}).await.unwrap();
    assert!(
        behind.applied < ahead.applied,
        "{} of {}: the revoked node must not receive entries",
        behind.applied,
        ahead.applied
    );
    assert_eq!(
        client.get_cluster(v1::GetClusterRequest {}).await.unwrap().term,
        ahead.term,
        "the revoked node must not force an election"
    );
    wait_for_peer_refusal(&client, "tls_revoked").await;

    let last = format!("node-{}", others[1]);
    let refused =
        failing_cli(&cluster, others[0], &["certificate", "revoke", &last, "--reason", "no", "--yes"]);
    assert!(refused.contains("no majority"), "{refused}");
}

/// Runs a CLI command that must fail against one node, and returns its standard error.
fn failing_cli(cluster: &Cluster, id: u64, arguments: &[&str]) -> String {
    let address = format!("http://{}", cluster.client_address(id));
    let output = cluster.cli([arguments, &["--addr", &address]].concat());
    assert_eq!(output.status.code(), Some(5));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

async fn wait_for_peer_refusal(client: &Client, code: &str) {
    eventually(format!("{code} in the audit log"), WITHIN, async || {
        let Ok(mut audit) = client.watch_audit(v1::WatchAuditRequest::default()).await else { return false };
        while let Ok(Some(message)) = audit.message().await {
            if message.record.is_some_and(|record| record.action == "peer.connect" && record.refused == code)
            {
                return true;
            }
        }
        false
    })
    .await;
}

#[tokio::test]
async fn certificates_are_renewed_under_load_and_no_write_fails() {
    let configuration = "[certificates]\nlifetime_hours = 0.004\n".to_owned();
    let cluster =
        Cluster::start_with(Setup { mutual_tls: true, configuration, ..Setup::three_nodes() }).await;
    let good = Authorities::of(cluster.folder());
    let presented = async |kind| {
        let (address, name) = match kind {
            AuthorityKind::Client => (client_port(&cluster, 1), "node-1.client.revolve"),
            AuthorityKind::Peer => (cluster.peer_address(1), "node-1.peer.revolve"),
        };
        let own = if kind == AuthorityKind::Client { good.client("ci") } else { good.node(2) };
        good.handshake(kind, address, name, &own).await.unwrap()
    };

    let (done, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let (until, count, client) = (Arc::clone(&done), Arc::clone(&written), cluster.admin());
    let load = tokio::spawn(async move {
        let mut pace = tokio::time::interval(Duration::from_millis(150));
        while !until.load(Ordering::SeqCst) {
            pace.tick().await;
            let number = count.fetch_add(1, Ordering::SeqCst);
            write(&client, &format!("w-{number}")).await.unwrap();
        }
    });
    for kind in [AuthorityKind::Client, AuthorityKind::Peer] {
        let mut serials = BTreeSet::new();
        let first_expiry = presented(kind).await.not_after;
        eventually(format!("the third certificate of {kind:?}"), WITHIN, async || {
            let info = presented(kind).await;
            serials.insert(info.serial);
            // The first certificate must have expired as well.
            if serials.len() >= 3 && now() > first_expiry { Ok(()) } else { Err(serials.len()) }
        })
        .await;
    }
    eventually("enough writes", WITHIN, async || {
        let count = written.load(Ordering::SeqCst);
        if count > 20 { Ok(()) } else { Err(count) }
    })
    .await;
    done.store(true, Ordering::SeqCst);
    load.await.expect("a write failed");
    assert_eq!(cluster.running().len(), 3);
    let (admin, kind) = (cluster.admin(), v1::ResourceKind::Identity.into());
    for number in 0..written.load(Ordering::SeqCst) {
        let request = || v1::GetResourceRequest { kind, name: format!("w-{number}") };
        eventually(format!("w-{number}"), WITHIN, async || admin.get_resource(request()).await).await;
    }
}

#[tokio::test]
async fn changed_certificate_files_are_reloaded_unless_they_are_invalid() {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = (dir.path().join("port.pem"), dir.path().join("port.key"));
    let issuer = Authorities::untrusted();
    let put = |issued: &tls::CertificateWithKey| {
        std::fs::write(&certificate, &issued.pem).unwrap();
        std::fs::write(&key, issued.key_pem.as_bytes()).unwrap();
        tls::parse_certificate(&issued.certificate).unwrap().serial
    };
    let first = put(&issuer.client("127.0.0.1"));
    let configuration =
        format!("[tls]\ncert_file = \"{}\"\nkey_file = \"{}\"\n", certificate.display(), key.display());
    // Client certificates are still issued by the cluster's CA.
    let ca = Some(issuer.authority(AuthorityKind::Client).pem().to_owned());
    let setup = Setup { mutual_tls: true, configuration, ca, ..Setup::default() };
    let cluster = Cluster::start_with(setup).await;
    let own = Authorities::of(cluster.folder()).client("ci");
    let presented = async || {
        issuer
            .handshake(AuthorityKind::Client, client_port(&cluster, 1), "127.0.0.1", &own)
            .await
            .map(|info| info.serial)
    };
    assert_eq!(presented().await.unwrap(), first);

    let second = put(&issuer.client("127.0.0.1"));
    eventually("the second certificate", WITHIN, async || {
        let serial = presented().await?;
        if serial == second { Ok(()) } else { Err(serial) }
    })
    .await;
    std::fs::write(&certificate, "broken").unwrap();
    let log = cluster.folder().join("node-1.stderr");
    eventually("a warning about the invalid files", WITHIN, async || {
        std::fs::read_to_string(&log).unwrap().contains("the new certificate files cannot be used")
    })
    .await;
    assert_eq!(presented().await.unwrap(), second);
    let third = put(&issuer.client("127.0.0.1"));
    eventually("the third certificate", WITHIN, async || {
        let serial = presented().await?;
        if serial == third { Ok(()) } else { Err(serial) }
    })
    .await;
}
