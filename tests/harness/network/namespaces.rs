//! One network namespace per node, connected by a router in another namespace. To cut a link, a routing rule on the router
//! silently drops the packets from one node to another.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use nix::unistd::geteuid;

/// 198.18.0.0/15 is reserved for network testing (RFC 2544). Each cluster uses a block of 16 addresses.
const RANGE: u32 = 0xC612_0000;
const BLOCK_SIZE: u32 = 16;
const BLOCKS: u32 = (1 << 17) / BLOCK_SIZE;
/// The offsets of the router's address and of this process's address within a block.
const ROUTER: u32 = 13;
const OUTSIDE: u32 = 14;

static NETWORKS_CREATED: AtomicU32 = AtomicU32::new(0);

/// The namespaces of one cluster. Dropping it removes them.
#[derive(Debug)]
pub(super) struct Namespaces {
    name: String,
    first: u32,
    nodes: u64,
    directory: PathBuf,
    cuts: Mutex<Vec<(u64, u64)>>,
}

impl Namespaces {
    /// Checks whether this process may create network namespaces by creating one.
    pub(super) fn are_available() -> bool {
        let name = format!("rv{}try", std::process::id());
        let created =
            geteuid().is_root() && try_ip(&["netns", "add", &name]).is_ok_and(|error| error.is_empty());
        created && try_ip(&["netns", "del", &name]).is_ok_and(|error| error.is_empty())
    }

    /// Creates and connects the namespaces.
    pub(super) fn create(nodes: u64, directory: &Path) -> Self {
        let sequence = NETWORKS_CREATED.fetch_add(1, Ordering::Relaxed);
        let block = (std::process::id().wrapping_mul(31).wrapping_add(sequence)) % BLOCKS;
        assert!(nodes < u64::from(ROUTER), "at most {} nodes are supported", ROUTER - 1);
        let network = Self {
            name: format!("rv{}x{sequence}", std::process::id()),
            first: RANGE + block * BLOCK_SIZE,
            nodes,
            directory: directory.to_path_buf(),
            cuts: Mutex::default(),
        };
        network.connect_host();
        (1..=nodes).for_each(|id| network.connect_node(id));
        network.write_certificate();
        network
    }

    pub(super) fn address(&self, id: u64, port: u16) -> SocketAddr {
        (self.node(id), port).into()
    }

    pub(super) fn wrap_command(&self, id: u64, command: &Command) -> Command {
        let mut inside = Command::new("ip");
        // `ip` execs the binary, so the child's process id remains valid for waiting and killing.
        inside
            .args(["netns", "exec", &self.namespace(id)])
            .arg(command.get_program())
            .args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => inside.env(name, value),
                None => inside.env_remove(name),
            };
        }
        inside
    }

    pub(super) fn cut(&self, from: u64, to: u64) {
        let mut cuts = self.cuts.lock().expect("the lock should not be poisoned");
        if !cuts.contains(&(from, to)) {
            self.rule("add", from, to);
            cuts.push((from, to));
        }
    }

    pub(super) fn heal(&self) {
        let cuts = std::mem::take(&mut *self.cuts.lock().expect("the lock should not be poisoned"));
        cuts.into_iter().for_each(|(from, to)| self.rule("del", from, to));
    }

    pub(super) fn tls(&self) -> (PathBuf, PathBuf) {
        (self.directory.join("client-port.pem"), self.directory.join("client-port.key"))
    }

    fn rule(&self, verb: &str, from: u64, to: u64) {
        let (from, to) = (self.node(from).to_string(), self.node(to).to_string());
        self.in_router(&["rule", verb, "pref", "100", "from", &from, "to", &to, "blackhole"]);
    }

    fn connect_host(&self) {
        let (router, outside) = (self.address_at(ROUTER).to_string(), self.address_at(OUTSIDE).to_string());
        let (name, block) = (self.router(), format!("{}/28", self.address_at(0)));
        ip(&["netns", "add", &name]);
        ip(&["link", "add", &self.name, "type", "veth", "peer", "name", "outside", "netns", &name]);
        ip(&["address", "add", &outside, "dev", &self.name]);
        ip(&["link", "set", &self.name, "up"]);
        ip(&["route", "add", &block, "via", &router, "dev", &self.name, "onlink"]);
        self.in_router(&["address", "add", &router, "dev", "outside"]);
        self.in_router(&["link", "set", "outside", "up"]);
        self.in_router(&["route", "add", &outside, "dev", "outside"]);
        ip(&["netns", "exec", &name, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"]);
    }

    fn connect_node(&self, id: u64) {
        let (inside, link) = (self.namespace(id), format!("node-{id}"));
        let (address, router) = (self.node(id).to_string(), self.address_at(ROUTER).to_string());
        ip(&["netns", "add", &inside]);
        self.in_router(&["link", "add", &link, "type", "veth", "peer", "name", "out", "netns", &inside]);
        self.in_router(&["address", "add", &router, "dev", &link]);
        self.in_router(&["link", "set", &link, "up"]);
        self.in_router(&["route", "add", &address, "dev", &link]);
        ip(&["-n", &inside, "address", "add", &address, "dev", "out"]);
        ip(&["-n", &inside, "link", "set", "out", "up"]);
        ip(&["-n", &inside, "link", "set", "lo", "up"]);
        ip(&["-n", &inside, "route", "add", "default", "via", &router, "dev", "out", "onlink"]);
    }

    /// Writes one certificate for all client ports, which need TLS because they are not on the loopback interface.
    fn write_certificate(&self) {
        let names: Vec<String> = (1..=self.nodes).map(|id| self.node(id).to_string()).collect();
        let generated = rcgen::generate_simple_self_signed(names)
            .expect("IP addresses should be valid certificate names");
        let (certificate, key) = self.tls();
        fs::write(certificate, generated.cert.pem()).expect("failed to write the TLS files");
        fs::write(key, generated.signing_key.serialize_pem()).expect("failed to write the TLS files");
    }

    fn in_router(&self, args: &[&str]) {
        ip(&[&["-n", &self.router()], args].concat());
    }

    fn router(&self) -> String {
        format!("{}r", self.name)
    }

    fn namespace(&self, id: u64) -> String {
        format!("{}n{id}", self.name)
    }

    fn node(&self, id: u64) -> Ipv4Addr {
        self.address_at(u32::try_from(id).expect("the node id should fit in a u32"))
    }

    fn address_at(&self, offset: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.first + offset)
    }
}

impl Drop for Namespaces {
    #[allow(clippy::print_stderr, reason = "the test harness captures it and shows it with the failure")]
    fn drop(&mut self) {
        let nodes = (1..=self.nodes).map(|id| self.namespace(id));
        // Deleting a namespace also deletes its links.
        for name in nodes.chain([self.router()]) {
            match try_ip(&["netns", "del", &name]) {
                Ok(error) if error.is_empty() => {}
                outcome => eprintln!("cannot remove the namespace `{name}`: {outcome:?}"),
            }
        }
    }
}

fn ip(args: &[&str]) {
    let error = try_ip(args).expect("iproute2 should be installed");
    assert!(error.is_empty(), "`ip {}`: {error}", args.join(" "));
}

/// Runs `ip` and returns its error message, or an empty string if it succeeded.
fn try_ip(args: &[&str]) -> std::io::Result<String> {
    let output = Command::new("ip").args(args).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Ok(if output.status.success() { String::new() } else { format!("{}: {stderr}", output.status) })
}
