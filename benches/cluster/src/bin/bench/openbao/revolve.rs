//! Three Revolve nodes.

use benches::{declare_rotated_roles, declare_target, rotate_all, wait_for_leases_to_end};
use futures::{StreamExt as _, stream};
use harness::{Cluster, Postgres, Setup};
use revolve_client::Client;
use secrecy::ExposeSecret as _;
use serde_json::json;

use super::{CALLERS, JsonApi, SecretManager};

pub struct RevolveCluster {
    cluster: Cluster,
    client: Client,
    api: JsonApi,
}

impl RevolveCluster {
    /// Starts the nodes, with `roles` rotated roles and a lease template.
    pub async fn start(postgres: &Postgres, roles: usize) -> Self {
        // The tests' log level would be measured too.
        let environment = vec![("REVOLVE_LOG".to_owned(), "info,openraft=warn".to_owned())];
        let cluster = Cluster::start_with(Setup { environment, ..Setup::three_nodes() }).await;
        let leader = cluster.leader().await;
        let client = cluster.client_of(leader);
        declare_target(&client, postgres).await;
        declare_rotated_roles(&client, postgres, roles).await;
        let api = JsonApi::new(cluster.client_address(leader), cluster.admin_token().expose_secret());
        Self { cluster, client, api }
    }
}

impl SecretManager for RevolveCluster {
    fn pids(&self) -> Vec<u32> {
        self.cluster.pids()
    }

    fn login_location(&self) -> (&JsonApi, &'static str) {
        (&self.api, "credentials/app-0/secret")
    }

    async fn issue_lease(&self) -> String {
        let request = json!({ "identity": "apps", "target": "pg", "role": "readonly", "task": "bench" });
        self.api.post("leases", request).await.unwrap()["id"].as_str().unwrap().to_owned()
    }

    async fn end_leases(&self, ids: Vec<String>) {
        let end = |id| async move {
            self.api.post("leases/end", json!({ "id": id, "reason": "done" })).await.unwrap();
        };
        stream::iter(ids).for_each_concurrent(CALLERS, end).await;
        wait_for_leases_to_end(&self.client).await;
    }

    async fn rotate(&self, count: usize) {
        rotate_all(&self.client, count).await;
    }
}
