//! Creates the files that a node needs before its first start: root key, admin token, certificates and configuration.
//! Existing files are never overwritten.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use model::name::TokenName;
use node::{
    auth::bearer_token::BearerToken,
    files::{create_atomically, create_new},
    join::NodeAssignment,
    pki::{IssuedFiles, PkiError, issue_files},
};
use secrecy::ExposeSecret as _;
use workers::{
    RootKey,
    root_key::{NewRootKeyFile, RootKeyError},
};

use super::join::peers_setting;
use crate::owner::create_for_owner;

/// File name of the root key in the cluster directory.
pub const ROOT_KEY_FILE: &str = "root.key";
/// File name of the first admin token in the cluster directory.
pub const ADMIN_TOKEN_FILE: &str = "admin.token";
/// The name of the first admin token and of the admin certificate.
const ADMIN: &str = "admin";
const ADMIN_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3_600);
/// The `[listen]` lines of a loopback cluster.
const PLAINTEXT_SETTING: &str = "# Plain text, allowed on loopback only: remove this line to use mutual TLS.\n\
                     client_tls = \"off\"\n";

/// The layout of a cluster on this host.
#[derive(Clone, Debug)]
pub struct InitPlan {
    /// Created if it does not exist.
    pub dir: PathBuf,
    /// Node 1 first.
    pub nodes: Vec<NodeAddresses>,
}

#[derive(Clone, Copy, Debug)]
pub struct NodeAddresses {
    pub client: SocketAddr,
    pub peer: SocketAddr,
}

