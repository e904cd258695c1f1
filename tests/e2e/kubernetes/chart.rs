//! The chart's values, and the operator's process: setup, leader election and access to Revolve over mutual TLS.

use std::fs;

use harness::kube_cluster::{KubeCluster, NODE_ADDRESS, expect_success, wait_for};
use harness::{Child, surroundings};

const USUAL_VALUES: &str = include_str!("chart/usual-values.yaml");
const OPERATOR_PODS: &str = "app.kubernetes.io/name=revolve-operator";

#[tokio::test]
async fn the_usual_values_are_valid_and_mistakes_are_explained() {
    let admin = Admin::start().await;
    let render = async |values| admin.helm("template", values).await;
    let manifests = expect_success(render(USUAL_VALUES).await);
    let words = USUAL_VALUES.split(|c: char| !c.is_alphabetic() && c != '-');
    for value in words.filter(|word| word.starts_with("given-")) {
        assert!(manifests.contains(value), "`{value}` is not in the manifests");
    }
    assert!(manifests.contains(r#"client_tls = "mutual""#));
    let trial = expect_success(render("trial: true").await);
    assert_eq!(trial, expect_success(render("trial: true").await));
    for manifests in [manifests, trial] {
        // A workload that violates the namespace's Pod Security level causes a warning.
        let create = ["create", "--dry-run=server", "--warnings-as-errors", "-f", "-"];
        expect_success(admin.cluster.run("kubectl", &create, &manifests).await);
    }
    for (values, expected) in [
        ("replicas: 2", "replicas"),
        ("{trial: true, clientTls: mutual}", "create your own keys"),
        ("ingress: {enabled: true}", "ingress.hosts"),
        ("operator: {enabled: true, externalAddresses: ['https://localhost']}", "issuerKeys"),
    ] {
        let error = render(values).await.unwrap_err();
        assert!(error.contains(expected), "{values}: {error}");
    }
    for (variables, expected) in [("", "revolve operator crds"), ("KUBECONFIG=missing", "set KUBECONFIG")] {
        let error =
            admin.try_shell(&format!("{variables} $REVOLVE operator --proof proof")).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn an_operator_for_one_namespace_fails_over_and_upgrades_without_the_bootstrap_secret() {
    let admin = Admin::start().await;
    admin.shell("kubectl -n revolve create secret generic revolve-root-key --from-file=root.key").await;
    admin.shell("kubectl -n revolve create secret generic revolve-bootstrap --from-file=admin.token").await;
    let values = "
spread: false
resources: {requests: {cpu: 100m}}
extraConfig: |
  [timing]
  heartbeat_ms = 500
  election_min_ms = 2000
  election_max_ms = 4000
operator: {enabled: true, replicas: 2, watchNamespace: shop}";
    expect_success(admin.helm("install --wait", values).await);
    admin.expect_reconciliation("first").await;
    admin.shell("kubectl -n shop create rolebinding viewer --clusterrole=view --user=viewer").await;
    admin.shell("kubectl -n shop create rolebinding editor --clusterrole=edit --user=editor").await;
    for (request, expected) in [
        ("list secrets -n default --as system:serviceaccount:revolve:revolve-operator", "no\n"),
        ("list credentialbindings -n shop --as viewer", "yes\n"),
        ("create credentialbindings -n shop --as viewer", "no\n"),
        ("create credentialbindings -n shop --as editor", "yes\n"),
        ("patch credentialbindings --subresource status -n shop --as editor", "no\n"),
    ] {
        assert_eq!(
            admin.shell(&format!("kubectl auth can-i {request} || true")).await,
            expected,
            "{request}"
        );
    }

    let first = admin.leader().await.unwrap();
    let pods = admin.cluster.pod_names("revolve", OPERATOR_PODS).await;
    let standby = pods.iter().find(|pod| **pod != first).unwrap();
    assert!(!admin.shell(&format!("kubectl -n revolve logs {standby}")).await.contains("is the leader"));
    // Keeps the replacement pod from competing with the standby.
    admin
        .shell(&format!("kubectl cordon -l kubernetes.io/hostname; kubectl -n revolve delete pod {first}"))
        .await;
    assert_ne!(admin.leader().await, Some(first), "the Lease was not released");
    admin.expect_reconciliation("second").await;
    assert_eq!(admin.leader().await.as_ref(), Some(standby));

    // Follows the log from before the change, because the restarted container soon replaces it with another error.
    let remove_access = format!(
        "timeout 4m kubectl -n revolve logs --follow {standby} | {{
            grep -m 1 'is the leader'
            kubectl -n revolve delete rolebinding revolve-operator
            grep 'no longer the leader'
        }}"
    );
    admin.shell(&remove_access).await;
    admin.wait_for(&format!("kubectl -n revolve get pod {standby} -o json | grep 'leader election'")).await;

    admin
        .shell(
            "kubectl uncordon -l kubernetes.io/hostname; kubectl -n revolve delete secret revolve-bootstrap",
        )
        .await;
    expect_success(
        admin.helm("upgrade --wait --wait-for-jobs --set operator.podLabels.upgraded=once", values).await,
    );
    admin.expect_reconciliation("third").await;
}

#[tokio::test]
async fn an_operator_of_an_external_cluster_restarts_after_a_root_key_rotation() {
    let admin = Admin::start().await;
    let mut server = admin.cluster.command(surroundings::revolve_bin());
    server.args(["server", "--config"]).arg(admin.cluster.directory().join("admin/node-1.toml"));
    let _server = Child::spawn("revolve", admin.cluster.directory(), server);
    let values = format!(
        "operator: {{enabled: true, externalAddresses: ['https://{NODE_ADDRESS}:7800'], setup: {{issuerKeys: copy}}}}"
    );
    expect_success(admin.helm("install", &values).await);
    admin
        .wait_for("kubectl -n revolve logs -l app.kubernetes.io/name=revolve-setup | grep 'create secret'")
        .await;
    let files = "--from-file=admin.token,ca.pem,admin.pem,admin.key";
    admin.shell(&format!("kubectl -n revolve create secret generic revolve-bootstrap {files}")).await;
    admin.expect_reconciliation("first").await;
    assert_eq!(admin.shell("kubectl -n revolve get statefulsets,services -o name").await, "");

    let certificate = async || {
        expect_success(admin.cluster.secret_value("revolve", "revolve-operator-tls", "tls.crt").await)
    };
    let old_certificate = certificate().await;
    admin.shell("$REVOLVE key generate root --to root.key.next").await;
    admin.wait_for_published_cas(2).await;
    admin.shell("$REVOLVE key rotate root --reason test --yes").await;
    wait_for("the renewed certificate", async || certificate().await != old_certificate).await;
    admin.shell("$REVOLVE certificate issue admin --out new; mv new/admin.* .").await;
    admin.shell("$REVOLVE key finish root --reason test --yes").await;
    admin.wait_for_published_cas(1).await;
    admin.expect_reconciliation("second").await;

    admin.shell(&format!("kubectl -n revolve delete pods -l {OPERATOR_PODS}")).await;
    admin.expect_reconciliation("third").await;
    admin.shell("$REVOLVE identity get shop.third").await;
}

/// Has the files of `revolve cluster init`, and a cluster with the namespaces `revolve` and `shop`.
struct Admin {
    cluster: KubeCluster,
}

impl Admin {
    async fn start() -> Self {
        let admin = Self { cluster: KubeCluster::start().await };
        fs::create_dir(admin.cluster.directory().join("admin")).unwrap();
        admin.shell(&format!("$REVOLVE cluster init --dir . --listen-client {NODE_ADDRESS}:7800")).await;
        admin.shell("kubectl create namespace revolve; kubectl create namespace shop").await;
        admin.shell("kubectl label namespace revolve pod-security.kubernetes.io/enforce=restricted").await;
        admin
    }

    async fn shell(&self, script: &str) -> String {
        expect_success(self.try_shell(script).await)
    }

    async fn try_shell(&self, script: &str) -> Result<String, String> {
        let script = format!(
            "cd '{}/admin'; REVOLVE='{}'
            export REVOLVE_ADDR=https://{NODE_ADDRESS}:7800 REVOLVE_TOKEN_FILE=admin.token REVOLVE_CACERT=ca.pem
            export REVOLVE_CLIENT_CERT=admin.pem REVOLVE_CLIENT_KEY=admin.key
            {script}",
            self.cluster.directory().display(),
            surroundings::revolve_bin().display(),
        );
        self.cluster.run("sh", &["-ec", &script], "").await
    }

    async fn wait_for(&self, script: &str) {
        wait_for(script, async || self.try_shell(script).await).await;
    }

    async fn helm(&self, command: &str, values: &str) -> Result<String, String> {
        let line = format!("{command} revolve deploy/helm/revolve -n revolve --values -");
        self.cluster.run("helm", &Vec::from_iter(line.split(' ')), values).await
    }

    /// The pod that holds the Lease.
    async fn leader(&self) -> Option<String> {
        let lease = self.cluster.get_json(&["-n", "revolve", "lease/revolve-operator"]).await;
        Some(lease["spec"]["holderIdentity"].as_str()?.split_once('_')?.0.to_owned())
    }

    /// Also makes them the admin's trusted CAs.
    async fn wait_for_published_cas(&self, count: usize) {
        let save = r"kubectl -n revolve get configmap revolve-ca -o 'jsonpath={.data.ca\.pem}' >ca.pem";
        self.wait_for(&format!("{save}; test $(grep -c BEGIN ca.pem) = {count}")).await;
    }

    /// Declares an identity as a custom resource, and waits until the operator has applied it.
    async fn expect_reconciliation(&self, name: &str) {
        let manifest = format!(
            "apiVersion: revolve.dev/v1
kind: Identity
metadata: {{name: {name}, namespace: shop}}
spec: {{owner: team, purpose: test, workload: {name}, environment: test, reviewBy: '2099-01-01'}}
---
apiVersion: revolve.dev/v1
kind: NamespaceAccess
metadata: {{name: shop, namespace: revolve}}
spec: {{namespaces: [shop], targets: [{{name: pg-main, usernames: [shop]}}]}}"
        );
        self.cluster.apply(&manifest).await;
        self.shell(&format!("kubectl -n shop wait identity/{name} --for=condition=Ready --timeout=3m")).await;
    }
}
