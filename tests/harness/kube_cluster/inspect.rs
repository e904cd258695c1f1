//! What the Kubernetes API does not offer: the audit log and the processes of containers.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{KubeCluster, expect_success};

impl KubeCluster {
    /// Counts the write requests of `user` since the cluster started, including refused ones, by resource. The keys are
    /// like `secrets` and `deployments/status`. A service account is `system:serviceaccount:NAMESPACE:NAME`.
    #[must_use]
    pub fn write_requests(&self, user: &str) -> BTreeMap<String, usize> {
        let log = std::fs::read_to_string(self.directory.join("audit.jsonl")).expect("the audit log exists");
        let mut counts = BTreeMap::new();
        // The API server may be in the middle of the last line.
        for line in log.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            let event: Value = serde_json::from_str(line).expect("an audit event is JSON");
            if event["user"]["username"] == user {
                let parts = ["resource", "subresource"].map(|field| event["objectRef"][field].as_str());
                *counts.entry(Vec::from_iter(parts.into_iter().flatten()).join("/")).or_default() += 1;
            }
        }
        counts
    }

    /// The highest resident set size that the container's main process has had.
    pub async fn peak_memory_bytes(&self, namespace: &str, pod: &str, container: &str) -> u64 {
        let id = self.container_id(namespace, pod, container).await;
        let tasks = self.containerd_tasks(&["list"]).await;
        let pid = word_after(&tasks, &id);
        let status = expect_success(self.run("cat", &[&format!("/proc/{pid}/status")], "").await);
        word_after(&status, "VmHWM:").parse::<u64>().expect("the size is a number of KiB") * 1024
    }

    /// Sends SIGKILL to the container's main process. The kubelet then applies the pod's restart policy.
    pub async fn kill_container(&self, namespace: &str, pod: &str, container: &str) {
        let id = self.container_id(namespace, pod, container).await;
        self.containerd_tasks(&["kill", "--signal", "SIGKILL", &id]).await;
    }

    async fn container_id(&self, namespace: &str, pod: &str, container: &str) -> String {
        let query = format!("jsonpath={{.status.containerStatuses[?(@.name=='{container}')].containerID}}");
        let url = self.kubectl(&["get", "-n", namespace, "pod", pod, "--output", &query]).await;
        let id = url.strip_prefix("containerd://");
        id.unwrap_or_else(|| panic!("the pod `{pod}` has not started a container `{container}`")).to_owned()
    }

    async fn containerd_tasks(&self, args: &[&str]) -> String {
        expect_success(self.run("ctr", &[&["--namespace", "k8s.io", "tasks"], args].concat(), "").await)
    }
}

fn word_after<'a>(text: &'a str, label: &str) -> &'a str {
    let word = text.split_whitespace().skip_while(|word| *word != label).nth(1);
    word.unwrap_or_else(|| panic!("`{label}` is missing from:\n{text}"))
}
