//! Three OpenBao nodes with Raft storage, a file audit device and the PostgreSQL database engine.

use std::{fs, path::Path, process::Command};

use benches::{ADMIN, TIMEOUT};
use futures::{StreamExt as _, stream};
use harness::{Child, Postgres, eventually, port, surroundings};
use serde_json::json;
use tempfile::TempDir;

use super::{CALLERS, JsonApi, SecretManager};

const NODES: usize = 3;

pub struct OpenbaoCluster {
    nodes: Vec<Child>,
    /// The first node, which is the leader.
    api: JsonApi,
    _dir: TempDir,
}

impl OpenbaoCluster {
    /// Starts the nodes, with `roles` static roles and a dynamic one.
    pub async fn start(postgres: &Postgres, roles: usize) -> Self {
        let dir = tempfile::Builder::new().prefix("revolve-bao-").tempdir().unwrap();
        let (mut nodes, mut apis) = (Vec::new(), Vec::new());
        for number in 1..=NODES {
            let (node, api) = start_node(dir.path(), number).await;
            nodes.push(node);
            apis.push(api);
        }
        let mut api = apis.remove(0);
        let keys = api.post("sys/init", json!({ "secret_shares": 1, "secret_threshold": 1 })).await.unwrap();
        let unseal = json!({ "key": keys["keys"][0] });
        api.post("sys/unseal", unseal.clone()).await.unwrap();
        api.token = keys["root_token"].as_str().unwrap().to_owned();
        wait_for_voters(&api, 1).await;
        for follower in apis {
            let leader = json!({ "leader_api_addr": format!("http://{}", api.address) });
            follower.post("sys/storage/raft/join", leader).await.unwrap();
            follower.post("sys/unseal", unseal.clone()).await.unwrap();
        }
        wait_for_voters(&api, NODES).await;
        assert_eq!(api.get("sys/audit").await.unwrap()["data"]["file/"]["type"], "file");
        configure_database(&api, postgres, roles).await;
        Self { nodes, api, _dir: dir }
    }
}

async fn start_node(parent: &Path, number: usize) -> (Child, JsonApi) {
    let dir = parent.join(format!("node-{number}"));
    fs::create_dir(&dir).unwrap();
    // The next port is the cluster's.
    let first_port = port::free_range(2);
    let (client, peer) = (port::loopback(first_port), port::loopback(first_port + 1));
    let configuration = format!(
        r#"api_addr = "http://{client}"
cluster_addr = "https://{peer}"
listener "tcp" {{
  address = "{client}"
  cluster_address = "{peer}"
  tls_disable = true
}}
storage "raft" {{
  path = "."
  node_id = "node-{number}"
}}
audit "file" "file" {{
  options {{
    file_path = "audit.log"
  }}
}}
"#
    );
    fs::write(dir.join("bao.hcl"), configuration).unwrap();
    let mut command = Command::new(surroundings::openbao());
    command.args(["server", "-config=bao.hcl"]).current_dir(&dir).env("HOME", &dir);
    let mut node = Child::spawn("openbao", &dir, command);
    let api = JsonApi::new(client.to_string(), "none");
    eventually("OpenBao to listen", TIMEOUT, async || {
        assert!(node.exit_status().is_none(), "OpenBao has exited\n{}", node.tail());
        api.get("sys/seal-status").await
    })
    .await;
    (node, api)
}

/// A node that joins votes only after it has been stable for ten seconds.
async fn wait_for_voters(api: &JsonApi, count: usize) {
    eventually(format!("{count} voters"), TIMEOUT, async || {
        let raft = api.get("sys/storage/raft/configuration").await?;
        let servers = raft["data"]["config"]["servers"].as_array().unwrap();
        let voters = servers.iter().filter(|server| server["voter"] == true).count();
        if voters == count { Ok(()) } else { Err(format!("{servers:?}")) }
    })
    .await;
}

async fn configure_database(api: &JsonApi, postgres: &Postgres, roles: usize) {
    let create_roles: String = (0..roles).map(|index| format!("CREATE ROLE bao_{index} LOGIN; ")).collect();
    postgres.admin().await.batch_execute(&create_roles).await.unwrap();
    api.post("sys/mounts/database", json!({ "type": "database" })).await.unwrap();
    let connection = json!({
        "plugin_name": "postgresql-database-plugin",
        "connection_url": format!("postgresql://{{{{username}}}}:{{{{password}}}}@{}/postgres", postgres.address()),
        "username": "revolve",
        "password": ADMIN,
        "allowed_roles": "*",
        // The default is 4. Three Revolve nodes use 4 each.
        "max_open_connections": CALLERS,
    });
    api.post("database/config/pg", connection).await.unwrap();
    let dynamic_role = json!({
        "db_name": "pg",
        "creation_statements":
            r#"CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}'; GRANT readonly TO "{{name}}""#,
        "revocation_statements": r#"DROP ROLE "{{name}}""#,
    });
    api.post("database/roles/readonly", dynamic_role).await.unwrap();
    for index in 0..roles {
        let role = json!({ "db_name": "pg", "username": format!("bao_{index}"), "rotation_period": "8760h" });
        api.post(&format!("database/static-roles/app-{index}"), role).await.unwrap();
    }
}

impl SecretManager for OpenbaoCluster {
    fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Child::pid).collect()
    }

    fn login_location(&self) -> (&JsonApi, &'static str) {
        (&self.api, "database/static-creds/app-0")
    }

    async fn issue_lease(&self) -> String {
        self.api.get("database/creds/readonly").await.unwrap()["lease_id"].as_str().unwrap().to_owned()
    }

    async fn end_leases(&self, ids: Vec<String>) {
        let end = |id| async move {
            self.api.post("sys/leases/revoke", json!({ "lease_id": id, "sync": true })).await.unwrap();
        };
        stream::iter(ids).for_each_concurrent(CALLERS, end).await;
    }

    async fn rotate(&self, count: usize) {
        let rotate = |index| async move {
            self.api.post(&format!("database/rotate-role/app-{index}"), json!({})).await.unwrap();
        };
        stream::iter(0..count).for_each_concurrent(CALLERS, rotate).await;
    }
}
