//! MongoDB servers on loopback ports.

use std::{
    cell::RefCell,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    process::Command,
    time::Duration,
};

use async_trait::async_trait;
use harness::{Child, eventually, port, surroundings};
use provider_conformance::{BoxError, ServerOutage};
use provider_sdk::Login;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::{checks::initial_login, python_client::PythonClient};

pub const TIMEOUT: Duration = Duration::from_secs(120);

pub fn client(port: u16, login: Option<(&str, &Login)>) -> PythonClient {
    let settings = match login {
        Some((database, login)) => {
            json!({ "port": port, "authSource": database, "username": login.principal, "password": login.password() })
        }
        None => json!({ "port": port }),
    };
    PythonClient::start(&surroundings::mongodb_python(), include_str!("client.py"), &settings)
}

pub struct Mongod {
    pub process: RefCell<Option<Child>>,
    pub port: u16,
    pub directory: TempDir,
    arguments: String,
}

impl Mongod {
    pub fn new(arguments: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("revolve-mongodb-").tempdir().unwrap();
        Self { process: RefCell::default(), port: port::free(), directory, arguments: arguments.to_owned() }
    }

    pub async fn start(&self) {
        let mut command = Command::new(surroundings::mongod());
        command.args(["--auth", "--nounixsocket", "--bind_ip=127.0.0.1", "--dbpath=.", "--slowms=-1"]);
        command
            .arg(format!("--port={}", self.port))
            .args(self.arguments.split_whitespace())
            .current_dir(&self.directory);
        let mut process = Child::spawn("mongod", self.directory.path(), command);
        eventually("MongoDB to listen", TIMEOUT, async || {
            assert_eq!(process.exit_status(), None);
            TcpStream::connect(port::loopback(self.port)).await
        })
        .await;
        self.process.replace(Some(process));
    }

    pub fn root(&self) -> PythonClient {
        client(self.port, Some(("admin", &initial_login("root"))))
    }

    /// Creates `root`, `revolve` with the role from the guide, and two users of the database `orders`.
    pub async fn create_users(&self) {
        client(self.port, None).request(create_user("admin", "root", "root")).await.unwrap();
        let privileges = json!([
            { "resource": { "db": "orders", "collection": "" }, "actions": ["viewUser", "changePassword", "changeCustomData"] },
            { "resource": { "cluster": true }, "actions": ["replSetGetConfig"] },
            { "resource": { "db": "admin", "collection": "system.users" }, "actions": ["update"] },
        ]);
        let mut root = self.root();
        for request in [
            json!(["admin", "createRole", "revolve", { "privileges": privileges, "roles": [] }]),
            create_user("admin", "revolve", "revolve"),
            create_user("orders", "orders_a", "readWrite"),
            create_user("orders", "orders_b", "readWrite"),
        ] {
            root.request(request).await.unwrap();
        }
    }

    async fn hello(&self) -> Value {
        let mut client = client(self.port, None);
        eventually("a response", TIMEOUT, async || client.request(json!(["admin", "hello", 1, {}])).await)
            .await
    }
}

pub fn create_user(database: &str, name: &str, role: &str) -> Value {
    let options =
        json!({ "pwd": initial_login(name).password(), "roles": [role], "mechanisms": ["SCRAM-SHA-256"] });
    json!([database, "createUser", name, options])
}

/// Two members that can be the primary, and a hidden one.
pub struct ReplicaSet(pub [Mongod; 3]);

impl ReplicaSet {
    pub async fn start() -> Self {
        let arguments = "--replSet=test --keyFile=key --oplogSize=50 --setParameter=enableTestCommands=1";
        let set = Self([arguments; 3].map(Mongod::new));
        let mut members = Vec::new();
        for (id, member) in set.0.iter().enumerate() {
            let key = member.directory.path().join("key");
            fs::write(&key, "thekeyofthetest").unwrap();
            fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
            member.start().await;
            members.push(json!({ "_id": id, "host": port::loopback(member.port), "hidden": id == 2, "priority": u8::from(id != 2) }));
        }
        let initiate = json!(["admin", "replSetInitiate", { "_id": "test", "members": members, "settings": { "chainingAllowed": false } }, {}]);
        client(set.0[0].port, None).request(initiate).await.unwrap();
        set.primary().await.create_users().await;
        set
    }

    pub async fn primary(&self) -> &Mongod {
        self.wait_for_role("isWritablePrimary").await
    }

    pub async fn secondary(&self) -> &Mongod {
        self.wait_for_role("secondary").await
    }

    async fn wait_for_role(&self, role: &str) -> &Mongod {
        eventually(role, TIMEOUT, async || {
            for member in self.0[..2].iter().filter(|member| member.process.borrow().is_some()) {
                if member.hello().await[role] == true {
                    return Some(member);
                }
            }
            None
        })
        .await
    }
}

/// Kills the primary, so that the other member takes over.
#[async_trait(?Send)]
impl ServerOutage for ReplicaSet {
    async fn begin(&self) -> Result<(), BoxError> {
        self.primary().await.process.take();
        self.primary().await;
        Ok(())
    }

    async fn end(&self) -> Result<(), BoxError> {
        self.0.iter().find(|member| member.process.borrow().is_none()).unwrap().start().await;
        self.secondary().await;
        Ok(())
    }
}