impl NodeAddresses {
    /// Assigns two consecutive loopback ports to each of `count` nodes.
    #[must_use]
    pub fn loopback(count: u16, first_port: u16) -> Vec<Self> {
        let loopback_address = |port: u16| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
        (0..count)
            .map(|n| first_port.saturating_add(n.saturating_mul(2)))
            .map(|port| Self {
                client: loopback_address(port),
                peer: loopback_address(port.saturating_add(1)),
            })
            .collect()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error(transparent)]
    RootKey(#[from] RootKeyError),
    #[error(transparent)]
    Certificates(#[from] PkiError),
    #[error("cannot create `{path}`")]
    File { path: PathBuf, source: io::Error },
}

/// Creates the files of a cluster and returns their paths. Files created before an error are left in place.
pub fn init(plan: &InitPlan, root: &NewRootKeyFile) -> Result<Vec<PathBuf>, InitError> {
    let dir = &plan.dir;
    create_for_owner(dir, |error| file_error(dir)(error), || create_cluster_files(plan, root))
}

fn create_cluster_files(plan: &InitPlan, root: &NewRootKeyFile) -> Result<Vec<PathBuf>, InitError> {
    let dir = &plan.dir;
    let mut created = create_secrets(dir, root)?;
    for number in 1..=plan.nodes.len() {
        let path = dir.join(format!("node-{number}.toml"));
        write_private_file(&path, &loopback_configuration(number, &plan.nodes))?;
        created.push(path);
    }
    Ok(created)
}

/// The first node of a cluster that other nodes will join.
#[derive(Clone, Debug)]
pub struct FirstNodeOptions {
    pub client: SocketAddr,
    pub peer: SocketAddr,
    /// The address that clients use, if it differs from the listen address.
    pub advertise: Option<String>,
    /// The address that other nodes will use.
    pub peer_address: String,
}

/// The root key of a first node.
pub enum FirstRootKey {
    /// A new cluster, which also gets an admin token.
    New(NewRootKeyFile),
    /// The key that is already in the directory, for a restore.
    Existing(RootKey),
}

/// Creates the files of the first node, including an admin certificate for its client port, and returns their paths.
/// Files created before an error are left in place.
pub fn init_first_node(
    dir: &Path,
    node: &FirstNodeOptions,
    root: &FirstRootKey,
) -> Result<Vec<PathBuf>, InitError> {
    create_for_owner(dir, |error| file_error(dir)(error), || create_first_node_files(dir, node, root))
}

fn create_first_node_files(
    dir: &Path,
    node: &FirstNodeOptions,
    root: &FirstRootKey,
) -> Result<Vec<PathBuf>, InitError> {
    let (root, mut created) = match root {
        FirstRootKey::New(file) => (&file.key, create_secrets(dir, file)?),
        FirstRootKey::Existing(key) => (key, Vec::new()),
    };
    let IssuedFiles { ca, certificate, key, .. } = issue_files(root, dir, ADMIN, ADMIN_CERTIFICATE_LIFETIME)?;
    created.extend([ca, certificate, key]);
    let path = dir.join("node-1.toml");
    let own_addresses = NodeAddresses { client: node.client, peer: node.peer };
    let advertise = node.advertise.as_ref();
    let advertise = advertise.map_or_else(String::new, |address| format!("advertise = \"{address}\"\n"));
    let peers = format!("1 = \"{}\"\n", node.peer_address);
    write_private_file(&path, &configuration_text(1, own_addresses, &advertise, &peers))?;
    created.push(path);
    Ok(created)
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> InitError + use<> {
    let path = path.to_owned();
    move |source| InitError::File { path, source }
}

/// Creates the root key and the first admin token.
fn create_secrets(dir: &Path, root: &NewRootKeyFile) -> Result<Vec<PathBuf>, InitError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(file_error(dir))?;

    let root_key = dir.join(ROOT_KEY_FILE);
    root.create(&root_key)?;
    let mut created = vec![root_key];

    let bearer = BearerToken::generate(ADMIN.parse::<TokenName>().expect("the name is well formed"));
    let token = dir.join(ADMIN_TOKEN_FILE);
    write_private_file(&token, bearer.to_text().expose_secret())?;
    created.push(token);
    Ok(created)
}

/// Writes a root key to a file that only its owner can read.
pub fn create_root_key_file(path: &Path, root: &NewRootKeyFile) -> Result<(), InitError> {
    let dir = path.parent().unwrap_or(path);
    create_for_owner(dir, |error| file_error(path)(error), || Ok(root.create(path)?))
}

fn loopback_configuration(number: usize, nodes: &[NodeAddresses]) -> String {
    let own_addresses = nodes[number - 1];
    let mut peers = String::new();
    for (peer, addresses) in (1..).zip(nodes) {
        writeln!(peers, "{peer} = \"{}\"", addresses.peer).expect("writing to a String cannot fail");
    }
    configuration_text(number, own_addresses, PLAINTEXT_SETTING, &peers)
}

/// `listen` and `peers` are extra lines for the sections with those names.
fn configuration_text(number: usize, own_addresses: NodeAddresses, listen: &str, peers: &str) -> String {
    format!(
        "# Node {number}. See `revolve help configuration` for every setting.\n\
         node = {number}\n\
         data = \"node-{number}\"\n\
         root_key_file = \"{ROOT_KEY_FILE}\"\n\
         bootstrap_token_file = \"{ADMIN_TOKEN_FILE}\"\n\
         \n\
         [listen]\n\
         client = \"{}\"\n\
         peer = \"{}\"\n\
         {listen}\n\
         [peers]\n\
         {peers}",
        own_addresses.client, own_addresses.peer
    )
}

fn write_private_file(path: &Path, text: &str) -> Result<(), InitError> {
    create_new(path, 0o600, text).map_err(file_error(path))
}

/// The settings for the configuration file of a node that has joined a cluster.
#[derive(Clone, Debug)]
pub struct JoinedNodeLayout {
    /// The directory of the configuration file.
    pub dir: PathBuf,
    /// The data directory. A relative path is resolved against `dir`.
    pub data: String,
    pub root_key_file: PathBuf,
    pub client: SocketAddr,
    pub peer: SocketAddr,
    /// The address that clients use, if it differs from the listen address.
    pub advertise: Option<String>,
    /// The address that other nodes use.
    pub peer_address: String,
    /// Whether the client port serves plain text, like that of the node through which it has joined.
    pub is_plaintext: bool,
}

/// Writes the configuration of a node that has joined, and returns its path.
pub fn write_configuration(layout: &JoinedNodeLayout, assignment: &NodeAssignment) -> io::Result<PathBuf> {
    let text = |value: &dyn ToString| toml::Value::from(value.to_string());
    let mut listen = BTreeMap::from([("client", text(&layout.client)), ("peer", text(&layout.peer))]);
    listen.extend(layout.advertise.as_ref().map(|advertise| ("advertise", text(advertise))));
    listen.extend(layout.is_plaintext.then(|| ("client_tls", text(&"off"))));
    let node = i64::try_from(assignment.node.0).map_err(io::Error::other)?;
    let table: toml::Table = [
        ("node".to_owned(), node.into()),
        ("data".to_owned(), text(&layout.data)),
        ("root_key_file".to_owned(), text(&layout.root_key_file.display())),
        ("listen".to_owned(), listen.into()),
        ("peers".to_owned(), peers_setting(assignment, &layout.peer_address).into()),
    ]
    .into_iter()
    .collect();
    let path = layout.dir.join(format!("{}.toml", assignment.node));
    let text = format!(
        "# {}, admitted by the cluster. See `revolve help configuration` for every setting.\n{table}",
        assignment.node
    );
    create_atomically(&path, &text)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use model::name::NodeId;
    use node::config::{ClientTls, NodeConfig};

    use super::*;

    fn new_key() -> NewRootKeyFile {
        NewRootKeyFile::plain(RootKey::generate())
    }

    fn plan(dir: &Path) -> InitPlan {
        InitPlan { dir: dir.join("cluster"), nodes: NodeAddresses::loopback(3, 7_800) }
    }

    #[test]
    fn the_created_files_can_be_loaded_and_are_private() {
        let dir = tempfile::tempdir().unwrap();
        let created = init(&plan(dir.path()), &new_key()).unwrap();
        assert_eq!(created.len(), 5);
        for path in &created {
            assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
        }
        let config = NodeConfig::load(&created[3]).unwrap();
        assert_eq!((config.node, config.peers.len()), (2, 3));
        assert_eq!(config.listen.client_tls, ClientTls::Off);
        RootKey::read_from(config.root_key_file.as_deref().unwrap()).unwrap();
        BearerToken::parse(fs::read_to_string(config.bootstrap_token_file.unwrap()).unwrap().trim()).unwrap();
    }

    #[test]
    fn the_first_node_is_configured_with_its_advertised_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let node = FirstNodeOptions {
            client: "127.0.0.1:7800".parse().unwrap(),
            peer: "0.0.0.0:7801".parse().unwrap(),
            advertise: Some("one.example:7800".into()),
            peer_address: "one.example:7801".into(),
        };
        let created =
            init_first_node(&dir.path().join("cluster"), &node, &FirstRootKey::New(new_key())).unwrap();
        let config = NodeConfig::load(created.last().unwrap()).unwrap();
        assert_eq!((config.node, config.peers.len()), (1, 1));
        assert_eq!(config.listen.client_tls, ClientTls::Mutual);
        let names =
            created.iter().map(|path| path.file_name().unwrap().to_str().unwrap()).collect::<Vec<_>>();
        assert_eq!(names[2..5], ["ca.pem", "admin.pem", "admin.key"]);
        assert_eq!(config.peers["1"], "one.example:7801");
        assert_eq!(config.listen.advertise.as_deref(), Some("one.example:7800"));
        assert!(init_first_node(&dir.path().join("cluster"), &node, &FirstRootKey::New(new_key())).is_err());
    }

    #[test]
    fn nothing_is_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let plan = plan(dir.path());
        let created = init(&plan, &new_key()).unwrap();
        let before = fs::read(&created[0]).unwrap();
        assert!(init(&plan, &new_key()).is_err());
        assert_eq!(fs::read(&created[0]).unwrap(), before);
    }

    #[test]
    fn the_configuration_of_a_joined_node_loads_and_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let layout = JoinedNodeLayout {
            is_plaintext: false,
            dir: dir.path().to_owned(),
            data: "data".into(),
            root_key_file: "/etc/revolve/root.key".into(),
            client: "127.0.0.1:7800".parse().unwrap(),
            peer: "127.0.0.1:7801".parse().unwrap(),
            advertise: Some("node.example:7800".into()),
            peer_address: "node.example:7801".into(),
        };
        let assignment =
            NodeAssignment { node: NodeId(4), peers: [(NodeId(2), "two:7801".to_owned())].into() };
        let path = write_configuration(&layout, &assignment).unwrap();
        assert!(path.ends_with("node-4.toml"));
        let config = NodeConfig::load(&path).unwrap();
        assert_eq!(config.node, 4);
        let addresses = config.peer_addresses().unwrap();
        assert_eq!(addresses[&NodeId(4)], "node.example:7801");
        assert_eq!(addresses[&NodeId(2)], "two:7801");
        assert!(write_configuration(&layout, &assignment).is_err());
        assert_eq!(
            fs::read_dir(dir.path()).unwrap().count(),
            1,
            "the failed attempt leaves no temporary file"
        );
    }
}
