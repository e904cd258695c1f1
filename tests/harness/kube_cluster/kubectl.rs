//! `kubectl` and `helm`, as the cluster's admin.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

use super::{KubeCluster, WAIT_TIMEOUT, expect_success, wait_for};

impl KubeCluster {
    pub async fn kubectl(&self, args: &[&str]) -> String {
        expect_success(self.try_kubectl(args).await)
    }

    pub async fn try_kubectl(&self, args: &[&str]) -> Result<String, String> {
        self.run("kubectl", args, "").await
    }

    pub async fn helm(&self, args: &[&str]) -> String {
        expect_success(self.try_helm(args).await)
    }

    pub async fn try_helm(&self, args: &[&str]) -> Result<String, String> {
        self.run("helm", args, "").await
    }

    pub async fn apply(&self, yaml: &str) {
        expect_success(self.try_apply(yaml).await);
    }

    pub async fn try_apply(&self, yaml: &str) -> Result<String, String> {
        self.run("kubectl", &["apply", "--filename", "-"], yaml).await
    }

    /// The output of `kubectl get` with these arguments.
    pub async fn get_json(&self, args: &[&str]) -> Value {
        expect_success(self.try_get_json(args).await)
    }

    pub async fn try_get_json(&self, args: &[&str]) -> Result<Value, String> {
        let output = self.try_kubectl(&[&["get", "--output", "json"], args].concat()).await?;
        serde_json::from_str(&output).map_err(|error| format!("{error}: {output}"))
    }

    /// Creates a namespace, and waits until pods can be created in it.
    pub async fn create_namespace(&self, name: &str) {
        self.kubectl(&["create", "namespace", name]).await;
        let get = ["get", "-n", name, "serviceaccount/default"];
        wait_for("the default service account", async || self.try_kubectl(&get).await).await;
    }

    /// The decoded value of one key of a Secret.
    pub async fn secret_value(&self, namespace: &str, name: &str, key: &str) -> Result<String, String> {
        let secret = self.try_get_json(&["-n", namespace, "secret", name]).await?;
        let encoded = secret["data"][key].as_str().ok_or_else(|| format!("`{name}` has no key `{key}`"))?;
        let bytes = BASE64_STANDARD.decode(encoded).expect("the API server returns base64");
        String::from_utf8(bytes).map_err(|error| error.to_string())
    }

    /// Waits for the rollout of a workload such as `deployment/orders`.
    pub async fn wait_for_rollout(&self, namespace: &str, workload: &str) {
        let timeout = format!("--timeout={}s", WAIT_TIMEOUT.as_secs());
        self.kubectl(&["rollout", "status", "-n", namespace, workload, &timeout]).await;
    }

    /// The pods that match a label selector and are not terminating.
    pub async fn pod_names(&self, namespace: &str, selector: &str) -> Vec<String> {
        let list = self.get_json(&["-n", namespace, "pods", "--selector", selector]).await;
        let pods = list["items"].as_array().expect("a list has items").iter();
        pods.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
            .map(|pod| pod["metadata"]["name"].as_str().expect("a pod has a name").to_owned())
            .collect()
    }
}
